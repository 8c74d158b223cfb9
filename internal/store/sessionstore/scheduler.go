package sessionstore

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// compactionScheduler starts no compaction before pebble.Open has succeeded. In Pebble 2.1.7, an
// Open that fails does not stop the compactions that it has started, and they panic.
type compactionScheduler struct {
	pebble.CompactionScheduler
	isStarted atomic.Bool
}

func newCompactionScheduler() *compactionScheduler {
	// Pebble's default scheduler checks ten times a second whether the compaction concurrency limit
	// has risen, which wakes an idle node. Polling is unnecessary here: the limit is constant, and
	// each compaction starts the next one when it finishes.
	return &compactionScheduler{CompactionScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// TrySchedule implements pebble.CompactionScheduler.
func (s *compactionScheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if !s.isStarted.Load() {
		return false, nil
	}
	return s.CompactionScheduler.TrySchedule()
}

// start allows compactions, and starts those that are waiting.
func (s *compactionScheduler) start() {
	s.isStarted.Store(true)
	if isGranted, grant := s.TrySchedule(); isGranted {
		grant.Done() // passes the grant to a waiting compaction
	}
}
