package broker

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// RetainedMessages holds the retained messages, in memory and on disk.
// It is safe for concurrent use.
type RetainedMessages struct {
	b *Broker

	store *retained.Store
	// shards stores the retained messages. On a standalone node it is the same ShardSet as
	// Broker.sessions. In a cluster it is a separate, unreplicated set of shards.
	shards *sessionstore.ShardSet
	// bridged is used to detect retained messages that return through a two-way bridge.
	bridged bridgedRetainedTable
}

// UseRetainedStore sets the store for this node's retained messages, and restores them. A node
// without durable sessions can call it instead of UseState, and then stores only the statuses of
// clients.
func (rm *RetainedMessages) UseRetainedStore(ctx context.Context, retainedShards *sessionstore.ShardSet) error {
	rm.shards = retainedShards
	retainedShards.RetryRetained(rm.currentRetained, rm.b.stop)
	r := rm.b.Shards.newRestorer()
	if err := r.load(ctx, retainedShards.Shards()); err != nil {
		return err
	}
	rm.persistRetainedExpiry()
	r.report("retained messages restored")
	return nil
}

// RetainedMemoryError reports that a node's memory cannot hold the retained messages.
type RetainedMemoryError struct {
	Messages int64 // the number that it has loaded
	Limit    int64 // Options.MemoryLimit
}

func (e *RetainedMemoryError) Error() string {
	return fmt.Sprintf("the retained messages do not fit in this node's memory limit of %d MiB, which the first %d have used up; "+
		"give the node more memory, raise node.memory_limit if it is set, and restart the node", e.Limit>>20, e.Messages)
}

// CheckMemory returns a *RetainedMemoryError if the retained messages alone fill the memory.
// Publishers are refused well before that, so only loading can cause it.
func (rm *RetainedMessages) CheckMemory() error {
	if limit := rm.b.o.MemoryLimit; limit > 0 && rm.b.Tenants.retainedMemory() > limit/4*3 && rm.b.o.MemoryInUse() > limit/8*7 {
		return &RetainedMemoryError{rm.store.Len(), limit}
	}
	return nil
}

// Get returns the retained message for a topic, or nil. The caller must release the message.
func (rm *RetainedMessages) Get(topic []byte) *message.Message {
	return rm.store.Get(topic, rm.b.clock.Now())
}

// Store returns the retained message store.
func (rm *RetainedMessages) Store() *retained.Store { return rm.store }

// currentRetained implements sessionstore.CurrentRetained.
func (rm *RetainedMessages) currentRetained(topic []byte) (m *message.Message, version uint64) {
	version = rm.retainedVersion(topic)
	return rm.Get(topic), version
}

// nextVersion returns a version above those of all retained messages that this node knows.
func (rm *RetainedMessages) nextVersion() uint64 {
	b := rm.b
	if b.peers != nil {
		return b.peers.NextConnectionNumber()
	}
	for {
		version := b.Events.sequence.next(b.clock.Now()) << presence.NodeBits
		if version&willVersionBit == 0 {
			return version
		}
	}
}

// retainedVersion returns the version of a topic's retained message or of its removal, or 0.
func (rm *RetainedMessages) retainedVersion(topic []byte) uint64 {
	version, _ := rm.b.Wills.topics.find(topic)
	if rm.b.peers != nil {
		version = max(version, rm.b.peers.RetainedVersion(topic))
	}
	return version
}

// setRetained is the callback for sessionstore.Shard.Retain on a standalone node, where retained
// messages have no version.
func (rm *RetainedMessages) setRetained(m *message.Message) (version uint64, err error) {
	return 0, rm.store.Set(m)
}

// Save writes the retained message of a topic to disk after the write was deferred for lack
// of space (see RetainedVersions.DeferRetained). The currentVersion callback must return the
// topic's current version. The done callback receives the result, and may run on any goroutine. The
// result is nil on success, and also if the message has been replaced or cleared in the meantime.
func (rm *RetainedMessages) Save(topic []byte, currentVersion func() uint64, done func(error)) {
	a := newPendingAck(rm.b, nil)
	a.done = done
	defer a.Done(0, nil)
	v := currentVersion()
	m := rm.Get(topic)
	if m == nil {
		return
	}
	defer m.Release()
	// The only possible error is ErrOlder, which means that the message has been replaced or
	// cleared and no longer needs to be written.
	_, _ = rm.shards.Shard(sessionstore.TopicShard(topic)).Retain(sessionstore.CommitWaiters{First: a}, m, nil, func(*message.Message) (uint64, error) {
		if currentVersion() != v {
			return 0, ErrOlder
		}
		return v, nil
	})
	rm.shards.FlushDirty()
}

