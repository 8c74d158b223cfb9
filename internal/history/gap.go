package history

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/topic"
)

// Gap is a time range in which messages may be missing from the history.
type Gap struct {
	Since, Until int64 // in milliseconds on the nodes' clocks; Until is exclusive
	Why          GapCause
}

// GapCause is a stable, machine-readable reason for a Gap.
type GapCause string

// Gap causes. See Explain for their meanings.
const (
	TooOld     GapCause = "too_old"
	Excluded   GapCause = "excluded"
	LeftOut    GapCause = "left_out"
	NotStored  GapCause = "not_stored"
	NodeLost   GapCause = "node_lost"
	Unreadable GapCause = "unreadable"
	Skewed     GapCause = "clock_skew"
	// Interrupted is reported by the broker, not by the archive.
	Interrupted GapCause = "interrupted"
	// Deleted is reported only for a TopicSpan.
	Deleted GapCause = "deleted"
)

// Explain returns a human-readable description of the cause.
func (c GapCause) Explain() string {
	return map[GapCause]string{
		TooOld:      "the requested time is older than the history's retention limits (history.max_age, history.max_bytes, history.topics)",
		Excluded:    "some matching topics are excluded from the history (history.exclude)",
		LeftOut:     "messages were not recorded because the history was full (history.max_bytes), or because they exceeded history.max_rate, a topic quota (history.topics) or the maximum message size",
		Deleted:     "messages were deleted with the command 'millrace history forget'",
		NotStored:   "messages could not be written to the history fast enough",
		NodeLost:    "a node failed before it stored its latest messages, or is not responding",
		Unreadable:  "the history cannot be read",
		Skewed:      "the nodes' clocks differ by more than 30 seconds",
		Interrupted: "the replay was stopped early to avoid losing live messages; subscribe again from the start of the gap, and use a persistent session without queue limits",
	}[c]
}

// mergeGap clips g to the query's time range and merges it into list. The list has at most one gap
// per cause, which spans all occurrences of that cause.
func (q *Query) mergeGap(list []Gap, g Gap) []Gap {
	g.Since, g.Until = max(g.Since, q.Since), min(g.Until, q.Until)
	if g.Since >= g.Until {
		return list
	}
	i := slices.IndexFunc(list, func(x Gap) bool { return x.Why == g.Why })
	if i < 0 {
		return append(list, g)
	}
	list[i].Since, list[i].Until = min(list[i].Since, g.Since), max(list[i].Until, g.Until)
	return list
}

// lossRecord is an item in a block header that describes messages missing from the log.
type lossRecord struct {
	since, until int64
	prefix       []byte // common prefix of the missing messages' topics
	flags        byte
	sender       int // the publisher's index in recorderLane.senders; not stored on disk
}

const (
	lossOfTopic = 1 << iota // prefix is the complete topic
	// lossOfLog marks messages that could not be written to the log. If this flag is not set, the
	// messages were omitted because they exceeded a limit.
	lossOfLog
	// lossOfFilter marks a period in which the node did not record the topics that match a filter.
	// The prefix field holds the filter.
	lossOfFilter
	// recordOfMembers marks a record that describes the cluster's membership instead of a loss. Its
	// time range is empty. The prefix field lists the cluster's nodes at that time, as uvarints.
	recordOfMembers
	// maxTopicLosses limits per-topic loss records. Until a block has this many records, each topic
	// gets its own. After that, topics can share a record with a common prefix.
	maxTopicLosses = 32
	// maxPrefix is the maximum length of a loss record's topic prefix, in bytes.
	maxPrefix = 128
)

