package queues

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Partition is one log of a queue on this node: the state machine that the log drives, and while
// this replica leads, the dispatch of its messages. Its methods may be called by any goroutine
// unless they say otherwise.
type Partition struct {
	set   *Set
	queue *Queue
	// Number is the place within the queue, Serial a number of its own on this node.
	Number int
	Serial int
	group  uint64
	ready  chan struct{}          // closed when there is a leader for the first time
	log    replicas.ReplicatedLog // set by opened, before anybody else has the partition

	woken  atomic.Bool   // Wake was called and Pump was not
	tenure atomic.Uint64 // see Tenure; written under mu

	mu struct {
		sync.Mutex
		machine    *partition.Machine
		dispatcher *partition.Dispatcher // nil while this replica does not lead
		leads      replog.Leadership
		began      bool // ready is closed
		closed     bool // the queue was deleted
		slots      []consumerSlot
		free       []int // slots that nobody has
		used       int   // slots that somebody has
		tail       tailCache
		read       readCache

		// Settles that were proposed and are not committed; one command at a time.
		settling bool
		rested   int64           // when the next one is due, in node time; see settleRest
		again    []byte          // one that was refused, to be proposed again
		waiting  []func()        // to be called when what was settled is committed
		told     []func()        // those that wait for the command under way
		alarm    int64           // when the timer wakes the partition, 0 for never
		epoch    uint64          // see stamp
		remote   remoteLeader    // the leader, when that is another node
		remotes  remoteConsumers // consumers on other nodes, while this one leads
		// how often the node had stood still when it was known last who leads; see sure
		surely uint64
		asks   bool // that is being found out

		// During Pump.
		out         DeliverySink
		lapsed      []partition.LeaseToken
		deadLetters []*deadLetter

		// promised is what was foretold, and may not be applied.
		promised struct{ index, messages, bytes uint64 }
		failure  error // the last one that was logged
		gone     []uint64
	}
}

// consumerSlot is a consumer's entry in a partition; its index is the number that the dispatcher
// knows it by.
type consumerSlot struct {
	consumer *Consumer // nil: free
	member   *partition.GroupMember
	leaving  bool // it keeps what it has, and gets nothing more
	remote   remoteFlowControl
}

func newPartition(d *Set, q *Queue, number int, group uint64) *Partition {
	p := &Partition{set: d, queue: q, Number: number, Serial: int(d.serials.Add(1)), group: group, ready: make(chan struct{})}
	p.mu.machine = partition.New()
	return p
}

// opened gives the partition its log, which may have begun to drive it.
func (p *Partition) opened(log replicas.ReplicatedLog) {
	p.mu.Lock()
	p.log = log
	p.mu.Unlock()
	p.Wake()
}

// Queue gives the queue that the partition is of.
func (p *Partition) Queue() *Queue { return p.queue }

// Wake has the partition pumped soon.
func (p *Partition) Wake() {
	if !p.woken.Swap(true) {
		p.set.runner.Wake(p)
	}
}

// Apply implements replog.StateMachine.
func (p *Partition) Apply(entries []replog.Entry) {
	p.mu.Lock()
	m := p.mu.machine
	_, had := m.Offsets()
	before := had
	for i := range entries {
		e := &entries[i]
		for n := range e.Commands {
			c := &e.Commands[n]
			r := m.Apply(e.Index, n, c.Data)
			c.Result.Value = r.Value
			if r.Err != nil || r.Outcomes != nil {
				c.Result.Detail = new(r) // a copy, or each result would be on the heap
			}
			if _, end := m.Offsets(); end != had {
				had = end
				if p.mu.used > 0 && p.mu.dispatcher != nil { // else nobody reads it here
					p.mu.tail.add(p.set.caches, e.Index, n, c.Data, sizeOf(e))
				}
			}
		}
	}
	wake := p.mu.dispatcher != nil && p.mu.used > 0
	if p.mu.dispatcher != nil && !wake && p.mu.alarm == 0 && m.Settings().MaxAge > 0 {
		p.setAlarm() // messages get old without consumers too
	}
	var settles []byte
	if had != before {
		settles = p.endRest()
	}
	p.mu.Unlock()
	if settles != nil {
		p.settle(settles)
	}
	if wake {
		p.Wake()
	}
}

