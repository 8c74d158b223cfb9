package history

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// LiveCutover is the point at which a subscriber switches from history to live messages. To
// establish it, the subscriber's node sends all its subscriptions to every node. Each node then
// reports a cutover time from its own clock. Messages that a node accepted before its cutover time
// are in the log, and later messages are delivered live. Because each node has its own cutover
// time, clocks need not be synchronized, and publishing never pauses.
type LiveCutover struct {
	Times  NodeTimes
	Silent []uint16 // nodes that did not report a time
	// DiskFull lists the nodes that responded but reported no time, because they lack the disk
	// space to store their messages. These nodes are also listed in Silent.
	DiskFull []uint16 `json:",omitempty"`
	Asked    int64    // time of the request, on the requesting node's clock
	End      uint64   // all messages before the cutover are stored below this log offset
}

// NodeTimes maps node numbers to times, each on that node's own clock.
type NodeTimes map[uint16]int64

// Covers reports whether the timestamp s is earlier than the time listed for its node.
func (t NodeTimes) Covers(s message.NodeTimestamp) bool { return s != 0 && s.Time() < t[s.Node()] }

// Boundary splits the messages of one subscription by publish time. Messages published before the
// boundary are read from the history, and all others are delivered live. A Boundary is stored as
// JSON with a persistent session.
type Boundary struct {
	// Times holds the boundary time of each node that responded. From that time on, the node routes
	// every matching message to the subscription.
	Times NodeTimes `json:"times"`
	// Default is the boundary time for all nodes that are not in Times. It was read from the clock
	// of the subscriber's node.
	Default int64 `json:"default"`
}

// At returns the boundary's time for the messages of a node.
func (b *Boundary) At(node uint16) int64 {
	if t, ok := b.Times[node]; ok {
		return t
	}
	return b.Default
}

// Clone returns a deep copy of b whose Times is not nil.
func (b *Boundary) Clone() *Boundary {
	c := &Boundary{Times: NodeTimes{}, Default: b.Default}
	maps.Copy(c.Times, b.Times)
	return c
}

// span returns the earliest and the latest time of the boundary.
func (b *Boundary) span() (first, last int64) {
	first, last = b.Default, b.Default
	for _, t := range b.Times {
		first, last = min(first, t), max(last, t)
	}
	return first, last
}

// Source provides access to the history of the whole cluster. Its methods block and are safe for
// concurrent use.
type Source interface {
	// Cut requests a cutover time from every node and returns the result.
	Cut(ctx context.Context) *LiveCutover
	// Find runs a query on the Archive of the node that leads the history log.
	Find(ctx context.Context, q *Query) (*Page, error)
}

// Cursor reads the messages that match a filter in time order, each exactly once. It reads in
// rounds, and each round ends at a new LiveCutover. It is not safe for concurrent use.
type Cursor struct {
	q        Query     // query of the current round; q.Cut is nil between rounds
	covered  NodeTimes // per node, the time before which earlier rounds returned all messages
	returned NodeTimes // per node, the time just after the last message returned

	boundary *Boundary       // if not nil, the current round ends here instead of at q.Cut
	resume   MessagePosition // messages up to this position are skipped
}

const (
	// pageSize is the number of messages that are read at a time.
	pageSize = 1000
	// findTimeout is how long a cursor retries a failing query before it reports a gap.
	findTimeout = 30 * time.Second
	// searchTimeout limits one attempt to run a query. An attempt can be slow because it shares the
	// Scheduler with all other queries.
	searchTimeout = 10 * time.Minute
)

// NewCursor returns a cursor over the messages that match filter and were published at or after
// since, in milliseconds.
func NewCursor(filter string, since int64) *Cursor {
	return &Cursor{q: Query{Filter: filter, Since: since, Limit: pageSize}, covered: NodeTimes{}, returned: NodeTimes{}}
}

// EndAt makes the cursor's first round of reading end at b, which must not lie in the future. Call
// it before Next.
func (c *Cursor) EndAt(b *Boundary) { c.boundary = b.Clone() }

// ResumeAfter skips the messages up to and including position p. Gaps at or after p.Time are still
// reported. Call it before Next.
func (c *Cursor) ResumeAfter(p MessagePosition) { c.q.Since, c.resume = max(c.q.Since, p.Time), p }

