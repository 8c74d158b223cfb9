package partition

import (
	"encoding/binary"
	"errors"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Retention is the policy that determines when messages are deleted.
type Retention uint8

const (
	// RetainWork keeps a message until every consumer group has settled it. If there is no consumer
	// group yet, messages are kept for the first group that is created.
	RetainWork Retention = iota
	// RetainLog keeps messages until an age, size or count limit is reached, whether or not they
	// were consumed.
	RetainLog
)

// OverflowPolicy determines what happens under RetainWork when a new message would exceed MaxDepth
// or MaxBytes. RetainLog always drops the oldest messages.
type OverflowPolicy uint8

const (
	// Reject rejects the new message.
	Reject OverflowPolicy = iota
	// DropOldest drops the oldest messages.
	DropOldest
)

// DispatchMode determines which member of a consumer group receives a message.
type DispatchMode uint8

const (
	// Shared delivers the next message to any member that has capacity.
	Shared DispatchMode = iota
	// KeyOrdered delivers the messages of each key one at a time, in offset order: the next message
	// is delivered after the previous one is settled. A key stays assigned to the same member until
	// a member joins or leaves.
	KeyOrdered
	// KeyPipelined is like KeyOrdered, but a member can have several messages of a key in flight. A
	// key moves to another member once it has none in flight.
	KeyPipelined
	// LeastInflight is like Shared, and prefers the member with the fewest messages in flight.
	LeastInflight
	// Sticky is like Shared, and stays with a member while it has capacity.
	Sticky
	// Random is like Shared, and chooses the member by a hash of the offset.
	Random
)

// Settings holds a queue's settings as they apply to one partition. The caller divides queue-wide
// limits among the partitions beforehand. Durations are in milliseconds. Unless noted otherwise, a
// limit of 0 means no limit.
type Settings struct {
	Retention Retention
	Overflow  OverflowPolicy
	Dispatch  DispatchMode

	// MaxAge is the age at which a stored message is dropped.
	MaxAge int64
	// MaxBytes limits the encoded size of the messages; see Machine.PendingBytes. MaxDepth limits
	// their number. Under RetainWork, MaxDepth counts the unsettled messages of the slowest group.
	// Under RetainLog, or if there is no group, it counts all stored messages.
	MaxBytes int64
	MaxDepth int64
	// MaxMessageSize limits the combined size of a message's topic, properties and payload, in
	// bytes. Batch.Add enforces it.
	MaxMessageSize int64

	// Lease is the time within which a member must acknowledge a message; 0 means no deadline.
	Lease int64
	// MaxDeliveries is the number of deliveries to a group after which a message is dead-lettered;
	// 0 means no limit.
	MaxDeliveries int64
	// Backoff is the redelivery delay after the first Nack. It doubles with each further delivery,
	// up to BackoffMax. If BackoffMax is 0, the delay is constant.
	Backoff    int64
	BackoffMax int64
	// DeadLetters is true if the queue has a dead-letter queue. Otherwise MaxDeliveries has no
	// effect, and a message that a member rejects or cannot receive stays for other members.
	DeadLetters bool

	// DedupWindow is the time during which a message's deduplication ID suppresses duplicates; 0
	// disables deduplication. DedupLimit is the maximum number of IDs in the window; 0 means
	// DefaultDedupLimit. At the limit, messages with a new ID are rejected as Full.
	DedupWindow int64
	DedupLimit  int64

	// MaxGroups is the maximum number of groups, including stream cursors; 0 means
	// DefaultMaxGroups.
	MaxGroups int64

	// BirthScope, if not 0, makes the partition index Sparkplug B birth certificates. The value
	// stands for the set of certificates that the partition receives. A change ends all current
	// certificates, because the partition may miss their successors.
	BirthScope int64

	// MaxStoredBytes, unless 0, limits the stored messages of a work queue with MaxBytes, including
	// settled ones. Only data format 10 set it. It must apply when such a log is replayed, or later
	// messages would get other offsets. The next leader resets it.
	MaxStoredBytes int64

	// KeepsUnmatched, if not 0, makes a work queue keep the messages that every group excludes. It
	// needs feature.Keep, and stays set.
	KeepsUnmatched int64

	// Sealed, if not 0, makes the partition of a backlog report new messages as Moved. It needs
	// feature.Keep, and stays set.
	Sealed int64

	// Paused stops deliveries. Publishing is not affected.
	Paused bool

	// unknown holds the encoded numeric settings that only a newer version defines. They are
	// preserved so that replicas running different versions have identical state.
	unknown string
}

// Defaults for the limits that cannot be disabled. They apply when the setting is 0.
const (
	DefaultDedupLimit = 1 << 20
	DefaultMaxGroups  = 1000
)

var (
	errSettingRange    = errors.New("queue: a setting is out of range")
	errSettingOverflow = errors.New("queue: an overflow policy cannot be combined with 'retention: log', which always drops the oldest messages")
	errSettingBackoff  = errors.New("queue: the maximum backoff must not be shorter than the initial backoff")
)

// maxSetting is the largest value of a numeric setting. It ensures that adding a setting to a time
// or an offset cannot overflow.
const maxSetting = 1 << 60

// Check returns an error if the settings are invalid.
func (s *Settings) Check() error {
	for _, n := range s.numbers() {
		if *n < 0 || *n > maxSetting {
			return errSettingRange
		}
	}
	switch {
	case s.Retention > RetainLog || s.Overflow > DropOldest || s.Dispatch > Random:
		return errSettingRange
	case s.Retention == RetainLog && s.Overflow != Reject:
		return errSettingOverflow
	case s.BackoffMax != 0 && s.BackoffMax < s.Backoff:
		return errSettingBackoff
	}
	return nil
}

// numbers returns pointers to the numeric settings. Their order is part of the stored format and
// must never change. Add new settings at the end.
func (s *Settings) numbers() []*int64 {
	return []*int64{
		&s.MaxAge, &s.MaxBytes, &s.MaxDepth, &s.MaxMessageSize, &s.Lease, &s.MaxDeliveries, &s.Backoff, &s.BackoffMax,
		&s.DedupWindow, &s.DedupLimit, &s.MaxGroups, &s.BirthScope, &s.MaxStoredBytes, &s.KeepsUnmatched, &s.Sealed,
	}
}

// firstNumbers divides the list that Settings.numbers returns into two parts. The first
// firstNumbers settings are always encoded, in order. Each later setting is encoded as a (position,
// value) pair, or omitted if it is 0. When a setting is added, data written by earlier versions
// therefore stays valid: the new setting is read as 0.
const firstNumbers = 11

const (
	settingDeadLetters = 1 << iota
	settingPaused
)

func (s *Settings) append(dst []byte) []byte {
	var flags byte
	if s.DeadLetters {
		flags |= settingDeadLetters
	}
	if s.Paused {
		flags |= settingPaused
	}
	dst = append(dst, byte(s.Retention), byte(s.Overflow), byte(s.Dispatch), flags)
	for _, n := range s.numbers()[:firstNumbers] {
		dst = binary.AppendUvarint(dst, uint64(*n))
	}
	return dst
}

// appendMore encodes the numeric settings that Settings.append leaves out; see firstNumbers. Its
// output must be the last part of the command or snapshot.
func (s *Settings) appendMore(dst []byte) []byte {
	for i, n := range s.numbers()[firstNumbers:] {
		if *n != 0 {
			dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(firstNumbers+i)), uint64(*n))
		}
	}
	return append(dst, s.unknown...)
}

