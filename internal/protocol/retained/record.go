package retained

import (
	"encoding/binary"
	"math/bits"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// record is an immutable retained message, encoded in a single pointer-free allocation:
//
//	topic length  uvarint
//	topic
//	flags         1 byte: QoS in bits 0 and 1, hasRetain, hasExpiry, hasAuthor, hasStamp
//	expires       8 bytes, little endian, Unix milliseconds; only with hasExpiry
//	stamp         8 bytes, little endian; only with hasStamp
//	sender        uvarint
//	author length uvarint, only with hasAuthor, and the author
//	props length  uvarint
//	props
//	payload       the rest
//
// A 64-byte payload with a 20-byte topic takes 102 bytes. The topic comes first because the tree
// compares it on every lookup.
type record []byte

const (
	qosBits   = 0x03
	hasRetain = 0x04
	hasExpiry = 0x08
	hasAuthor = 0x10
	hasStamp  = 0x20
)

func newRecord(m *message.Message) record {
	size := uvarintLen(uint64(len(m.Topic))) + len(m.Topic) + 1 +
		uvarintLen(m.Sender) + uvarintLen(uint64(len(m.Props))) + len(m.Props) + len(m.Payload)
	flags := m.QoS & qosBits
	if m.Retain {
		flags |= hasRetain
	}
	if m.Expires != 0 {
		flags |= hasExpiry
		size += 8
	}
	if m.Stamp != 0 {
		flags |= hasStamp
		size += 8
	}
	if m.Author != "" {
		flags |= hasAuthor
		size += uvarintLen(uint64(len(m.Author))) + len(m.Author)
	}
	r := make(record, 0, size)
	r = wire.AppendBytes(r, m.Topic)
	r = append(r, flags)
	if m.Expires != 0 {
		r = binary.LittleEndian.AppendUint64(r, uint64(m.Expires))
	}
	if m.Stamp != 0 {
		r = binary.LittleEndian.AppendUint64(r, uint64(m.Stamp))
	}
	r = binary.AppendUvarint(r, m.Sender)
	if m.Author != "" {
		r = append(binary.AppendUvarint(r, uint64(len(m.Author))), m.Author...)
	}
	r = wire.AppendBytes(r, m.Props)
	return append(r, m.Payload...)
}

func uvarintLen(n uint64) int {
	return max(1, (bits.Len64(n)+6)/7)
}

// topic returns the topic, which aliases the record.
func (r record) topic() []byte {
	n, w := binary.Uvarint(r)
	end := w + int(n)
	return r[w:end:end]
}

// rest returns the part of the record that follows the topic, starting with the flags.
func (r record) rest() []byte {
	n, w := binary.Uvarint(r)
	return r[w+int(n):]
}

// expires returns the expiry time in Unix milliseconds, or 0 if the message does not expire.
func (r record) expires() int64 {
	rest := r.rest()
	if rest[0]&hasExpiry == 0 {
		return 0
	}
	return int64(binary.LittleEndian.Uint64(rest[1:]))
}

func (r record) expired(now int64) bool {
	at := r.expires()
	return at != 0 && now >= at
}

// usage returns how much the record counts against Limits: one message, and the size of its topic,
// properties and payload. Messages that the server itself publishes to reserved topics count as
// zero.
func (r record) usage() (messages, bytes int64) {
	var m message.Message
	r.lend(&m)
	if m.Sender == 0 && message.Reserved(m.Topic) {
		return 0, 0
	}
	return 1, countedSize(&m)
}

// countedSize returns the bytes that m counts against Limits. An author of ordinary length is
// free, but a client could choose values that make it much larger than the message.
func countedSize(m *message.Message) int64 {
	const freeAuthorBytes = 512
	return int64(m.Size() + max(0, len(m.Author)-freeAuthorBytes))
}

// lend decodes the record into m as a borrowed message. Its slices alias the record, which is
// immutable, so they stay valid.
func (r record) lend(m *message.Message) {
	m.Topic = r.topic()
	rest := r.rest()
	flags := rest[0]
	rest = rest[1:]
	m.QoS = flags & qosBits
	m.Retain = flags&hasRetain != 0
	m.Expires = 0
	if flags&hasExpiry != 0 {
		m.Expires = int64(binary.LittleEndian.Uint64(rest))
		rest = rest[8:]
	}
	m.Stamp = 0
	if flags&hasStamp != 0 {
		m.Stamp = message.NodeTimestamp(binary.LittleEndian.Uint64(rest))
		rest = rest[8:]
	}
	sender, w := binary.Uvarint(rest)
	rest = rest[w:]
	m.Author = ""
	if flags&hasAuthor != 0 {
		n, w := binary.Uvarint(rest)
		end := w + int(n)
		m.Author, rest = string(rest[w:end]), rest[end:]
	}
	n, w := binary.Uvarint(rest)
	end := w + int(n)
	m.Sender = sender
	m.Props = rest[w:end:end]
	m.Payload = rest[end:]
}