// recordOmitted notes in the block header that a message from sender was omitted because it
// exceeded a limit. It returns the index of the lossRecord that covers the message.
//
// For the sender's next omitted message, the caller passes that index as the last argument, so that
// recordOmitted need not search for the lossRecord. This matters because most messages of a flood
// are omitted.
func (d *blockDraft) recordOmitted(now int64, name []byte, sender, at int) int {
	d.omitted++
	own := at < len(d.losses) && d.losses[at].sender == sender
	if len(d.losses) < maxTopicLosses && !(own && bytes.Equal(name, d.losses[at].prefix)) {
		at = slices.IndexFunc(d.losses, func(l lossRecord) bool { return l.sender == sender && bytes.Equal(name, l.prefix) })
		own = at >= 0
	}
	if !own {
		l := lossRecord{since: now, until: now + 1, prefix: bytes.Clone(name[:min(len(name), maxPrefix)]), sender: sender}
		if len(name) <= maxPrefix {
			l.flags = lossOfTopic
		}
		d.losses = append(d.losses, l)
		return len(d.losses) - 1
	}
	l := &d.losses[at]
	l.until = max(l.until, now+1)
	if !bytes.Equal(name, l.prefix) {
		for l.flags = 0; !bytes.HasPrefix(name, l.prefix); {
			l.prefix = l.prefix[:len(l.prefix)-1]
		}
	}
	return at
}

func newMembersRecord(now int64, members []uint16) lossRecord {
	l := lossRecord{since: now, until: now, flags: recordOfMembers}
	for _, node := range members {
		l.prefix = binary.AppendUvarint(l.prefix, uint64(node))
	}
	return l
}

// hasMember reports whether a record with the flag recordOfMembers lists the node.
func (l *lossRecord) hasMember(node uint16) bool {
	for d := (wire.Decoder{Rest: l.prefix}); len(d.Rest) > 0 && !d.Bad; {
		if d.Uvarint() == uint64(node) {
			return true
		}
	}
	return false
}

func appendLosses(b []byte, list []lossRecord) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, l := range list {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(l.since)), uint64(l.until-l.since))
		b = wire.AppendBytes(append(b, l.flags), l.prefix)
	}
	return b
}

func decodeLosses(r *wire.Decoder) (list []lossRecord) {
	for range r.Count(4) {
		since := r.Number()
		list = append(list, lossRecord{since: since, until: since + r.Number(), flags: r.Byte(), prefix: bytes.Clone(r.Bytes())})
	}
	return list
}

// mayMatch reports whether filter may match any of the missing messages.
func (l *lossRecord) mayMatch(filter string) bool {
	if l.flags&lossOfTopic != 0 {
		return topic.Match([]byte(filter), l.prefix)
	}
	if l.flags&lossOfFilter != 0 {
		return overlap(filter, string(l.prefix))
	}
	// Ignore the last level of the prefix, which may be truncated.
	return overlap(filter, string(l.prefix[:bytes.LastIndexByte(l.prefix, '/')+1])+"#")
}

// mayInclude reports whether any of the missing messages may have the given topic.
func (l *lossRecord) mayInclude(name string) bool {
	switch {
	case l.flags&lossOfTopic != 0:
		return name == string(l.prefix)
	case l.flags&lossOfFilter != 0:
		return topic.Match(l.prefix, []byte(name))
	}
	return strings.HasPrefix(name, string(l.prefix))
}

// gap returns the time range and the cause of the loss.
func (l *lossRecord) gap() Gap {
	switch {
	case l.flags&lossOfLog != 0:
		return Gap{l.since, l.until, NotStored}
	case l.flags&lossOfFilter != 0:
		return Gap{l.since, l.until, Excluded}
	}
	return Gap{l.since, l.until, LeftOut}
}

// matchesAny reports whether one of the filters matches the topic name.
func matchesAny(filters []string, name []byte) bool {
	return slices.ContainsFunc(filters, func(f string) bool { return topic.Match([]byte(f), name) })
}

// overlap reports whether any topic can match both filters.
func overlap(a, b string) bool {
	x, y := strings.Split(a, "/"), strings.Split(b, "/")
	if len(x) > len(y) {
		x, y = y, x
	}
	for i := range x {
		if x[i] == "#" || y[i] == "#" {
			return true
		}
		if x[i] != y[i] && x[i] != "+" && y[i] != "+" {
			return false
		}
	}
	return len(x) == len(y) || y[len(x)] == "#"
}
