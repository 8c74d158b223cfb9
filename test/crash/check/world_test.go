package check

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/millrace-mq/millrace/internal/store/partition"
)

// bug identifies a deliberately injected fault.
type bug int

const (
	noBug               bug = iota
	ackBeforeStore          // a message is acknowledged before it is stored, and is then lost
	storeTwice              // retried messages are not deduplicated
	storeRefused            // a rejected message is stored
	storeStranger           // a message that was never sent is stored
	wrongOffset             // the acknowledgement reports the next offset
	swapBatches             // two batches of a producer are reordered
	settleTwo               // settling offset N also settles N+1
	settleLost              // the next leader loses a committed settlement
	silentRedeliver         // a message in flight is redelivered without a cause
	tooOften                // max_deliveries is ignored
	deadLetterForgotten     // a dead letter is settled without being stored
	keysIgnored             // key ordering is ignored
	resurrect               // a dead-lettered message is redelivered
	skipMessage             // a consumer group never receives a message
	rejectedAgain           // a permanent rejection is treated as a nack
	bugs
)

var bugNames = [bugs]string{
	"none", "acknowledge before the store", "no deduplication", "store what was refused", "store what nobody sent", "wrong offset",
	"swap batches", "settle N and N+1", "lose a committed settle", "redeliver without a reason", "deliver too often",
	"forget a dead letter", "ignore keys", "deliver a dead letter", "skip a message", "deliver what was rejected",
}

const (
	partitions    = 2
	maxDeliveries = 3
)

var groups = []string{"g", "h"}

// world simulates a partitioned queue with producers and consumers. It runs on one goroutine and is
// deterministic for a given seed.
type world struct {
	rnd        *rand.Rand
	bug        bug
	log        *LogChecker
	deliveries *DeliveryChecker
	now        int64
	parts      [partitions]*part
	numbers    [3]uint64
	messages   map[uint64]*letter
	again      []uint64 // IDs of messages to resend because no response arrived
	ids        uint64
	buried     map[burial]bool
}

type burial struct {
	group string
	id    uint64
}

// letter is a producer's record of a message. The payload contains its ID.
type letter struct {
	id, producer, number uint64
	key                  string
	partition            int
}

type part struct {
	w        *world
	n        int
	settings partition.Settings
	m        *partition.Machine
	d        *partition.Dispatcher
	entries  [][]byte
	held     []byte // a batch that the swapBatches bug delays
	members  map[uint64]*partition.GroupMember
	group    map[uint64]string
	out      map[partition.LeaseToken]parcel
	letters  []parcel
	nextID   uint64
	settled  []parcel // settlements that have not been proposed yet
}

type parcel struct {
	group string
	id    uint64
	token partition.LeaseToken
	at    uint64
}

func newWorld(seed uint64, b bug) *world {
	w := &world{rnd: rand.New(rand.NewPCG(seed, 1)), bug: b, log: NewLog(), now: 1000, messages: map[uint64]*letter{}, buried: map[burial]bool{}}
	w.deliveries = NewDeliveries(DeliverySettings{MaxDeliveries: maxDeliveries, KeyOrdered: true}, groups...)
	for n := range w.parts {
		p := &part{w: w, n: n, m: partition.New()}
		p.settings = partition.Settings{Dispatch: partition.KeyOrdered, Lease: 100, MaxDeliveries: maxDeliveries, Backoff: 10, DeadLetters: true,
			DedupWindow: 1 << 40, Retention: partition.RetainLog}
		switch b {
		case storeTwice:
			p.settings.DedupWindow = 0
		case tooOften:
			p.settings.MaxDeliveries = 0
		case keysIgnored:
			p.settings.Dispatch = partition.Shared
		}
		p.apply(partition.AppendConfigure(nil, &p.settings))
		for _, g := range groups {
			p.apply(partition.AppendCreateGroup(nil, &partition.GroupSpec{Name: g}))
		}
		p.lead()
		w.parts[n] = p
	}
	return w
}

func (w *world) chance(percent int) bool { return w.rnd.IntN(100) < percent }

// strike reports whether the injected bug b triggers this time.
func (w *world) strike(b bug) bool { return w.bug == b && w.chance(15) }

func (p *part) apply(data []byte) partition.CommandResult {
	p.entries = append(p.entries, data)
	return p.m.Apply(uint64(len(p.entries)), 0, data)
}

func (p *part) lead() {
	p.d = partition.NewDispatcher(p.m, p, p)
	p.members, p.group, p.out = map[uint64]*partition.GroupMember{}, map[uint64]string{}, map[partition.LeaseToken]parcel{}
	p.letters, p.settled = nil, nil
	for _, g := range groups {
		p.join(g)
		p.join(g)
	}
}

