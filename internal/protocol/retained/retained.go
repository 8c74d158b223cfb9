// Package retained stores a node's retained messages in memory. It holds one message per topic and
// supports lookup by topic name and iteration (a walk) by topic filter.
//
// Messages are stored as compact records, sorted by topic. The state of a walk is only a position
// in that order, so it holds no lock and no copy of the data between steps, and it examines few
// records besides the matching ones. A subscriber can therefore receive a large number of retained
// messages at its own pace, without blocking other clients or missing messages.
//
// Walks return borrowed messages (see package message). Their bytes alias the immutable record and
// stay valid, but the message.Message struct itself is reused.
//
// The order in which a walk visits topics is unspecified.
//
// # Rejected
//
//   - Collecting all matches at subscribe time. Each subscriber to "#" would need as much memory as
//     the store, and values would be stale by the time they are sent.
//   - A tree of maps with one map per level. A walk could not resume from a position without
//     holding a lock.
package retained

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// ErrFull is returned by [Store.Set] if storing the message would exceed a limit. The topic's
// previous message is left in place. An MQTT 5.0 publisher that expects an acknowledgement receives
// Quota exceeded (0x97).
var ErrFull = errors.New("retained: the limit on the number or total size of retained messages has been reached")

// Limits sets the capacity of a Store; 0 means no limit. An expired message counts until Sweep
// removes it. The server's own messages on reserved topics such as $SYS do not count. The status
// of a client is never refused. It counts unless the client belongs to a tenant.
type Limits struct {
	MaxMessages int64
	MaxBytes    int64 // total size of topics, properties and payloads
}

// Store holds retained messages. It is safe for concurrent use.
//
// The store is sharded by the first two topic levels, so a filter without wildcards in those
// levels, such as a per-device filter, reads only one shard. A shard is locked only for one update,
// one lookup or a few dozen steps of a walk, and never while a callback runs.
type Store struct {
	limits   atomic.Pointer[Limits]
	messages atomic.Int64
	bytes    atomic.Int64
	// The usage of the statuses that were passed to Restore.
	restoredStatuses, restoredStatusBytes atomic.Int64

	tenants tenantUsage

	shards [shardCount]shard

	sweep expirySweep
}

const shardCount = 16

type shard struct {
	recordCount atomic.Int64 // number of records; readable without mu
	expiring    atomic.Int64 // number of records that have an expiry time
	changes     atomic.Uint64

	mu   sync.RWMutex // guards tree
	tree btree
}

// New returns an empty store.
func New(limits Limits) *Store {
	s := new(Store)
	s.limits.Store(&limits)
	s.tenants.byTenant = map[tenant.ID]Amount{}
	return s
}

// SetLimits changes the limits. Existing messages are kept even if they exceed the new limits.
func (s *Store) SetLimits(l Limits) { s.limits.Store(&l) }

// Len returns the number of messages that count against Limits, including expired messages that
// have not been swept yet.
func (s *Store) Len() int64 { return s.messages.Load() }

// Bytes returns the total size of the topics, properties and payloads that count against Limits.
func (s *Store) Bytes() int64 { return s.bytes.Load() }

// Set stores a copy of m as the retained message of its topic. If m has an empty payload, Set
// removes the topic's retained message instead [MQTT-3.3.1-5] [MQTT-3.3.1-6]. The only possible
// error is [ErrFull].
func (s *Store) Set(m *message.Message) error { return s.set(m, &Reservation{}) }

// Restore is like Set for a message from disk, whose topic must have no message yet. Statuses may
// have taken the store above its limits, so here they do not count. After an error, the store is
// above its limits.
func (s *Store) Restore(m *message.Message) error {
	if presence.IsTopic(m.Topic) {
		s.restoredStatuses.Add(1)
		s.restoredStatusBytes.Add(int64(m.Size()))
	}
	_ = s.set(m, &Reservation{unlimited: true}) // cannot fail
	if s.limits.Load().areExceededBy(s.Len()-s.restoredStatuses.Load(), s.Bytes()-s.restoredStatusBytes.Load()) {
		return ErrFull
	}
	return nil
}

// ExceedsLimits reports whether statuses or SetLimits have taken the store above its limits.
func (s *Store) ExceedsLimits() bool {
	free := s.Free()
	return free.Messages < 0 || free.Bytes < 0
}

func (l *Limits) areExceededBy(messages, bytes int64) bool {
	return exceeds(messages, l.MaxMessages, 1) || exceeds(bytes, l.MaxBytes, 1)
}

