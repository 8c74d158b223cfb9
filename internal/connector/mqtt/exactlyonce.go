package mqtt

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/mqtt"
)

// exactlyOnceState tracks the packet identifiers of a QoS 2 connection. The identifier of a message
// is derived from its offset, so the next leader of the partition resends the message with the same
// identifier and the remote broker discards the duplicate. A message is settled in the queue when
// its PUBREC arrives. Once the settlement is on disk, no node can resend the message. Only then is
// PUBREL sent, which lets the remote broker release the identifier.
//
// If an identifier were reused while the remote broker still holds it, the new message would be
// discarded as a duplicate. Two rules prevent this. First, a message is not sent while its offset
// is driver.MaxWindow or more ahead of a message that awaits PUBCOMP. Second, a new connection
// sends PUBREL for the identifiers of the driver.MaxWindow offsets before its first message.
// Because of the first rule, that range includes every identifier that the previous leader may have
// left unreleased, so no state from that leader is needed. If the queue has dropped messages, the
// released range extends further back by the number of dropped messages.
type exactlyOnceState struct {
	settling atomic.Int64  // batches of settlements that are not on disk yet
	wake     chan struct{} // signaled when due is not empty
	// dropped is an upper bound on the number of messages that the queue dropped before they were
	// sent.
	dropped uint64

	mu sync.Mutex
	// upto is the offset below which all messages were sent or had their packet identifier
	// released. mu guards it and the fields below.
	upto uint64
	// known is an offset. For all lower offsets, the open field lists every packet identifier that
	// earlier connections left unreleased.
	known    uint64
	open     []qos2PacketID // identifiers that the remote broker may hold, sorted by offset
	held     int            // number of entries in open at stepReceived or stepReleased
	received []uint64       // offsets whose PUBREC has arrived but that are not settled yet
	due      []uint64       // offsets whose PUBREL must be sent
}

// qos2PacketID is the state of the QoS 2 exchange for the message at an offset.
type qos2PacketID struct {
	offset uint64
	step   qos2Step
}

type qos2Step byte

const (
	stepUnknown qos2Step = iota // an earlier connection may have sent the message
	stepSent
	stepReceived // PUBREC has arrived
	stepReleased // the settlement is on disk; PUBREL is due or sent
)

