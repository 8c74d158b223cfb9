// Package message holds the one message of the broker: what a publisher sent,
// as every layer below the codec sees it. It decides who owns the bytes.
//
// A message is immutable once it was made. It exists in two states:
//
//   - borrowed: Topic, Props and Payload lie in somebody's read buffer and are
//     valid until that turn of the loop ends. Delivering it to connected
//     subscribers at QoS 0 needs nothing more.
//   - kept: the bytes are the message's own, in a buffer of a size class, and
//     are counted by references. Whatever outlives the turn (an in-flight window,
//     an offline queue, the retained store, mail for another loop) keeps it.
//
// Keep turns the first into the second, once, however many keep it. Each Keep
// is matched by one Release; the last gives the buffer back to its pool. A
// forgotten Release costs the pool a buffer and nothing else, since the garbage
// collector takes it; one Release too many panics, as the bytes may by then be
// another message's.
package message

import (
	"sync/atomic"
	"unsafe"
)

// Message is one application message. All fields are read-only after the message
// was handed to anybody.
type Message struct {
	// Topic is the topic name; a message with a topic alias carries the name that
	// it stands for.
	Topic []byte
	// Props are the MQTT 5.0 properties that a server passes on unchanged, encoded
	// as on the wire, without their length (mqtt.Properties.AppendForward).
	Props []byte
	// Payload is the application's.
	Payload []byte
	// Expires is the time in Unix milliseconds after which nobody gets the message
	// any more; 0 for never.
	Expires int64
	// Sender stands for the client that published it, in SenderBits, for no-local
	// subscriptions; 0 for the broker itself. The same client always has the same.
	Sender uint64
	// Stamp says where and when it was published, as the history has it; 0: that is not known.
	Stamp NodeTimestamp
	// Author describes who published a message that others may get later, for Access to judge him
	// then; "" where nothing limits him.
	Author string
	// QoS is the quality of service that the publisher chose.
	QoS uint8
	// Retain is the retain flag as the publisher set it.
	Retain bool
	// Will says that it is the will of a client whose session ended with its connection. Sender
	// stands for that one then, see SenderOf.
	Will bool

	// class is the size class of buf, noClass for one too big for a pool.
	class int8
	// refs counts the keepers of a kept message; 0 marks a borrowed one.
	refs atomic.Int32
	// kept is, of a borrowed message, the copy that Keep made of it. Only the turn
	// that borrowed the bytes touches it.
	kept *Message
	buf  []byte
}

// NodeTimestamp is a node, by the low bits of its number, and a time of its clock.
type NodeTimestamp uint64

// StampOf gives that of a node at a time, in milliseconds.
func StampOf(node uint16, time int64) NodeTimestamp {
	return NodeTimestamp(time)<<16 | NodeTimestamp(node)
}

// Node is where the message was published.
func (s NodeTimestamp) Node() uint16 { return uint16(s) }

// Time is when, in the time of that node.
func (s NodeTimestamp) Time() int64 { return int64(s >> 16) }

// SenderBits is the number of bits that Sender has at most.
const SenderBits = 48

// SenderOf is the Sender of the will of a connection, by its number among those of all nodes: one
// that began later has the higher one, or the same within a millisecond.
func SenderOf(connection uint64) uint64 { return connection >> (64 - SenderBits) }

// Keep gives a message that stays valid until it is released, with one more
// reference for the caller. Of a borrowed message only its own turn may call it,
// and several calls share one copy; of a kept one, anybody who has a reference.
func (m *Message) Keep() *Message {
	if m.refs.Load() > 0 {
		m.refs.Add(1)
		return m
	}
	if k := m.kept; k != nil {
		k.refs.Add(1)
		return k
	}
	k := m.copyWith(m.Payload)
	// One reference is the borrowed message's own, until Return.
	k.refs.Store(2)
	m.kept = k
	return k
}

// KeepWith gives a kept message, with one reference, that is m but for its payload.
func (m *Message) KeepWith(payload []byte) *Message {
	k := m.copyWith(payload)
	k.refs.Store(1)
	return k
}

// Return ends a borrowed message's turn: the copy that Keep may have made is left
// to those who kept it, and m may be filled anew. Every other message ignores it.
func (m *Message) Return() {
	if k := m.kept; k != nil {
		m.kept = nil
		k.Release()
	}
}

// Release gives a reference back. The last one returns the bytes to their pool, so
// nothing of the message may be touched afterwards.
func (m *Message) Release() {
	switch n := m.refs.Add(-1); {
	case n > 0:
	case n == 0:
		recycle(m)
	default:
		panic("message: released more often than kept")
	}
}

// Kept tells whether the bytes are the message's own.
func (m *Message) Kept() bool { return m.refs.Load() > 0 }

// Size is the number of bytes that the message holds: topic, properties, payload.
func (m *Message) Size() int { return len(m.Topic) + len(m.Props) + len(m.Payload) }

// Share is the part of the memory of a kept message that falls to each of those who keep it, in
// bytes.
func (m *Message) Share() int { return (messageBytes + cap(m.buf)) / max(1, int(m.refs.Load())) }

// messageBytes is what a message takes beside its buffer.
const messageBytes = int(unsafe.Sizeof(Message{}))

// Expired tells whether nobody should get the message any more at the time now, in
// Unix milliseconds.
func (m *Message) Expired(now int64) bool { return m.Expires != 0 && now >= m.Expires }

// Remaining is what a receiver is told of the message's expiry at the time now: whole
// seconds, rounded up, or -1 when it never expires ([MQTT-3.3.2-6]).
func (m *Message) Remaining(now int64) int64 {
	if m.Expires == 0 {
		return -1
	}
	return max(0, (m.Expires-now+999)/1000)
}

// copyWith copies what m says, and a payload, into a message that has no references yet.
func (m *Message) copyWith(payload []byte) *Message {
	k := acquire(len(m.Topic) + len(m.Props) + len(payload))
	b := append(k.buf[:0], m.Topic...)
	t := len(b)
	b = append(b, m.Props...)
	p := len(b)
	b = append(b, payload...)
	k.buf = b
	// The capacities end where the slices do: appending to one never writes into the next.
	k.Topic, k.Props, k.Payload = b[:t:t], b[t:p:p], b[p:len(b):len(b)]
	k.Stamp = m.Stamp
	k.Expires, k.Sender, k.Author, k.QoS, k.Retain, k.Will = m.Expires, m.Sender, m.Author, m.QoS, m.Retain, m.Will
	return k
}