// ForgetCleared deletes a topic's tombstone, the on-disk record that its retained message was
// cleared. It calls the gone callback first, and deletes the tombstone only if the callback returns
// true.
func (rm *RetainedMessages) ForgetCleared(topic []byte, gone func() bool) {
	if rm.shards == nil {
		gone()
		return
	}
	rm.shards.Shard(sessionstore.TopicShard(topic)).Clear(topic, func() (uint64, bool) { return 0, gone() })
}

// Clear clears retained messages that match filter. The limit parameter is the maximum
// number of messages to clear. It clears a topic as a client would, by publishing an empty retained
// message, which subscribers also receive. The done result is true if no matching messages remain,
// other than the statuses of connected clients.
//
// Clear waits for this node's disk, and must not be called from an event loop.
func (rm *RetainedMessages) Clear(ctx context.Context, filter string, limit int) (cleared int, done bool, err error) {
	c := rm.store.Walk(filter)
	found := make([]retained.WalkResult, clearRetainedBatch)
	for !done && cleared < limit && err == nil {
		var n int
		n, done = c.Find(10*clearRetainedBatch, found[:min(len(found), limit-cleared)])
		rm.b.poller.Turn(func(t *netpoll.Turn) {
			w := rm.b.worker(t)
			for i := range n {
				var m message.Message
				switch {
				case !found[i].Lend(0, &m): // a time of 0 includes expired messages
				case presence.IsTopic(m.Topic):
					if w.b.Presence.ClearOffline(statusWorker{w}, m.Topic) {
						cleared++
					}
				default:
					empty := &message.Message{Topic: slices.Clone(m.Topic), Retain: true}
					w.setTimestamp(empty)
					if receivers, err := w.Begin(empty).publish(); err == nil {
						w.recordMessage("", "", empty, receivers)
						cleared++
					}
				}
			}
		})
		err = context.Cause(ctx)
	}
	if err == nil {
		err = rm.b.Shards.waitForCommits(ctx)
	}
	return cleared, done, err
}

// sweepRetained incrementally removes expired retained messages until stop is closed.
func (rm *RetainedMessages) sweepRetained(stop <-chan struct{}) {
	b := rm.b
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	defer b.clock.SlowWhenIdle(tick, time.Second)()
	for {
		select {
		case <-stop:
			return
		case <-tick.C:
			for hasMany := true; hasMany && !b.closing.Load(); {
				hasMany = rm.store.Sweep(b.clock.Now(), sweepStep) >= sweepStep/10
			}
			if b.peers != nil {
				b.peers.ForgetUnsharedTombstones()
			}
			b.blobs.sweep(b.clock.Now())
			b.Wills.storeUnsaved()
			if b.Overload.Stats().WaitingTasks == 0 { // they may include wills
				b.Wills.topics.sweep(b.awake(), b.limits.Load().WillGrace+willWatchTime)
			}
			b.flushState()
		}
	}
}

// persistRetainedExpiry registers a callback that deletes expired retained messages from disk.
func (rm *RetainedMessages) persistRetainedExpiry() {
	rm.store.OnSweep(func(topic []byte) {
		rm.shards.Shard(sessionstore.TopicShard(topic)).Clear(topic, func() (version uint64, gone bool) {
			if rm.store.Has(string(topic)) {
				return 0, false
			}
			return rm.expireRetained(topic), true
		})
	})
}

// expireRetained notifies the cluster layer that a topic's retained message has expired, and
// returns the message's version to store as a tombstone. It returns 0 on a standalone node.
func (rm *RetainedMessages) expireRetained(topic []byte) (version uint64) {
	if rm.b.peers == nil {
		return 0
	}
	return rm.b.peers.Expired(topic)
}
