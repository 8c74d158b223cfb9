package bench

// DeliveryCheck is the result of checking that every subscriber received every message exactly
// once, in order and with the correct payload.
type DeliveryCheck struct {
	Expected   uint64 `json:"expected"`   // deliveries the published messages should produce
	Received   uint64 `json:"received"`   // distinct deliveries received
	Lost       uint64 `json:"lost"`       // expected but never received
	Duplicates uint64 `json:"duplicates"` // received more than once
	Reordered  uint64 `json:"reordered"`  // received after a later message from the same publisher
	Corrupt    uint64 `json:"corrupt"`    // wrong payload, or from an unexpected publisher
}

// Clean reports whether no message was lost, duplicated, reordered or corrupt.
func (c DeliveryCheck) Clean() bool { return c.Lost+c.Duplicates+c.Reordered+c.Corrupt == 0 }

func (c *DeliveryCheck) add(o DeliveryCheck) {
	c.Expected += o.Expected
	c.Received += o.Received
	c.Lost += o.Lost
	c.Duplicates += o.Duplicates
	c.Reordered += o.Reordered
	c.Corrupt += o.Corrupt
}

// deliveryChecker tracks the sequence numbers received by the subscribers of one client group. A
// stream is the sequence of messages from one publisher to one subscriber or shared subscription
// group.
type deliveryChecker struct {
	DeliveryCheck
	sharedOrUnordered bool
	members           int // subscribers per shared subscription group; 1 if not shared
	publishers        int // number of publishers across all workers
	// stride determines which publishers a subscriber receives from: those whose number equals the
	// subscriber's number modulo stride. With a stride of 1, each subscriber receives from all
	// publishers.
	stride  int
	sources int // maximum number of publishers that one subscriber receives from
	first   int // number of the first subscriber
	next    []uint32
	missing map[int]*missingRanges
	sets    []bitset // sequence numbers received per stream, if shared or unordered
	keys    int      // order is checked per publisher and key; 1 means per publisher
	last    []uint32 // highest received sequence number plus 1, by subscriber, publisher and key
}

func newDeliveryChecker(g *ClientGroup, publishers, topics int) *deliveryChecker {
	k := &deliveryChecker{
		members: max(1, g.Members), publishers: publishers, stride: 1, first: g.First, keys: max(1, g.Keys),
		sharedOrUnordered: g.Members > 0 || g.Unordered, missing: map[int]*missingRanges{},
	}
	if g.Subscribe == "own" {
		k.stride = max(1, topics)
	}
	k.sources = (publishers + k.stride - 1) / k.stride
	if !k.sharedOrUnordered {
		k.next = make([]uint32, g.Count*k.sources)
		return k
	}
	k.sets = make([]bitset, (g.Count+k.members-1)/k.members*k.sources)
	if !g.Unordered {
		k.last = make([]uint32, g.Count*k.sources*k.keys)
	}
	return k
}

// record records a message received by the subscriber with index sub in this client group. It
// returns false if the message is a duplicate or was not meant for this subscriber.
func (d *deliveryChecker) record(sub int, publisher, seq uint32) (fresh bool) {
	owner := sub / d.members
	if int(publisher) >= d.publishers || (d.stride > 1 && (int(publisher)-d.first/d.members-owner)%d.stride != 0) {
		d.Corrupt++
		return false
	}
	which := int(publisher) / d.stride
	if d.sharedOrUnordered {
		member := sub*d.sources + which
		if d.keys > 1 {
			member = member*d.keys + int(keyOf(int(publisher), seq, d.publishers, d.keys))
		}
		return d.recordInSet(owner*d.sources+which, member, seq)
	}
	stream := owner*d.sources + which
	next := d.next[stream]
	if seq == next {
		d.next[stream] = next + 1
		d.Received++
		return true
	}
	return d.recordOutOfSequence(stream, next, seq)
}

