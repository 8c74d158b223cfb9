package sessionstore

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// Writing tables.
//
// A command that was applied is in the log, so it need not be anywhere else soon. Machines gather
// them, and from StoreOptions.Gather bytes on a goroutine writes those of all shards to tables:
// shard by shard, in batches that are large enough for Pebble to sort and write each as a table,
// without inserting its keys one by one into a memtable first. What the machine of a shard has
// written ends with the index that it has reached, in the same batch, so that a crash between two
// batches is as good as any other.

const (
	// memTable is the size of Pebble's. Batches from half of it become tables by themselves.
	memTable = 4 << 20
	// batchSize is the size from which a batch is handed over.
	batchSize = memTable / 2
	// slack is how many times StoreOptions.Gather may be gathered before appliers wait.
	slack = 4
)

// gathered counts commands that were applied. It has tables written when there is enough, and waits
// when there is too much.
func (s *Store) gathered(size int64) error {
	g := &s.gathering
	g.Lock()
	defer g.Unlock()
	g.size += size
	if g.size >= s.most && !g.writing && s.Err() == nil {
		g.writing = true
		s.writers.Go(s.writeTables) // ends by itself
	}
	for g.size >= slack*s.most && s.Err() == nil && !s.trouble.ending() {
		g.less.Wait()
	}
	return s.Err()
}

// behind tells whether half of what may be gathered is, and tables cannot be written: it is time to
// take less.
func (s *Store) behind() bool {
	if !s.trouble.any() {
		return false
	}
	s.gathering.Lock()
	defer s.gathering.Unlock()
	return s.gathering.size >= slack/2*s.most
}

// writeTables goes on until little is gathered: appliers may wait for it.
func (s *Store) writeTables() {
	for enough := false; !enough; {
		err := s.Sync()
		s.gathering.Lock()
		enough = err != nil || s.gathering.size < s.most
		s.gathering.writing = !enough
		s.gathering.Unlock()
	}
}

// batchRoom is how long the next batch may become.
func (s *Store) batchRoom() int {
	s.gathering.Lock()
	defer s.gathering.Unlock()
	return int(min(s.gathering.size, batchSize)) * 5 / 4
}

// written takes commands that are in a batch out of the count.
func (s *Store) written(size int64) {
	s.gathering.Lock()
	defer s.gathering.Unlock()
	s.gathering.size -= size
	s.gathering.less.Broadcast()
}

// Durable is the index of the last entry of a shard that is in tables on disk: the log is not
// needed up to it.
func (s *Store) Durable(shard int) uint64 { return s.flushed[shard].Load() }

// Sync writes what was applied up to now to tables, so that Durable is what was applied when it was
// called, or more. An error is final: the state cannot go on.
func (s *Store) Sync() error {
	s.flush.Lock()
	defer s.flush.Unlock()
	if err := s.Err(); err != nil {
		return err
	}
	w := tableWriter{store: s}
	s.machines[blobs].gone = s.blobs.take()
	// the blobs are the last: all that the others have written refers to what is there
	for _, m := range s.machines {
		if err := w.add(m); err != nil {
			return w.failed(err)
		}
	}
	if err := w.commit(); err != nil {
		return w.failed(err)
	}
	if !w.any {
		return nil
	}
	if err := s.db.Flush(); err != nil {
		return w.failed(fmt.Errorf("state: %w", err))
	}
	for i, m := range s.machines {
		s.flushed[i].Store(m.written)
	}
	return nil
}

// tableWriter is one pass that writes what the machines have gathered to tables.
type tableWriter struct {
	store *Store
	batch *pebble.Batch // nil: nothing to commit
	size  int64         // of the commands in it
	any   bool
}

// add puts into the batch what a machine has gathered.
func (w *tableWriter) add(m *Machine) error {
	commands, size, index := m.take()
	if index <= m.written && len(m.gone) == 0 {
		w.store.written(size) // an import has brought it
		return nil
	}
	if w.batch == nil {
		w.batch = w.store.db.NewBatchWithSize(w.store.batchRoom())
	}
	w.any = true
	w.size += size
	if err := m.write(w.batch, commands, index); err != nil {
		return err
	}
	if w.batch.Len() >= batchSize {
		return w.commit()
	}
	return nil
}

// commit hands the batch to Pebble.
func (w *tableWriter) commit() error {
	if w.batch == nil {
		return nil
	}
	err := w.batch.Commit(pebble.NoSync)
	if e := w.batch.Close(); err == nil {
		err = e
	}
	w.batch = nil
	w.store.written(w.size)
	w.size = 0
	if err != nil {
		return fmt.Errorf("state: %w", err)
	}
	return nil
}

// failed stops the store.
func (w *tableWriter) failed(err error) error {
	if w.batch != nil {
		_ = w.batch.Close() // what is in it is not wanted
	}
	w.store.fail(err)
	return err
}
