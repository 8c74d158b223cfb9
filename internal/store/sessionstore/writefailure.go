package sessionstore

import (
	"cmp"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// tableWriteFailure tracks errors that prevent tables from being written, such as a full disk,
// exhausted file descriptors or a missing directory. Pebble retries immediately and indefinitely,
// so this type adds backoff and logging. When the store closes, it ignores these errors, because
// the unwritten commands are still in the shards' logs.
type tableWriteFailure struct {
	log       *slog.Logger
	onFull    func() error
	onFailure func()        // is called after each failure
	quit      chan struct{} // closed by stop
	once      sync.Once
	// lastErr holds the errors of the last flush and the last compaction; nil means success.
	lastErr [2]atomic.Pointer[error]
	errors  atomic.Int64 // total number of failures

	mu      sync.Mutex   // guards the following fields
	retryAt [2]time.Time // for each kind of operation; it creates no table before then
	// The field last is the kind of the operation that ended most recently. The field pause is the
	// delay before the next attempt, and loggedAt is when a failure was last logged.
	last     int
	pause    time.Duration
	loggedAt time.Time
}

// Kinds of background operations, whose failures are tracked separately.
const (
	flushes = iota
	compactions
)

// The delay between attempts doubles from firstPause up to lastPause. Failures are logged at most
// once per logInterval.
const (
	firstPause  = 20 * time.Millisecond
	lastPause   = 2 * time.Second
	logInterval = 10 * time.Second
)

func newTableWriteFailure(o *StoreOptions) *tableWriteFailure {
	return &tableWriteFailure{log: o.Log, onFull: o.OnFull, onFailure: func() {}, quit: make(chan struct{}), pause: firstPause}
}

// eventListener returns the Pebble callbacks that track flushes, compactions and background errors.
// They call changed when the set of tables has changed.
func (t *tableWriteFailure) eventListener(changed func()) *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: t.backOff,
		FlushEnd:        func(i pebble.FlushInfo) { t.recordResult(flushes, i.Err); changed() },
		CompactionEnd:   func(i pebble.CompactionInfo) { t.recordResult(compactions, i.Err); changed() },
	}
}

// recordResult records the end of a flush or compaction, and clears the error state after a
// success. It does not record failures, because err may be harmless, for example for a canceled
// compaction. If the failure is real, Pebble calls backOff next, which records it.
func (t *tableWriteFailure) recordResult(kind int, err error) {
	t.mu.Lock()
	t.last = kind
	t.mu.Unlock()
	if err == nil {
		t.clear(kind)
	}
}

// clear forgets the error of a kind of operation.
func (t *tableWriteFailure) clear(kind int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lastErr[kind].Swap(nil) != nil && !t.isFailing() {
		t.pause, t.loggedAt = firstPause, time.Time{}
		t.log.Info("session store can write to disk again")
	}
}

// backOff records a background error and delays Pebble's next attempt. Pebble calls it with its
// lock held.
func (t *tableWriteFailure) backOff(err error) {
	if pebble.ExtractDataCorruptionInfo(err) != nil {
		return // not temporary; see Store.newCorruptionHandler
	}
	t.errors.Add(1)
	t.mu.Lock()
	t.lastErr[t.last].Store(&err)
	now := time.Now()
	isLogged := now.Sub(t.loggedAt) >= logInterval
	if isLogged {
		t.loggedAt = now
	}
	// Flushes and compactions take turns, because the disk may have space for only one of them.
	kind, retryAt := t.last, now.Add(t.pause)
	if other := t.retryAt[1-kind]; retryAt.Sub(other).Abs() < t.pause/2 {
		retryAt = other.Add(t.pause / 2)
	}
	t.retryAt[kind], t.pause = retryAt, min(2*t.pause, lastPause)
	t.mu.Unlock()
	t.onFailure()
	if isLogged {
		// Log the error as a string, because logging the error value would print a stack trace.
		t.log.Error("session store failed to write to disk, retrying", "error", err.Error(), "failures", t.errors.Load())
	}
	if !DiskFull(err) {
		// Pause here, because the next attempt may fail before it reaches the pause in awaitTurn.
		t.awaitRetry(kind)
	} else if err := t.onFull(); err != nil {
		// On a full disk, backOff does not pause. The next attempt pauses in awaitTurn instead,
		// where Pebble's lock is free, so that the tables of the failed attempt can be deleted.
		t.log.Error("session store failed to free disk space", "error", err.Error())
	}
}

// awaitTurn calls awaitRetry if a file of the given category is written by a flush or compaction.
func (t *tableWriteFailure) awaitTurn(category vfs.DiskWriteCategory) {
	switch category {
	case "pebble-memtable-flush":
		t.awaitRetry(flushes)
	case "pebble-compaction":
		t.awaitRetry(compactions)
	}
}

// awaitRetry blocks until the pause after the last failure of a kind of operation is over.
func (t *tableWriteFailure) awaitRetry(kind int) {
	t.mu.Lock()
	pause := time.Until(t.retryAt[kind])
	t.mu.Unlock()
	if pause <= 0 {
		return
	}
	select {
	case <-time.After(pause):
	case <-t.quit:
		time.Sleep(firstPause)
	}
}

// err returns the error that currently prevents tables from being written, or nil.
func (t *tableWriteFailure) err() error {
	return cmp.Or(t.errOf(flushes), t.errOf(compactions))
}

// errOf returns the error of the last operation of a kind.
func (t *tableWriteFailure) errOf(kind int) error {
	if f := t.lastErr[kind].Load(); f != nil {
		return fmt.Errorf("session store: failed to write to disk: %w", *f)
	}
	return nil
}

// isFailing reports whether the last flush or the last compaction failed.
func (t *tableWriteFailure) isFailing() bool {
	return t.lastErr[flushes].Load() != nil || t.lastErr[compactions].Load() != nil
}

// stop signals that the store is closing, so that goroutines stop waiting for table writes.
func (t *tableWriteFailure) stop() { t.once.Do(func() { close(t.quit) }) }

// isStopped reports whether stop has been called.
func (t *tableWriteFailure) isStopped() bool {
	select {
	case <-t.quit:
		return true
	default:
		return false
	}
}
