package sessionstore

import (
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Retrying rejected retained messages.
//
// A retained QoS 0 message replaces its topic's message in memory even if the log then rejects it,
// typically because disk space is low. The shard remembers the topic, and stores the topic's
// current message once there is space. Otherwise, a restart would bring back the previous message.

const (
	// unsavedCheckInterval is the time between two checks for disk space.
	unsavedCheckInterval = time.Second
	// unsavedStepInterval is the time between two steps that store unsaved messages, and
	// unsavedStepBytes is the approximate amount of data that a shard appends in each step.
	unsavedStepInterval = 10 * time.Millisecond
	unsavedStepBytes    = 256 << 10
)

// CurrentRetained returns a topic's retained message and its version (see Shard.Retain), or nil if
// the topic has none. It is called under the shard's lock. The caller releases the message.
type CurrentRetained func(topic []byte) (m *message.Message, version uint64)

// retainedRetry is the state with which a ShardSet retries rejected retained messages.
type retainedRetry struct {
	current CurrentRetained // nil if messages are not retried
	stop    <-chan struct{}
	topics  atomic.Int64 // number of unsaved topics in all shards
	running atomic.Bool  // a goroutine is running retryUnsaved
}

// RetryRetained makes the shards retry the retained messages that the log rejects. The retries end
// when the channel stop is closed. RetryRetained must be called before the ShardSet is used. Do not
// call it on the replicated shards of a cluster; see NewShared.
func (ss *ShardSet) RetryRetained(current CurrentRetained, stop <-chan struct{}) {
	ss.retry.current, ss.retry.stop = current, stop
}

// markUnsaved records the topics of the retained messages in p, which the log has rejected. The
// caller must not hold mu.
func (s *Shard) markUnsaved(p *proposal) {
	r := &s.set.retry
	commands, err := parse(p.data)
	if r.current == nil || err != nil {
		return
	}
	var c command
	var m message.Message
	for {
		if _, ok, _ := commands.next(&c); !ok {
			break
		}
		if (c.op == opRetain || c.op == opRetainAs) && decodeRecord(c.body, &m) == nil {
			s.markTopicUnsaved(m.Topic)
		}
	}
	if r.topics.Load() > 0 && !r.running.Swap(true) {
		go s.set.retryUnsaved() // exits when no topic is unsaved, or when r.stop is closed
	}
}

// markTopicUnsaved adds a topic to the shard's unsaved topics, unless the topic's retained message
// has been cleared in the meantime. Because of this exception, every unsaved topic has a message in
// the in-memory retained store. The limits of that store therefore also bound the number of unsaved
// topics.
func (s *Shard) markTopicUnsaved(topic []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m, _ := s.set.retry.current(topic)
	if m == nil {
		return
	}
	m.Release()
	if s.mu.unsaved == nil {
		s.mu.unsaved = map[string]struct{}{}
	}
	if _, ok := s.mu.unsaved[string(topic)]; !ok {
		s.mu.unsaved[string(topic)] = struct{}{}
		s.set.retry.topics.Add(1)
	}
}

// forgetUnsaved removes a topic from the unsaved ones. The caller must hold mu.
func (s *Shard) forgetUnsaved(topic []byte) {
	if _, ok := s.mu.unsaved[string(topic)]; ok {
		delete(s.mu.unsaved, string(topic))
		s.set.retry.topics.Add(-1)
	}
}

// retryUnsaved stores the unsaved messages of all shards whenever there is disk space.
func (ss *ShardSet) retryUnsaved() {
	r := &ss.retry
	for delay := unsavedCheckInterval; ; {
		select {
		case <-r.stop:
			return
		case <-time.After(delay):
		}
		delay = unsavedCheckInterval
		if !ss.Full() {
			delay = unsavedStepInterval
			for i := range topicShards {
				ss.Shard(i).storeUnsaved()
			}
		}
		if r.topics.Load() == 0 {
			// Check again after clearing the running flag. markUnsaved may have added a topic while
			// the flag was set, and would then not have started another goroutine.
			r.running.Store(false)
			if r.topics.Load() == 0 || r.running.Swap(true) {
				return
			}
		}
	}
}

// storeUnsaved proposes the current messages of some unsaved topics, unless the shard is busy. It
// reports whether no unsaved topic is left.
func (s *Shard) storeUnsaved() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := 0
	for name := range s.mu.unsaved {
		if size >= unsavedStepBytes || s.mu.pins > 0 || len(s.mu.ready) > 0 {
			break
		}
		topic := []byte(name)
		s.discardHeld(topic)
		s.forgetUnsaved(topic)
		if m, version := s.set.retry.current(topic); m != nil {
			s.sealIfNoSpace(m)
			s.mu.open.retain(m, version)
			s.afterAppend(s.mu.open, CommitWaiters{MayDelay: true})
			size += m.Size()
			m.Release()
		}
	}
	if size > 0 {
		s.flushLocked()
	}
	return len(s.mu.unsaved) == 0
}
