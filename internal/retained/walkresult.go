package retained

import "github.com/millrace-mq/millrace/internal/message"

// WalkResult is a message that a walk has found, kept so that it can be looked at again later. One
// goroutine at a time uses it.
type WalkResult struct {
	shard   *shard
	changes uint64 // of the shard, when the topic had the record for certain
	record  record
}

// Refresh takes what the topic has now, and tells whether that is something else than before. It
// costs next to nothing when nothing has changed in the store meanwhile.
func (f *WalkResult) Refresh() (changed bool) {
	if f.record == nil || f.shard.changes.Load() == f.changes {
		return false
	}
	f.shard.mu.RLock()
	defer f.shard.mu.RUnlock()
	f.changes = f.shard.changes.Load()
	now := f.shard.tree.get(f.record.topic())
	changed = now == nil || &now[0] != &f.record[0]
	f.record = now
	return changed
}

// Lend fills m with the message, which is a borrowed one. It gives false when the topic had none
// any more at the last Refresh, or when the message has expired at the time now, in Unix
// milliseconds.
func (f *WalkResult) Lend(now int64, m *message.Message) bool {
	if f.record == nil {
		return false
	}
	f.record.lend(m)
	return !m.Expired(now)
}
