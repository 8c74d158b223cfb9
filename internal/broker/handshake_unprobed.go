package broker

import (
	"hash/maphash"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Before a node accepts a client with a clean session, it probes the owner of the client's shard
// for a stored session. If the owner does not respond, the client is accepted anyway. This is
// called an unprobed connect. The stored session then keeps the token of the client's previous
// connection, which must not be reattached. All nodes therefore record such a connect. See
// "Replaced connections" in docs/design/reattach.md.

// maxUnprobedConnects is the minimum number of recent unprobed connects that a node stores.
const maxUnprobedConnects = 1 << 16

// unprobedConnects holds a connection number from the time of each client's latest unprobed
// connect. It is safe for concurrent use, and its mutex is a leaf.
type unprobedConnects struct {
	mu                sync.Mutex
	current, previous map[uint64]uint64 // by loginKey, and by session.SenderOf
}

var loginSeed = maphash.MakeSeed()

func loginKey(clientID, user string) uint64 {
	return maphash.Comparable(loginSeed, [2]string{clientID, user})
}

// RecordUnprobedConnect records that a node is about to accept a client without an answer from the
// owner of its stored session. clock is a new connection number of that node. It is safe for
// concurrent use.
func (b *Broker) RecordUnprobedConnect(clientID, user string, clock uint64) {
	u := &b.unprobed
	u.mu.Lock()
	defer u.mu.Unlock()
	// The connect also replaces a connection without a username, so record it under the empty
	// username too; see BlocksTakeover.
	keys := [...]uint64{loginKey(clientID, user), loginKey(clientID, ""), session.SenderOf(clientID)}
	if u.current == nil || len(u.current) >= len(keys)*maxUnprobedConnects {
		u.previous, u.current = u.current, map[uint64]uint64{}
	}
	for _, key := range keys {
		u.current[key] = max(u.current[key], clock)
	}
}

// hasReplaced reports whether an unprobed connect has followed the given connection of a user.
func (u *unprobedConnects) hasReplaced(clientID, user string, connection uint64) bool {
	return u.latest(loginKey(clientID, user)) > connection
}

// latest returns the connection number of the latest unprobed connect with the given key, or 0.
func (u *unprobedConnects) latest(key uint64) uint64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	return max(u.current[key], u.previous[key])
}

// refuseIfReplaced sets h.refusal for a reattachment whose client has connected again.
func (h *handshake) refuseIfReplaced() {
	if r := h.reattach; r != nil && h.refusal == nil && h.c.b.unprobed.hasReplaced(h.id(), h.loginUser(), r.ConnectionNumber) {
		h.refusal = errTakenOver
	}
}

// awaitAnnouncements suspends a reattachment, and returns true, while a peer's announcements of
// unprobed connects may be in transit. One of those connects may have replaced the connection.
func (h *handshake) awaitAnnouncements(w *Worker) bool {
	const recheckAfter = 2 * time.Millisecond
	if h.reattach == nil || w.b.peers == nil || !w.b.peers.AwaitsAnnouncements() {
		return false
	}
	own := h.wait(stepReview)
	time.AfterFunc(recheckAfter, func() { // fires once
		own.c.do(func(t *netpoll.Turn) { own.resume(own.c.b.worker(t), nil) })
	})
	return true
}
