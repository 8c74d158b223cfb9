package history

import (
	"bytes"
	"context"
	"encoding/binary"
	"math"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/wire"
	"github.com/millrace-mq/millrace/topic"
)

// Gap is a time of which messages may be missing.
type Gap struct {
	Since, Until int64 // in node time, the second one not included
	Why          GapCause
}

// GapCause is why, in a word that programs may rely on.
type GapCause string

// The causes.
const (
	TooOld     GapCause = "too_old"
	Excluded   GapCause = "excluded"
	LeftOut    GapCause = "left_out"
	NotStored  GapCause = "not_stored"
	NodeLost   GapCause = "node_lost"
	Unreadable GapCause = "unreadable"
	Skewed     GapCause = "clock_skew"
)

// Explain says it for people.
func (c GapCause) Explain() string {
	return map[GapCause]string{
		TooOld:     "the history does not go back so far (history.max_age, history.max_bytes, history.topics)",
		Excluded:   "some of the topics are not remembered (history.exclude)",
		LeftOut:    "a client published more than is remembered of one (history.max_rate) or of such topics (history.topics), or a message was too large",
		NotStored:  "the log did not take them in time",
		NodeLost:   "a node died before it had stored what came last, or does not answer",
		Unreadable: "the history cannot be read",
		Skewed:     "the clocks of the nodes differ by more than half a minute",
	}[c]
}

// widen has a list tell of one more gap, as far as that is within the times of a query. There is
// one for each cause, from the first to the last.
func (q *Query) widen(list []Gap, g Gap) []Gap {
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

// lossRecord is what a block says of messages that are not in the log.
type lossRecord struct {
	since, until int64
	prefix       []byte // their topics begin with it
	flags        byte
	sender       int // in a draft: whose they are
}

const (
	lossOfTopic = 1 << iota // the prefix is their topic
	lossOfLog               // they were not left out: the log has not taken them
	// maxPrefix bounds what is noted of topics, in bytes.
	maxPrefix = 128
)

// leaveOut notes that a message of a sender is not remembered. at is what it gave the last time for
// this sender: most messages of a flood end here, and nothing is searched for them.
func (d *blockDraft) leaveOut(now int64, name []byte, sender, at int) int {
	if d.left++; at >= len(d.losses) || d.losses[at].sender != sender {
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

// concerns tells whether a filter may match one of the messages.
func (l *lossRecord) concerns(filter string) bool {
	if l.flags&lossOfTopic != 0 {
		return topic.Match([]byte(filter), l.prefix)
	}
	// the last level of the prefix may be cut short
	return overlap(filter, string(l.prefix[:bytes.LastIndexByte(l.prefix, '/')+1])+"#")
}

// overlap tells whether some topic may match both filters.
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

// gaps gives those of a query with its first page. With each page it tells whether the log still
// went back to where that began.
func (a *Archive) gaps(ctx context.Context, q *Query, since int64) (list []Gap, err error) {
	oldest, from, end := a.log.From(0), a.log.From(since), a.log.From(math.MaxInt64)
	if oldest > 0 && from == oldest {
		g := Gap{since, q.Until, TooOld}
		err = a.scan(ctx, from, end, false, func(b *block) (bool, error) { g.Until = b.stored + 1; return false, nil })
		list = q.widen(list, g)
	}
	if err != nil || q.After != (MessagePosition{}) {
		return list, err
	}
	if slices.ContainsFunc(q.Exclude, func(f string) bool { return overlap(f, q.Filter) }) {
		list = q.widen(list, Gap{q.Since, q.Until, Excluded})
	}
	for _, f := range q.Forgotten {
		if f.Aged && overlap(f.Filter, q.Filter) {
			list = q.widen(list, Gap{q.Since, f.Until, TooOld})
		}
	}
	s := gapSearch{q: q, list: list, last: map[uint16]*indexedBlock{}}
	if err := a.scan(ctx, from, end, false, s.visit); err != nil {
		return nil, err
	}
	if len(s.opened) > 0 {
		err = a.scan(ctx, oldest, from, true, s.visitEarlier)
	}
	s.missNodes()
	return s.list, err
}

// gapSearch finds gaps in the heads of blocks.
type gapSearch struct {
	q      *Query
	list   []Gap
	last   map[uint16]*indexedBlock // of each node, so far
	opened []*indexedBlock          // first blocks of runs whose predecessor's end is unknown
}

func (s *gapSearch) visit(b *block) (bool, error) {
	for i := range b.losses {
		if l := &b.losses[i]; l.flags&lossOfLog != 0 {
			s.list = s.q.widen(s.list, Gap{l.since, l.until, NotStored})
		} else if l.concerns(s.q.Filter) {
			s.list = s.q.widen(s.list, Gap{l.since, l.until, LeftOut})
		}
	}
	if before := s.last[b.node]; b.flags&headOpens != 0 && before == nil {
		s.opened = append(s.opened, b.indexedBlock)
	} else if b.flags&headOpens != 0 {
		s.ended(before, b.first)
	}
	s.last[b.node] = b.indexedBlock
	return true, nil
}

// visitEarlier goes back to the runs before those that have begun.
func (s *gapSearch) visitEarlier(b *block) (bool, error) {
	if i := slices.IndexFunc(s.opened, func(x *indexedBlock) bool { return x.node == b.node }); i >= 0 {
		s.ended(b.indexedBlock, s.opened[i].first)
		s.opened = slices.Delete(s.opened, i, i+1)
	}
	return len(s.opened) > 0, nil
}

// ended notes what is missing behind the last block of a run. Another loop may have had messages
// that were older.
func (s *gapSearch) ended(last *indexedBlock, until int64) {
	if last.flags&headCloses == 0 {
		s.list = s.q.widen(s.list, Gap{last.first - flushPause.Milliseconds(), until, NodeLost})
	}
}

// missNodes notes what is missing of nodes that took no part in the cut.
func (s *gapSearch) missNodes() {
	for _, node := range s.q.Cut.Silent {
		g := Gap{s.q.Since, s.q.Until, NodeLost}
		if last := s.last[node]; last != nil {
			g.Since = last.first - flushPause.Milliseconds()
		}
		s.list = s.q.widen(s.list, g)
	}
	for node, last := range s.last {
		if _, answered := s.q.Cut.Times[node]; !answered {
			s.ended(last, s.q.Until)
		}
	}
}
