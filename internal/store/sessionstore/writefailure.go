package sessionstore

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// tableWriteFailure tracks errors that prevent tables from being written, such as a full disk,
// exhausted file descriptors or a missing directory. Pebble retries immediately and indefinitely,
// so this type adds backoff and logging. When the store closes, it ignores these errors, because
// the unwritten commands are still in the shards' logs.
type tableWriteFailure struct {
	log    *slog.Logger
	onFull func() error
	quit   chan struct{} // closed by stop
	once   sync.Once
	// lastErr holds the errors of the last flush and the last compaction; nil means success.
	lastErr [2]atomic.Pointer[error]
	errors  atomic.Int64 // total number of failures

	// The following fields are guarded by Pebble's lock, which Pebble holds during its callbacks.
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
	return &tableWriteFailure{log: o.Log, onFull: o.OnFull, quit: make(chan struct{}), pause: firstPause}
}

// eventListener returns the Pebble callbacks that track flushes, compactions and background errors.
func (t *tableWriteFailure) eventListener() *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: t.backOff,
		FlushEnd:        func(i pebble.FlushInfo) { t.recordResult(flushes, i.Err) },
		CompactionEnd:   func(i pebble.CompactionInfo) { t.recordResult(compactions, i.Err) },
	}
}

// recordResult records the end of a flush or compaction, and clears the error state after a
// success. It does not record failures, because err may be harmless, for example for a canceled
// compaction. If the failure is real, Pebble calls backOff next, which records it.
func (t *tableWriteFailure) recordResult(kind int, err error) {
	t.last = kind
	if err == nil && t.lastErr[kind].Swap(nil) != nil && !t.isFailing() {
		t.pause, t.loggedAt = firstPause, time.Time{}
		t.log.Info("session store can write to disk again")
	}
}

// backOff records a background error and delays Pebble's next attempt. Pebble calls it with its
// lock held, which blocks only the goroutines that write tables.
func (t *tableWriteFailure) backOff(err error) {
	if pebble.ExtractDataCorruptionInfo(err) != nil {
		return // not temporary; see Store.newCorruptionHandler
	}
	t.errors.Add(1)
	t.lastErr[t.last].Store(&err)
	if now := time.Now(); now.Sub(t.loggedAt) >= logInterval {
		t.loggedAt = now
		// Log the error as a string, because logging the error value would print a stack trace.
		t.log.Error("session store failed to write to disk, retrying", "error", err.Error(), "failures", t.errors.Load())
	}
	if DiskFull(err) {
		if err := t.onFull(); err != nil {
			t.log.Error("session store failed to free disk space", "error", err.Error())
		}
	}
	select {
	case <-time.After(t.pause):
		t.pause = min(2*t.pause, lastPause)
	case <-t.quit:
		time.Sleep(firstPause)
	}
}

// err returns the error that currently prevents tables from being written, or nil.
func (t *tableWriteFailure) err() error {
	for kind := range t.lastErr {
		if f := t.lastErr[kind].Load(); f != nil {
			return fmt.Errorf("session store: failed to write to disk: %w", *f)
		}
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