func (p *part) join(group string) {
	p.nextID++
	m, err := p.d.Join(group, p.nextID, 3)
	if err != nil {
		panic(err)
	}
	p.members[p.nextID], p.group[p.nextID] = m, group
}

func (p *part) Command(index uint64, _ int) ([]byte, error) { return p.entries[index-1], nil }

func idOf(m *partition.Message) uint64 { return binary.BigEndian.Uint64(m.Payload) }

func (p *part) Deliver(d *partition.Delivery) partition.OfferResult {
	if p.w.chance(5) {
		return partition.NoRoom
	}
	p.deliver(parcel{p.group[d.Member], idOf(&d.Message), d.Token, d.Offset}, int(d.Count))
	return partition.Leased
}

func (p *part) deliver(x parcel, count int) {
	key := ""
	if l := p.w.messages[x.id]; l != nil {
		key = l.key
	}
	p.w.deliveries.Delivered(x.group, x.id, MessagePosition{p.n, x.at}, key, count)
	p.out[x.token] = x
}

func (p *part) Overdue(_ *partition.ExpiringLease, now int64) (int64, bool) { return now, true }

func (p *part) DeadLetter(l *partition.DeadLetter) {
	p.letters = append(p.letters, parcel{l.Group, idOf(&l.Message), l.Token, l.Offset})
}

// publish sends a batch of new and retried messages.
func (w *world) publish(fresh bool) {
	p := w.parts[w.rnd.IntN(partitions)]
	var b partition.Batch
	b.Begin(nil, &p.settings, w.now)
	var ids []uint64
	add := func(l *letter) {
		payload := binary.BigEndian.AppendUint64(nil, l.id)
		m := partition.Message{Payload: payload, QoS: 1, Key: partition.KeyOf([]byte(l.key)), Dedup: partition.DedupOf(payload)}
		if _, err := b.Add(&m); err != nil {
			panic(err)
		}
		ids = append(ids, l.id)
	}
	rest := w.again[:0]
	for _, id := range w.again {
		if l := w.messages[id]; l.partition == p.n {
			add(l)
		} else {
			rest = append(rest, id)
		}
	}
	w.again = rest
	// A producer finishes its retries before it sends new messages.
	if len(ids) == 0 && fresh {
		for range 1 + w.rnd.IntN(4) {
			w.ids++
			l := &letter{id: w.ids, producer: uint64(w.rnd.IntN(3)), partition: p.n}
			w.numbers[l.producer]++
			l.number = w.numbers[l.producer]
			if w.chance(70) {
				l.key = fmt.Sprint("key", w.rnd.IntN(4))
			}
			w.messages[l.id] = l
			w.log.Sent(l.id, l.producer, l.number)
			add(l)
		}
	}
	if len(ids) > 0 {
		p.propose(b.Command(), ids)
	}
}

// propose stores a batch and responds to the producers. An injected bug may corrupt either step.
func (p *part) propose(data []byte, ids []uint64) {
	w := p.w
	if w.strike(ackBeforeStore) {
		_, end := p.m.Offsets()
		for i, id := range ids {
			w.acknowledge(id, MessagePosition{p.n, end + uint64(i)})
		}
		return
	}
	if w.strike(storeStranger) {
		var b partition.Batch
		b.Begin(nil, &p.settings, w.now)
		m := partition.Message{Payload: binary.BigEndian.AppendUint64(nil, 1<<40+w.ids), QoS: 1}
		if _, err := b.Add(&m); err != nil {
			panic(err)
		}
		p.apply(b.Command())
	}
	if p.held == nil && w.strike(swapBatches) {
		p.held = data
		return // the producer gets no response, and its later batches overtake this one
	}
	r := p.apply(data)
	for i, id := range ids {
		at := MessagePosition{p.n, r.Outcome(i).Offset}
		switch {
		case w.strike(storeRefused):
			w.log.Refused(id)
			continue
		case w.chance(10):
			w.again = append(w.again, id)
			continue
		case w.strike(wrongOffset):
			at.Offset++
		}
		w.acknowledge(id, at)
	}
	if p.held != nil {
		p.apply(p.held)
		p.held = nil
	}
}

func (w *world) acknowledge(id uint64, at MessagePosition) {
	w.log.Acknowledged(id, at)
	w.deliveries.Published(id, at, w.messages[id].key)
}

func (p *part) pump() {
	for {
		more, err := p.d.Pump(p.w.now)
		if err != nil {
			panic(err)
		}
		if !more {
			break
		}
	}
	w := p.w
	for _, x := range p.letters {
		if !w.strike(deadLetterForgotten) {
			// The dead-letter queue deduplicates its messages.
			if b := (burial{x.group, x.id}); !w.buried[b] {
				w.buried[b] = true
				w.deliveries.DeadLetter(x.group, x.id)
			}
			if w.strike(resurrect) {
				p.deliver(x, 0)
			}
		}
		p.d.DeadLetterStored(x.token)
	}
	p.letters = nil
}

