package partition

import (
	"cmp"
	"slices"
)

// keySlots is the number of hash slots used to assign keys to the members of a group. In a group
// with more members than slots, some members receive no keyed messages.
const keySlots = 1024

// keyOrderedDispatch is the state of key-ordered dispatch for one consumer group. It tracks a key
// while one of the key's messages is in flight, awaits redelivery, or could not be delivered yet.
// It uses these terms:
//
//   - Each tracked key has a list of waiting messages, in delivery order. A message in that list is
//     parked. While a key is tracked, every later message with that key is parked.
//   - A key is runnable if it has a parked message and no message in flight.
//   - A member's run queue holds the runnable keys whose hash slots the member owns.
type keyOrderedDispatch struct {
	byKey  map[KeyHash]uint32
	states []keyState // key number n is at index n-1
	free   uint32
	parked parkedMessages
	owner  [keySlots]*GroupMember // owner of each hash slot; all nil if the group has no members
	// isPipelined is set under KeyPipelined. A key with messages in flight can then be runnable
	// too.
	isPipelined bool
	older       *OlderKeys // see Dispatcher.HoldKeys
}

type keyPhase uint8

const (
	keyFree     keyPhase = iota
	keyInFlight          // a message is leased or is being dead-lettered
	keyWaiting           // the first parked message is in backoff
	keyRunnable          // the first parked message can be delivered
)

type keyState struct {
	key         KeyHash
	first, last uint32       // ends of the key's list of parked messages
	queuedOn    *GroupMember // member whose run queue holds the key, or nil
	next        uint32       // next key in the run queue or the free list
	leased      uint32       // number of messages in flight
	holder      *GroupMember // the member that has them
	substitute  *GroupMember // replaces the owner of the key's slot, unless nil
	mode        keyPhase
	isFull      bool // the holder has answered NoRoomForKey since a lease last ended
}

// parkedMessages stores the nodes of every key's linked list of parked messages.
type parkedMessages struct {
	nodes []parkedMessage // node number n is at index n-1
	free  uint32
	used  int
}

type parkedMessage struct {
	pendingDelivery
	next uint32
}

func (p *parkedMessages) put(it pendingDelivery, next uint32) uint32 {
	p.used++
	if n := p.free; n != 0 {
		s := &p.nodes[n-1]
		p.free = s.next
		*s = parkedMessage{it, next}
		return n
	}
	p.nodes = append(p.nodes, parkedMessage{it, next})
	return uint32(len(p.nodes))
}

// maxIdleParked is the number of unused nodes that are kept while no message is parked.
const maxIdleParked = 8192

func (p *parkedMessages) clear(n uint32) (next uint32) {
	s := &p.nodes[n-1]
	next, s.next, p.free = s.next, p.free, n
	if p.used--; p.used == 0 && len(p.nodes) > maxIdleParked {
		*p = parkedMessages{}
	}
	return next
}

func newKeys() *keyOrderedDispatch { return &keyOrderedDispatch{byKey: map[KeyHash]uint32{}} }

func (k *keyOrderedDispatch) at(n uint32) *keyState { return &k.states[n-1] }

// lookup returns the number of a tracked key, or 0 if the key is not tracked.
func (k *keyOrderedDispatch) lookup(key KeyHash) uint32 { return k.byKey[key] }

func (k *keyOrderedDispatch) add(key KeyHash, mode keyPhase) uint32 {
	n := k.free
	if n != 0 {
		k.free = k.at(n).next
	} else {
		k.states = append(k.states, keyState{})
		n = uint32(len(k.states))
	}
	*k.at(n) = keyState{key: key, mode: mode}
	k.byKey[key] = n
	return n
}

// memberOf returns the member that owns the key's hash slot, or nil if the group has no members.
func (k *keyOrderedDispatch) memberOf(key KeyHash) *GroupMember { return k.owner[key%keySlots] }

// ownerOf returns the member that receives the messages of a tracked key, or nil.
func (k *keyOrderedDispatch) ownerOf(s *keyState) *GroupMember {
	return cmp.Or(s.substitute, k.memberOf(s.key))
}

// park appends a message to the parked messages of key number n.
func (k *keyOrderedDispatch) park(n uint32, it pendingDelivery) {
	s := k.at(n)
	p := k.parked.put(it, 0)
	if s.first == 0 {
		s.first = p
	} else {
		k.parked.nodes[s.last-1].next = p
	}
	s.last = p
}

// parkInOrder puts a message back on the list of key number n, ahead of the parked messages with
// higher offsets. Under KeyOrdered, the message always goes to the front, where it came from, even
// if a delayed message with a lower offset has been parked since.
func (k *keyOrderedDispatch) parkInOrder(n uint32, it pendingDelivery) {
	s := k.at(n)
	if k.isPipelined && s.last != 0 && k.parked.nodes[s.last-1].before(&it) {
		k.park(n, it)
		return
	}
	node := k.parked.put(it, 0)
	link := &s.first
	for k.isPipelined && *link != 0 && k.parked.nodes[*link-1].before(&it) {
		link = &k.parked.nodes[*link-1].next
	}
	if *link == 0 {
		s.last = node
	}
	k.parked.nodes[node-1].next, *link = *link, node
}

