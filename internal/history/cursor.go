package history

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
)

// LiveCutover separates the history from live messages. Each node names a time of its own clock,
// after it has learned of all subscriptions of the node that asks: the log has what it took before,
// and what it takes from then on goes to these subscriptions. So clocks need not agree, and nobody
// stands still.
type LiveCutover struct {
	Times  NodeTimes
	Silent []uint16 // nodes that have named none
	Asked  int64    // when, by the clock of the node that asks
	End    uint64   // the log has all of it before this offset
}

// NodeTimes has a time for each of some nodes, by its own clock.
type NodeTimes map[uint16]int64

// Covers tells whether a message is from before the time of its node.
func (t NodeTimes) Covers(s message.NodeTimestamp) bool { return s != 0 && s.Time() < t[s.Node()] }

// Source is the history of all nodes. Its methods block, and may be called by any goroutine.
type Source interface {
	// Cut has the nodes make one.
	Cut(ctx context.Context) *LiveCutover
	// Find asks the archive of the node that leads the log.
	Find(ctx context.Context, q *Query) (*Page, error)
}

// Cursor reads what matches a filter in rounds, each up to a new cut: each message once, by time.
// It is for one goroutine at a time.
type Cursor struct {
	q     Query     // of the round; without a LiveCutover between two
	had   NodeTimes // all before was given in earlier rounds
	given NodeTimes // behind the last message of each node that was given
}

const (
	// pageSize is the number of messages that are read at a time.
	pageSize = 1000
	// patience is how long a cursor waits for a log that cannot be read.
	patience = 30 * time.Second
)

// NewCursor begins at a node time.
func NewCursor(filter string, since int64) *Cursor {
	return &Cursor{q: Query{Filter: filter, Since: since, Limit: pageSize}, had: NodeTimes{}, given: NodeTimes{}}
}

// Next gives the next page; one without More ends the round. What cannot be read is a gap.
func (c *Cursor) Next(ctx context.Context, from Source) *Page {
	var gaps []Gap
	if c.q.Cut == nil {
		gaps = c.beginRound(from.Cut(ctx))
	}
	page, err := c.find(ctx, from)
	if err != nil {
		page = &Page{Gaps: c.q.widen(nil, Gap{c.Position(), c.q.Until, Unreadable})}
	}
	page.Gaps = append(page.Gaps, gaps...)
	if n := len(page.List); n > 0 {
		c.q.After = page.List[n-1].MessagePosition
	}
	page.List = slices.DeleteFunc(page.List, func(m PastMessage) bool { return !c.takes(&m) })
	if !page.More {
		c.endRound()
	}
	return page
}

// Position is the time from which on something is still to be given.
func (c *Cursor) Position() int64 { return max(c.q.Since, c.q.After.Time) }

// Had says, between two rounds, what was given or is missing for good. It does not change.
func (c *Cursor) Had() NodeTimes { return c.had }

func (c *Cursor) beginRound(cut *LiveCutover) (gaps []Gap) {
	first, last := cut.span()
	c.q.Cut, c.q.Until = cut, last
	if last-first > late/2 {
		gaps = c.q.widen(nil, Gap{c.q.Since, last, Skewed})
	}
	return gaps
}

// span gives the earliest and the latest of its times.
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

// takes tells whether a message belongs to the round. Of a node that was silent all does that the
// log has: what comes of it live counts from behind that.
func (c *Cursor) takes(m *PastMessage) bool {
	if cut, named := c.q.Cut.Times[m.Node]; m.Time < c.had[m.Node] || named && m.Time >= cut {
		return false
	}
	c.given[m.Node] = m.Time + 1
	return true
}

func (c *Cursor) endRound() {
	maps.Copy(c.given, c.q.Cut.Times)
	c.had = maps.Clone(c.given)
	first, _ := c.q.Cut.span()
	c.q.Since, c.q.Cut, c.q.After = max(c.q.Since, first), nil, MessagePosition{}
}

// find asks until there is an answer: the log may be between two leaders.
func (c *Cursor) find(ctx context.Context, from Source) (*Page, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		q := c.q
		page, err := from.Find(ctx, &q)
		if err == nil || errors.Is(err, errBlock) {
			return page, err
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return nil, err
		}
	}
}
