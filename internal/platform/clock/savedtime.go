package clock

import "time"

// SavedTime is an instant that a node stores so that it can resume its clock after a restart.
type SavedTime struct {
	Node int64  `json:"node"`           // node time
	Date int64  `json:"date"`           // system date, in Unix milliseconds
	Up   int64  `json:"up,omitempty"`   // machine uptime, in milliseconds
	Boot string `json:"boot,omitempty"` // boot ID that Up refers to

	Eras   []Era   `json:"eras,omitempty"`   // finished eras, oldest first
	Outage *Outage `json:"outage,omitempty"` // set while the last downtime may be too short
}

// trustedDate returns the date at which m was saved. That is normally m.Date. If m has a pending
// Outage, m.Date may have been read before the system date was corrected. In that case, trustedDate
// computes the date from m.Node, using the offset between date and node time from before the
// reboot.
func (m SavedTime) trustedDate() int64 {
	if m.Outage != nil {
		return m.Node + m.Outage.Offset
	}
	return m.Date
}

// Mark returns the current instant as a SavedTime.
func (c *Clock) Mark() SavedTime {
	now := c.Now()
	m := SavedTime{Node: now, Date: now + c.dateOffset.Load(), Up: c.source.Up().Milliseconds(), Boot: c.source.Boot, Eras: c.listEras()}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.outage != nil && now <= c.outage.Until {
		m.Outage = c.outage
	}
	return m
}

// Continue resumes node time from a time that was saved before the process restarted. It must be
// called before node time is used.
func (c *Clock) Continue(m SavedTime) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.allowFloor(m)
	c.restoreEras(m)
	c.suspectOutage(m)
	c.moveTo(c.estimateNodeTime(m), m)
	c.countOutage() // the date may have been set while the process was not running
}

// maxMarkAge is the longest time, in milliseconds, that a process can keep running after it last
// saved its time.
const maxMarkAge = int64(pollsPerSave)*int64(pollInterval/time.Millisecond) + 60_000

// allowFloor enables NotBefore if the machine may have rebooted since m was saved. NotBefore is
// needed only then: after a reboot, node time is estimated from the system date, which may be
// wrong.
func (c *Clock) allowFloor(m SavedTime) {
	if m.Node != 0 && !c.sameBoot(m) {
		c.floorLimit.Store(m.Node + maxMarkAge)
	}
}

// NotBefore advances node time past the given timestamp, which the caller found in stored data.
//
// If a machine boots with a date in the past after a power loss, node time resumes at the last
// saved time. Messages that were stored between that save and the power loss have later timestamps.
// Without NotBefore, new messages would appear older than those messages.
//
// NotBefore has no effect if the machine was not rebooted. It also ignores a timestamp that is too
// far after the saved time, because such a timestamp comes from a wrong clock.
func (c *Clock) NotBefore(stored int64) {
	if stored <= 0 || stored > c.floorLimit.Load() {
		return
	}
	m := c.Mark()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.floor = max(c.floor, stored+1)
	if stored > time.Since(c.start).Milliseconds()+c.offsets.Load().node {
		c.moveTo(stored+1, m)
	}
}

// sameBoot reports whether the machine is known not to have rebooted since m was saved.
func (c *Clock) sameBoot(m SavedTime) bool { return m.Boot != "" && m.Boot == c.source.Boot }

// rebooted reports whether the machine is known to have rebooted since m was saved.
func (c *Clock) rebooted(m SavedTime) bool {
	return m.Boot != "" && c.source.Boot != "" && m.Boot != c.source.Boot
}

// estimateNodeTime returns the node time of m plus the time elapsed since, measured by uptime if
// possible and otherwise by the system date.
func (c *Clock) estimateNodeTime(m SavedTime) int64 {
	passed := c.source.Wall().UnixMilli() - m.trustedDate()
	if c.sameBoot(m) {
		passed = c.source.Up().Milliseconds() - m.Up
	}
	return m.Node + max(0, passed)
}

// moveTo sets node time to the given value, but not earlier than c.floor. The offset between date
// and node time stays as recorded in m, unless the system date has been changed since m was saved.
// The caller must hold mu.
func (c *Clock) moveTo(now int64, m SavedTime) {
	now = max(now, c.floor)
	ms := time.Since(c.start).Milliseconds()
	c.updateOffsets(ms, func(n *clockOffsets) { n.node = now - ms })
	c.extendEra(now)
	ahead := m.Date - m.Node
	if by := c.source.Wall().UnixMilli() - now - ahead; by <= -dateStepThreshold || by >= dateStepThreshold {
		ahead += by
	}
	c.dateOffset.Store(ahead)
}
