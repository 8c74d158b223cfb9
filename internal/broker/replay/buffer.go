package replay

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

const (
	// maxHeld is the maximum size in bytes of the live messages that one replay buffers. The limit
	// drops to minHeld while all replays on the node together buffer more than maxAllHeld bytes.
	// During a replay, a session may also queue live messages up to this limit, even if the
	// session's own limits are lower.
	maxHeld    = 4 << 20
	maxAllHeld = 64 << 20
	minHeld    = 128 << 10
	// Overhead is the approximate memory that a buffered message uses in addition to its
	// content, in bytes.
	Overhead = 200
)

// Held is a live message that is buffered in memory until a replay catches up. A message is
// buffered only if it has QoS 0 or arrived before the SUBACK.
type Held struct {
	Message *message.Message
	Options session.SubOptions
	// Own is true if the message matches only the subscription that is being replayed.
	// The message's copy in the history can then be sent instead of this live copy.
	Own bool
}

// Budget counts the bytes in all Buffers of a node. It is safe for concurrent use.
type Budget struct{ bytes atomic.Int64 }

// Limit returns the current limit on the size of one Buffer, in bytes.
func (b *Budget) Limit() int {
	if b.bytes.Load() > maxAllHeld {
		return minHeld
	}
	return maxHeld
}

// NewBuffer returns an empty Buffer that counts toward b.
func (b *Budget) NewBuffer() Buffer { return Buffer{budget: b} }

// Buffer holds the live messages of one replay in order. It is not safe for concurrent use.
type Buffer struct {
	budget *Budget
	held   []Held
	bytes  int
}

// Bytes returns the size of the buffered messages, including Overhead.
func (b *Buffer) Bytes() int { return b.bytes }

// IsFull reports whether the buffer has reached Budget.Limit.
func (b *Buffer) IsFull() bool { return b.bytes >= b.budget.Limit() }

// Messages returns the buffered messages. They are valid until they are released.
func (b *Buffer) Messages() []Held { return b.held }

// Add appends a message, and keeps a reference to it.
func (b *Buffer) Add(h Held) {
	size := h.Message.Size() + Overhead
	h.Message = h.Message.Keep()
	b.held, b.bytes = append(b.held, h), b.bytes+size
	b.budget.bytes.Add(int64(size))
}

// Filter calls keep for each held message in order, and releases the message if keep returns
// false.
func (b *Buffer) Filter(keep func(*Held) bool) {
	var kept []Held
	for i := range b.held {
		if h := &b.held[i]; keep(h) {
			kept = append(kept, *h)
		} else {
			b.releaseMessage(h.Message)
		}
	}
	b.held = kept
}

// Release releases the first n held messages.
func (b *Buffer) Release(n int) {
	for i := range n {
		b.releaseMessage(b.held[i].Message)
	}
	clear(b.held[:n])
	b.held = b.held[n:]
	if len(b.held) == 0 {
		b.held = nil
	}
}

func (b *Buffer) releaseMessage(m *message.Message) {
	size := m.Size() + Overhead
	b.bytes -= size
	b.budget.bytes.Add(int64(-size))
	m.Release()
}
