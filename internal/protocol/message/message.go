// Package message defines the application message type used by every layer of the broker, and the
// ownership rules for its bytes.
//
// A message is immutable once created. It is in one of two states:
//   - Borrowed: Topic, Props and Payload point into a read buffer and are valid only until the
//     current turn of the event loop ends. This is sufficient for QoS 0 delivery to connected
//     subscribers.
//   - Kept: the message owns a pooled, reference-counted buffer. Any component that holds a message
//     beyond the turn, such as an in-flight window, an offline queue or a task posted to another
//     loop, needs a kept message.
//
// Keep converts a borrowed message to a kept one, copying it only once however often it is called.
// Each Keep must be matched by one Release, and the last Release returns the buffer to its pool. A
// missing Release is harmless except that the buffer is garbage collected instead of reused. An
// extra Release panics, because the buffer may already belong to another message.
package message

import (
	"sync/atomic"
	"unsafe"
)

// Message is an application message. Its fields must not be modified after it has been passed to
// another component.
type Message struct {
	// Topic is the topic name, with any topic alias already resolved.
	Topic []byte
	// Props holds the MQTT 5.0 properties that the server forwards unchanged, in wire format
	// without a length prefix (see mqtt.Properties.AppendForward).
	Props []byte
	// Payload is the application data, which is opaque to the broker.
	Payload []byte
	// Expires is the time in Unix milliseconds at which the message expires, or 0 for never.
	Expires int64
	// Sender identifies the publishing client for No Local subscriptions, or is 0 for the broker
	// itself. It has at most SenderBits bits and is stable for a given client identifier.
	Sender uint64
	// Stamp is the node and time of publication, as recorded in the message history, or 0 if
	// unknown.
	Stamp NodeTimestamp
	// Author identifies the publisher of a message that may be delivered later, so that the
	// publisher can be authorized again at that time. It is empty if the publisher is unrestricted.
	// A Watch and a PurgeMark may precede it.
	Author string
	// QoS is the QoS at which the message was published.
	QoS uint8
	// Retain is the retain flag as the publisher set it.
	Retain bool

	// class is the size class of buf, or noClass if buf is too large to be pooled.
	class int8
	// refs is the reference count if the message owns its bytes, and 0 if it is borrowed.
	refs atomic.Int32
	// The kept field is the copy that Keep made of this borrowed message. It is accessed only
	// during the event loop turn in which the message is borrowed.
	kept *Message
	buf  []byte
	// residue is set by Residue.Describe.
	residue *Residue
}

// NodeTimestamp packs a time in milliseconds on a node's clock (high 48 bits) with the low 16 bits
// of that node's number.
type NodeTimestamp uint64

// StampOf returns the timestamp for a node and a time in milliseconds.
func StampOf(node uint16, time int64) NodeTimestamp {
	return NodeTimestamp(time)<<16 | NodeTimestamp(node)
}

// Node returns the low 16 bits of the number of the node on which the message was published.
func (t NodeTimestamp) Node() uint16 { return uint16(t) }

// Time returns the publication time in milliseconds, on the publishing node's clock.
func (t NodeTimestamp) Time() int64 { return int64(t >> 16) }

// SenderBits is the maximum number of significant bits in Message.Sender.
const SenderBits = 48

// Keep returns a reference to the message that stays valid until the caller releases it. For a
// borrowed message, Keep may be called only during the current turn, and all calls share one copy.
// For a kept message, any holder of a reference may call it concurrently.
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
	// The copy starts with two references. One is for the caller. The borrowed message holds the
	// other until Return is called.
	k.refs.Store(2)
	m.kept = k
	return k
}

// KeepWith returns a reference-counted copy of the message with a different payload. The caller
// owns its only reference.
func (m *Message) KeepWith(payload []byte) *Message {
	k := m.copyWith(payload)
	k.refs.Store(1)
	return k
}

// Return ends the use of a borrowed message so that the struct can be reused. It releases the
// message's own reference to any copy made by Keep. On a kept message it does nothing.
func (m *Message) Return() {
	if k := m.kept; k != nil {
		m.kept = nil
		k.Release()
	}
}

// Release drops one reference. The last Release returns the message to its pool, so the caller must
// not access the message afterwards.
func (m *Message) Release() {
	switch n := m.refs.Add(-1); {
	case n > 0:
	case n == 0:
		recycle(m)
	default:
		panic("message: Release called more often than Keep")
	}
}

// Kept reports whether the message owns its bytes, as opposed to borrowing them.
func (m *Message) Kept() bool { return m.refs.Load() > 0 }

// Size returns the total length of the topic, properties and payload in bytes.
func (m *Message) Size() int { return len(m.Topic) + len(m.Props) + len(m.Payload) }

// Share returns the memory, in bytes, that is attributed to each holder of a reference-counted
// message. That is the memory used by the message, divided by its number of references.
func (m *Message) Share() int { return (messageBytes + cap(m.buf)) / max(1, int(m.refs.Load())) }

// messageBytes is the size of a Message, excluding its buffer.
const messageBytes = int(unsafe.Sizeof(Message{}))

// Expired reports whether the message has expired at the given time, in Unix milliseconds.
func (m *Message) Expired(now int64) bool { return m.Expires != 0 && now >= m.Expires }

// Remaining returns the message expiry interval to send to a subscriber at the given time. This is
// the remaining lifetime in seconds, rounded up, or -1 if the message does not expire
// ([MQTT-3.3.2-6]).
func (m *Message) Remaining(now int64) int64 {
	if m.Expires == 0 {
		return -1
	}
	return max(0, (m.Expires-now+999)/1000)
}

// copyWith returns a copy of the message with the given payload and a reference count of zero.
func (m *Message) copyWith(payload []byte) *Message {
	k := acquire(len(m.Topic) + len(m.Props) + len(payload))
	b := append(k.buf[:0], m.Topic...)
	t := len(b)
	b = append(b, m.Props...)
	p := len(b)
	b = append(b, payload...)
	k.buf = b
	// Limit each capacity so that appending to one field cannot overwrite the next.
	k.Topic, k.Props, k.Payload = b[:t:t], b[t:p:p], b[p:len(b):len(b)]
	k.Stamp = m.Stamp
	k.Expires = m.Expires
	k.Sender = m.Sender
	k.Author = m.Author
	k.QoS = m.QoS
	k.Retain = m.Retain
	return k
}
