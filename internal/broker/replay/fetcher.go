package replay

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// HistorySource reads the message history of the whole cluster. Its methods block, and are safe for
// concurrent use.
type HistorySource interface {
	history.Source
	// CutTimes queries the nodes for their current times. It is like the Cut method of
	// history.Source but does not wait for the history log, so the result's End field is not set.
	// Because a SUBACK waits for the call, CutTimes gives up on an unresponsive node after a few
	// seconds.
	CutTimes(ctx context.Context) *history.LiveCutover
}

const (
	// maxReaders is the maximum number of history pages that are requested for subscribers
	// concurrently. The work of reading the pages is limited separately, by the history.Scheduler
	// of the node that serves the request.
	maxReaders = 256
	// pageBudget is the budget in bytes for the history pages of all replays combined. Each
	// replay gets an equal share, but at least minPageBytes bytes.
	pageBudget, minPageBytes = 8 << 20, 64 << 10
)

// Fetcher reads the history for all replays of a node. It is safe for concurrent use.
type Fetcher struct {
	source     HistorySource // nil if the history is disabled
	clock      *clock.Clock
	readers    chan struct{}   // semaphore that limits concurrent page reads
	ctx        context.Context // canceled by Stop
	stop       context.CancelFunc
	replays    atomic.Int64 // number of unfinished replays
	boundaries boundaryRequests
}

// NewFetcher returns a Fetcher that reports every page as a gap until Use is called.
func NewFetcher(c *clock.Clock) *Fetcher {
	ctx, stop := context.WithCancel(context.Background())
	return &Fetcher{clock: c, readers: make(chan struct{}, maxReaders), ctx: ctx, stop: stop}
}

// Use sets the source. It must be called before any read.
func (f *Fetcher) Use(source HistorySource) { f.source = source }

// CountReplays changes the number of unfinished replays, which share the budget for pages.
func (f *Fetcher) CountReplays(delta int64) { f.replays.Add(delta) }

// Stop cancels all reads.
func (f *Fetcher) Stop() { f.stop() }

// ReadPage reads the cursor's next page in the background, and calls done with mu held. After a
// call of cancel with mu held, done is not called, and the cursor must not be used again.
func (f *Fetcher) ReadPage(cursor *history.Cursor, mu sync.Locker, done func(*history.Page)) (cancel func()) {
	ctx, cancel := context.WithCancel(f.ctx)
	go func() { // exits when the page is read or the read is canceled
		defer cancel()
		page := &history.Page{Gaps: []history.Gap{{Since: cursor.Position(), Until: f.clock.Now(), Why: history.Unreadable}}}
		if f.source != nil { // nil if the history was disabled after the session was stored
			select {
			case f.readers <- struct{}{}:
			case <-ctx.Done():
				return
			}
			cursor.LimitPages(int(max(minPageBytes, pageBudget/max(1, f.replays.Load()))))
			page = cursor.Next(ctx, f.source)
			<-f.readers
		}
		mu.Lock()
		defer mu.Unlock()
		if ctx.Err() == nil {
			done(page)
		}
	}()
	return cancel
}

// boundaryRequests collects the replays that are waiting for a boundary. A boundary consists of one
// time for each node, which separates that node's replayed messages from its live ones. To obtain
// the times, the nodes are queried. Only one query runs at a time, and its result answers all
// requests that were made before the query began.
type boundaryRequests struct {
	mu      sync.Mutex
	waiting []func(*history.LiveCutover)
	running bool
}

// RequestCutTimes queries the nodes for their current times, and passes the result to done
// on another goroutine. The nodes read their clocks only after RequestCutTimes is called.
// Callbacks run in the order of the requests.
func (f *Fetcher) RequestCutTimes(done func(*history.LiveCutover)) {
	q := &f.boundaries
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, done)
	if !q.running {
		q.running = true
		go f.serveCutTimes() // exits when no request is left or the broker stops
	}
}

func (f *Fetcher) serveCutTimes() {
	for q := &f.boundaries; ; {
		q.mu.Lock()
		batch := q.waiting
		q.waiting, q.running = nil, len(batch) > 0
		q.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		cut := f.source.CutTimes(f.ctx)
		if f.ctx.Err() != nil {
			return
		}
		for _, done := range batch {
			done(cut)
		}
	}
}