// forNextConnection returns the initial state for the next connection. o may be nil. The unreleased
// identifiers in o.open are copied to the new state. The next connection could not infer them from
// the offset of its first message, because the queue may drop more than driver.MaxWindow messages
// while the connector is disconnected.
func (o *exactlyOnceState) forNextConnection() *exactlyOnceState {
	n := &exactlyOnceState{wake: make(chan struct{}, 1)}
	if o == nil {
		return n
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	n.known = max(o.known, o.upto)
	for _, id := range o.open {
		if id.step == stepReleased {
			n.due, n.held = append(n.due, id.offset), n.held+1
		} else {
			id.step = stepUnknown
		}
		n.open = append(n.open, id)
	}
	n.wake <- struct{}{}
	return n
}

// packetIDs is the number of valid MQTT packet identifiers.
const packetIDs = 65535

func packetID(offset uint64) uint16 { return uint16(offset%packetIDs) + 1 }

// entryFor returns the entry for an offset, inserting one at stepUnknown if there is none. The
// caller must hold mu.
func (o *exactlyOnceState) entryFor(offset uint64) *qos2PacketID {
	i, ok := slices.BinarySearchFunc(o.open, offset, func(id qos2PacketID, offset uint64) int { return cmp.Compare(id.offset, offset) })
	if !ok {
		o.open = slices.Insert(o.open, i, qos2PacketID{offset: offset})
	}
	return &o.open[i]
}

// advance records that the connection has reached the message at offset. willSend is true if the
// message is about to be sent, and false if it is skipped. advance appends to buf a PUBREL for each
// earlier packet identifier that previous connections may have left unreleased.
func (o *exactlyOnceState) advance(buf []byte, offset uint64, willSend bool) []byte {
	o.mu.Lock()
	defer o.mu.Unlock()
	if offset > o.upto {
		back := uint64(driver.MaxWindow)
		// If nothing is known about earlier connections, go back further, to also release the
		// packet identifiers of messages that the queue dropped. Identifiers wrap around, so limit
		// the range to keep it from including the identifiers of the next driver.MaxWindow
		// messages.
		if o.upto == 0 && o.known == 0 {
			back = min(back+o.dropped, packetIDs-driver.MaxWindow)
		}
		for from := max(o.known, o.upto, offset-min(offset, back)); from < offset; from++ {
			o.entryFor(from)
		}
		for i := range o.open {
			if id := &o.open[i]; id.step == stepUnknown && id.offset < offset {
				id.step, o.held = stepReleased, o.held+1
				buf = appendPubrel(buf, packetID(id.offset))
			}
		}
	}
	o.upto = max(o.upto, offset+1)
	if willSend {
		o.entryFor(offset).step = stepSent
	}
	return buf
}

// recordTrial records that the message at offset is sent out of order, in a trial. Unlike
// advance, it releases no packet identifier, because the earlier messages may still be resent.
func (o *exactlyOnceState) recordTrial(offset uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.entryFor(offset).step = stepSent
}

func appendPubrel(buf []byte, id uint16) []byte {
	return append(buf, byte(mqtt.PUBREL)<<4|2, 2, byte(id>>8), byte(id))
}

// bounds returns the first offset that must not be sent yet, and the number of packet identifiers
// that await PUBCOMP. Those identifiers still count against the remote broker's Receive Maximum.
// The receiver may be nil.
func (o *exactlyOnceState) bounds() (offset uint64, held int) {
	if o == nil {
		return math.MaxUint64, 0
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, id := range o.open {
		if id.step != stepUnknown {
			return id.offset + driver.MaxWindow, o.held
		}
	}
	return math.MaxUint64, o.held
}

// find returns the index in o.open of the entry that has the given packet identifier and is at the
// given step, or -1. The caller must hold mu.
func (o *exactlyOnceState) find(packet uint16, at qos2Step) int {
	return slices.IndexFunc(o.open, func(id qos2PacketID) bool { return id.step == at && packetID(id.offset) == packet })
}

// handleAck updates the state of a packet identifier for an acknowledgement from the remote broker.
func (o *exactlyOnceState) handleAck(ack *mqtt.Ack) {
	o.mu.Lock()
	defer o.mu.Unlock()
	from := stepSent
	if ack.Type == mqtt.PUBCOMP {
		from = stepReleased
	}
	i := o.find(ack.PacketID, from)
	switch {
	case i < 0:
		return
	case ack.Type == mqtt.PUBREC && !ack.Code.IsError():
		o.open[i].step, o.held = stepReceived, o.held+1
		o.received = append(o.received, o.open[i].offset)
		return
	case from == stepReleased:
		o.held--
	}
	copy(o.open[1:], o.open[:i]) // remove entry i, which is usually the first
	o.open = o.open[1:]
}

// takeReleaseCallback returns a callback that schedules PUBREL for the messages whose PUBREC has
// arrived since the last call, or nil if there are none. The callback must be called once the
// settlement of those messages is on disk.
func (o *exactlyOnceState) takeReleaseCallback() func() {
	if o == nil {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.received) == 0 {
		return nil
	}
	offsets := o.received
	o.received = nil
	o.settling.Add(1)
	return func() {
		o.mu.Lock()
		for _, offset := range offsets {
			o.entryFor(offset).step = stepReleased
		}
		o.due = append(o.due, offsets...)
		o.mu.Unlock()
		o.settling.Add(-1)
		wake.Signal(o.wake)
	}
}

// waitForSettlements blocks until the settlements of this connection are on disk, or until ctx is
// done. The next connection must not start earlier, because it sends PUBREL for the settled
// messages. After a leader change, the settlements may never commit, so only ctx ends the wait.
func (o *exactlyOnceState) waitForSettlements(ctx context.Context) {
	for o != nil && o.settling.Load() > 0 && driver.SleepWithJitter(ctx, time.Millisecond) {
	}
}

// releaseLoop sends the PUBREL packets that are due, until the connection closes.
func (b *brokerSink) releaseLoop() {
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
		_ = b.write() // the reader detects a broken connection
		b.writing.Unlock()
	}
}

// downgradeToQoS1 switches the connector to QoS 1 because the remote broker does not support QoS 2.
func (c *connector) downgradeToQoS1(why string) {
	if !c.broker.downgraded.Swap(true) {
		c.Log.Warn("exactly-once delivery is unavailable, using QoS 1; messages may be duplicated after a reconnect", "connector", c.Name, "at", c.Address(), "error", why)
	}
}