// Succeeds implements replog.SuccessPredictor.
func (p *Partition) Succeeds(e *replog.Entry) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := &p.mu.promised
	if p.mu.machine.Applied() >= t.index {
		t.messages, t.bytes = 0, 0
	}
	for i := range e.Commands {
		messages, bytes, ok := p.mu.machine.Succeeds(e.Commands[i].Data, t.messages, t.bytes)
		if !ok {
			return false
		}
		t.index, t.messages, t.bytes = e.Index, t.messages+messages, t.bytes+bytes
	}
	return true
}

// sizeOf is the size of an entry, all of which stays in memory with any of its commands.
func sizeOf(e *replog.Entry) (bytes int) {
	for i := range e.Commands {
		bytes += len(e.Commands[i].Data)
	}
	return bytes
}

// Snapshot implements replog.StateMachine.
func (p *Partition) Snapshot(dst []byte) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Snapshot(dst), nil
}

// Restore implements replog.StateMachine.
func (p *Partition) Restore(index uint64, data []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Restore(index, data)
}

// Floor implements replog.StateMachine.
func (p *Partition) Floor() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Floor()
}

// Lead implements replog.StateMachine.
func (p *Partition) Lead(l replog.Leadership) {
	p.mu.Lock()
	p.mu.leads = l
	var lost []*Consumer
	switch {
	case !l.Mine:
		if p.mu.dispatcher != nil {
			p.mu.epoch++
			p.mu.tail.clear(p.set.caches)
		}
		p.forgetSettles()
		for i := range p.mu.slots {
			p.mu.slots[i].member = nil
		}
		if !p.set.here(&l) { // else it is about to lead
			p.dropRemotes()
		}
		p.remoteElected(&l)
	case p.mu.dispatcher == nil && !p.mu.closed:
		p.remoteElected(&l)
		p.mu.dispatcher = partition.NewDispatcher(p.mu.machine, (*partitionBatchSource)(p), (*partitionDispatchSink)(p))
		p.tenure.Store(p.mu.epoch + 1)
		for i := range p.mu.slots {
			if !p.mu.slots[i].leaving && !p.join(i) {
				lost = append(lost, p.mu.slots[i].consumer)
			}
		}
	}
	led := l.Mine || p.set.elsewhere(&l)
	first := led && !p.mu.began
	p.mu.began = p.mu.began || led
	p.mu.Unlock()
	if first {
		close(p.ready)
	}
	if l.Mine {
		p.Wake()
	}
	p.set.lost(lost)
}

// join joins the consumer of a slot to its group, or gives it its room there again. It gives false
// when there is no such group. The caller holds the lock.
func (p *Partition) join(i int) (ok bool) {
	s := &p.mu.slots[i]
	s.leaving = false // also if nobody leads: whoever is next is to know of it
	d := p.mu.dispatcher
	if s.consumer == nil || d == nil {
		p.remoteJoin(i)
		return true
	}
	if s.member != nil && !s.member.Gone() {
		d.Resize(s.member, s.consumer.Window())
		d.Room(s.member)
		return true
	}
	m, err := d.Join(s.consumer.Group, uint64(i), s.consumer.Window())
	if err != nil {
		s.member = nil
		return false
	}
	s.member = m
	return true
}

// resize gives the consumers that there are the windows that they have by the queue's settings.
func (p *Partition) resize() {
	p.mu.Lock()
	if d := p.mu.dispatcher; d != nil {
		for i := range p.mu.slots {
			if s := &p.mu.slots[i]; s.member != nil && !s.leaving && !s.isRemote() {
				d.Resize(s.member, s.consumer.Window())
				d.Room(s.member)
			}
		}
	} else {
		for i := range p.mu.slots {
			if !p.mu.slots[i].leaving {
				p.remoteJoin(i)
			}
		}
	}
	p.mu.Unlock()
	p.Wake()
}

// close ends the partition on this node, as its queue was deleted, and gives the consumers that it
// had. What they have of it cannot be settled any more. The log may still drive the machine until
// it is removed.
func (p *Partition) close() (lost []*Consumer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.closed = true
	p.forgetSettles()
	for i := range p.mu.slots {
		s := &p.mu.slots[i]
		s.member = nil
		if s.consumer != nil {
			lost = append(lost, s.consumer)
		}
	}
	p.dropCaches()
	return lost
}

