package partition

// dedupWindow holds the deduplication IDs of recently stored messages in a ring buffer, oldest
// first.
type dedupWindow struct {
	ring  []dedupEntry
	head  int // position of the oldest entry in ring
	n     int
	first uint64             // sequence number of the oldest entry
	by    map[DedupID]uint64 // maps an ID to the sequence number of its entry
}

// dedupEntry is a deduplication ID with the offset and timestamp of its message.
type dedupEntry struct {
	id     DedupID
	offset uint64
	time   int64
}

func (d *dedupWindow) len() int { return d.n }

// at returns the i-th oldest entry, counting from 0.
func (d *dedupWindow) at(i int) *dedupEntry { return &d.ring[(d.head+i)&(len(d.ring)-1)] }

func (d *dedupWindow) find(id DedupID) (offset uint64, ok bool) {
	number, ok := d.by[id]
	if !ok {
		return 0, false
	}
	return d.at(int(number - d.first)).offset, true
}

// add records an ID that is not in the window yet. time must not be earlier than the time of the
// previous entry.
func (d *dedupWindow) add(id DedupID, offset uint64, time int64) {
	if d.n == len(d.ring) {
		ring := make([]dedupEntry, max(16, 2*d.n))
		for i := range d.n {
			ring[i] = *d.at(i)
		}
		d.ring, d.head = ring, 0
	}
	if d.by == nil {
		d.by = map[DedupID]uint64{}
	}
	d.n++
	*d.at(d.n - 1) = dedupEntry{id, offset, time}
	d.by[id] = d.first + uint64(d.n) - 1
}

// expire removes the entries whose time is at or before the given time. If the window becomes empty
// and its buffer is large, expire frees the buffer.
func (d *dedupWindow) expire(before int64) {
	for d.n > 0 && d.at(0).time <= before {
		delete(d.by, d.at(0).id)
		d.head = (d.head + 1) & (len(d.ring) - 1)
		d.first++
		d.n--
	}
	if d.n == 0 && len(d.ring) > 1024 {
		*d = dedupWindow{}
	}
}
