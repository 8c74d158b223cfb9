package routing

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// Only the publisher's node rejects a message, and it does so before any delivery. Once that node
// has admitted a message, a receiving node stores the message even if its own disk space is low. A
// node that is low on disk space notifies its peers (frameDiskState), so that they stop admitting
// messages that it would have to store.
//
// If a node still fails to store a message, the outcome of the publish is unknown and the client
// resends the message. Each attempt would deliver another copy to the other subscribers. To prevent
// that, publishes to the topic are rejected for backoffTime.

const (
	// diskCheckInterval is how often a node checks whether its disk state has changed.
	diskCheckInterval = 100 * time.Millisecond
	// backoffTime is how long publishes to a topic are rejected after a node has failed to store a
	// message on that topic.
	backoffTime = 2 * time.Second
	// maxBackoffTopics limits the number of topics that are rejected at one time. Beyond the limit,
	// a topic gets no backoff, so failed publishes to it keep ending with an unknown outcome.
	maxBackoffTopics = 1 << 16
)

// WatchDisk sets the function that reports whether this node's disk is below storage.min_free. It
// must be called before Start, and low must be safe for concurrent use.
func (n *PeerNodes) WatchDisk(low func() bool) { n.diskLow = low }

// reportDiskState notifies a peer whenever this node's free disk space or memory becomes low or
// recovers. A link starts in the state "not low". The function returns when the link closes.
func (n *PeerNodes) reportDiskState(s *mesh.Stream) {
	tick := time.NewTicker(diskCheckInterval)
	defer tick.Stop()
	for wasLow, refused := false, (broker.MemoryRefusal{}); ; {
		if low, refuses := n.diskLow(), *cmp.Or(n.b.MemoryRefusal(), new(broker.MemoryRefusal)); low != wasLow || refuses != refused {
			wasLow, refused = low, refuses
			s.Add(frameDiskState, append(appendBool(appendBool(nil, low), refuses.IsFull), refuses.Tenant...))
			s.Flush()
		}
		n.updateVacancy()
		select {
		case <-s.Ended():
			return
		case <-tick.C:
		}
	}
}

// handleDiskState records the disk state that a node has reported.
func (n *PeerNodes) handleDiskState(o *peerNode, low bool) {
	switch {
	case o.diskLow.Swap(low) == low:
	case low:
		n.log.Warn("peer is low on disk space", "node", o.number)
	default:
		n.log.Info("peer is no longer low on disk space", "node", o.number)
	}
}

// CheckPeers implements broker.WorkerPeers.
func (w *forwardingWorker) CheckPeers(m *message.Message) error {
	if clearsRetained(m) || message.Reserved(m.Topic) {
		return nil
	}
	lowShards, peerShards, anyLow := uint64(0), uint64(0), w.n.diskLow()
	for _, o := range *w.n.all.Load() {
		peerShards |= o.out.serves.Load()
		if o.memoryRefusal.Load().Includes(m.Topic) && o.out.linked.Load() && w.n.matchShards(m.Topic, &w.shardMatches)&o.out.serves.Load() != 0 {
			return broker.ErrMemoryFull
		}
		if !o.diskLow.Load() {
			continue
		}
		if m.Retain && !w.n.mostDisksHaveSpace() { // see DeferRetained
			return sessionstore.ErrFull
		}
		lowShards, anyLow = lowShards|o.out.serves.Load(), true
	}
	if anyLow {
		// Treat shards without an owner as low on disk space too. A node with low disk space may
		// reject Raft entries, so a shard may lack a quorum, and therefore an owner, until space is
		// freed. A message that waited for that shard would time out, and every resend would
		// deliver another copy to the other subscribers.
		lowShards |= ^(peerShards | w.n.localShards())
	}
	if tooLarge := !w.n.b.FitsSessionStore(m); tooLarge || lowShards != 0 {
		switch shards := w.n.matchShards(m.Topic, &w.shardMatches); {
		case tooLarge && shards != 0:
			return sessionstore.ErrTooLarge
		case shards&lowShards != 0:
			return sessionstore.ErrFull
		}
	}
	if w.n.backoff.rejects(m) {
		return sessionstore.ErrRefused
	}
	return nil
}

// clearsRetained reports whether m deletes a retained message. Such a message frees space, so it is
// accepted even if disk space is low.
func clearsRetained(m *message.Message) bool { return m.Retain && len(m.Payload) == 0 }

// topicBackoff holds the topics that are rejected because a node has recently failed to store one
// of their messages. It is safe for concurrent use.
type topicBackoff struct {
	active atomic.Bool // whether topics is non-empty

	mu     sync.Mutex
	topics map[string]bool // guarded by mu; true if only retained messages are rejected
}

// add starts rejecting a topic for backoffTime. It does not extend a backoff that is in progress.
func (b *topicBackoff) add(name []byte, retainedOnly bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	key := string(name)
	if was, known := b.topics[key]; known {
		b.topics[key] = was && retainedOnly
		return
	}
	if len(b.topics) >= maxBackoffTopics {
		return
	}
	if b.topics == nil {
		b.topics = map[string]bool{}
	}
	b.topics[key] = retainedOnly
	b.active.Store(true)
	time.AfterFunc(backoffTime, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.topics, key)
		if len(b.topics) == 0 {
			b.topics = nil
			b.active.Store(false)
		}
	})
}

// rejects reports whether m must be rejected.
func (b *topicBackoff) rejects(m *message.Message) bool {
	if !b.active.Load() {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	retainedOnly, known := b.topics[string(m.Topic)]
	return known && (m.Retain || !retainedOnly)
}
