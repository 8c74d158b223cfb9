package partition

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/millrace-mq/millrace/internal/wire"
	"github.com/millrace-mq/millrace/topic"
)

// Every command begins with its version and its kind. A replica refuses what it
// does not know without a change of its state, so a new kind may be proposed
// only when every replica knows it.
const commandVersion = 1

const (
	kindAppend = iota + 1 // see Batch
	kindSettle
	kindCreateGroup
	kindDeleteGroup
	kindSeek
	kindPurge
	kindConfigure
	kindRemove
)

// Refusals, as CommandResult.Err. None of them changed anything.
var (
	ErrFull          = errors.New("queue: full")
	ErrFilter        = errors.New("queue: the group has another filter")
	ErrNoGroup       = errors.New("queue: no such group")
	ErrTooManyGroups = errors.New("queue: too many groups")
	ErrMalformed     = errors.New("queue: malformed command")
	ErrUnknown       = errors.New("queue: command of a newer version")
)

// ErrGroupInUse: the group has members, so that it is not deleted.
var ErrGroupInUse = errors.New("queue: the group has members")

// StartPosition says where a group begins to read.
type StartPosition struct {
	Kind StartKind
	// Value is the offset or the time in Unix milliseconds.
	Value uint64
}

// StartKind is the kind of a StartPosition.
type StartKind uint8

// The kinds.
const (
	Earliest StartKind = iota // the oldest message that is kept
	Latest                    // the next one to come
	AtOffset
	AtTime // the first one stored at that time or later
)

func (f StartPosition) append(dst []byte) []byte {
	return binary.AppendUvarint(append(dst, byte(f.Kind)), f.Value)
}

func (f *StartPosition) decode(d *wire.Decoder) {
	f.Kind, f.Value = StartKind(d.Byte()), d.Uvarint()
	if f.Kind > AtTime || f.Kind < AtOffset && f.Value != 0 || f.Kind == AtTime && f.Value > math.MaxInt64 {
		d.Fail()
	}
}

// GroupSpec describes a group to be made.
type GroupSpec struct {
	Name string
	// Filter is relative to the queue, as Message.Topic is. "" and "#" mean
	// every message.
	Filter string
	From   StartPosition
	// Stream makes it the cursor of one reader of its own: it does not keep
	// messages from being dropped, its leases do not run out, and nothing is
	// delivered to it again but what was out when its reader went.
	Stream bool
}

// Bounds of a group's texts, in bytes.
const (
	maxGroupName = 65535
	maxFilter    = topic.MaxLength
)

// AppendCreateGroup encodes the making of a group. CommandResult.Value is the number of
// the group, which may have existed: then From is of no account. CommandResult.Err is
// ErrFilter or ErrTooManyGroups.
func AppendCreateGroup(dst []byte, g *GroupSpec) []byte {
	dst = append(dst, commandVersion, kindCreateGroup)
	if g.Stream {
		dst = append(dst, 1)
	} else {
		dst = append(dst, 0)
	}
	return g.From.append(wire.AppendBytes(wire.AppendBytes(dst, g.Name), g.Filter))
}

// AppendDeleteGroup encodes the end of a group. CommandResult.Err is ErrNoGroup.
func AppendDeleteGroup(dst []byte, name string) []byte {
	return wire.AppendBytes(append(dst, commandVersion, kindDeleteGroup), name)
}

// AppendSeek encodes the move of a group. Everything from there on counts as not
// settled. CommandResult.Value is the group's new number: settles under the old one are
// void. CommandResult.Err is ErrNoGroup.
func AppendSeek(dst []byte, name string, to StartPosition) []byte {
	return to.append(wire.AppendBytes(append(dst, commandVersion, kindSeek), name))
}

// AppendPurge encodes that messages before an offset are dropped;
// math.MaxUint64 stands for all. CommandResult.Value is their number.
func AppendPurge(dst []byte, before uint64) []byte {
	return binary.AppendUvarint(append(dst, commandVersion, kindPurge), before)
}

// AppendRemove encodes that single messages are dropped, which stand at the given offsets in
// ascending order. CommandResult.Value is the number of those that were there.
func AppendRemove(dst []byte, offsets []uint64) []byte {
	dst = binary.AppendUvarint(append(dst, commandVersion, kindRemove), uint64(len(offsets)))
	next := uint64(0)
	for _, o := range offsets {
		dst = binary.AppendUvarint(dst, o-next)
		next = o + 1
	}
	return dst
}

// AppendConfigure encodes new settings, which must pass Check. They bind what is
// applied after them.
func AppendConfigure(dst []byte, s *Settings) []byte {
	return s.appendMore(s.append(append(dst, commandVersion, kindConfigure)))
}

// settleCause says why a group is done with messages.
type settleCause uint8

const (
	causeSettled settleCause = iota // a member has settled them, or the filter leaves them out
	causeExpired
	causeDeadLetter // they became dead letters, and those are stored
	causes
)

// offsetRange is the offsets lo <= n < hi.
type offsetRange struct{ lo, hi uint64 }

// A settle command is
//
//	version, kind, time, number of sections, then per section:
//	group number, cause, number of spans, then per span in ascending order:
//	distance from the end of the span before, length
//
// all numbers but the first two bytes and the cause as uvarint.
func appendSettleHead(dst []byte, now int64, sections int) []byte {
	dst = binary.AppendUvarint(append(dst, commandVersion, kindSettle), uint64(now))
	return binary.AppendUvarint(dst, uint64(sections))
}

func appendSettleSection(dst []byte, group uint64, c settleCause, spans []offsetRange) []byte {
	dst = append(binary.AppendUvarint(dst, group), byte(c))
	dst = binary.AppendUvarint(dst, uint64(len(spans)))
	end := uint64(0)
	for _, s := range spans {
		dst = binary.AppendUvarint(dst, s.lo-end)
		dst = binary.AppendUvarint(dst, s.hi-s.lo)
		end = s.hi
	}
	return dst
}

// checkSettle tells whether a settle command is well formed, so that applying it
// cannot stop half way.
func checkSettle(d wire.Decoder) bool {
	if now := d.Number(); now > maxTime {
		return false
	}
	for n := d.Count(3); n > 0; n-- {
		d.Uvarint()
		if settleCause(d.Byte()) >= causes {
			return false
		}
		end := uint64(0)
		for k := d.Count(2); k > 0; k-- {
			lo := d.Uvarint()
			size := d.Uvarint()
			if size == 0 || lo > math.MaxInt64 || size > math.MaxInt64 || end > math.MaxInt64 {
				return false
			}
			end += lo + size
		}
	}
	return d.Done()
}

// validFilter tells whether a group may have the filter.
func validFilter(filter []byte) bool {
	return len(filter) == 0 || len(filter) <= maxFilter && topic.ValidateFilter(filter, 0) == nil
}
