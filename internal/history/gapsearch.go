package history

import (
	"context"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// TopicSpan is a time range of one topic. Until is exclusive.
type TopicSpan struct {
	Topic        string
	Since, Until int64
}

// gaps returns the gaps to report with one page of q, and the gap cause for each of q.Spans. The
// argument since is the time at which the page starts. The first page reports all gaps in the
// query's time range. A later page reports a gap only if retention has deleted the blocks at the
// start of that page.
func (a *Archive) gaps(ctx context.Context, q *Query, since int64) ([]Gap, []GapCause, error) {
	s := newGapSearch(q)
	oldest, from, end := a.log.From(0), a.log.From(since), a.log.From(math.MaxInt64)
	if from == oldest {
		start, err := a.findStart(ctx, q, oldest, end)
		if err != nil {
			return nil, nil, err
		}
		s.add(Gap{since, start, TooOld}, nil)
	}
	if q.After != (MessagePosition{}) {
		return s.list, s.causes, nil
	}
	s.addFilterGaps()
	err := a.scanForGaps(ctx, from, end, false, s.visit)
	if err == nil && len(s.opened) > 0 {
		err = a.scanForGaps(ctx, oldest, from, true, s.visitEarlier)
	}
	if q.Cut != nil {
		s.addSilentNodeGaps()
	}
	return s.list, s.causes, err
}

// findStart returns the time at which the recorded history starts. Earlier messages are missing
// from the log. It returns 0 if the log has every message since the broker was set up. The log's
// blocks are at the offsets [oldest, end).
func (a *Archive) findStart(ctx context.Context, q *Query, oldest, end uint64) (start int64, err error) {
	if oldest > 0 {
		start = q.Until
	}
	err = a.scan(ctx, oldest, min(oldest+1, end), false, func(b *block) (bool, error) {
		if oldest > 0 {
			start = b.stored + 1
		} else if b.flags&headRetainedBefore != 0 {
			start = b.first
		}
		return false, nil
	})
	// CompleteSince was determined before the query started. Use it only if the oldest block has
	// not been deleted in the meantime.
	if q.CompleteSince > 0 && a.log.From(0) == oldest {
		start = min(start, q.CompleteSince)
	}
	return start, err
}

// scanForGaps is like scan, but skips the strides that cannot reveal a gap according to
// topicSummary.strideFlags.
func (a *Archive) scanForGaps(ctx context.Context, lo, hi uint64, backwards bool, visit func(*block) (bool, error)) error {
	for more := true; more && lo < hi; {
		from, to := lo, min(lo-lo%stride+stride, hi)
		if backwards {
			from, to = max(lo, (hi-1)/stride*stride), hi
			hi = from
		} else {
			lo = to
		}
		flags, err := a.readStrideFlags(ctx, from/runLength)
		if err == nil && flags>>(gapFreeShift+from%runLength/stride)&1 == 0 {
			err = a.scan(ctx, from, to, backwards, func(b *block) (_ bool, err error) {
				more, err = visit(b)
				return more, err
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readStrideFlags returns topicSummary.strideFlags for a run of runLength blocks, or 0 if the run
// has no summary. It also returns 0 for the newest runs, whose summaries may not have been stored
// yet.
func (a *Archive) readStrideFlags(ctx context.Context, run uint64) (uint64, error) {
	a.mu.Lock()
	flags, known := a.mu.strideFlags[run]
	a.mu.Unlock()
	if known || (run+1)*runLength+summaryReach > a.log.From(math.MaxInt64) {
		return flags, nil
	}
	s, err := findSummary(ctx, a.log, run)
	if err != nil {
		return 0, err
	}
	if s != nil {
		flags = s.strideFlags
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.mu.strideFlags) > maxHeaderCache>>12 {
		clear(a.mu.strideFlags)
	}
	a.mu.strideFlags[run] = flags
	return flags, nil
}

// gapSearch finds gaps by scanning block headers.
type gapSearch struct {
	q      *Query
	list   []Gap
	causes []GapCause               // the result for each of q.Spans
	spans  map[string][]int         // indexes into q.Spans, by topic
	last   map[uint16]*indexedBlock // latest block seen from each node
	// opened holds the blocks with the headOpens flag, each of which is a node's first block after
	// it started. A block stays in the list until the scan finds the same node's previous block.
	opened  []*indexedBlock
	members []*lossRecord // the records with the flag recordOfMembers, in log order
}

func newGapSearch(q *Query) *gapSearch {
	s := &gapSearch{q: q, causes: make([]GapCause, len(q.Spans)), spans: map[string][]int{}, last: map[uint16]*indexedBlock{}}
	for i, span := range q.Spans {
		s.spans[span.Topic] = append(s.spans[span.Topic], i)
	}
	return s
}

// add records a gap in the topics that l may include, or in all topics if l is nil.
func (s *gapSearch) add(g Gap, l *lossRecord) {
	if l == nil || l.mayMatch(s.q.Filter) {
		s.list = s.q.mergeGap(s.list, g)
	}
	if l != nil && l.flags&lossOfTopic != 0 {
		for _, i := range s.spans[string(l.prefix)] {
			s.addToSpan(i, g)
		}
		return
	}
	for i, span := range s.q.Spans {
		if l == nil || l.mayInclude(span.Topic) {
			s.addToSpan(i, g)
		}
	}
}

// addToSpan records g as the result of span i if they overlap.
func (s *gapSearch) addToSpan(i int, g Gap) {
	span := &s.q.Spans[i]
	if max(g.Since, span.Since) < min(g.Until, span.Until) && (s.causes[i] == "" || s.causes[i] == TooOld) {
		s.causes[i] = g.Why
	}
}

// addFilterGaps adds the gaps that are caused by the query's excluded topics and deletion marks.
func (s *gapSearch) addFilterGaps() {
	q := s.q
	if slices.ContainsFunc(q.Exclude, func(f string) bool { return overlap(f, q.Filter) }) {
		s.list = q.mergeGap(s.list, Gap{q.Since, q.Until, Excluded})
	}
	for _, m := range q.Forgotten {
		if m.FromAgeLimit && overlap(m.Filter, q.Filter) {
			s.list = q.mergeGap(s.list, Gap{q.Since, m.Until, TooOld})
		}
	}
	for i, span := range q.Spans {
		name := []byte(span.Topic)
		if message.Reserved(name) || matchesAny(q.Exclude, name) {
			s.addToSpan(i, Gap{span.Since, span.Until, Excluded})
		}
		for _, m := range q.Forgotten {
			switch {
			case !m.covers(span.Since, name):
			case m.All || m.FromAgeLimit:
				s.addToSpan(i, Gap{span.Since, m.Until, TooOld})
			default:
				s.addToSpan(i, Gap{span.Since, m.Until, Deleted})
			}
		}
	}
}

func (s *gapSearch) visit(b *block) (bool, error) {
	for i := range b.losses {
		if l := &b.losses[i]; l.flags&recordOfMembers != 0 {
			s.members = append(s.members, l)
		} else {
			s.add(l.gap(), l)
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

// visitEarlier is the callback for a backward scan. Each block in s.opened is a node's first block
// after a start. visitEarlier finds the last block that the node stored before that start, and
// checks whether the node shut down cleanly.
func (s *gapSearch) visitEarlier(b *block) (bool, error) {
	if i := slices.IndexFunc(s.opened, func(x *indexedBlock) bool { return x.node == b.node }); i >= 0 {
		s.checkCleanShutdown(b.indexedBlock, s.opened[i].first)
		s.opened = slices.Delete(s.opened, i, i+1)
	}
	return len(s.opened) > 0, nil
}

// checkCleanShutdown adds a NodeLost gap if a node did not shut down cleanly. The argument last is
// the node's final block before a restart or outage. After a clean shutdown, that block has the
// headCloses flag. The gap starts flushInterval before the block, because older messages may still
// have been buffered on other event loops.
func (s *gapSearch) checkCleanShutdown(last *indexedBlock, until int64) {
	if last.flags&headCloses == 0 {
		s.add(Gap{last.first - flushInterval.Milliseconds(), until, NodeLost}, nil)
	}
}

// addSilentNodeGaps adds gaps for the nodes that did not report a cutover time.
func (s *gapSearch) addSilentNodeGaps() {
	for _, node := range s.q.Cut.Silent {
		g := Gap{s.q.Since, s.q.Until, NodeLost}
		if slices.Contains(s.q.Cut.DiskFull, node) {
			g.Why = NotStored
		}
		if last := s.last[node]; last != nil {
			g.Since = last.first - flushInterval.Milliseconds()
		}
		s.add(g, nil)
	}
	for node, last := range s.last {
		if _, answered := s.q.Cut.Times[node]; !answered && !slices.Contains(s.q.Cut.DiskFull, node) {
			s.checkCleanShutdown(last, s.findRemoval(node))
		}
	}
}

// findRemoval returns the time since which the log has listed the members without the node, or the
// end of the query if the node may still be a member.
func (s *gapSearch) findRemoval(node uint16) int64 {
	at := s.q.Until
	for _, l := range slices.Backward(s.members) {
		if l.hasMember(node) || slices.Contains(s.q.Cut.Silent, node) {
			break
		}
		at = l.since
	}
	return at
}
