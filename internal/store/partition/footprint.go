package partition

// Footprint is what a partition takes from the resources that all partitions of a node share.
type Footprint struct {
	// Disk estimates the log space of the pending messages, and Unmatched that of the unmatched
	// ones, in bytes.
	Disk, Unmatched int64
	// Memory is the size of the offset index, in bytes.
	Memory int64
	// Active is the latest GroupInfo.Active of the consumer groups that have settled a message.
	Active int64
}

// Footprint returns the current footprint. Unlike LiveBytes, it takes into account that the
// messages of a log entry share its headers.
func (m *Machine) Footprint() Footprint {
	var active int64
	for _, g := range m.groups {
		if !g.stream && g.done[causeSettled] > 0 {
			active = max(active, g.active)
		}
	}
	if m.start == m.end {
		return Footprint{Active: active}
	}
	u := &m.pending.unmatched
	overhead := storedOverhead * min(m.countLive(), m.applied+1-m.Floor())
	ofUnmatched := uint64(float64(overhead) * float64(u.count) / float64(max(1, m.countLive())))
	return Footprint{
		Disk: int64(m.PendingBytes() + overhead - ofUnmatched), Unmatched: int64(u.bytes + ofUnmatched),
		Memory: int64(len(m.index.pages)-m.index.head) * pageSize, Active: active,
	}
}

// Displace makes the batch take the place of the oldest messages of a work queue, so that the
// partition does not grow. Call it after Begin. It needs feature.Keep.
func (b *Batch) Displace() { b.b[3] |= batchDisplaces }

// displace drops the oldest messages below the offset first, until the pending and unmatched
// messages take at most the given number of bytes. Unmatched messages go first.
func (m *Machine) displace(bytes, first uint64) {
	if u := &m.pending.unmatched; m.tracksPending() {
		m.dropUnmatched(0, int64(m.PendingBytes()+u.bytes)-int64(bytes), LostToFilter)
		m.dropPendingBytes(bytes, first, LostToShare)
	}
}
