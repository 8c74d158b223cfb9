package sessionstore

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// storedMessage describes an opMessage command of an open proposal. More sessions can refer to the
// command without storing the message again.
type storedMessage struct {
	m      *message.Message // referenced until the proposal is sealed or no longer tracks it
	number uint64
	refsAt int // byte offset of the reference count
	end    int // byte offset after the command
}

// addReference increments the message's reference count in the proposal's data.
func (s *storedMessage) addReference(data []byte) {
	refs := data[s.refsAt:]
	binary.LittleEndian.PutUint32(refs, binary.LittleEndian.Uint32(refs)+1)
}

// byteRange is the position of a command in a proposal.
type byteRange struct{ from, to int }

// interleavedMessages lets sessions share one stored copy of each message even if deliveries are
// interleaved. That happens when the broker delivers several messages to one session before it
// moves on to the next session, as it does for broadcasts.
//
// An opKeep command refers to the nearest opMessage before it. With interleaved deliveries, an
// opKeep may be appended after the opMessage of a different message. When the proposal is sealed,
// each such opKeep is therefore moved to follow its own opMessage. Moving does not change the
// proposal's effect: the proposal is applied atomically, and no earlier command affects the key
// that an opKeep writes.
type interleavedMessages struct {
	all    []*interleavedMessage // in the order of their commands
	newest map[*message.Message]*interleavedMessage
	moved  []byteRange // all opKeep commands to move, in ascending order
}

type interleavedMessage struct {
	storedMessage
	keeps []byteRange // opKeep commands that must be moved to follow the opMessage
}

// addMessage starts tracking s, and takes a reference to its message.
func (x *interleavedMessages) addMessage(s storedMessage) {
	if x.newest == nil {
		x.newest = map[*message.Message]*interleavedMessage{}
	}
	e := &interleavedMessage{storedMessage: s}
	x.all, x.newest[s.m.Keep()] = append(x.all, e), e
}

// addKeep records that the opKeep command at r belongs to e.
func (x *interleavedMessages) addKeep(e *interleavedMessage, r byteRange) {
	e.keeps, x.moved = append(e.keeps, r), append(x.moved, r)
}

// regroupCommands returns data with each recorded opKeep command moved to follow its opMessage. It
// releases the messages and resets x.
func (x *interleavedMessages) regroupCommands(data []byte) []byte {
	all, moved := x.all, x.moved
	*x = interleavedMessages{}
	for _, e := range all {
		e.m.Release()
	}
	if len(moved) == 0 {
		return data
	}
	out, at := make([]byte, 0, len(data)), 0
	copyUnmoved := func(end int) {
		for ; len(moved) > 0 && moved[0].from < end; moved = moved[1:] {
			out, at = append(out, data[at:moved[0].from]...), moved[0].to
		}
		out, at = append(out, data[at:end]...), end
	}
	for _, e := range all {
		copyUnmoved(e.end)
		for _, r := range e.keeps {
			out = append(out, data[r.from:r.to]...)
		}
	}
	copyUnmoved(len(data))
	return out
}
