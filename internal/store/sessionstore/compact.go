package sessionstore

import (
	"context"
	"fmt"
)

// largeFlush is the threshold for signaling the channel that Flushed returns. A flush signals the
// channel if it writes at least this many bytes of commands.
const largeFlush = 1 << 20

// Flushed returns a channel that is signaled after each flush that writes at least largeFlush bytes
// of commands to tables. The channel supports only one receiver.
func (s *Store) Flushed() <-chan struct{} { return s.flushes }

// Compact merges the tables to free the space of replaced and deleted records. Pebble does so by
// itself only after many flushes, which leaves a small store with many copies of its data.
//
// Compact does nothing unless the size of the recently flushed (level 0) tables is at least half
// the size of the store, and also at least half of flushThreshold. A compaction rewrites the whole
// store, so this rule ensures that compactions write at most twice as much as flushes do. The
// parameter free is the available disk space in bytes. Compact also does nothing if it might need
// more space than that.
func (s *Store) Compact(ctx context.Context, free int64) error {
	m := s.db.Metrics()
	recent, total := m.Levels[0].TablesSize, int64(0)
	for i := range m.Levels {
		total += m.Levels[i].TablesSize
	}
	if recent < max(s.flushThreshold, total)/2 || total > free {
		return nil
	}
	if err := s.db.Compact(ctx, []byte{0}, []byte{0xff, 0xff}, false); err != nil {
		return fmt.Errorf("session store: failed to compact tables: %w", err)
	}
	return nil
}
