package sessionstore

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Coalescing retained messages.
//
// Devices often publish their state as retained QoS 0 messages, each of which replaces the previous
// one. These messages are not acknowledged, so a shard can hold them in memory until the end of a
// time window, and then store only the newest message of each topic. Any other change to a topic's
// retained message discards the held message, so the log never has a topic's changes out of order.
const (
	// coalesceWindow is the longest time that a message is held.
	coalesceWindow = 30 * time.Second
	// promptBytes is the amount of message data that is not held at the start of each window. The
	// first promptBytes bytes are stored right away, because holding so little data would save less
	// than one disk page.
	promptBytes = 4 << 10
	// Messages that would exceed these limits are not held. maxHeldTopics applies to each shard,
	// and maxHeldBytes to all shards together.
	maxHeldTopics = 1024
	maxHeldBytes  = 8 << 20
)

// retainedWindow is the coalescing state of a ShardSet.
type retainedWindow struct {
	enabled bool         // see ShardSet.CoalesceRetained
	offered atomic.Int64 // bytes of messages seen in this window; 0 if no window is open
	held    atomic.Int64 // size of the commands that all shards hold
}

// CoalesceRetained lets the shards hold messages that have CommitWaiters.Replaceable set. It must
// be called before the set is used, and only for the shards of a standalone node.
func (ss *ShardSet) CoalesceRetained() { ss.window.enabled = true }

// coalesce handles a retained message that may be coalesced. Normally it holds m in memory. If the
// current window has seen at most promptBytes of messages, including m, coalesce instead appends m
// as a command that may be delayed. It returns false if it did neither; the caller must then store
// m in the ordinary way. The caller must hold mu.
func (s *Shard) coalesce(m *message.Message) bool {
	w, size := &s.set.window, int64(m.Size())
	if !w.enabled || len(s.mu.held) >= maxHeldTopics || w.held.Load()+size > maxHeldBytes {
		return false
	}
	command := appendRetainedRecord(append(make([]byte, 0, size+recordOverhead), opRetain), m)
	offered := w.offered.Add(size)
	if offered == size {
		time.AfterFunc(coalesceWindow, s.set.endWindow)
	}
	if offered <= promptBytes {
		s.appendRetained(command)
		return true
	}
	if s.mu.held == nil {
		s.mu.held = map[string][]byte{}
	}
	s.mu.held[string(m.Topic)] = command
	w.held.Add(int64(len(command)))
	return true
}

// discardHeld discards the held message of a topic, if any. The caller must hold mu.
func (s *Shard) discardHeld(topic []byte) {
	if command, ok := s.mu.held[string(topic)]; ok {
		delete(s.mu.held, string(topic))
		s.set.window.held.Add(-int64(len(command)))
	}
}

// appendRetained appends an encoded opRetain command. The caller must hold mu.
func (s *Shard) appendRetained(command []byte) {
	s.sealIfNoSpaceFor(len(command))
	s.mu.open.data = append(s.mu.open.data, command...)
	s.afterAppend(s.mu.open, CommitWaiters{MayDelay: true})
}

// releaseHeld appends the held messages to the open proposal and returns true. If there are held
// messages but the proposal is pinned (see Shard.pin), it does nothing and returns false. A pinned
// proposal cannot be sealed to start a new one, so adding the messages could make it exceed the
// log's size limit.
func (s *Shard) releaseHeld() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.pins > 0 {
		return len(s.mu.held) == 0
	}
	for _, command := range s.mu.held {
		s.appendRetained(command)
		s.set.window.held.Add(-int64(len(command)))
	}
	s.mu.held = nil
	return true
}

// endWindow stores the held messages of all shards. It runs on a timer's goroutine.
func (ss *ShardSet) endWindow() {
	ss.window.offered.Store(0)
	for i := range topicShards {
		if !ss.Shard(i).releaseHeld() {
			time.AfterFunc(lingerTime, ss.endWindow)
			return
		}
	}
}

// StoreHeld stores the retained messages that are held for coalescing, and the retained messages
// that the log rejected earlier. It blocks until the log has written or rejected all of these
// messages, or until ctx is done.
func (ss *ShardSet) StoreHeld(ctx context.Context) error {
	if !ss.window.enabled && ss.retry.topics.Load() == 0 {
		return nil
	}
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	var last [topicShards]uint64
	var released [topicShards]bool
	for {
		done := true
		for i := range topicShards {
			s := ss.Shard(i)
			if !released[i] && s.releaseHeld() && (ss.Full() || s.storeUnsaved()) {
				released[i], last[i] = true, s.Last()
			}
			done = done && (released[i] && s.Passed(last[i]) || s.Closed())
		}
		if done {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
