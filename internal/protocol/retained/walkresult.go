package retained

import "github.com/millrace-mq/millrace/internal/protocol/message"

// WalkResult refers to a message found by a Cursor. The caller can keep a WalkResult, and later
// call Refresh to get the topic's current message. A WalkResult is not safe for concurrent use.
type WalkResult struct {
	shard   *shard
	changes uint64 // the shard's change counter when record was last known to be current
	record  record
}

// Refresh reloads the topic's current message and reports whether it was replaced or removed. It
// takes no lock if the shard has not changed.
func (r *WalkResult) Refresh() (changed bool) {
	if r.record == nil || r.shard.changes.Load() == r.changes {
		return false
	}
	r.shard.mu.RLock()
	defer r.shard.mu.RUnlock()
	r.changes = r.shard.changes.Load()
	now := r.shard.tree.get(r.record.topic())
	changed = now == nil || &now[0] != &r.record[0]
	r.record = now
	return changed
}

// Lend fills in m as a borrowed message. It returns false if Refresh found that the message was
// removed, or if the message has expired at the given time (Unix milliseconds).
func (r *WalkResult) Lend(now int64, m *message.Message) bool {
	if r.record == nil {
		return false
	}
	r.record.lend(m)
	return !m.Expired(now)
}
