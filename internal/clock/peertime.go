package clock

import "time"

// Reading is what a node tells another one of its time. The zero value says nothing.
type Reading struct {
	Node int64 `json:"node"` // node time
	// it follows from the date of a machine that has started anew, and from nothing else
	Guess bool `json:"guess,omitempty"`
}

// tolerance is by how many milliseconds a Reading may differ from the date, and still confirm it.
// It is far more than one takes on its way.
const tolerance = 30_000

// ContinueAmongPeers is Continue for a node of a cluster. Where only the date says how long the
// node was away, none of that is counted before Hear or Settle: what expires by a date that is
// ahead is gone on all nodes. With the zero mark the date counts until then.
func (c *Clock) ContinueAmongPeers(m SavedTime) {
	if c.sameBoot(m) {
		c.Continue(m)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.doubted = &m; m.Node != 0 {
		c.moveTo(m.Node, m)
	}
}

// Reading gives the present time for another node.
func (c *Clock) Reading() Reading {
	c.mu.Lock()
	m := c.doubted
	c.mu.Unlock()
	if m != nil {
		return Reading{Node: c.after(*m), Guess: true}
	}
	return Reading{Node: c.Now()}
}

// Hear takes the Reading of another node. The first one after ContinueAmongPeers sets node time: to
// that of a node which knows it, or to the earlier of two guesses, and never to before the mark.
func (c *Clock) Hear(r Reading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.doubted
	if m == nil {
		return
	}
	own := c.after(*m)
	now := own
	if r.Node != 0 && (r.Node < own-tolerance || r.Node > own+tolerance && !r.Guess) {
		now = max(r.Node, m.Node)
	}
	c.moveTo(now, *m)
	c.doubted, c.overruled = nil, own-now
}

// Settle has the date count if no other node was heard. It gives how far the date would have put
// node time ahead of that of the others; 0: they agreed.
func (c *Clock) Settle() time.Duration {
	c.Hear(Reading{})
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Duration(c.overruled) * time.Millisecond
}