// LimitPages limits the size in bytes of the following pages. A page has at least one message.
func (c *Cursor) LimitPages(bytes int) { c.q.MaxBytes = bytes }

// Next returns the next page of messages. If Page.More is false, the cursor has reached the current
// LiveCutover, and the next call requests a new one. A time range that cannot be read is reported
// as a gap.
func (c *Cursor) Next(ctx context.Context, from Source) *Page {
	var gaps []Gap
	if c.q.Cut == nil {
		gaps = c.beginRound(from.Cut(ctx))
	}
	page, err := c.find(ctx, from)
	if err != nil {
		page = &Page{Gaps: c.q.mergeGap(nil, Gap{c.Position(), c.q.Until, Unreadable})}
	}
	page.Gaps = append(page.Gaps, gaps...)
	if n := len(page.List); n > 0 {
		c.q.After = page.List[n-1].MessagePosition
	}
	page.List = slices.DeleteFunc(page.List, func(m PastMessage) bool { return !c.acceptMessage(&m) })
	if !page.More {
		c.endRound()
	}
	return page
}

// Position returns the time from which messages remain to be read.
func (c *Cursor) Position() int64 { return max(c.q.Since, c.q.After.Time) }

// Covered returns, for each node, the time before which every message was either returned or is
// permanently missing. Call it between rounds. The cursor never modifies the returned map.
func (c *Cursor) Covered() NodeTimes { return c.covered }

func (c *Cursor) beginRound(cut *LiveCutover) (gaps []Gap) {
	first, last := cut.span()
	c.q.Cut, c.q.Until = cut, last
	if c.boundary != nil {
		_, c.q.Until = c.boundary.span()
	}
	if last-first > maxStoreDelay/2 {
		gaps = c.q.mergeGap(nil, Gap{c.q.Since, last, Skewed})
	}
	return gaps
}

// span returns the earliest and the latest of the nodes' cutover times, or Asked if no node
// reported one.
func (c *LiveCutover) span() (first, last int64) {
	if len(c.Times) == 0 {
		return c.Asked, c.Asked
	}
	first = math.MaxInt64
	for _, t := range c.Times {
		first, last = min(first, t), max(last, t)
	}
	return first, last
}

// acceptMessage reports whether the current round of reading should return m, and if so records m
// as returned. It rejects messages that were already returned or that are past the end of the
// round. The round ends at the cursor's Boundary if there is one, and otherwise at the cutover time
// of m's node. If there is neither, no message from that node is past the end.
func (c *Cursor) acceptMessage(m *PastMessage) bool {
	end, bounded := c.q.Cut.Times[m.Node]
	if c.boundary != nil {
		end, bounded = c.boundary.At(m.Node), true
	}
	if m.Time < c.covered[m.Node] || bounded && m.Time >= end || m.MessagePosition.Compare(c.resume) <= 0 {
		return false
	}
	c.returned[m.Node] = m.Time + 1
	return true
}

func (c *Cursor) endRound() {
	maps.Copy(c.returned, c.q.Cut.Times)
	first, _ := c.q.Cut.span()
	if b := c.boundary; b != nil {
		for node := range c.returned {
			c.returned[node] = b.Default
		}
		maps.Copy(c.returned, b.Times)
		first, _ = b.span()
	}
	c.covered, c.boundary, c.resume = maps.Clone(c.returned), nil, MessagePosition{}
	c.q.Since, c.q.Cut, c.q.After = max(c.q.Since, first), nil, MessagePosition{}
}

// find runs the current query. It retries for up to findTimeout, because the log may be electing a
// new leader.
func (c *Cursor) find(ctx context.Context, from Source) (*Page, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	var failingSince time.Time
	for {
		q := c.q
		page, err := from.Find(ctx, &q)
		if failingSince.IsZero() {
			failingSince = time.Now()
		}
		if err == nil || errors.Is(err, errBlock) || time.Since(failingSince) >= findTimeout {
			return page, err
		}
		if !clock.Sleep(ctx, retryPause) {
			return nil, err
		}
	}
}