// end ends a random subset of the deliveries. If heal is true, it acknowledges all of them.
func (p *part) end(heal bool) {
	w := p.w
	for _, t := range slices.Sorted(maps.Keys(p.out)) {
		x := p.out[t]
		if !heal && w.chance(40) {
			continue
		}
		delete(p.out, t)
		what := w.rnd.IntN(20)
		switch {
		case heal || what > 4:
			w.deliveries.Ended(x.group, x.id, Settled)
			if p.d.Ack(t) {
				p.settled = append(p.settled, x)
			}
		case what < 3:
			w.deliveries.Ended(x.group, x.id, Nacked)
			p.d.Nack(t, w.now)
		case what == 3:
			w.deliveries.Ended(x.group, x.id, Rejected)
			if w.bug == rejectedAgain {
				p.d.Nack(t, w.now)
			} else {
				p.d.Reject(t)
			}
		case w.strike(silentRedeliver):
			p.d.Release(t)
		case w.chance(50):
			w.deliveries.Ended(x.group, x.id, Lost)
			p.d.Fail(t)
		default:
			w.deliveries.Ended(x.group, x.id, Disconnected)
			p.d.Release(t)
		}
	}
}

// commit applies the pending settlements.
func (p *part) commit() {
	w := p.w
	command, _ := p.d.Proposal(nil, w.now)
	if command == nil {
		return
	}
	settled := p.settled
	p.settled = nil
	if w.strike(settleLost) {
		command = partition.AppendPurge(nil, 0) // replace the settle command with a no-op
	}
	p.apply(command)
	for _, x := range settled {
		if w.strike(settleTwo) || w.strike(skipMessage) {
			p.apply(settleAlso(p.m, x.group, x.at+1))
		}
		w.deliveries.Committed(x.group, x.id)
	}
}

// settleAlso encodes a settle command for one offset, following docs/internals/format-queue.md.
func settleAlso(m *partition.Machine, group string, offset uint64) []byte {
	g, _ := m.Group(group)
	c := []byte{1, 2, 0, 1}
	c = append(binary.AppendUvarint(c, g.ID), 0, 1)
	return append(binary.AppendUvarint(c, offset), 1)
}

// expire advances the clock. Members report their expired leases based on their own clocks.
func (w *world) expire() {
	w.now += 100
	for _, p := range w.parts {
		for t, x := range p.out {
			w.deliveries.Ended(x.group, x.id, LeaseEnded)
			delete(p.out, t)
		}
		p.pump() // pump before a member leaves, because leaving releases its leases
	}
}

func (p *part) failover() {
	p.w.deliveries.Failover(p.n)
	p.m = partition.New()
	for i, e := range p.entries {
		p.m.Apply(uint64(i+1), 0, e)
	}
	p.lead()
}

// change replaces one member with a new one.
func (p *part) change() {
	ids := slices.Sorted(maps.Keys(p.members))
	id := ids[p.w.rnd.IntN(len(ids))]
	group := p.group[id]
	for t, x := range p.out {
		// Release all of the group's leases, because their members are not tracked.
		if x.group == group {
			p.w.deliveries.Ended(x.group, x.id, Disconnected)
			p.d.Release(t)
			delete(p.out, t)
		}
	}
	p.d.Leave(p.members[id])
	delete(p.members, id)
	delete(p.group, id)
	p.join(group)
}

// live runs the simulation, drains the queue, and returns the violations found by both checkers.
func (w *world) live() (log, deliveries []string) {
	for step := range 300 {
		p := w.parts[w.rnd.IntN(partitions)]
		switch what := w.rnd.IntN(100); {
		case what < 30:
			w.publish(true)
		case what < 60:
			p.pump()
		case what < 85:
			p.end(false)
		case what < 92:
			p.commit()
		case what < 95:
			w.expire()
		case what < 97:
			p.change()
		case what < 98 && step < 250:
			p.failover()
		default:
			for _, m := range p.members {
				p.d.Unblock(m)
			}
		}
		w.now++
	}
	for range 200 {
		w.publish(false)
		for _, p := range w.parts {
			for _, m := range p.members {
				p.d.Unblock(m)
			}
			p.pump()
			p.end(true)
			p.commit()
		}
		w.now += 20
	}
	w.read()
	return w.log.Done(), w.deliveries.Done()
}

// read passes the log's contents to the LogChecker.
func (w *world) read() {
	for _, p := range w.parts {
		start, end := p.m.Offsets()
		for o := start; o < end; o++ {
			at, _ := p.m.Locate(o)
			var m partition.Message
			if err := partition.MessageAt(p.entries[at.Index-1], at.Message, &m); err != nil {
				panic(err)
			}
			w.log.Stored(idOf(&m), MessagePosition{p.n, o})
		}
	}
}
