package clock

import "time"

// SavedTime is one moment, as a node keeps it for its next run.
type SavedTime struct {
	Node int64  `json:"node"`           // node time
	Date int64  `json:"date"`           // in Unix milliseconds
	Up   int64  `json:"up,omitempty"`   // milliseconds since the machine started
	Boot string `json:"boot,omitempty"` // which start of the machine that was
}

// Mark gives the present moment.
func (c *Clock) Mark() SavedTime {
	now := c.Now()
	return SavedTime{Node: now, Date: now + c.ahead.Load(), Up: c.source.Up().Milliseconds(), Boot: c.source.Boot}
}

// Continue goes on from a mark of an earlier run. It is called before anybody asks for node time.
func (c *Clock) Continue(m SavedTime) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.moveTo(c.after(m), m)
}

// sameBoot tells whether the machine has run ever since a mark, and knows for how long.
func (c *Clock) sameBoot(m SavedTime) bool { return m.Boot != "" && m.Boot == c.source.Boot }

// after gives the node time that follows from a mark by what this machine knows.
func (c *Clock) after(m SavedTime) int64 {
	passed := c.source.Wall().UnixMilli() - m.Date
	if c.sameBoot(m) {
		passed = c.source.Up().Milliseconds() - m.Up
	}
	return m.Node + max(0, passed)
}

// moveTo sets node time. Dates stay as they were at a mark unless the date was set since. The
// caller holds mu.
func (c *Clock) moveTo(now int64, m SavedTime) {
	ms := time.Since(c.start).Milliseconds()
	c.replace(ms, func(n *clockOffsets) { n.node = now - ms })
	ahead := m.Date - m.Node
	if by := c.source.Wall().UnixMilli() - now - ahead; by <= -step || by >= step {
		ahead += by
	}
	c.ahead.Store(ahead)
}

// Date is what people are told of a node time.
func (c *Clock) Date(node int64) time.Time { return time.UnixMilli(node + c.ahead.Load()).UTC() }

// FromDate is the node time of a date that people gave.
func (c *Clock) FromDate(t time.Time) int64 { return t.UnixMilli() - c.ahead.Load() }