// recordOutOfSequence records that seq arrived instead of expectedSeq. It returns false if seq is a
// duplicate.
func (d *deliveryChecker) recordOutOfSequence(stream int, expectedSeq, seq uint32) bool {
	m := d.missing[stream]
	if seq > expectedSeq {
		if m == nil {
			m = &missingRanges{}
			d.missing[stream] = m
		}
		m.add(expectedSeq, seq)
		d.next[stream] = seq + 1
		d.Received++
		return true
	}
	if m == nil || !m.remove(seq) {
		d.Duplicates++
		return false
	}
	d.Reordered++
	d.Received++
	return true
}

func (d *deliveryChecker) recordInSet(stream, member int, seq uint32) bool {
	if seq > d.sets[stream].base+setSpan {
		d.Corrupt++
		return false
	}
	if !d.sets[stream].add(seq) {
		d.Duplicates++
		return false
	}
	d.Received++
	if d.last != nil {
		if seq < d.last[member] {
			d.Reordered++
		} else {
			d.last[member] = seq + 1
		}
	}
	return true
}

// result returns the counts so far, with Expected and Lost computed from the number of messages
// that each publisher sent.
func (d *deliveryChecker) result(sent []uint32) DeliveryCheck {
	c := d.DeliveryCheck
	streams := len(d.next)
	if d.sharedOrUnordered {
		streams = len(d.sets)
	}
	for s := range streams {
		owner, which := s/max(1, d.sources), s%max(1, d.sources)
		p := which*d.stride + (owner+d.first/d.members)%d.stride
		if p < len(sent) {
			c.Expected += uint64(sent[p])
		}
	}
	if c.Expected > c.Received {
		c.Lost = c.Expected - c.Received
	}
	return c
}

// missingRanges is a sorted list of ranges [from, to) of sequence numbers that have not been
// received.
type missingRanges struct{ ranges []sequenceRange }

type sequenceRange struct{ from, to uint32 }

func (m *missingRanges) add(from, to uint32) { m.ranges = append(m.ranges, sequenceRange{from, to}) }

// remove removes n from the ranges and reports whether it was present.
func (m *missingRanges) remove(n uint32) bool {
	for i := len(m.ranges) - 1; i >= 0; i-- { // late messages usually belong to the newest gap
		r := &m.ranges[i]
		if n < r.from || n >= r.to {
			continue
		}
		switch {
		case r.to-r.from == 1:
			m.ranges = append(m.ranges[:i], m.ranges[i+1:]...)
		case n == r.from:
			r.from++
		case n == r.to-1:
			r.to--
		default:
			tail := sequenceRange{n + 1, r.to}
			r.to = n
			m.ranges = append(m.ranges[:i+1], append([]sequenceRange{tail}, m.ranges[i+1:]...)...)
		}
		return true
	}
	return false
}

// setSpan is the maximum distance between a received sequence number and the lowest one that is
// still missing. It limits the size of a bitset to 16 MiB.
const setSpan = 1 << 27

// bitset is a set of numbers that are added in mostly ascending order. All numbers below base are
// implicitly in the set.
type bitset struct {
	base  uint32 // multiple of 64
	words []uint64
}

// add adds n to the set and reports whether it was absent before.
func (b *bitset) add(n uint32) bool {
	if n < b.base {
		return false
	}
	i := int(n-b.base) / 64
	for len(b.words) <= i {
		b.words = append(b.words, 0)
	}
	bit := uint64(1) << (n & 63)
	if b.words[i]&bit != 0 {
		return false
	}
	b.words[i] |= bit
	if len(b.words) > 64 && b.words[31] == ^uint64(0) {
		b.compact()
	}
	return true
}

// compact drops the leading words that have all bits set and advances base.
func (b *bitset) compact() {
	n := 0
	for n < len(b.words) && b.words[n] == ^uint64(0) {
		n++
	}
	b.words = b.words[:copy(b.words, b.words[n:])]
	b.base += uint32(n) * 64
}
