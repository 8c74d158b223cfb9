package message

import (
	"bytes"
	"hash/crc32"
	"hash/maphash"
	"math"
	"sync/atomic"
)

// A stub stands in for messages whose properties and payload are on disk. It is a kept Message
// without properties or payload. Similar messages share one stub, and each has its own Residue for
// the values in which it differs from the stub.

// Residue is what remains in memory of one message, in addition to its stub.
type Residue struct {
	Size     uint32 // the result of Message.Size, which is never 0
	Checksum uint32 // the result of Message.Checksum
	// The message expires, and was published, this many milliseconds after its stub.
	expiresAfter, publishedAfter uint32
}

// recentStubs lets the receivers of one message share a stub.
var (
	recentStubs [256]atomic.Pointer[Message]
	stubSeed    = maphash.MakeSeed()
)

// Stub returns a reference to a stub for m, and the Residue of m. earlier is an existing stub to
// reuse if it can stand in for m, or nil. Stub is safe for concurrent use.
func (m *Message) Stub(earlier *Message) (*Message, Residue) {
	stub := earlier
	if stub == nil || !stub.IsStubFor(m) {
		recent := &recentStubs[maphash.Bytes(stubSeed, m.Topic)%uint64(len(recentStubs))]
		if stub = recent.Load(); stub == nil || !stub.IsStubFor(m) {
			stub = &Message{
				Topic: bytes.Clone(m.Topic), Expires: m.Expires, Sender: m.Sender, Stamp: m.Stamp, Author: m.Author,
				QoS: m.QoS, Retain: m.Retain, class: noClass,
			}
			stub.refs.Store(1) // never released, so the garbage collector frees it
			recent.Store(stub)
		}
	}
	return stub.Keep(), Residue{uint32(m.FullSize()), m.Checksum(), uint32(m.Expires - stub.Expires), uint32(m.Stamp.Time() - stub.Stamp.Time())}
}

// IsStubFor reports whether the stub m can stand in for other.
func (m *Message) IsStubFor(other *Message) bool {
	follows := func(base, time int64) bool { return (base == 0) == (time == 0) && uint64(time-base) <= math.MaxUint32 }
	return m.Sender == other.Sender && m.QoS == other.QoS && m.Retain == other.Retain && m.Author == other.Author &&
		bytes.Equal(m.Topic, other.Topic) && follows(m.Expires, other.Expires) && follows(m.Stamp.Time(), other.Stamp.Time())
}

// Expires returns Message.Expires of the message. stub may also be the message itself, if r is
// zero.
func (r *Residue) Expires(stub *Message) int64 { return stub.Expires + int64(r.expiresAfter) }

// Stamp is like Expires for Message.Stamp.
func (r *Residue) Stamp(stub *Message) NodeTimestamp {
	return StampOf(stub.Stamp.Node(), stub.Stamp.Time()+int64(r.publishedAfter))
}

// Describe returns the message without its properties and payload, for reports. It need not be
// released.
func (r Residue) Describe(stub *Message) *Message {
	m := &Message{
		Topic: stub.Topic, Expires: r.Expires(stub), Sender: stub.Sender, Author: stub.Author, QoS: stub.QoS, Retain: stub.Retain,
		Stamp: r.Stamp(stub), class: noClass, residue: &r,
	}
	m.refs.Store(1)
	return m
}

// IsDescription reports whether m is a result of Residue.Describe.
func (m *Message) IsDescription() bool { return m.residue != nil }

// FullSize is like Size, but includes what a result of Residue.Describe omits.
func (m *Message) FullSize() int {
	if m.residue != nil {
		return int(m.residue.Size)
	}
	return m.Size()
}

// Checksum returns ChecksumOf the payload, also for a result of Residue.Describe.
func (m *Message) Checksum() uint32 {
	if m.residue != nil {
		return m.residue.Checksum
	}
	return ChecksumOf(m.Payload)
}

// ChecksumOf returns the CRC-32C of a payload of up to 512 bytes. For a longer one, it adds the
// length to the CRC-32C of the first and the last 256 bytes, so that it takes constant time.
func ChecksumOf(payload []byte) uint32 {
	const end = 256
	if len(payload) <= 2*end {
		return crc32.Checksum(payload, castagnoli)
	}
	return crc32.Update(crc32.Checksum(payload[:end], castagnoli), castagnoli, payload[len(payload)-end:]) + uint32(len(payload))
}
