package partition

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/topic"
)

// commandVersion is the first byte of every command. The second byte is the command's kind. A
// replica rejects a command of an unknown kind without changing its state, and would then differ
// from the replicas that applied it. A new kind may therefore be proposed only after every replica
// supports it.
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
	kindSetGroup
	kindFailAndSettle // see Dispatcher.appendProposalHead
	kindClaim
	kindMove
	kindFinalClaim
	kindDropUnmatched
)

// These errors are returned in CommandResult.Err. A command that fails with one of them has no
// effect.
var (
	ErrFull   = errors.New("queue: the queue is full")
	ErrFilter = errors.New("queue: the consumer group already exists with a different filter")
	// The CLI matches this text, so it must not change.
	ErrNoGroup       = errors.New("queue: no such group")
	ErrTooManyGroups = errors.New("queue: too many consumer groups")
	ErrMalformed     = errors.New("queue: malformed command")
	ErrUnknown       = errors.New("queue: command is from a newer version of Millrace")
)

// ErrGroupInUse means that a consumer group cannot be deleted because it has members.
var ErrGroupInUse = errors.New("queue: the consumer group still has members; disconnect them first")

// StartPosition specifies where a consumer group starts reading.
type StartPosition struct {
	Kind StartKind
	// Value is the offset for AtOffset, or the time in Unix milliseconds for AtTime.
	Value uint64
}

// StartKind is the kind of a StartPosition.
type StartKind uint8

// StartKind values.
const (
	Earliest StartKind = iota // the oldest stored message
	Latest                    // the next message to be published
	AtOffset
	AtTime // the first message stored at or after the given time
)

func (p StartPosition) append(dst []byte) []byte {
	return binary.AppendUvarint(append(dst, byte(p.Kind)), p.Value)
}

func (p *StartPosition) decode(d *wire.Decoder) {
	p.Kind, p.Value = StartKind(d.Byte()), d.Uvarint()
	if p.Kind > AtTime || p.Kind < AtOffset && p.Value != 0 || p.Kind == AtTime && p.Value > math.MaxInt64 {
		d.Fail()
	}
}

// GroupSpec describes a consumer group to create.
type GroupSpec struct {
	Name string
	// Filter is a topic filter that is matched against Message.Topic. Both "" and "#" match every
	// message.
	Filter string
	From   StartPosition
	// Stream makes the group a cursor for a single stream reader. A cursor does not prevent
	// messages from being dropped, and its leases do not expire. Only the messages that were in
	// flight when the reader left are redelivered.
	Stream bool
	// IsCasual says that the subscriber uses QoS 0. A consumer group is casual until a command
	// without this field names it. The field needs feature.Keep.
	IsCasual bool
}

// The kinds of groups, as commands and snapshots encode them.
const (
	ordinaryGroup byte = iota
	streamGroup
	casualGroup
)

func kindOfGroup(isStream, isCasual bool) byte {
	switch {
	case isStream:
		return streamGroup
	case isCasual:
		return casualGroup
	}
	return ordinaryGroup
}

// Maximum lengths of a group's name and filter, in bytes.
const (
	maxGroupName = 65535
	maxFilter    = topic.MaxLength
)

// AppendCreateGroup appends a command that creates a consumer group. CommandResult.Value is the
// group's ID. If the group already exists, g.From is ignored. The command can fail with ErrFilter
// or ErrTooManyGroups.
func AppendCreateGroup(dst []byte, g *GroupSpec) []byte {
	return g.append(append(dst, commandVersion, kindCreateGroup))
}

// AppendSetGroup is like AppendCreateGroup, but gives an existing consumer group the filter of g.
// The group keeps its settlements, and loses its members. Under RetainWork, it is offered the
// messages again that it has excluded and no group has processed. Its unsettled messages that the
// new filter excludes become unmatched when they are due, or are dead-lettered if another group has
// matched them.
func AppendSetGroup(dst []byte, g *GroupSpec) []byte {
	return g.append(append(dst, commandVersion, kindSetGroup))
}

// ParseSetGroup returns the argument of AppendSetGroup. ok is false for any other command.
func ParseSetGroup(command []byte) (g GroupSpec, ok bool) {
	if len(command) < 2 || command[0] != commandVersion || command[1] != kindSetGroup {
		return g, false
	}
	ok = g.decode(&wire.Decoder{Rest: command[2:]})
	return g, ok
}

// decode reads the rest of d, and reports whether it is a valid group.
func (g *GroupSpec) decode(d *wire.Decoder) bool {
	kind := d.Byte()
	g.Stream, g.IsCasual, g.Name, g.Filter = kind == streamGroup, kind == casualGroup, d.Text(), d.Text()
	g.From.decode(d)
	return d.Done() && kind <= casualGroup && g.Name != "" && len(g.Name) <= maxGroupName && validFilter([]byte(g.Filter))
}