// decode decodes the output of append. Settings that fail Check are treated as malformed.
func (s *Settings) decode(d *wire.Decoder) {
	s.Retention, s.Overflow, s.Dispatch = Retention(d.Byte()), OverflowPolicy(d.Byte()), DispatchMode(d.Byte())
	flags := d.Byte()
	if flags&^(settingDeadLetters|settingPaused) != 0 {
		d.Fail()
	}
	s.DeadLetters, s.Paused = flags&settingDeadLetters != 0, flags&settingPaused != 0
	for _, n := range s.numbers()[:firstNumbers] {
		*n = d.Number()
	}
	if s.Check() != nil {
		d.Fail()
	}
}

// decodeMore decodes the output of appendMore, consuming the rest of the input.
func (s *Settings) decodeMore(d *wire.Decoder) {
	numbers := s.numbers()
	for next := uint64(firstNumbers); len(d.Rest) > 0; next++ {
		pair := d.Rest
		place, n := d.Uvarint(), d.Number()
		switch {
		case place < next || n == 0:
			d.Fail()
			return
		case place < uint64(len(numbers)):
			*numbers[place] = n
		default:
			s.unknown += string(pair[:len(pair)-len(d.Rest)])
		}
		next = place
	}
	if s.Check() != nil {
		d.Fail()
	}
}

func (s *Settings) dedupLimit() int {
	if s.DedupLimit == 0 {
		return DefaultDedupLimit
	}
	return int(s.DedupLimit)
}

func (s *Settings) maxGroups() int {
	if s.MaxGroups == 0 {
		return DefaultMaxGroups
	}
	return int(s.MaxGroups)
}

// backoff returns the redelivery delay, in milliseconds, for a message with the given delivery
// count.
func (s *Settings) backoff(deliveries uint32) int64 {
	d := s.Backoff
	for n := uint32(1); n < deliveries && d < s.BackoffMax; n++ {
		d = min(2*d, s.BackoffMax)
		if d == 0 {
			break
		}
	}
	return d
}
