package wal

import (
	"sync"
	"time"
)

// writeTimer measures how long the writer takes to write and sync a batch.
type writeTimer struct {
	mu    sync.Mutex
	began time.Time     // start of the write in progress; zero if there is none
	ended time.Time     // end of the last write
	took  time.Duration // duration of the last write
}

func (t *writeTimer) startWrite() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.began = time.Now()
}

func (t *writeTimer) endWrite() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ended = time.Now()
	t.took, t.began = t.ended.Sub(t.began), time.Time{}
}

// WriteLatency returns the duration of the last write and sync, or of the one in progress if that
// is longer. It returns 0 if the log has been idle for a second. It never waits for the disk.
func (l *Log) WriteLatency() time.Duration {
	t := &l.writeTimer
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.began.IsZero():
		return max(t.took, time.Since(t.began))
	case time.Since(t.ended) < time.Second:
		return t.took
	}
	return 0
}
