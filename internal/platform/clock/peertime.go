package clock

import "time"

// Reading is the time that a node reports to its peers. The zero value means that the time is
// unknown.
type Reading struct {
	Node int64 `json:"node"` // node time
	// Guess is true if Node is based only on the system date after a reboot.
	Guess bool `json:"guess,omitempty"`
}

// tolerance is how far a peer's Reading may differ from the local estimate of node time and still
// confirm it, in milliseconds. It is far larger than the network delay.
const tolerance = 30_000

// ContinueAmongPeers is like Continue, but for a cluster node. After a reboot, the downtime can
// only be derived from the system date, and a wrong date in the future would expire data on all
// nodes. The downtime is therefore not added until SyncWithPeer or Settle is called. For the same
// reason, a later jump of the system date never counts as downtime on a cluster node.
//
// If m is zero, the clock uses the system date until SyncWithPeer or Settle is called.
func (c *Clock) ContinueAmongPeers(m SavedTime) {
	m.Outage = nil
	if c.sameBoot(m) {
		c.Continue(m)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.allowFloor(m)
	c.restoreEras(m)
	c.unconfirmed = &m
	if m.Node != 0 {
		c.moveTo(m.Node, m)
	}
}

// Adopt aligns node time with a peer's. The first argument is the node time in the peer's response,
// and the second is the local node time at which the request was sent. The peer read its clock at
// an unknown instant between the request and the response, so Adopt makes the smallest correction
// that is consistent with the response. Clocks that already agree are not changed, however long the
// response took. Adopt must be called before node time is used.
func (c *Clock) Adopt(peer, sent int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ms := time.Since(c.start).Milliseconds()
	received := ms + c.offsets.Load().node
	correction := peer - min(max(peer, sent), received)
	c.updateOffsets(ms, func(n *clockOffsets) { n.node += correction })
	if correction <= -dateStepThreshold || correction >= dateStepThreshold {
		c.dateOffset.Add(-correction) // dates still follow the system date
	}
}

// Reading returns the current time, to be sent to a peer.
func (c *Clock) Reading() Reading {
	c.mu.Lock()
	m := c.unconfirmed
	c.mu.Unlock()
	if m != nil {
		return Reading{Node: c.estimateNodeTime(*m), Guess: true}
	}
	return Reading{Node: c.Now()}
}

// SyncWithPeer confirms or corrects the local estimate of node time with a peer's Reading. Only the
// first call after ContinueAmongPeers has an effect.
//
//   - If the two times are within tolerance, the local estimate is used.
//   - Otherwise, if the peer's time is confirmed, the peer's time is used.
//   - Otherwise both are guesses, and the earlier one is used.
//
// Node time is never set earlier than the saved time.
func (c *Clock) SyncWithPeer(r Reading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.unconfirmed
	if m == nil {
		return
	}
	own := c.estimateNodeTime(*m)
	now := own
	if r.Node != 0 && (r.Node < own-tolerance || r.Node > own+tolerance && !r.Guess) {
		now = max(r.Node, m.Node)
	}
	c.moveTo(now, *m)
	c.unconfirmed, c.overruled = nil, own-now
}

// Settle stops waiting for a peer to report its time. If none has, Settle accepts the local
// estimate of node time, which is based on the system date. If SyncWithPeer has replaced that
// estimate with the time of a peer, the result is how far the estimate was ahead. Otherwise the
// result is 0.
func (c *Clock) Settle() time.Duration {
	c.SyncWithPeer(Reading{})
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Duration(c.overruled) * time.Millisecond
}
