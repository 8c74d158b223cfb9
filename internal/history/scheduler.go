package history

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"
)

// Scheduler bounds the CPU time and memory that all queries on a node use together. Queries read
// the log in steps of about maxRead bytes. Each running step occupies one of a fixed number of
// slots. A free slot goes alternately to the query that has waited longest and to the query that
// has run for the least time, so a short query does not wait for long ones to finish. The methods
// are safe for concurrent use.
type Scheduler struct {
	mu      sync.Mutex
	free    int               // number of steps that can start now
	waiting []*scheduledQuery // in order of arrival
	inOrder bool              // the next step goes to the query that has waited longest
}

// scheduledQuery is the state of one query. It is owned by the query's goroutine, except while the
// query is waiting.
type scheduledQuery struct {
	s      *Scheduler
	ready  chan struct{}
	used   time.Duration // total duration of its steps
	rested time.Duration // the part of used that pauses have made up for
}

const (
	// maxRead limits the number of bytes that one step reads. A step always reads at least one
	// block.
	maxRead = 1 << 20
	// minPause is how long a query may run before it must pause. The pause lasts as long as the
	// query ran. The query keeps its slot during the pause, so no other query runs in its place.
	// Long queries therefore use at most half of a CPU per slot.
	minPause = 5 * time.Millisecond
)

// NewScheduler returns a Scheduler that runs at most the given number of steps at a time.
func NewScheduler(slots int) *Scheduler { return &Scheduler{free: slots} }

type scheduledQueryKey struct{}

// WithQuery returns a context for one query. The steps that run with this context are scheduled by
// s. The context must be used by one goroutine at a time.
func (s *Scheduler) WithQuery(ctx context.Context) context.Context {
	return context.WithValue(ctx, scheduledQueryKey{}, &scheduledQuery{s: s, ready: make(chan struct{}, 1)})
}

// acquire waits for a free slot.
func (q *scheduledQuery) acquire(ctx context.Context) error {
	s := q.s
	s.mu.Lock()
	if s.free > 0 {
		s.free--
		s.mu.Unlock()
		return nil
	}
	s.waiting = append(s.waiting, q)
	s.mu.Unlock()
	select {
	case <-q.ready:
		return nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.waiting, q); i >= 0 {
		s.waiting = slices.Delete(s.waiting, i, i+1)
		return context.Cause(ctx)
	}
	<-q.ready // the slot was granted in the meantime
	return nil
}

// release passes the slot to a waiting query, or frees it.
func (s *Scheduler) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) == 0 {
		s.free++
		return
	}
	next := s.waiting[0]
	if !s.inOrder {
		next = slices.MinFunc(s.waiting, func(a, b *scheduledQuery) int { return cmp.Compare(a.used, b.used) })
	}
	s.inOrder = !s.inOrder
	s.waiting = slices.DeleteFunc(s.waiting, func(q *scheduledQuery) bool { return q == next })
	next.ready <- struct{}{}
}

// runStep calls step as one step of a query. If ctx comes from Scheduler.WithQuery, runStep first
// waits for a free slot. Steps must not be nested.
func runStep(ctx context.Context, step func() error) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	q, ok := ctx.Value(scheduledQueryKey{}).(*scheduledQuery)
	if !ok {
		return step()
	}
	if err := q.acquire(ctx); err != nil {
		return err
	}
	defer q.s.release()
	began := time.Now()
	err := step()
	q.used += time.Since(began)
	if q.used-q.rested >= minPause {
		time.Sleep(min(q.used-q.rested, 10*minPause)) // the limit is for a step that a disk stalled
		q.rested = q.used
	}
	return err
}

// eachRange divides the offsets [lo, hi) into ranges of at most stride blocks and maxRead bytes. It
// calls visit for each range as one step, until visit returns false or an error.
func eachRange(ctx context.Context, log BlockLog, lo, hi uint64, backwards bool, visit func(from, to uint64) (more bool, err error)) error {
	for more := true; more && lo < hi; {
		var from, to uint64
		for n := min(stride, hi-lo); ; n /= 2 {
			from, to = lo, lo+n
			if backwards {
				from, to = hi-n, hi
			}
			if n == 1 || log.BytesBetween(from, to) <= maxRead {
				break
			}
		}
		if backwards {
			hi = from
		} else {
			lo = to
		}
		if err := runStep(ctx, func() (err error) { more, err = visit(from, to); return err }); err != nil {
			return err
		}
	}
	return nil
}

// readBlocks reads the blocks at the offsets [lo, hi) in ascending order, and passes them to visit
// in steps.
func readBlocks(ctx context.Context, log BlockLog, lo, hi uint64, visit func([]StoredBlock) error) error {
	return eachRange(ctx, log, lo, hi, false, func(from, to uint64) (bool, error) {
		blocks, err := log.Read(from, to)
		if err != nil {
			return false, err
		}
		return true, visit(blocks)
	})
}
