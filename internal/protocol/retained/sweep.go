package retained

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// expirySweep holds the position at which the next Sweep resumes. mu serializes sweeps.
type expirySweep struct {
	mu       sync.Mutex
	onRemove func(topic []byte) // optional callback; set before the first sweep
	removed  []record           // records removed by the last call to sweepShard
	shard    int
	from     []byte
}

// OnSweep registers f to be called with the topic of each message that Sweep or RemoveIf
// removes. It must be
// called before the first Sweep. Only the sweep lock is held while f runs, so f may call any method
// of the store except Sweep. f may retain the topic.
func (s *Store) OnSweep(f func(topic []byte)) { s.sweep.onRemove = f }

// Sweep removes messages that have expired at the given time (Unix milliseconds) and returns how
// many it removed. It examines at most limit records, resuming where the previous call stopped, so
// a full pass takes about Len()/limit calls. Shards with no expiring messages are skipped.
//
// Get and WalkResult.Lend never return expired messages, so sweeping only reclaims space.
func (s *Store) Sweep(now int64, limit int) (removed int) {
	w := &s.sweep
	w.mu.Lock()
	defer w.mu.Unlock()
	expired := func(r record) bool { return r.expired(now) }
	// Iterate once more than there are shards, so that the starting shard is visited twice. This
	// call may have resumed in the middle of that shard, and the second visit covers its first
	// part.
	for range shardCount + 1 {
		sh := &s.shards[w.shard]
		for done := sh.expiring.Load() == 0; !done; {
			if limit <= 0 {
				return removed
			}
			var looked int
			looked, done = s.sweepShard(sh, &w.from, min(limit, recordsPerLock), expired)
			limit -= looked
			removed += len(w.removed)
			w.reportRemoved()
		}
		w.shard = (w.shard + 1) % shardCount
		w.from = w.from[:0]
	}
	return removed
}

// RemoveIf removes the messages for which match returns true, as if they had expired, and returns
// their number. It takes time in proportion to Len. The message passed to match is valid only
// during the call, and match must not call the store.
func (s *Store) RemoveIf(match func(*message.Message) bool) (removed int) {
	w := &s.sweep
	w.mu.Lock()
	defer w.mu.Unlock()
	var m message.Message
	matches := func(r record) bool {
		r.lend(&m)
		return match(&m)
	}
	for i := range s.shards {
		var from []byte
		for done := false; !done; w.reportRemoved() {
			_, done = s.sweepShard(&s.shards[i], &from, recordsPerLock, matches)
			removed += len(w.removed)
		}
	}
	return removed
}

// reportRemoved passes the topics that sweepShard has removed to the OnSweep callback.
func (w *expirySweep) reportRemoved() {
	for _, r := range w.removed {
		if w.onRemove != nil {
			w.onRemove(r.topic())
		}
	}
}

// sweepShard locks one shard, examines at most limit of its records, and removes those that match.
// It starts at the topic in from, and advances it. It returns the number of records examined and
// whether it reached the end of the shard.
func (s *Store) sweepShard(sh *shard, from *[]byte, limit int, match func(record) bool) (looked int, done bool) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	w := &s.sweep
	clear(w.removed)
	w.removed = w.removed[:0]
	var last record
	leaf, i := sh.tree.seek(*from)
	for ; leaf != nil && looked < limit; leaf, i = leaf.next, 0 {
		for ; i < len(leaf.records) && looked < limit; i++ {
			last = leaf.records[i]
			looked++
			if match(last) {
				w.removed = append(w.removed, last)
			}
		}
	}
	for _, r := range w.removed {
		s.accountRemoval(sh, sh.tree.remove(r.topic()))
	}
	if looked < limit {
		return looked, true
	}
	*from = append(append((*from)[:0], last.topic()...), '/')
	return looked, false
}
