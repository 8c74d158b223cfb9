package connect

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// exactlyOnceState is what a connection at QoS 2 tracks beside the queue. The packet identifier of
// a message follows from its offset, so that whoever leads the partition next sends it by the same
// one, and the other broker takes it once. When that has it (PUBREC) the message is settled, and
// only when this is on disk may the other broker forget the identifier (PUBREL): nobody sends the
// message any more.
//
// An identifier that is still held when its turn comes again would swallow a message. So nothing
// goes on that is a window ahead of an identifier without PUBCOMP, and a connection begins by
// releasing the window before its first message: whoever has left these need not tell it. Where the
// queue has dropped messages they may lie farther back by as many.
type exactlyOnceState struct {
	settling atomic.Int64  // batches of taken that are not on disk yet
	wake     chan struct{} // holds a token when there is something in due
	dropped  uint64        // messages that nobody has sent, at most, if nothing is known of before

	mu    sync.Mutex
	upto  uint64         // guarded by mu, as the others; below it all was sent or released
	known uint64         // below it earlier connections have left nothing but what is in open
	open  []qos2PacketID // that the other broker may hold, by their offsets
	held  int            // of them, those that are neither doubtful nor sent
	taken []uint64       // PUBREC has come since the last answers were passed on
	due   []uint64       // to be released
}

// qos2PacketID is the packet identifier of a message, and how far its exchange is.
type qos2PacketID struct {
	offset uint64
	step   qos2Step
}

type qos2Step byte

const (
	doubtful qos2Step = iota // an earlier connection has sent it, or may have
	sent
	taken    // PUBREC has come
	released // it is settled on disk: PUBREL has left, or is due
)

// next gives what the connection after this one begins with; o may be nil. The queue may drop more
// than a window while there is none, so that what this one knows is not left to be guessed.
func (o *exactlyOnceState) next() *exactlyOnceState {
	n := &exactlyOnceState{wake: make(chan struct{}, 1)}
	if o == nil {
		return n
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	n.known = max(o.known, o.upto)
	for _, id := range o.open {
		if id.step == released {
			n.due, n.held = append(n.due, id.offset), n.held+1
		} else {
			id.step = doubtful
		}
		n.open = append(n.open, id)
	}
	n.wake <- struct{}{}
	return n
}

// packetIDs is how many packet identifiers there are.
const packetIDs = 65535

func packetID(offset uint64) uint16 { return uint16(offset%packetIDs) + 1 }

// at gives the identifier of an offset, which is doubtful if there was none. The caller holds mu.
func (o *exactlyOnceState) at(offset uint64) *qos2PacketID {
	i, ok := slices.BinarySearchFunc(o.open, offset, func(id qos2PacketID, offset uint64) int { return cmp.Compare(id.offset, offset) })
	if !ok {
		o.open = slices.Insert(o.open, i, qos2PacketID{offset: offset})
	}
	return &o.open[i]
}

// begin releases what lies between the message before and this one, which is sent or passed over.
func (o *exactlyOnceState) begin(buf []byte, offset uint64, sends bool) []byte {
	o.mu.Lock()
	defer o.mu.Unlock()
	if offset > o.upto {
		back := uint64(maxWindow)
		if o.upto == 0 && o.known == 0 { // all but those that the window from here on may have
			back = min(back+o.dropped, packetIDs-maxWindow)
		}
		for from := max(o.known, o.upto, offset-min(offset, back)); from < offset; from++ {
			o.at(from)
		}
		for i := range o.open {
			if id := &o.open[i]; id.step == doubtful && id.offset < offset {
				id.step, o.held = released, o.held+1
				buf = appendPubrel(buf, packetID(id.offset))
			}
		}
	}
	if o.upto = max(o.upto, offset+1); sends {
		o.at(offset).step = sent
	}
	return buf
}

func appendPubrel(buf []byte, id uint16) []byte {
	return append(buf, byte(mqtt.PUBREL)<<4|2, 2, byte(id>>8), byte(id))
}

// bounds gives the offset from which on messages have to wait, and how many identifiers take room
// at the other broker though their messages have their answers. o may be nil.
func (o *exactlyOnceState) bounds() (offset uint64, held int) {
	if o == nil {
		return math.MaxUint64, 0
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, id := range o.open {
		if id.step != doubtful {
			return id.offset + maxWindow, o.held
		}
	}
	return math.MaxUint64, o.held
}

// find gives the place of a packet identifier at a step, -1 for none. The caller holds mu.
func (o *exactlyOnceState) find(packet uint16, at qos2Step) int {
	return slices.IndexFunc(o.open, func(id qos2PacketID) bool { return id.step == at && packetID(id.offset) == packet })
}

// answered notes what the other broker says of a packet identifier.
func (o *exactlyOnceState) answered(ack *mqtt.Ack) {
	o.mu.Lock()
	defer o.mu.Unlock()
	from := sent
	if ack.Type == mqtt.PUBCOMP {
		from = released
	}
	i := o.find(ack.PacketID, from)
	switch {
	case i < 0:
		return
	case ack.Type == mqtt.PUBREC && !ack.Code.IsError():
		o.open[i].step, o.held = taken, o.held+1
		o.taken = append(o.taken, o.open[i].offset)
		return
	case from == released:
		o.held--
	}
	copy(o.open[1:], o.open[:i]) // it is the first one, as a rule
	o.open = o.open[1:]
}

// settled gives what is to be called when the messages are on disk as settled whose PUBREC has
// come.
func (o *exactlyOnceState) settled() func() {
	if o == nil {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.taken) == 0 {
		return nil
	}
	offsets := o.taken
	o.taken = nil
	o.settling.Add(1)
	return func() {
		o.mu.Lock()
		for _, offset := range offsets {
			o.at(offset).step = released
		}
		o.due = append(o.due, offsets...)
		o.mu.Unlock()
		o.settling.Add(-1)
		select {
		case o.wake <- struct{}{}:
		default:
		}
	}
}

// rest waits until what this connection has settled is on disk, as the next one releases it.
// Another leader may have settled nothing of it, and then this never comes.
func (o *exactlyOnceState) rest(ctx context.Context) {
	for o != nil && o.settling.Load() > 0 && rest(ctx, time.Millisecond) {
	}
}

// release sends PUBRELs until the connection ends.
func (b *brokerSink) release() {
	for {
		select {
		case <-b.over:
			return
		case <-b.once.wake:
		}
		b.once.mu.Lock()
		due := b.once.due
		b.once.due = nil
		b.once.mu.Unlock()
		b.writing.Lock()
		for _, offset := range due {
			b.buf = appendPubrel(b.buf, packetID(offset))
		}
		_ = b.write() // who reads hears of it
		b.writing.Unlock()
	}
}

// lower goes on at QoS 1, with a broker that does not know 2.
func (c *connector) lower(why string) {
	if !c.lowered.Swap(true) {
		c.set.o.Log.Warn("connector cannot send exactly once: after a lost connection messages may come twice", "connector", c.Name, "at", c.address(), "error", why)
	}
}
