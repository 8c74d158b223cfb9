package session

// packetIDFlags is the state of an inbound QoS 2 packet identifier that the client has not
// released.
type packetIDFlags uint16

const (
	idPending packetIDFlags = 1 << iota // the message is being stored, so PUBREC cannot be sent yet
	idLive                              // PUBREC was sent on the current connection
	// the message, or a duplicate of it, arrived on the current connection
	idSeen
)

// packetIDSet is a set of client-chosen packet identifiers with their flags. It is a hash table
// with linear probing, at most half full, using 4 bytes per slot. The zero value is an empty set.
type packetIDSet struct {
	table []uint32 // identifier<<16 | flags, or 0 if free; the length is a power of two
	n     int
}

// maxIdleIDSlots is the largest table that is kept allocated when the set becomes empty.
const maxIdleIDSlots = 64

func (s *packetIDSet) homeSlot(id uint16) int {
	return int(uint32(id)*0x9E3779B1>>15) & (len(s.table) - 1)
}

// find returns the index of the slot that holds id, and whether id is present.
func (s *packetIDSet) find(id uint16) (p int, ok bool) {
	if s.n == 0 {
		return 0, false
	}
	mask := len(s.table) - 1
	for p = s.homeSlot(id); s.table[p] != 0; p = (p + 1) & mask {
		if uint16(s.table[p]>>16) == id {
			return p, true
		}
	}
	return p, false
}

// get returns the flags of id, and whether id is present.
func (s *packetIDSet) get(id uint16) (f packetIDFlags, ok bool) {
	p, ok := s.find(id)
	if !ok {
		return 0, false
	}
	return packetIDFlags(s.table[p]), true
}

// set adds an identifier, or changes its flags.
func (s *packetIDSet) set(id uint16, f packetIDFlags) {
	if p, ok := s.find(id); ok {
		s.table[p] = uint32(id)<<16 | uint32(f)
		return
	}
	if 2*(s.n+1) > len(s.table) {
		old := s.table
		s.table = make([]uint32, max(8, 2*len(old)))
		for _, v := range old {
			if v != 0 {
				s.insert(v)
			}
		}
	}
	s.insert(uint32(id)<<16 | uint32(f))
	s.n++
}

// insert stores v, which must not be present, in the first free slot of its probe sequence.
func (s *packetIDSet) insert(v uint32) {
	mask := len(s.table) - 1
	p := s.homeSlot(uint16(v >> 16))
	for s.table[p] != 0 {
		p = (p + 1) & mask
	}
	s.table[p] = v
}

// remove deletes id and shifts later entries back, so that no probe sequence has a gap.
func (s *packetIDSet) remove(id uint16) {
	p, ok := s.find(id)
	if !ok {
		return
	}
	mask := len(s.table) - 1
	for q := (p + 1) & mask; s.table[q] != 0; q = (q + 1) & mask {
		// Move the entry at q into the gap at p, unless its home slot is after the gap. Lookups
		// start at the home slot, so in that case they would no longer find the entry.
		home := s.homeSlot(uint16(s.table[q] >> 16))
		if (q-home)&mask >= (q-p)&mask {
			s.table[p] = s.table[q]
			p = q
		}
	}
	s.table[p] = 0
	s.n--
	if s.n == 0 && len(s.table) > maxIdleIDSlots {
		s.table = nil
	}
}

// clear clears the flags f on all identifiers.
func (s *packetIDSet) clear(f packetIDFlags) {
	for p, v := range s.table {
		s.table[p] = v &^ uint32(f)
	}
}

// each calls visit for every identifier, in unspecified order.
func (s *packetIDSet) each(visit func(id uint16, f packetIDFlags)) {
	for _, v := range s.table {
		if v != 0 {
			visit(uint16(v>>16), packetIDFlags(v))
		}
	}
}