// dropCaches lets go of what is held for consumers, as there are none. The caller holds the lock.
func (p *Partition) dropCaches() {
	p.mu.tail.clear(p.set.caches)
	p.mu.read.clear(p.set.caches)
	p.set.caches.leave(p)
}

// Propose hands a batch to the log. The error is partition.ErrFull when the queue would take
// nothing of it: then nothing is written.
func (p *Partition) Propose(batch []byte, to replog.Proposer) error {
	if err := p.takes(batch); err != nil {
		return err
	}
	return p.log.Propose(batch, false, to)
}

// Admit implements replicas.PartitionMachine. Of what is essential only one thing can be wrong: a
// group is to be deleted that has members.
func (p *Partition) Admit(command []byte, essential bool) error {
	if !essential {
		return p.takes(command)
	}
	for _, g := range p.groups() {
		if bytes.Equal(command, partition.AppendDeleteGroup(nil, g.Name)) && p.members(g.Name) > 0 {
			return partition.ErrGroupInUse
		}
	}
	return nil
}

// takes tells why the queue would take nothing of a batch, if this node knows.
func (p *Partition) takes(batch []byte) error {
	if p.queue.settingsPending.Load() {
		return replog.ErrTooFewInSync
	}
	if s := p.queue.limits.Load(); s.MaxDepth == 0 && s.MaxBytes == 0 {
		return nil
	}
	p.settleAhead()
	if p.refuses(batch) && !p.makeRoom() {
		return partition.ErrFull
	}
	return nil
}

// settleAhead proposes the settles that rest, so that a batch behind them finds their room.
func (p *Partition) settleAhead() {
	p.mu.Lock()
	command := p.endRest()
	p.mu.Unlock()
	if command != nil {
		p.settle(command)
	}
}

// First implements replicas.PartitionMachine: a machine has no limits before it has the queue's
// settings.
func (p *Partition) First() []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.machine.Settings() != (partition.Settings{}) {
		return nil
	}
	return partition.AppendConfigure(nil, p.queue.limits.Load())
}

func (p *Partition) refuses(batch []byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.dispatcher != nil && p.mu.machine.Refuses(batch)
}

// Begin starts a batch in the memory of buf, with what the partition takes of a message.
func (p *Partition) Begin(b *partition.Batch, buf []byte, now int64) {
	s := p.queue.limits.Load()
	b.Begin(buf, s, now)
}

// Pump hands out what can be handed out. The broker calls it when PumpScheduler.Wake asked for it,
// and after Settle, Release and Room. more asks to be called again, after others had their turn.
func (p *Partition) Pump(now int64, out DeliverySink) (more bool) {
	p.woken.Store(false)
	p.mu.Lock()
	d := p.mu.dispatcher
	if !p.sure() {
		p.mu.Unlock()
		return false
	}
	if d == nil || p.log == nil {
		lost := p.remotePump(now, out)
		p.mu.Unlock()
		p.set.lost(lost)
		return false
	}
	p.mu.remotes.goOn(p)
	p.mu.out = out
	d.Lag(p.set.clock.Lag())
	more, err := d.Pump(now)
	p.mu.out = nil
	for _, t := range p.mu.lapsed {
		d.Ack(t)
	}
	p.mu.lapsed = p.mu.lapsed[:0]
	letters := p.mu.deadLetters
	p.mu.deadLetters = nil
	wanted := p.mu.read.take()
	if p.mu.used == 0 && !p.mu.read.reading { // it was for dead letters
		p.mu.read.clear(p.set.caches)
	}
	command := p.settles(now)
	p.setAlarm()
	if err != nil {
		if p.mu.failure == nil {
			p.set.log.Error("queue: a message cannot be read, trying on", "queue", p.queue.Name, "partition", p.Number, "error", err)
		}
		p.wakeAt(now + retryPause)
	}
	if err != nil || !p.mu.read.reading {
		p.mu.failure = err
	}
	lost := p.lost()
	p.mu.Unlock()
	p.set.lost(lost)
	if wanted != nil {
		p.set.readers.read(p, wanted)
	}
	if command != nil {
		p.settle(command)
	}
	for _, l := range letters {
		p.set.storeDeadLetter(l)
	}
	return more
}

