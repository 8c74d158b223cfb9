package broker

import (
	"container/heap"
	"context"
	"iter"
	"runtime"
	"slices"
	"strings"
)

// clientOrder sorts the clients of one registry shard by identifier, so that a page of a list does
// not have to scan them. The first list builds it. It is dropped after many changes without a list,
// so that connects and shard moves do not keep maintaining it.
type clientOrder struct {
	sorted []*Client
	credit int // changes left until the order is dropped
}

func compareClients(a, b *Client) int { return strings.Compare(a.id(), b.id()) }

// search returns the position of the first client whose identifier is at least id.
func (o *clientOrder) search(id string) int {
	i, _ := slices.BinarySearchFunc(o.sorted, id, func(c *Client, id string) int { return strings.Compare(c.id(), id) })
	return i
}

// updateOrder records that c was added or removed. The caller must hold s.mu.
func (s *clientRegistryShard) updateOrder(c *Client, added bool) {
	o := s.mu.order
	if o == nil {
		return
	}
	o.credit--
	if o.credit < 0 {
		s.mu.order = nil
	} else if i := o.search(c.id()); added {
		o.sorted = slices.Insert(o.sorted, i, c)
	} else {
		o.sorted = slices.Delete(o.sorted, i, i+1)
	}
}

// appendSorted appends the first n clients whose identifiers are at least from. It also returns the
// number of clients that it had to sort for that.
func (s *clientRegistryShard) appendSorted(list []*Client, from string, n int) (_ []*Client, sorted int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.clients.count == 0 {
		return list, 0
	}
	if s.mu.order == nil {
		all := s.mu.clients.appendAll(make([]*Client, 0, s.mu.clients.count))
		slices.SortFunc(all, compareClients)
		s.mu.order, sorted = &clientOrder{sorted: all}, len(all)
	}
	o := s.mu.order
	o.credit = 16 + len(o.sorted)/8
	rest := o.sorted[o.search(from):]
	return append(list, rest[:min(n, len(rest))]...), sorted
}

// sortAll builds the missing orders. It returns an error if ctx is done first, and keeps its work.
func (r *clientRegistry) sortAll(ctx context.Context) error {
	for i := range r.shards {
		if _, sorted := r.shards[i].appendSorted(nil, "", 0); sorted > 0 && ctx.Err() != nil {
			return context.Cause(ctx)
		} else if sorted > maxCursorBatch {
			runtime.Gosched()
		}
	}
	return nil
}

// successor returns the first string that sorts after id.
func successor(id string) string { return id + "\x00" }

// A shardCursor doubles its batches between these sizes. Short lists thus read few clients in vain,
// and long ones rarely search.
const minCursorBatch, maxCursorBatch = 8, 512

// yieldAfterWork is the number of clients that a clientMerge reads or sorts before it yields the
// processor.
const yieldAfterWork = 4096

// shardCursor is a position in the order of one registry shard.
type shardCursor struct {
	shard         *clientRegistryShard
	client        *Client
	id            string // of client; a copy, which saves cache misses
	batch, unread []*Client
	size          int // requested length of batch
}

// clientMerge merges the orders of the registry shards. It is a heap of cursors.
type clientMerge struct {
	cursors      []*shardCursor
	from, prefix string
	keep         func(*Client) bool
	work         int // since the last yield
}

func (m *clientMerge) Len() int           { return len(m.cursors) }
func (m *clientMerge) Less(i, j int) bool { return m.cursors[i].id < m.cursors[j].id }
func (m *clientMerge) Swap(i, j int)      { m.cursors[i], m.cursors[j] = m.cursors[j], m.cursors[i] }
func (m *clientMerge) Push(c any)         { m.cursors = append(m.cursors, c.(*shardCursor)) }

func (m *clientMerge) Pop() any {
	last := m.cursors[len(m.cursors)-1]
	m.cursors = m.cursors[:len(m.cursors)-1]
	return last
}

// advance moves c to its next matching client, and reports whether there is one.
func (m *clientMerge) advance(c *shardCursor) bool {
	for len(c.unread) > 0 || m.refill(c) {
		c.client, c.unread = c.unread[0], c.unread[1:]
		c.id = c.client.id()
		if !strings.HasPrefix(c.id, m.prefix) {
			return false
		}
		if m.keep(c.client) {
			return true
		}
	}
	return false
}

// refill reads the next batch of c, and reports whether it has any clients.
func (m *clientMerge) refill(c *shardCursor) bool {
	if len(c.batch) < c.size {
		return false
	}
	from := m.from
	if c.client != nil {
		from = successor(c.id)
	}
	c.size = min(max(2*c.size, minCursorBatch), maxCursorBatch)
	batch, sorted := c.shard.appendSorted(c.batch[:0], from, c.size)
	c.batch, c.unread = batch, batch
	m.work += sorted + len(batch)
	if m.work >= yieldAfterWork {
		m.work = 0
		runtime.Gosched()
	}
	return len(batch) > 0
}

// ascend returns, in order, the clients whose identifiers have the prefix and are at least from,
// and for which keep returns true. It holds no lock while it calls keep or yields a client. Clients
// that are added concurrently may be missed. It must not run on an event loop.
func (r *clientRegistry) ascend(from, prefix string, keep func(*Client) bool) iter.Seq[*Client] {
	return func(yield func(*Client) bool) {
		m := &clientMerge{from: max(from, prefix), prefix: prefix, keep: keep}
		for i := range r.shards {
			if c := (shardCursor{shard: &r.shards[i]}); m.advance(&c) {
				heap.Push(m, new(c))
			}
		}
		for m.Len() > 0 && yield(m.cursors[0].client) {
			if m.advance(m.cursors[0]) {
				heap.Fix(m, 0)
			} else {
				heap.Pop(m)
			}
		}
	}
}