func (g *GroupSpec) append(dst []byte) []byte {
	dst = append(dst, kindOfGroup(g.Stream, g.IsCasual))
	return g.From.append(wire.AppendBytes(wire.AppendBytes(dst, g.Name), g.Filter))
}

// AppendDeleteGroup appends a command that deletes a consumer group. The command can fail with
// ErrNoGroup.
func AppendDeleteGroup(dst []byte, name string) []byte {
	return wire.AppendBytes(append(dst, commandVersion, kindDeleteGroup), name)
}

// AppendSeek appends a command that moves a consumer group to a new position. All messages from
// that position on become unsettled. CommandResult.Value is the group's new ID; settle commands
// with the old ID are ignored. The command can fail with ErrNoGroup.
func AppendSeek(dst []byte, name string, to StartPosition) []byte {
	return to.append(wire.AppendBytes(append(dst, commandVersion, kindSeek), name))
}

// AppendPurge appends a command that drops all messages below the given offset; pass math.MaxUint64
// to drop every message. CommandResult.Value is the number of messages dropped.
func AppendPurge(dst []byte, before uint64) []byte {
	return binary.AppendUvarint(append(dst, commandVersion, kindPurge), before)
}

// AppendRemove appends a command that drops the messages at the given offsets, which must be in
// ascending order. CommandResult.Value is the number of messages that existed and were dropped.
func AppendRemove(dst []byte, offsets []uint64) []byte {
	return appendOffsets(append(dst, commandVersion, kindRemove), offsets)
}

// AppendMove is like AppendRemove for messages that another queue has stored. They do not count as
// dropped.
func AppendMove(dst []byte, offsets []uint64) []byte {
	return appendOffsets(append(dst, commandVersion, kindMove), offsets)
}

func appendOffsets(dst []byte, offsets []uint64) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(offsets)))
	next := uint64(0)
	for _, o := range offsets {
		dst = binary.AppendUvarint(dst, o-next)
		next = o + 1
	}
	return dst
}

// AppendConfigure appends a command that replaces the settings for all later commands. s must pass
// Settings.Check.
func AppendConfigure(dst []byte, s *Settings) []byte {
	return s.appendMore(s.append(append(dst, commandVersion, kindConfigure)))
}

// settleCause is the reason why a consumer group no longer needs a message.
type settleCause uint8

const (
	causeSettled settleCause = iota // acknowledged by a member
	causeExpired
	causeDeadLetter // stored in the dead-letter queue, or dropped if none is configured
	causeExcluded   // by the filter of the group or of its member
	causes

	countedCauses = causeExcluded // the number of counters in a group
)

// counted returns the cause under which a group counts a message.
func (c settleCause) counted() settleCause {
	if c == causeExcluded {
		return causeSettled
	}
	return c
}

// offsetRange is the half-open range of offsets [lo, hi).
type offsetRange struct{ lo, hi uint64 }

// appendSettleHead appends the header of a settle command. The header is followed by sections. Each
// section lists the offset ranges, in ascending order, that one consumer group has settled for one
// cause. The layout is:
//
//	header:  version, kind, time, number of sections
//	section: group ID, cause, number of ranges
//	range:   distance from the end of the previous range, length
//
// Any number of checkpoints can follow; see Dispatcher.appendCheckpoints.
//
// The version, kind and cause are single bytes. All other fields are uvarints.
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

// EmptySettle returns a settle command that settles nothing. Its commit proves that the earlier
// ones are committed.
func EmptySettle(now int64) []byte { return appendSettleHead(nil, now, 0) }

// checkSettle reports whether a settle command is well formed, and returns its checkpoints.
// Checking first ensures that a command is never applied partially.
func checkSettle(d wire.Decoder) (checkpoints wire.Decoder, ok bool) {
	if now := d.Number(); now > maxTime {
		return d, false
	}
	for n := d.Count(3); n > 0; n-- {
		d.Uvarint()
		if settleCause(d.Byte()) >= causes {
			return d, false
		}
		end := uint64(0)
		for k := d.Count(2); k > 0; k-- {
			lo := d.Uvarint()
			size := d.Uvarint()
			if size == 0 || lo > math.MaxInt64 || size > math.MaxInt64 || end > math.MaxInt64 {
				return d, false
			}
			end += lo + size
		}
	}
	for checkpoints = d; len(d.Rest) > 0 && !d.Bad; {
		d.Uvarint()
		decodeCheckpoint(&d)
	}
	return checkpoints, d.Done()
}

// validFilter reports whether filter is valid as the filter of a consumer group.
func validFilter(filter []byte) bool {
	return len(filter) == 0 || len(filter) <= maxFilter && topic.ValidateFilter(filter, 0) == nil
}
