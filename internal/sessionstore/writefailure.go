package sessionstore

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// tableWriteFailure tracks what keeps tables from being written: a full disk, no descriptors, a
// folder that is gone. Pebble tries again at once, and for ever. Here it is slowed down, told of,
// and passed over when the store closes: the log has whatever no table has.
type tableWriteFailure struct {
	log    *slog.Logger
	onFull func() error
	quit   chan struct{} // closed by end
	once   sync.Once
	// why is why the last flush and the last compaction failed, nil when they did not.
	why    [2]atomic.Pointer[error]
	errors atomic.Int64 // that there were

	// What follows is guarded by Pebble's lock, under which it calls its listeners: the kind that
	// ended last, how long the next attempt waits, and when there was a record of it.
	last  int
	pause time.Duration
	told  time.Time
}

// The kinds of work that fail and succeed by themselves.
const (
	flushes = iota
	compactions
)

// Between two attempts is a time that doubles from the first of these to the second; the log has a
// record every ten seconds at most.
const (
	firstPause = 20 * time.Millisecond
	lastPause  = 2 * time.Second
	tellEvery  = 10 * time.Second
)

func newTableWriteFailure(o *StoreOptions) *tableWriteFailure {
	return &tableWriteFailure{log: o.Log, onFull: o.OnFull, quit: make(chan struct{}), pause: firstPause}
}

// listen gives Pebble's events to t.
func (t *tableWriteFailure) listen() *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: t.slowDown,
		FlushEnd:        func(i pebble.FlushInfo) { t.ended(flushes, i.Err) },
		CompactionEnd:   func(i pebble.CompactionInfo) { t.ended(compactions, i.Err) },
	}
}

// ended notes how a flush or compaction ended. Whether an error is one, as that of a cancelled
// compaction is not, slowDown is told next.
func (t *tableWriteFailure) ended(kind int, err error) {
	t.last = kind
	if err == nil && t.why[kind].Swap(nil) != nil && !t.any() {
		t.pause, t.told = firstPause, time.Time{}
		t.log.Info("state: tables are written again")
	}
}

// slowDown holds up the next attempt. Pebble calls it with its lock held, which only those who
// write tables wait for.
func (t *tableWriteFailure) slowDown(err error) {
	t.errors.Add(1)
	t.why[t.last].Store(&err)
	if now := time.Now(); now.Sub(t.told) >= tellEvery {
		t.told = now
		// the error as such would print a stack
		t.log.Error("state: writing tables failed, trying again", "error", err.Error(), "failures", t.errors.Load())
	}
	if DiskFull(err) {
		if err := t.onFull(); err != nil {
			t.log.Error("state: making room failed", "error", err.Error())
		}
	}
	select {
	case <-time.After(t.pause):
		t.pause = min(2*t.pause, lastPause)
	case <-t.quit:
		time.Sleep(firstPause)
	}
}

// err is why tables cannot be written, nil when they can.
func (t *tableWriteFailure) err() error {
	for kind := range t.why {
		if f := t.why[kind].Load(); f != nil {
			return fmt.Errorf("state: tables cannot be written: %w", *f)
		}
	}
	return nil
}

// any tells whether tables cannot be written.
func (t *tableWriteFailure) any() bool {
	return t.why[flushes].Load() != nil || t.why[compactions].Load() != nil
}

// end has nobody wait for tables any more.
func (t *tableWriteFailure) end() { t.once.Do(func() { close(t.quit) }) }

// ending tells whether end was called.
func (t *tableWriteFailure) ending() bool {
	select {
	case <-t.quit:
		return true
	default:
		return false
	}
}
