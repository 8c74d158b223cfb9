package broker

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// socketRegistry finds the connections that can have a publisher, by client ID. A connection that
// may have been replaced publishes only through the owner of its session, because only the owner
// knows which connection is current. The registry is safe for concurrent use, and its mutexes are
// leaves.
type socketRegistry struct {
	// declaredDeadAt is a connection number from after the peers last declared this node dead.
	// Peers announce no connections to a dead node, so any connection with a lower number may have
	// been replaced.
	declaredDeadAt atomic.Uint64

	shards [256]socketShard
}

type socketShard struct {
	mu       sync.Mutex
	trackers map[string]*connectionTracker
}

func (r *socketRegistry) lock(clientID string) *socketShard {
	s := &r.shards[session.SenderOf(clientID)%uint64(len(r.shards))]
	s.mu.Lock()
	return s
}

// add registers a connection that an owner has accepted, unless a newer one has the client ID.
func (r *socketRegistry) add(k *connectionTracker) {
	s := r.lock(k.clientID)
	defer s.mu.Unlock()
	if s.trackers == nil {
		s.trackers = map[string]*connectionTracker{}
	}
	if old := s.trackers[k.clientID]; old != nil && old != k {
		if old.registeredAt > k.ConnectionNumber {
			k.noteReplacement(old.registeredAt)
			return
		}
		old.noteReplacement(k.ConnectionNumber)
	}
	s.trackers[k.clientID], k.registeredAt = k, k.ConnectionNumber
}

func (r *socketRegistry) remove(k *connectionTracker) {
	s := r.lock(k.clientID)
	defer s.mu.Unlock()
	if s.trackers[k.clientID] == k {
		delete(s.trackers, k.clientID)
	}
}

// each calls visit for every connection, without holding a lock.
func (r *socketRegistry) each(visit func(*connectionTracker)) {
	var batch []*connectionTracker
	for i := range r.shards {
		s := &r.shards[i]
		s.mu.Lock()
		batch = slices.AppendSeq(batch[:0], maps.Values(s.trackers))
		s.mu.Unlock()
		for _, k := range batch {
			visit(k)
		}
	}
}

// findReplaced returns the connection with the client ID, if the user may take it over, or nil.
func (r *socketRegistry) findReplaced(clientID, user string) *connectionTracker {
	s := r.lock(clientID)
	defer s.mu.Unlock()
	if k := s.trackers[clientID]; k != nil && !BlocksTakeover(k.user, user) {
		return k
	}
	return nil
}

// noteReplacement records a connection with the same client ID. k may be nil.
func (k *connectionTracker) noteReplacement(number uint64) {
	for k != nil {
		if old := k.replacedAt.Load(); old >= number || k.replacedAt.CompareAndSwap(old, number) {
			return
		}
	}
}

// release stops the publisher of a client that is connecting again. It calls done, on any
// goroutine, once the publisher's messages and any DISCONNECT have arrived.
func (r *socketRegistry) release(clientID, user string, done func()) {
	k := r.findReplaced(clientID, user)
	if k == nil {
		done()
		return
	}
	k.socket.Loop().Do(func(t *netpoll.Turn) {
		k.socket.ReadNow()
		k.ViaOwner = true
		k.whenFlushed(k.b.worker(t), flushReceived, func(t *netpoll.Turn) {
			k.resumeInput()
			k.socket.ReadNow()
			k.whenDisconnectArrived(k.b.worker(t), done)
		})
	})
}

// whenDisconnectArrived calls done once the owner has the client's DISCONNECT, if there is one, or
// can no longer get it. If a takeover reached the owner before the DISCONNECT, the owner would
// publish the will.
func (k *connectionTracker) whenDisconnectArrived(w *Worker, done func()) {
	hasArrived := func() bool { return !k.IsLeaving() || !proxy.IsProxied(k.socket) }
	if hasArrived() {
		done()
		return
	}
	w.addFlush(pendingFlush{tracker: k, until: hasArrived, done: func(*netpoll.Turn) { done() }})
}

// FindThrottle returns the rate limit that delays a client whose socket is on this node and whose
// session is not, or "". See quota.State.Throttled.
func (b *Broker) FindThrottle(ctx context.Context, clientID string) (string, error) {
	s := b.sockets.lock(clientID)
	k := s.trackers[clientID]
	s.mu.Unlock()
	if k == nil {
		return "", nil
	}
	result := make(chan string, 1)
	k.socket.Loop().Do(func(t *netpoll.Turn) {
		limit := ""
		if p := k.publisher; p != nil {
			limit = b.o.Quotas.StateOf(p.quotaIdentity(clientID), t.Awake()).Throttled
		}
		result <- limit
	})
	select {
	case limit := <-result:
		return limit, nil
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}
