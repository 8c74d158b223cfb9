package history

import (
	"bytes"
	"context"
	"encoding/binary"
	"math"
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
)

// Explain returns a human-readable description of the cause.
func (c GapCause) Explain() string {
	return map[GapCause]string{
		TooOld:      "the requested time is older than the history's retention limits (history.max_age, history.max_bytes, history.topics)",
		Excluded:    "some matching topics are excluded from the history (history.exclude)",
		LeftOut:     "messages were not recorded because they exceeded the per-client rate limit (history.max_rate), a topic quota (history.topics) or the maximum message size",
		NotStored:   "messages could not be written to the history in time",
		NodeLost:    "a node failed before it stored its latest messages, or is not responding",
		Unreadable:  "the history cannot be read",
		Skewed:      "the nodes' clocks differ by more than 30 seconds",
		Interrupted: "the replay was stopped early to avoid losing live messages; subscribe again from the start of the gap, or raise limits.max_queued_messages and limits.max_queued_bytes",
	}[c]
}

// mergeGap clips g to the query's time range and merges it into list. The list has at most one gap
// per cause, which spans all occurrences of that cause.
func (q *Query) mergeGap(list []Gap, g Gap) []Gap {
	if g.Since, g.Until = max(g.Since, q.Since), min(g.Until, q.Until); g.Since >= g.Until {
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
	// lossOfLog marks messages that could not be written to the log. Without it, the messages were
	// omitted because they exceeded a limit.
	lossOfLog
	// maxPrefix is the maximum length of a loss record's topic prefix, in bytes.
	maxPrefix = 128
)

// recordOmitted records that a message from sender was not recorded because it exceeded a limit. It
// returns the index of the lossRecord that covers the message. The caller passes that index back as
// the last argument for the sender's next message. This avoids a search, which matters because most
// messages of a flood take this path.
func (d *blockDraft) recordOmitted(now int64, name []byte, sender, at int) int {
	if d.omitted++; at >= len(d.losses) || d.losses[at].sender != sender {
		l := lossRecord{since: now, until: now + 1, prefix: bytes.Clone(name[:min(len(name), maxPrefix)]), sender: sender}
		if len(name) <= maxPrefix {
			l.flags = lossOfTopic
		}
		d.losses = append(d.losses, l)
		return len(d.losses) - 1
	}
	l := &d.losses[at]
	if l.until = max(l.until, now+1); !bytes.Equal(name, l.prefix) {
		for l.flags = 0; !bytes.HasPrefix(name, l.prefix); {
			l.prefix = l.prefix[:len(l.prefix)-1]
		}
	}
	return at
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
	// Ignore the last level of the prefix, which may be truncated.
	return overlap(filter, string(l.prefix[:bytes.LastIndexByte(l.prefix, '/')+1])+"#")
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

// gaps returns the gaps to report with one page of q. since is the time at which the page starts.
// The first page reports all gaps in the query's time range. A later page reports a gap only if
// retention has deleted blocks from the log that the page would otherwise have started with.
func (a *Archive) gaps(ctx context.Context, q *Query, since int64) (list []Gap, err error) {
	oldest, from, end := a.log.From(0), a.log.From(since), a.log.From(math.MaxInt64)
	if oldest > 0 && from == oldest {
		g := Gap{since, q.Until, TooOld}
		err = a.scan(ctx, from, end, false, func(b *block) (bool, error) { g.Until = b.stored + 1; return false, nil })
		list = q.mergeGap(list, g)
	}
	if err != nil || q.After != (MessagePosition{}) {
		return list, err
	}
	if slices.ContainsFunc(q.Exclude, func(f string) bool { return overlap(f, q.Filter) }) {
		list = q.mergeGap(list, Gap{q.Since, q.Until, Excluded})
	}
	for _, f := range q.Forgotten {
		if f.FromAgeLimit && overlap(f.Filter, q.Filter) {
			list = q.mergeGap(list, Gap{q.Since, f.Until, TooOld})
		}
	}
	s := gapSearch{q: q, list: list, last: map[uint16]*indexedBlock{}}
	if err := a.scan(ctx, from, end, false, s.visit); err != nil {
		return nil, err
	}
	if len(s.opened) > 0 {
		err = a.scan(ctx, oldest, from, true, s.visitEarlier)
	}
	s.addSilentNodeGaps()
	return s.list, err
}

// gapSearch finds gaps by scanning block headers.
type gapSearch struct {
	q    *Query
	list []Gap
	last map[uint16]*indexedBlock // latest block seen from each node
	// opened holds blocks that are the first since a node started (headOpens), and for which that
	// node's previous block has not been found yet.
	opened []*indexedBlock
}

func (s *gapSearch) visit(b *block) (bool, error) {
	for i := range b.losses {
		if l := &b.losses[i]; l.flags&lossOfLog != 0 {
			s.list = s.q.mergeGap(s.list, Gap{l.since, l.until, NotStored})
		} else if l.mayMatch(s.q.Filter) {
			s.list = s.q.mergeGap(s.list, Gap{l.since, l.until, LeftOut})
		}
	}
	if before := s.last[b.node]; b.flags&headOpens != 0 && before == nil {
		s.opened = append(s.opened, b.indexedBlock)
	} else if b.flags&headOpens != 0 {
		s.checkCleanShutdown(before, b.first)
	}
	s.last[b.node] = b.indexedBlock
	return true, nil
}

// visitEarlier is the callback for a backward scan. For each block in opened, it finds the same
// node's previous block and checks whether the node shut down cleanly.
func (s *gapSearch) visitEarlier(b *block) (bool, error) {
	if i := slices.IndexFunc(s.opened, func(x *indexedBlock) bool { return x.node == b.node }); i >= 0 {
		s.checkCleanShutdown(b.indexedBlock, s.opened[i].first)
		s.opened = slices.Delete(s.opened, i, i+1)
	}
	return len(s.opened) > 0, nil
}

// checkCleanShutdown adds a NodeLost gap if a node did not shut down cleanly. last is the node's
// final block before a restart or outage, and has the headCloses flag after a clean shutdown. The
// gap starts flushInterval before that block, because other event loops may still have buffered
// older messages.
func (s *gapSearch) checkCleanShutdown(last *indexedBlock, until int64) {
	if last.flags&headCloses == 0 {
		s.list = s.q.mergeGap(s.list, Gap{last.first - flushInterval.Milliseconds(), until, NodeLost})
	}
}

// addSilentNodeGaps adds gaps for the nodes that did not report a cutover time.
func (s *gapSearch) addSilentNodeGaps() {
	for _, node := range s.q.Cut.Silent {
		g := Gap{s.q.Since, s.q.Until, NodeLost}
		if last := s.last[node]; last != nil {
			g.Since = last.first - flushInterval.Milliseconds()
		}
		s.list = s.q.mergeGap(s.list, g)
	}
	for node, last := range s.last {
		if _, answered := s.q.Cut.Times[node]; !answered {
			s.checkCleanShutdown(last, s.q.Until)
		}
	}
}
