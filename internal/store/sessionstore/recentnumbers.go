package sessionstore

// recentCapacity is how many numbers a RecentNumbers holds. It is part of the on-disk format.
const recentCapacity = 1 << 14

// RecentNumbers is the set of the last 16,384 numbers that were added to it. The zero value is an
// empty set. It is not safe for concurrent use.
type RecentNumbers struct {
	positions map[uint64]uint64 // maps each number to the count of numbers added before it
	ring      []uint64          // the numbers, by position modulo recentCapacity
	next      uint64
}

// Contains reports whether number is in the set.
func (r *RecentNumbers) Contains(number uint64) bool {
	_, ok := r.positions[number]
	return ok
}

// Add adds a nonzero number. It returns false if the set already contains it.
func (r *RecentNumbers) Add(number uint64) bool {
	if r.Contains(number) {
		return false
	}
	r.put(r.next, number)
	return true
}

// put stores number at the given position, and evicts the number that had its slot.
func (r *RecentNumbers) put(position, number uint64) {
	if r.positions == nil {
		r.positions = map[uint64]uint64{}
	}
	slot := int(position % recentCapacity)
	for len(r.ring) <= slot {
		r.ring = append(r.ring, 0)
	}
	delete(r.positions, r.ring[slot])
	r.ring[slot], r.positions[number] = number, position
	r.next = max(r.next, position+1)
}
