package clock

import (
	"slices"
	"time"
)

// Era is a finished period of node time. It keeps its dates when the system date changes later. A
// reboot ends an era, because the next boot's date says nothing about the previous one's.
type Era struct {
	Until  int64 `json:"until"`  // node time at which the era ends; exclusive
	Next   int64 `json:"next"`   // node time at which the next era begins; at least Until
	Offset int64 `json:"offset"` // date minus node time, in milliseconds
}

// Outage describes a reboot after which the system date showed almost no downtime. That is how a
// board without a real-time clock starts, so a later step of the date reveals the real downtime.
type Outage struct {
	Offset int64 `json:"offset"` // date minus node time before the reboot, in milliseconds
	Until  int64 `json:"until"`  // node time after which a step no longer counts as downtime
}

const (
	// maxEras is the number of eras that a Clock keeps. The oldest one covers all earlier times.
	maxEras = 32
	// outageWindow is how long after a reboot a step of the date counts as downtime, in
	// milliseconds.
	outageWindow = 24 * 3600_000
	// maxOutage is the longest downtime that a step can reveal, in milliseconds. A larger step
	// means that the date was wrong before the reboot too.
	maxOutage = 365 * 24 * 3600_000
)

// Date converts a node time to a UTC date for display.
func (c *Clock) Date(node int64) time.Time {
	for _, e := range c.listEras() {
		if node < e.Until {
			return time.UnixMilli(node + e.Offset).UTC()
		}
		node = max(node, e.Next)
	}
	return time.UnixMilli(node + c.dateOffset.Load()).UTC()
}

// FromDate converts a date, such as one entered by a user, to node time. A date between two eras
// yields the end of the first. If the date has gone back, so that it occurred twice, FromDate
// returns the later time.
func (c *Clock) FromDate(t time.Time) int64 {
	node := t.UnixMilli() - c.dateOffset.Load()
	for _, e := range slices.Backward(c.listEras()) {
		if node >= e.Next {
			break
		}
		node = min(t.UnixMilli()-e.Offset, e.Until)
	}
	return node
}

// listEras returns the finished eras, oldest first. The caller must not modify the result.
func (c *Clock) listEras() []Era {
	if list := c.eras.Load(); list != nil {
		return *list
	}
	return nil
}

// addEra appends e to the finished eras. It extends the last era if that has the same dates. The
// caller must hold mu.
func (c *Clock) addEra(e Era) {
	list := slices.Clone(c.listEras())
	if n := len(list); n > 0 && list[n-1].Offset == e.Offset && list[n-1].Next == list[n-1].Until {
		list = list[:n-1]
	}
	list = append(list[max(0, len(list)+1-maxEras):], e)
	c.eras.Store(&list)
}

// restoreEras restores the eras of m, and ends the current era if the machine has rebooted since.
// The caller must hold mu.
func (c *Clock) restoreEras(m SavedTime) {
	c.eras.Store(&m.Eras)
	// With an outage pending, the last run's date was never confirmed and is not worth keeping.
	if c.endsEra = c.rebooted(m) && m.Outage == nil; c.endsEra {
		c.addEra(Era{Until: m.Node, Next: m.Node, Offset: m.Date - m.Node})
	}
}

// extendEra moves the end of the era that restoreEras ended to now, the node time at which this run
// resumes. The caller must hold mu.
func (c *Clock) extendEra(now int64) {
	if list := c.listEras(); c.endsEra && now > list[len(list)-1].Until {
		c.addEra(Era{Until: now, Next: now, Offset: list[len(list)-1].Offset})
	}
}

// suspectOutage sets the pending outage, if any, of a node that resumes from m. The caller must
// hold mu.
func (c *Clock) suspectOutage(m SavedTime) {
	if !c.rebooted(m) {
		c.outage = m.Outage
		return
	}
	// The saved time can be maxMarkAge old, and booting takes time too.
	if now := c.estimateNodeTime(m); now-m.Node < 2*maxMarkAge {
		c.outage = &Outage{Offset: m.trustedDate() - m.Node, Until: now + outageWindow}
	}
}

// countOutage advances node time by the downtime that the system date reveals, if an outage is
// pending. Stored data then expires as if the date had been correct at startup. The caller must
// hold mu, and must have updated dateOffset.
func (c *Clock) countOutage() {
	o := c.outage
	if o == nil {
		return
	}
	ms := time.Since(c.start).Milliseconds()
	now, ahead := ms+c.offsets.Load().node, c.dateOffset.Load()
	switch missed := ahead - o.Offset; {
	case now > o.Until:
		c.outage = nil
	case missed > maxOutage:
		list := slices.DeleteFunc(slices.Clone(c.listEras()), func(e Era) bool { return e.Offset == o.Offset })
		c.eras.Store(&list)
		c.outage, c.endsEra = nil, false
	case missed >= dateStepThreshold:
		c.addEra(Era{Until: now + 1, Next: now + missed, Offset: ahead})
		c.updateOffsets(ms, func(n *clockOffsets) { n.node += missed })
		c.dateOffset.Store(o.Offset)
		// A short step can come from a date that the system saved, before NTP corrects it.
		if c.endsEra = false; missed > maxMarkAge {
			c.outage = nil
		}
	}
}