// head returns the first parked message of key number n, which must have one.
func (k *keyOrderedDispatch) head(n uint32) pendingDelivery {
	return k.parked.nodes[k.at(n).first-1].pendingDelivery
}

// unpark removes the first parked message of key number n.
func (k *keyOrderedDispatch) unpark(n uint32) {
	s := k.at(n)
	s.first = k.parked.clear(s.first)
	if s.first == 0 {
		s.last = 0
	}
}

// mayLease reports whether the messages that a key has in flight, here or in an older partition,
// allow another one.
func (k *keyOrderedDispatch) mayLease(s *keyState) bool {
	if k.older != nil && k.older.isBusy(s.key) {
		return false
	}
	return s.leased == 0 || k.isPipelined && s.holder == k.ownerOf(s) && !s.isFull
}

// endLease is called when a message of key number n is no longer in flight.
func (k *keyOrderedDispatch) endLease(n uint32) {
	k.at(n).leased--
	k.at(n).isFull = false
	k.advance(n)
}

// advance makes key number n runnable if its next message may be delivered, and stops tracking it
// if it has no messages.
func (k *keyOrderedDispatch) advance(n uint32) {
	switch s := k.at(n); {
	case s.mode != keyInFlight:
	case s.first != 0 && k.mayLease(s):
		k.makeRunnable(n)
	case s.first == 0 && s.leased == 0:
		delete(k.byKey, s.key)
		*s = keyState{next: k.free}
		k.free = n
	}
}

// makeRunnable marks key number n as ready for delivery and appends it to the run queue of the
// member that owns it.
func (k *keyOrderedDispatch) makeRunnable(n uint32) {
	s := k.at(n)
	s.mode, s.next = keyRunnable, 0
	s.queuedOn = k.ownerOf(s)
	m := s.queuedOn
	if m == nil {
		return
	}
	if m.runFirst == 0 {
		m.runFirst = n
	} else {
		k.at(m.runLast).next = n
	}
	m.runLast = n
}

// popRunnable removes the first key from a member's run queue and returns its number.
func (k *keyOrderedDispatch) popRunnable(m *GroupMember) uint32 {
	n := m.runFirst
	s := k.at(n)
	m.runFirst = s.next
	if m.runFirst == 0 {
		m.runLast = 0
	}
	s.next, s.queuedOn, s.mode = 0, nil, keyInFlight
	return n
}

// join assigns an equal share of the key hash slots to the new member m. The slots are taken from
// members that own more than an equal share.
func (k *keyOrderedDispatch) join(m *GroupMember, members []*GroupMember) {
	share := keySlots / len(members)
	for i := range k.owner {
		switch o := k.owner[i]; {
		case o == nil:
		case m.slots == share:
			k.rebuildRunQueues(members)
			return
		case o == m || o.slots <= share:
			continue
		default:
			o.slots--
		}
		k.owner[i] = m
		m.slots++
	}
	k.rebuildRunQueues(members)
}

// leave distributes the key hash slots of a departed member among the remaining members.
func (k *keyOrderedDispatch) leave(m *GroupMember, members []*GroupMember) {
	n := len(members)
	share, to := 0, 0
	if n > 0 {
		share = (keySlots + n - 1) / n
	}
	for i := range k.owner {
		if k.owner[i] != m {
			continue
		}
		for to < n && members[to].slots >= share {
			to++
		}
		if n == 0 {
			k.owner[i] = nil
			continue
		}
		k.owner[i] = members[to]
		members[to].slots++
	}
	for i := range k.states {
		if k.states[i].substitute == m {
			k.states[i].substitute = nil
		}
	}
	m.slots = 0
	m.runFirst = 0
	m.runLast = 0
	k.rebuildRunQueues(members)
}

// rebuildRunQueues rebuilds each member's queue of deliverable keys after hash slots have been
// reassigned.
func (k *keyOrderedDispatch) rebuildRunQueues(members []*GroupMember) {
	for _, m := range members {
		m.runFirst, m.runLast = 0, 0
	}
	for i := range k.states {
		if k.states[i].mode == keyRunnable {
			k.makeRunnable(uint32(i + 1))
		}
	}
}

// evacuateKeys is called when member m lets a lease of key number n expire, and may be hung. That
// key and the keys that wait for m move to the other members. A key returns to m once it has no
// messages left, so a member that has recovered needs to do nothing.
func (s *groupDispatchState) evacuateKeys(m *GroupMember, n uint32) {
	others := slices.DeleteFunc(s.keyOwners(), func(o *GroupMember) bool { return o == m || o.window == 0 })
	if len(others) == 0 {
		return
	}
	// Take turns, so that a key cannot alternate between two hung members.
	move := func(n uint32) {
		s.evacuations++
		s.keys.at(n).substitute = others[s.evacuations%uint(len(others))]
	}
	move(n)
	for m.runFirst != 0 {
		waiting := s.keys.popRunnable(m)
		move(waiting)
		s.keys.advance(waiting)
	}
}