// lost gives the consumers whose group was deleted. The caller holds the lock.
func (p *Partition) lost() (list []*Consumer) {
	p.mu.gone = p.mu.dispatcher.Gone(p.mu.gone[:0])
	for _, i := range p.mu.gone {
		if s := &p.mu.slots[i]; s.consumer != nil && s.member != nil && s.member.Gone() {
			list = append(list, s.consumer)
		}
	}
	return list
}

// setAlarm sees to it that the partition is woken when something is due. The caller holds the lock.
func (p *Partition) setAlarm() {
	if due, ok := p.mu.dispatcher.NextDue(); ok {
		p.wakeAt(due)
	}
}

// wakeAt has the partition woken at a time at the latest. The caller holds the lock.
func (p *Partition) wakeAt(due int64) {
	if p.mu.alarm == 0 || due < p.mu.alarm {
		p.mu.alarm = due
		p.set.timer.At(due, p)
	}
}

// ring is called by the timer.
func (p *Partition) ring(at int64) {
	p.mu.Lock()
	mine := p.mu.alarm == at
	if mine {
		p.mu.alarm = 0
	}
	p.mu.Unlock()
	if mine {
		p.Wake()
	}
}

// settles gives the next command that settles, if none is under way. The caller holds the lock, and
// proposes it by settle afterwards.
func (p *Partition) settles(now int64) []byte {
	if p.mu.settling {
		return nil
	}
	command := p.mu.again
	p.mu.again = nil
	if command == nil && p.rests(now) {
		p.wakeAt(p.mu.rested)
	} else if command == nil {
		var more bool
		if command, more = p.mu.dispatcher.Proposal(nil, now); command != nil && !more {
			p.mu.told, p.mu.waiting = append(p.mu.told, p.mu.waiting...), p.mu.waiting[:0]
			p.mu.rested = now + settleRest
		}
	}
	p.mu.settling = command != nil
	return command
}

// settleRest is the time from one command of settles to the next, in milliseconds. Each costs every
// replica a sync, whatever it holds. What was settled since comes again if the leader dies.
const settleRest = 20

// rests tells whether settles may wait for others: nobody waits for them, be it for their commit,
// for the room that they make or to hand over. The caller holds the lock.
func (p *Partition) rests(now int64) bool {
	d := p.mu.dispatcher
	return now < p.mu.rested && d.Unproposed() && len(p.mu.waiting) == 0 && !d.Held() && !p.mu.machine.HalfFull()
}

// endRest gives the settles that rest, when messages were stored: more are likely to come, whose
// sync they can share. So they are in the log before whatever is published in answer to an
// acknowledgement. The caller holds the lock.
func (p *Partition) endRest() []byte {
	p.mu.rested = 0
	if d := p.mu.dispatcher; d == nil || p.log == nil || p.mu.again != nil || !d.Unproposed() {
		return nil
	}
	return p.settles(p.set.clock.Now())
}

// flushSettles delivers no more, and proposes what was settled. It tells whether all of that is
// committed.
func (p *Partition) flushSettles() bool {
	p.mu.Lock()
	if p.mu.dispatcher == nil || p.mu.closed || p.log == nil || p.mu.again != nil {
		p.mu.Unlock()
		return true // or it cannot be
	}
	p.mu.dispatcher.Hold(true)
	command := p.settles(p.set.clock.Now())
	done := !p.mu.settling
	p.mu.Unlock()
	if command != nil {
		p.settle(command)
	}
	return done
}

// forgetSettles is for a replica that does not lead: whoever does delivers again what is not
// settled. The caller holds the lock.
func (p *Partition) forgetSettles() {
	p.tenure.Store(0)
	p.mu.dispatcher, p.mu.settling, p.mu.again, p.mu.waiting, p.mu.told = nil, false, nil, nil, nil
}

// settle proposes a command of settles.
func (p *Partition) settle(command []byte) {
	s := &pendingSettle{p, command}
	if err := p.log.Propose(command, true, s); err != nil {
		s.ended(err)
	}
}

// pendingSettle is a command that settles messages and is not committed yet.
type pendingSettle struct {
	p       *Partition
	command []byte
}

// Proposed implements replog.Proposer.
func (s *pendingSettle) Proposed(o replog.Outcome) { s.ended(o.Err) }

// retryPause is the time before a command is proposed again that was refused, in milliseconds.
const retryPause = 100

