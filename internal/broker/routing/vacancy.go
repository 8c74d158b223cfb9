package routing

import (
	"sync"
	"sync/atomic"
)

// A node is vacant while it is drained, has no connections and serves no sessions. Its peers still
// send it takeover requests, subscriptions and retained messages, but do not wait for its
// responses, because no client is affected. A distant node that serves only as a tiebreaker for the
// quorum then adds no latency.
//
// Before a vacant node accepts a client, it tells its peers and waits for their receipts. Each
// receipt arrives after everything that the peer has sent without waiting.

// frameVacant reports whether the sender is vacant, in one byte.
const frameVacant = 55

// vacancy records whether this node is vacant, and whether its peers may still assume so.
type vacancy struct {
	isDrained func() bool // see WatchDrain; may be nil

	// isAnnounced is set from the start of a vacancy until all peers have confirmed its end.
	isAnnounced atomic.Bool

	mu       sync.Mutex // orders the reports; acquired before peerStream.mu
	isVacant bool
	count    uint64 // vacancies so far
}

// WatchDrain sets the function that reports whether this node is drained. It must be called before
// Start.
func (n *PeerNodes) WatchDrain(isDrained func() bool) { n.vacancy.isDrained = isDrained }

func (n *PeerNodes) isUnused() bool {
	return n.vacancy.isDrained != nil && n.vacancy.isDrained() && n.localShards() == 0 && !n.b.HasConnections()
}

// updateVacancy begins or ends a vacancy. It must be called periodically.
func (n *PeerNodes) updateVacancy() {
	v := &n.vacancy
	v.mu.Lock()
	defer v.mu.Unlock()
	isVacant := n.isUnused()
	if isVacant && !v.isVacant {
		v.isAnnounced.Store(true)
		v.count++
		isVacant = n.isUnused() // a client may have connected before it could see isAnnounced
	}
	n.setVacant(isVacant)
}

// setVacant reports a change to the peers. The caller must hold vacancy.mu.
func (n *PeerNodes) setVacant(isVacant bool) {
	if n.vacancy.isVacant != isVacant {
		n.vacancy.isVacant = isVacant
		for _, o := range *n.all.Load() {
			o.out.sendFrame(frameVacant, appendBool(nil, isVacant))
		}
	}
}

// repeatVacancy reports a vacancy on a new link.
func (n *PeerNodes) repeatVacancy(o *peerNode) {
	n.vacancy.mu.Lock()
	defer n.vacancy.mu.Unlock()
	if n.vacancy.isVacant {
		o.out.sendFrame(frameVacant, appendBool(nil, true))
	}
}

// IsVacant implements broker.WorkerPeers.
func (w *forwardingWorker) IsVacant() bool { return w.n.vacancy.isAnnounced.Load() }

// EndVacancy implements broker.WorkerPeers.
func (w *forwardingWorker) EndVacancy(done func()) {
	v := &w.n.vacancy
	v.mu.Lock()
	w.n.setVacant(false)
	count := v.count
	v.mu.Unlock()
	confirm := func() {
		v.mu.Lock()
		if v.count == count {
			v.isAnnounced.Store(false)
		}
		v.mu.Unlock()
		done()
	}
	if !w.whenReceivedBy((*peerNode).responds, confirm) {
		confirm()
	}
}

// isAwaited reports whether clients of this node wait for the peer's responses.
func (n *peerNode) isAwaited() bool { return n.responds() && !n.isVacant.Load() }

// hasAwaitedMajority reports whether this node and the peers that it waits for form a majority. A
// retained message is then stored by a majority without waiting for the vacant nodes.
func (n *PeerNodes) hasAwaitedMajority() bool {
	awaited := 0
	for _, o := range *n.all.Load() {
		if o.isAwaited() {
			awaited++
		}
	}
	if knowsMembers := n.tombstones.others != nil; !knowsMembers {
		return false
	}
	voters, members := 1+awaited, 1+len(n.tombstones.others())
	return 2*voters > members
}
