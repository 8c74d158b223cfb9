package clock

import (
	"slices"
	"time"
)

// Era is a finished period of node time, with its own offset between node time and dates.
// Timestamps in an era keep their dates when the system date changes later. A reboot ends an era:
// if the date is corrected after a reboot, that does not show that the date was also wrong before
// the reboot.
type Era struct {
	Until  int64 `json:"until"`  // node time at which the era ends; exclusive
	Next   int64 `json:"next"`   // node time at which the next era begins; at least Until
	Offset int64 `json:"offset"` // date minus node time, in milliseconds
}

// Outage describes a reboot after which the system date showed almost no downtime. This is typical
// of a board without a real-time clock, which boots with an old date. When the date is corrected
// later, the size of the jump reveals the real downtime.
type Outage struct {
	Offset int64 `json:"offset"` // date minus node time before the reboot, in milliseconds
	Until  int64 `json:"until"`  // node time after which a step no longer counts as downtime
}

const (
	// maxEras is the number of eras that a Clock keeps. The oldest era that is kept also applies to
	// all times before it.
	maxEras = 32
	// outageWindow is how long after a reboot a jump of the system date still counts as downtime,
	// in milliseconds.
	outageWindow = 24 * 3600_000
	// maxOutage is the largest jump of the system date that counts as downtime, in milliseconds. A
	// larger jump means that the date was already wrong before the reboot.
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

// FromDate converts a date, such as one entered by a user, to node time. For a date between two
// eras, it returns the end of the earlier era. A date can occur twice if the system date was set
// back. In that case, FromDate returns the later node time.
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

// addEra appends e to the finished eras. If the last era has the same date offset and no gap after
// it, that era is extended instead. The caller must hold mu.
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
	// Do not end the era if m has a pending Outage. The previous run then never confirmed its
	// system date, and a new era would preserve that possibly wrong date.
	c.endsEra = c.rebooted(m) && m.Outage == nil
	if c.endsEra {
		c.addEra(Era{Until: m.Node, Next: m.Node, Offset: m.Date - m.Node})
	}
}

// extendEra moves the end of the last era forward to the given node time, at which this run
// resumes. It does nothing unless restoreEras ended that era because of a reboot. The caller must
// hold mu.
func (c *Clock) extendEra(now int64) {
	if list := c.listEras(); c.endsEra && now > list[len(list)-1].Until {
		c.addEra(Era{Until: now, Next: now, Offset: list[len(list)-1].Offset})
	}
}

// suspectOutage sets c.outage for a node that resumes from the saved time m. After a reboot, it
// records a new Outage if the system date shows almost no downtime. Without a reboot, it keeps the
// outage saved in m, if any. The caller must hold mu.
func (c *Clock) suspectOutage(m SavedTime) {
	if !c.rebooted(m) {
		c.outage = m.Outage
		return
	}
	// Treat anything below 2*maxMarkAge as almost no downtime. Even an immediate reboot shows some,
	// because the saved time can be up to maxMarkAge old and booting takes time too.
	if now := c.estimateNodeTime(m); now-m.Node < 2*maxMarkAge {
		c.outage = &Outage{Offset: m.trustedDate() - m.Node, Until: now + outageWindow}
	}
}

// countOutage handles a correction of the system date while c.outage is pending. The correction
// reveals how long the node was really down, and countOutage advances node time by that amount.
// Stored data then expires as if the date had been correct at startup. The caller must hold mu, and
// must have updated dateOffset.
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
		// A small jump may only mean that the operating system restored its own saved date. Keep
		// the outage pending in that case, because NTP may still correct the date.
		c.endsEra = false
		if missed > maxMarkAge {
			c.outage = nil
		}
	}
}