// set implements Set. On success, it uses up the space of the given reservation.
func (s *Store) set(m *message.Message, held *Reservation) error {
	sh := s.shard(m.Topic)
	if len(m.Payload) == 0 {
		s.remove(sh, m.Topic)
		return nil
	}
	r := newRecord(m)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	old := sh.tree.set(r)
	if !s.accountReplacement(old, r, held) {
		if old == nil {
			sh.tree.remove(m.Topic)
		} else {
			sh.tree.set(old)
		}
		return ErrFull
	}
	s.tenants.count(r, 1)
	s.tenants.count(old, -1)
	sh.changes.Add(1)
	if old == nil {
		sh.recordCount.Add(1)
	} else {
		sh.expiring.Add(-countExpiry(old))
	}
	sh.expiring.Add(countExpiry(r))
	return nil
}

// accountReplacement updates the usage counters when r replaces the record old, which may be nil.
// It uses up the space of the given reservation, and returns false if a limit would be exceeded.
//
// The counters are incremented before they are checked, so concurrent calls never exceed a limit.
// Close to the limit, a call may fail because a concurrent call has temporarily incremented the
// counters.
func (s *Store) accountReplacement(old, r record, held *Reservation) bool {
	more, size := r.usage()
	more, size = more-held.messages, size-held.bytes
	if old != nil {
		fewer, less := old.usage()
		more, size = more-fewer, size-less
	}
	if held.unlimited || presence.IsTopic(r.topic()) { // a missing status cannot be corrected
		s.messages.Add(more)
		s.bytes.Add(size)
	} else if !s.addUsage(more, size) {
		return false
	}
	held.messages, held.bytes = 0, 0
	return true
}

// addUsage adds to the message and byte counters. If either would grow past its limit, it undoes
// the change and returns false.
func (s *Store) addUsage(more, size int64) bool {
	messages := s.messages.Add(more) - s.tenants.statuses.Load()
	bytes := s.bytes.Add(size) - s.tenants.statusBytes.Load()
	if l := s.limits.Load(); exceeds(messages, l.MaxMessages, more) || exceeds(bytes, l.MaxBytes, size) {
		s.messages.Add(-more)
		s.bytes.Add(-size)
		return false
	}
	return true
}

// exceeds reports whether an increase has taken count past limit. The parameter grown is the amount
// that was just added to count. A limit of 0 means no limit.
func exceeds(count, limit, grown int64) bool {
	return limit > 0 && grown > 0 && count > limit
}

// Has reports whether topic has a retained message, which may have expired.
func (s *Store) Has(topic string) bool {
	sh := s.shard([]byte(topic))
	if sh.recordCount.Load() == 0 {
		return false
	}
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	return sh.tree.get([]byte(topic)) != nil
}

// Get returns the retained message of topic, or nil if there is none or it has expired at the given
// time (Unix milliseconds). The caller must release the message.
func (s *Store) Get(topic []byte, now int64) *message.Message {
	sh := s.shard(topic)
	sh.mu.RLock()
	r := sh.tree.get(topic)
	sh.mu.RUnlock()
	if r == nil || r.expired(now) {
		return nil
	}
	var lent message.Message
	r.lend(&lent)
	kept := lent.Keep()
	lent.Return()
	return kept
}

// remove deletes the retained message of topic, if there is one.
func (s *Store) remove(sh *shard, topic []byte) {
	if sh.recordCount.Load() == 0 {
		return
	}
	sh.mu.Lock()
	defer sh.mu.Unlock()
	s.accountRemoval(sh, sh.tree.remove(topic))
}

// accountRemoval updates the counters after old was removed from the tree. old may be nil.
func (s *Store) accountRemoval(sh *shard, old record) {
	if old == nil {
		return
	}
	fewer, less := old.usage()
	s.messages.Add(-fewer)
	s.bytes.Add(-less)
	s.tenants.count(old, -1)
	sh.changes.Add(1)
	sh.recordCount.Add(-1)
	sh.expiring.Add(-countExpiry(old))
}

func countExpiry(r record) int64 {
	if r.expires() != 0 {
		return 1
	}
	return 0
}

// shard returns the shard for topic, selected by a hash of its first two levels.
func (s *Store) shard(topic []byte) *shard { return &s.shards[shardOf(topic)] }

// shardOf is the same on every node and after a restart, so a Cursor.Position stays valid there.
func shardOf(topic []byte) int {
	end := len(topic)
	if i := bytes.IndexByte(topic, '/'); i >= 0 {
		if j := bytes.IndexByte(topic[i+1:], '/'); j >= 0 {
			end = i + 1 + j
		}
	}
	return int(xxhash.Sum64(topic[:end]) % shardCount)
}