func (s *pendingSettle) ended(err error) {
	p := s.p
	p.mu.Lock()
	if p.mu.dispatcher == nil {
		p.mu.Unlock()
		return // whoever leads next delivers again what was settled here
	}
	p.mu.settling = false
	if err != nil {
		p.mu.again = s.command
		p.wakeAt(p.set.clock.Now() + retryPause)
		p.mu.Unlock()
		p.set.log.Debug("queue: settles are proposed again", "queue", p.queue.Name, "partition", p.Number, "error", err)
		return
	}
	told := p.mu.told
	p.mu.told = nil
	next := p.settles(p.set.clock.Now()) // what was settled meanwhile
	p.mu.Unlock()
	for _, then := range told {
		then()
	}
	if next != nil {
		p.settle(next)
	}
}

// Settlement is how a consumer ends the delivery of a message.
type Settlement uint8

// The settlements.
const (
	Done     Settlement = iota // it is settled
	Again                      // it is delivered again after the backoff
	Rejected                   // it becomes a dead letter
	Released                   // the consumer went, and had not begun with it: it was no delivery
	// the consumer was lost while it was at it: it is delivered again at once
	Failed
)

// Settle ends a delivery. A token that names nothing any more does nothing. Nothing is delivered
// before Pump.
func (p *Partition) Settle(t partition.LeaseToken, s Settlement, now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t, ok := p.current(t)
	if !ok {
		return
	}
	if p.mu.dispatcher == nil {
		p.remoteSettle(t, s)
		return
	}
	p.settleHere(t, s, now)
}

// SettleAll ends deliveries to a DeliveryHandler that ended alike, and has the partition go on.
// then is called when that is committed, on any goroutine, but not if the leadership ends before;
// nil: nobody waits for it.
func (p *Partition) SettleAll(list []partition.LeaseToken, s Settlement, now int64, then func()) {
	p.mu.Lock()
	if then != nil {
		p.mu.waiting = append(p.mu.waiting, then)
	}
	for _, t := range list {
		if t, ok := p.current(t); ok && p.mu.dispatcher != nil {
			p.settleHere(t, s, now)
		}
	}
	p.mu.Unlock()
	p.Wake()
}

// settleHere ends a delivery while this replica leads. The caller holds the lock.
func (p *Partition) settleHere(t partition.LeaseToken, s Settlement, now int64) {
	d := p.mu.dispatcher
	switch s {
	case Done:
		d.Ack(t)
	case Again:
		d.Nack(t, now)
	case Rejected:
		d.Reject(t)
	case Released:
		d.Release(t)
	case Failed:
		d.Fail(t)
	}
}

// partitionDispatchSink is the partition as its dispatcher sees it, under the lock, within Pump.
type partitionDispatchSink Partition

// Deliver implements partition.DispatchSink.
func (s *partitionDispatchSink) Deliver(d *partition.Delivery) partition.OfferResult {
	p := (*Partition)(s)
	c, raw := p.mu.slots[d.Member].consumer, d.Token
	if g, ok := c.Owner.(*remoteConsumer); ok {
		return g.deliver(p, d)
	}
	d.Token = p.stamp(raw)
	if h, ok := c.Owner.(DeliveryHandler); ok {
		return h.Deliver(p, d)
	}
	v := p.mu.out.Deliver(p, c, d)
	if v == Lapsed {
		p.mu.lapsed = append(p.mu.lapsed, raw)
		return partition.Leased
	}
	return v
}

// Overdue implements partition.DispatchSink.
func (s *partitionDispatchSink) Overdue(o *partition.ExpiringLease, now int64) (until int64, begun bool) {
	p := (*Partition)(s)
	c := p.mu.slots[o.Member].consumer
	if g, ok := c.Owner.(*remoteConsumer); ok {
		return g.overdue(p, o, now)
	}
	if _, ok := c.Owner.(DeliveryHandler); ok {
		return now + o.Lease, false
	}
	o.Token = p.stamp(o.Token)
	return p.mu.out.Overdue(p, c, o, now)
}

// DeadLetter implements partition.DispatchSink.
func (s *partitionDispatchSink) DeadLetter(l *partition.DeadLetter) {
	p := (*Partition)(s)
	p.mu.deadLetters = append(p.mu.deadLetters, newDeadLetter(p, l))
}
