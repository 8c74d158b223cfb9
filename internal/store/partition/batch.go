package partition

import (
	"encoding/binary"
	"errors"
	"iter"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Message is one message of a batch. It is the input of Batch.Add and part of each Delivery. In a
// Delivery, its slices point into the bytes of the log entry.
type Message struct {
	// Topic is the part of the topic after the queue name, or the whole topic if Captured is set.
	// It may be empty.
	Topic []byte
	// Props holds the encoded MQTT 5.0 properties to forward, without the length prefix (see
	// mqtt.Properties.AppendForward).
	Props   []byte
	Payload []byte
	// Expires is the time at which the message expires and is no longer delivered. NotBefore is the
	// earliest delivery time. Both are Unix milliseconds; 0 means not set.
	Expires   int64
	NotBefore int64
	// Key is the hash of the partition key. If it equals KeyOf(Topic), it takes no space in the
	// batch.
	Key KeyHash
	// Dedup is the deduplication ID. A later message with the same ID is not stored during the
	// deduplication window.
	Dedup DedupID
	// Origin identifies the message so that a retry by its sender is not stored twice. It is not
	// delivered to consumers.
	Origin DedupOrigin
	// Group is the only consumer group that receives the message; empty means all groups. It is set
	// for a whole batch with Batch.SetGroup.
	Group []byte
	// QoS is the quality of service of the publish.
	QoS uint8
	// Captured is true if the message was stored because it matched one of the queue's capture
	// filters.
	Captured bool
}

// Size returns the number of bytes that count against MaxMessageSize.
func (m *Message) Size() int { return len(m.Topic) + len(m.Props) + len(m.Payload) }

// Clone returns a copy that shares no memory with m.
func (m *Message) Clone() Message {
	c := *m
	c.Topic, c.Props, c.Payload = slices.Clone(m.Topic), slices.Clone(m.Props), slices.Clone(m.Payload)
	return c
}

// batchHeader is the size of a batch header in bytes: version, kind, two bytes of flags, message
// count (4 bytes) and time (8 bytes). If batchGroup is set, a group name follows the header.
const batchHeader = 16

// Flags of a batch.
const (
	batchDedup     = 1 << 0 // at least one message has a DedupID
	batchOrigins   = 1 << 1 // a list of DedupOrigin values follows the messages
	batchGroup     = 1 << 2 // only one consumer group receives the messages
	batchExempt    = 1 << 3 // the messages are stored even if the partition is full
	batchFenced    = 1 << 4 // late retries are duplicates; see Batch.FenceOrigins
	batchSpare     = 1 << 5 // the messages use only spare room; see Batch.UseSpareRoom
	batchReturn    = 1 << 6 // claimants give the messages back; see Batch.AddReturned
	batchRelocated = 1 << 7 // the messages are copies of stored ones; see Relocation
)

// batchDisplaces is a flag in the second byte of flags; see Batch.Displace.
const batchDisplaces = 1 << 0

// Flags of a message. The two lowest bits are the QoS.
const (
	messageCaptured  = 1 << 2
	messageKey       = 1 << 3 // an 8-byte key hash follows
	messageTopicKey  = 1 << 4 // the key is the hash of the topic
	messageNotBefore = 1 << 5
	messageExpires   = 1 << 6
	messageDedup     = 1 << 7
)

// MaxBatch is the maximum number of messages in a batch.
const MaxBatch = 1 << 12

// ErrTooLarge is returned for a message that exceeds the queue's MaxMessageSize.
var ErrTooLarge = errors.New("queue: message is larger than max_message_size")

// Batch builds an append command, encoding each message once. Call Begin before the first use and
// before each reuse.
type Batch struct {
	b       []byte
	n       uint32
	time    int64
	largest int64
	origins []batchDedupOrigin
}

// Begin starts a new batch. It reuses the memory of buf, which may be nil. The parameter now is the
// batch's timestamp. Timestamps in the log never decrease: if this one is earlier than that of the
// previous batch, the Machine uses the previous timestamp instead.
func (b *Batch) Begin(buf []byte, s *Settings, now int64) {
	b.b = append(buf[:0], commandVersion, kindAppend, 0, 0, 0, 0, 0, 0)
	b.b = binary.LittleEndian.AppendUint64(b.b, uint64(now))
	b.n = 0
	b.time = now
	b.largest = s.MaxMessageSize
	b.origins = b.origins[:0]
}

// SetGroup restricts the batch to one consumer group. It must be called after Begin and before Add.
// If the group does not exist, the batch fails with ErrNoGroup.
func (b *Batch) SetGroup(group string) {
	b.b[2] |= batchGroup
	b.b = wire.AppendBytes(b.b, group)
}

// Add appends a message and returns its position in the batch, or ErrTooLarge. It panics if the
// batch already has MaxBatch messages.
func (b *Batch) Add(m *Message) (int, error) {
	if b.largest > 0 && int64(m.Size()) > b.largest {
		return 0, ErrTooLarge
	}
	if b.n == MaxBatch {
		panic("queue: a batch cannot hold more than MaxBatch messages")
	}
	flags := m.QoS & 3
	var head [48]byte
	h := head[:0]
	if m.Captured {
		flags |= messageCaptured
	}
	switch {
	case m.Key == 0:
	case m.Key == KeyOf(m.Topic):
		flags |= messageTopicKey
	default:
		flags |= messageKey
		h = binary.LittleEndian.AppendUint64(h, uint64(m.Key))
	}
	if m.NotBefore > b.time {
		flags |= messageNotBefore
		h = binary.AppendUvarint(h, uint64(m.NotBefore-b.time))
	}
	if m.Expires != 0 {
		flags |= messageExpires
		h = binary.AppendUvarint(h, uint64(max(0, m.Expires-b.time)))
	}
	if m.Dedup != (DedupID{}) {
		flags |= messageDedup
		b.b[2] |= batchDedup
		h = append(h, m.Dedup[:]...)
	}
	var lengths [20]byte
	l := binary.AppendUvarint(binary.AppendUvarint(lengths[:0], uint64(len(m.Topic))), uint64(len(m.Props)))
	b.b = append(b.b, flags)
	b.b = binary.AppendUvarint(b.b, uint64(len(h)+len(l)+m.Size()))
	b.b = append(append(b.b, h...), l...)
	b.b = append(append(append(b.b, m.Topic...), m.Props...), m.Payload...)
	if m.Origin.Seq != 0 {
		b.origins = append(b.origins, batchDedupOrigin{b.n, m.Origin})
	}
	b.n++
	return int(b.n) - 1, nil
}

// Len returns the number of messages. Size returns the length of the command in bytes.
func (b *Batch) Len() int  { return int(b.n) }
func (b *Batch) Size() int { return len(b.b) }

// Command returns the finished command, which the caller then owns. Call Begin before using the
// Batch again.
func (b *Batch) Command() []byte {
	binary.LittleEndian.PutUint32(b.b[4:], b.n)
	if len(b.origins) > 0 {
		b.b[2] |= batchOrigins
		b.b = appendOrigins(b.b, b.origins)
		b.origins = b.origins[:0]
	}
	return b.b
}

// Remove removes the messages at the given ascending positions. It must be called before Command,
// and must leave at least one message.
func (b *Batch) Remove(positions []int) {
	if len(positions) == 0 {
		return
	}
	binary.LittleEndian.PutUint32(b.b[4:], b.n)
	b.b, b.n = Without(b.b, positions), b.n-uint32(len(positions))
	b.origins = originsWithout(b.origins, positions)
}

// originsWithout updates a batch's origins, in place, for the removal of some messages.
func originsWithout(origins []batchDedupOrigin, positions []int) []batchDedupOrigin {
	kept := origins[:0]
	for _, o := range origins {
		if before, removed := slices.BinarySearch(positions, int(o.at)); !removed {
			o.at -= uint32(before)
			kept = append(kept, o)
		}
	}
	return kept
}

// Without returns a copy of batch with the messages at the given ascending positions removed, or
// nil if no message remains. The batch must come from Batch.Command.
func Without(batch []byte, positions []int) []byte {
	info, _ := parseBatch(batch)
	left := int(info.count) - len(positions)
	if left <= 0 {
		return nil
	}
	out := append(make([]byte, 0, len(batch)), batch[:info.begin]...)
	binary.LittleEndian.PutUint32(out[4:], uint32(left))
	b, next := batch[info.begin:], positions
	for i := range int(info.count) {
		_, _, n, _ := frame(b)
		if len(next) > 0 && next[0] == i {
			next = next[1:]
		} else {
			out = append(out, b[:n]...)
		}
		b = b[n:]
	}
	if info.flags&batchOrigins != 0 {
		origins, _ := decodeOrigins(b, info.count) // Command has encoded them
		if origins = originsWithout(origins, positions); len(origins) > 0 {
			return appendOrigins(out, origins)
		}
		out[2] &^= batchOrigins
	}
	return out
}

// Messages yields the messages of a batch that comes from Batch.Command, with their origins. Their
// slices point into the batch.
func Messages(batch []byte) iter.Seq2[int, Message] {
	return func(yield func(int, Message) bool) {
		info, _ := parseBatch(batch)
		b := batch[info.begin:]
		origins, _ := validateBatch(b, info)
		for i := range info.count {
			var m Message
			n, _ := m.decode(b, info.time)
			if b = b[n:]; len(origins) > 0 && origins[0].at == i {
				m.Origin, origins = origins[0].DedupOrigin, origins[1:]
			}
			if !yield(int(i), m) {
				return
			}
		}
	}
}

// decodedBatchHeader is the decoded header of a batch.
type decodedBatchHeader struct {
	flags byte
	count uint32
	time  int64
	group []byte // the only consumer group that receives the batch; nil means all
	begin int    // byte offset of the first message
}

// parseBatch decodes the header of the batch b and reports whether it is valid.
func parseBatch(b []byte) (i decodedBatchHeader, ok bool) {
	if len(b) < batchHeader || b[0] != commandVersion || b[1] != kindAppend || b[3]&^batchDisplaces != 0 {
		return i, false
	}
	i.flags, i.count, i.begin = b[2], binary.LittleEndian.Uint32(b[4:]), batchHeader
	i.time = int64(binary.LittleEndian.Uint64(b[8:]))
	if i.flags&batchGroup != 0 {
		n, k := wire.Uvarint(b[batchHeader:])
		i.begin += k
		if k == 0 || n == 0 || n > uint64(min(maxGroupName, len(b)-i.begin)) {
			return i, false
		}
		i.group = b[i.begin : i.begin+int(n)]
		i.begin += int(n)
	}
	// A message takes at least four bytes, which limits how many messages the rest of b can hold.
	return i, (i.count > 0 || i.flags&batchRelocated != 0) && i.count <= MaxBatch && int(i.count) <= (len(b)-i.begin)/4 && i.time >= 0 && i.time < maxTime
}

// IsBatch reports whether command is an append command. It does not validate the command.
func IsBatch(command []byte) bool {
	return len(command) > 1 && command[0] == commandVersion && command[1] == kindAppend
}

// maxTime is the largest accepted timestamp. The limit ensures that adding a duration from Settings
// to a timestamp cannot overflow.
const maxTime = 1 << 61

// frame returns the flags, body and total encoded length of the first message in b. ok is false if
// b is truncated.
func frame(b []byte) (flags byte, body []byte, n int, ok bool) {
	if len(b) < 2 {
		return 0, nil, 0, false
	}
	size, k := wire.Uvarint(b[1:])
	if k == 0 || size > uint64(len(b)-1-k) {
		return 0, nil, 0, false
	}
	n = 1 + k + int(size)
	return b[0], b[1+k : n : n], n, true
}

// decode decodes the first message in b into m and returns its encoded length. time is the
// timestamp of the batch. It returns false if the message is malformed.
func (m *Message) decode(b []byte, time int64) (int, bool) {
	flags, d, n, ok := frame(b)
	if !ok || flags&3 == 3 || flags&(messageKey|messageTopicKey) == messageKey|messageTopicKey {
		return 0, false
	}
	*m = Message{QoS: flags & 3, Captured: flags&messageCaptured != 0}
	if flags&messageKey != 0 {
		if len(d) < 8 {
			return 0, false
		}
		m.Key, d = KeyHash(binary.LittleEndian.Uint64(d)), d[8:]
	}
	if flags&messageNotBefore != 0 {
		m.NotBefore, d, ok = decodeRelativeTime(d, time)
		if !ok || m.NotBefore == time {
			return 0, false
		}
	}
	if flags&messageExpires != 0 {
		m.Expires, d, ok = decodeRelativeTime(d, time)
		if !ok {
			return 0, false
		}
	}
	if flags&messageDedup != 0 {
		if len(d) < 16 {
			return 0, false
		}
		m.Dedup, d = DedupID(d[:16]), d[16:]
	}
	t, k := wire.Uvarint(d)
	if k == 0 {
		return 0, false
	}
	d = d[k:]
	p, k := wire.Uvarint(d)
	if k == 0 {
		return 0, false
	}
	d = d[k:]
	if t > uint64(len(d)) || p > uint64(len(d))-t {
		return 0, false
	}
	m.Topic = d[:t:t]
	m.Props = d[t : t+p : t+p]
	m.Payload = d[t+p:]
	if flags&messageTopicKey != 0 {
		m.Key = KeyOf(m.Topic)
	}
	return n, m.Key != 0 || flags&(messageKey|messageTopicKey) == 0
}

// MessageAt decodes one message of the batch in command and stores it in m. position is the
// message's position in the batch, as returned by Machine.Locate. The slices of m point into
// command. MessageAt returns ErrMalformed if the batch or the position is invalid.
func MessageAt(command []byte, position int, m *Message) error {
	info, ok := parseBatch(command)
	if !ok || position < 0 || position >= int(info.count) {
		return ErrMalformed
	}
	b := command[info.begin:]
	for range position {
		_, _, n, ok := frame(b)
		if !ok {
			return ErrMalformed
		}
		b = b[n:]
	}
	if _, ok := m.decode(b, info.time); !ok {
		return ErrMalformed
	}
	m.Group = info.group
	return nil
}

// decodeRelativeTime decodes a time that is stored as milliseconds after the batch timestamp. It
// returns the absolute time and the remaining bytes.
func decodeRelativeTime(d []byte, time int64) (int64, []byte, bool) {
	v, n := wire.Uvarint(d)
	if n == 0 || v > maxTime {
		return 0, nil, false
	}
	return max(1, time+int64(v)), d[n:], true
}

// dedupOf returns the deduplication ID from the body of a message that has the flag messageDedup.
func dedupOf(flags byte, body []byte) (id DedupID, ok bool) {
	if flags&messageKey != 0 {
		if len(body) < 8 {
			return id, false
		}
		body = body[8:]
	}
	for _, f := range [...]byte{messageNotBefore, messageExpires} {
		if flags&f != 0 {
			_, n := wire.Uvarint(body)
			if n == 0 {
				return id, false
			}
			body = body[n:]
		}
	}
	if len(body) < 16 {
		return id, false
	}
	return DedupID(body[:16]), true
}
