package queues

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// Partition is one partition of a queue on this node. It holds the state machine that the
// replicated log drives and, while this replica is the leader, dispatches messages to consumers.
// Its methods are safe for concurrent use unless documented otherwise.
type Partition struct {
	set   *Set
	queue *Queue
	// Number is the index of the partition within its queue. Serial is unique among all partitions
	// on this node.
	Number int
	Serial int
	group  uint64
	ready  chan struct{}          // closed when the first leader is known
	log    replicas.ReplicatedLog // set by setLog before the partition is shared

	woken  atomic.Bool   // Wake was called and Pump has not run since
	tenure atomic.Uint64 // identifies this node's period as leader (see Tenure); written under mu

	letterBytes atomic.Int64 // see hasLetterRoom
	// hasRefusedLetter is true if the last dead letter for this partition was rejected because disk
	// space is low. A node without a replica has no other way to detect that condition.
	hasRefusedLetter atomic.Bool

	recentStatus recentStatus
	hasMoved     atomic.Bool // see NoteMovedMessages
	admission    admission
	share        partitionShare
	lostBirths   lostBirths

	mu struct {
		sync.Mutex
		machine    *partition.Machine
		dispatcher *partition.Dispatcher // nil unless this replica is the leader
		leads      replog.Leadership
		began      bool // the ready channel has been closed
		closed     bool // the queue was deleted
		// inherited holds the consumer groups that PrepareEmptyRestart found on other nodes.
		inherited []catalog.ConsumerGroup
		// awaitingQueue holds dead letters while the dead-letter queue is being created. It is
		// non-nil during that time.
		awaitingQueue []*deadLetter
		// settledBefore is the lowest result of Machine.SettledBytes since the last signal of
		// Set.Wasteful.
		settledBefore uint64
		// droppedLetters counts the dead letters that this node has dropped since it started.
		droppedLetters uint64
		unwantedSince  int64 // node time; see dropUnwanted
		slots          []consumerSlot
		free           []int // indexes of the unused entries in slots
		used           int   // number of attached consumers
		transient      transientMessages
		flow           deliveryFlow
		spread         spreadState
		tail           tailCache
		received       receivedBatches // while another node is the leader
		read           readCache

		// settling is true while a command that records settlements is proposed but not committed.
		// At most one such command is in flight.
		settling          bool
		nextSettleAt      int64    // node time when the next settle command is due
		retrySettle       []byte   // failed settle command to propose again
		waiting           []func() // callbacks for settlements that are not proposed yet
		inFlightCallbacks []func() // callbacks to run when the in-flight command commits
		alarm             int64    // node time of the next timer wakeup; 0 if none
		// epoch is incremented to invalidate earlier lease tokens; see epochBits.
		epoch   uint64
		remote  remoteLeader    // used while another node is the leader
		remotes remoteConsumers // consumers on other nodes, while this node is the leader
		// confirmedPauses is the number of process pauses that the node had detected when it last
		// confirmed the partition's leader. See leaderConfirmed.
		confirmedPauses uint64
		confirming      bool // confirmLeader is running

		// The following fields are used only during Pump.
		out         DeliverySink
		lapsed      []partition.LeaseToken
		deadLetters []*deadLetter

		// predicted describes the messages of log entries for which the method Succeeds has
		// returned true, and that may not have been applied yet. It holds the number of these
		// messages, their total size, and the index of the last such entry.
		predicted struct{ index, messages, bytes uint64 }
		failure   error // last read error that was logged
		gone      []uint64
	}
}

// consumerSlot is a consumer's entry in a partition. The dispatcher identifies the consumer by the
// index of the slot.
type consumerSlot struct {
	consumer *Consumer // nil if the slot is free
	member   *partition.GroupMember
	leaving  bool // the consumer may still settle its messages but receives no new ones
	remote   remoteFlowControl
}

func newPartition(d *Set, q *Queue, number int, group uint64) *Partition {
	p := &Partition{set: d, queue: q, Number: number, Serial: int(d.serials.Add(1)), group: group, ready: make(chan struct{})}
	p.mu.machine = partition.New()
	p.setRoom(0, partition.Unlimited)
	return p
}

// setLog attaches the opened log to the partition. The log may already be applying entries.
func (p *Partition) setLog(log replicas.ReplicatedLog) {
	p.mu.Lock()
	p.log = log
	p.mu.Unlock()
	p.Wake()
}

// Queue returns the queue that the partition belongs to.
func (p *Partition) Queue() *Queue { return p.queue }

// Wake schedules a call to Pump, unless one is already scheduled.
func (p *Partition) Wake() {
	if !p.woken.Swap(true) {
		p.set.runner.Wake(p)
	}
}

// Apply implements replog.StateMachine.
func (p *Partition) Apply(entries []replog.Entry) error {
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
				if errors.Is(r.Err, partition.ErrUnknown) {
					p.mu.Unlock()
					return fmt.Errorf("queue %s, partition %d, entry %d: %w", p.queue.Name, p.Number, e.Index, feature.Unsupported(feature.Base, r.Err))
				}
				// Store a pointer to a copy of r. Taking the address of r itself would make it
				// escape to the heap for every command.
				c.Result.Detail = new(r)
			}
			if _, end := m.Offsets(); end != had {
				if p.mu.dispatcher != nil && p.set.peers != nil && p.queue.IsBacklog() {
					p.noteLoad(end-had, len(c.Data))
				}
				had = end
				// Cache only on a leader that has consumers.
				if p.mu.used > 0 && p.mu.dispatcher != nil {
					p.mu.tail.add(p.set.caches, e.Index, n, c.Data)
				}
			}
		}
	}
	p.set.clock.NotBefore(m.Time())
	p.mu.tail.evictBefore(p.set.caches, m.Floor())
	p.mu.received.evictBefore(p.set.caches, m.Floor())
	p.reportLosses()
	p.setRoom(m.Applied(), m.Room())
	p.updateFootprint()
	if p.mu.dispatcher != nil && m.SettledBytes() >= max(p.mu.settledBefore+urgentSettledBytes, m.PendingBytes()) {
		p.mu.settledBefore = m.SettledBytes()
		p.set.signalWasteful()
	}
	p.mu.settledBefore = min(p.mu.settledBefore, m.SettledBytes())
	wake := p.mu.dispatcher != nil && p.mu.used > 0
	if d := p.mu.dispatcher; d != nil && !wake && (p.mu.alarm == 0 && m.Settings().MaxAge > 0 || d.NeedsSweep()) {
		p.setAlarm() // set a timer so that messages expire even without consumers
	}
	var settles []byte
	if had != before {
		settles = p.takeDeferredSettles()
	}
	p.mu.Unlock()
	if settles != nil {
		p.proposeSettle(settles)
	}
	if wake {
		p.Wake()
	}
	return nil
}

// Succeeds implements replog.SuccessPredictor.
func (p *Partition) Succeeds(e *replog.Entry) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := &p.mu.predicted
	if p.mu.machine.Applied() >= t.index {
		t.messages, t.bytes = 0, 0
	}
	for i := range e.Commands {
		messages, bytes, ok := p.mu.machine.Succeeds(e.Commands[i].Data, t.messages, t.bytes)
		if !ok {
			return false
		}
		t.index = e.Index
		t.messages = t.messages + messages
		t.bytes = t.bytes + bytes
	}
	return true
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
	err := p.mu.machine.Restore(index, data)
	p.set.clock.NotBefore(p.mu.machine.Time())
	p.setRoom(index, p.mu.machine.Room())
	p.updateFootprint()
	if errors.Is(err, partition.ErrNewerSnapshot) {
		return feature.Unsupported(feature.Base, err)
	}
	return err
}

// Floor implements replog.StateMachine.
func (p *Partition) Floor() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Floor()
}

// Lead implements replog.StateMachine.
func (p *Partition) Lead(l replog.Leadership) {
	p.resetRoomAfterRepair(replog.CountRepairs(l.Term))
	p.mu.Lock()
	p.mu.leads = l
	var lost []*Consumer
	switch {
	case !l.Mine:
		if p.mu.dispatcher != nil {
			p.mu.epoch++
			p.mu.tail.clear(p.set.caches)
		}
		p.clearLeaderState()
		for i := range p.mu.slots {
			p.mu.slots[i].member = nil
		}
		// Drop the consumers on other nodes, unless this node is about to become the leader.
		if !p.set.isLocalLeader(&l) {
			p.dropRemotes()
		}
		p.handleLeaderChange(&l)
	case p.mu.dispatcher == nil && !p.mu.closed:
		p.handleLeaderChange(&l)
		p.mu.dispatcher = partition.NewDispatcher(p.mu.machine, (*partitionBatchSource)(p), (*partitionDispatchSink)(p))
		p.mu.dispatcher.LimitDeadLetters(p.hasLetterRoom)
		p.tenure.Store(p.mu.epoch + 1)
		if has := p.mu.machine.Settings(); p.set.peers != nil && has != (partition.Settings{}) && has != p.wantedSettings() {
			p.queue.isOutdated.Store(true)
			wake.Signal(p.set.outdated)
		}
		for i := range p.mu.slots {
			if !p.mu.slots[i].leaving && !p.join(i) {
				lost = append(lost, p.mu.slots[i].consumer)
			}
		}
	}
	led := l.Mine || p.set.isRemoteLeader(&l)
	first := led && !p.mu.began
	p.mu.began = p.mu.began || led
	p.mu.Unlock()
	if first {
		close(p.ready)
	}
	if l.Mine {
		p.Wake()
	}
	p.set.notifyLost(lost)
}

// join adds the consumer in slot i to its consumer group or, if it is already a member, resumes
// delivery with its current window. It returns false if the group does not exist or has a different
// filter. The caller must hold p.mu.
func (p *Partition) join(i int) (ok bool) {
	s := &p.mu.slots[i]
	if s.leaving {
		p.returnHeldMessages(i)
	}
	s.leaving = false // also without a leader, so that the consumer registers with the next one
	d := p.mu.dispatcher
	if s.consumer == nil || d == nil {
		p.remoteJoin(i)
		return true
	}
	if info, ok := p.mu.machine.Group(s.consumer.Group); !ok || !hasFilter(&info, s.consumer.filter) {
		return false
	}
	if s.member != nil && !s.member.Removed() {
		d.Resize(s.member, s.consumer.Window())
		d.Unblock(s.member)
	} else {
		var err error
		if s.member, err = d.Join(s.consumer.Group, uint64(i), s.consumer.Window()); err != nil {
			return false
		}
		s.member.Name = s.consumer.Name
	}
	d.SetSince(s.member, s.consumer.Since())
	d.SetSuspended(s.member, s.consumer.Window() == 0) // see remoteDetach
	return true
}

// resizeWindows updates the windows of the attached consumers after the queue's settings have
// changed.
func (p *Partition) resizeWindows() {
	p.mu.Lock()
	for i := range p.mu.slots {
		p.applyWindow(i)
	}
	p.mu.Unlock()
	p.Wake()
}

// applyWindow passes the window of the consumer in slot i to the leader. The caller must hold p.mu.
func (p *Partition) applyWindow(i int) {
	switch s, d := &p.mu.slots[i], p.mu.dispatcher; {
	case s.leaving:
	case d == nil:
		p.remoteJoin(i)
	case s.member != nil && !s.isRemote():
		d.Resize(s.member, s.consumer.Window())
		d.Unblock(s.member)
	}
}

// close shuts down the partition on this node after its queue was deleted, and returns the
// consumers that were attached. Their messages can no longer be settled. The log may keep applying
// entries until the log itself is removed.
func (p *Partition) close() (lost []*Consumer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.dispatcher != nil && p.queue.IsBacklog() {
		p.reportDeletedBacklog()
	} else {
		p.reportDrop(drop.Event{Reason: drop.QueuePurged, Detail: "the queue was deleted"}, p.mu.machine.Pending())
	}
	p.mu.closed = true
	p.updateFootprint()
	p.clearLeaderState()
	p.dropRemotes() // the remote consumers' own nodes notice the deletion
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

// dropCaches frees the caches once the partition has no consumers. The caller must hold p.mu.
func (p *Partition) dropCaches() {
	p.mu.tail.clear(p.set.caches)
	p.mu.received.clear(p.set.caches)
	p.mu.read.clear(p.set.caches)
	p.set.caches.leave(p)
}

// Propose proposes a batch to the log. If the queue would reject every message in the batch, it
// writes nothing and returns partition.ErrFull.
func (p *Partition) Propose(batch []byte, to replog.Proposer) error {
	if err := p.checkBatch(batch); err != nil {
		return err
	}
	return p.log.Propose(batch, false, to)
}

// Admit implements replicas.PartitionMachine. Essential commands are the ones that are accepted
// even on a full disk. Admit rejects an essential command only if it would delete a consumer group
// that has members, or change their filter. Only the first partition checks a change of the filter.
func (p *Partition) Admit(command []byte, essential bool) error {
	if !essential {
		return p.checkBatch(command)
	}
	if partition.IsBatch(command) { // a batch that is exempt from the limits; see ProposeAdmitted
		return nil
	}
	if g, ok := partition.ParseSetGroup(command); ok && p.Number == 0 && p.hasOtherMembers(&g) {
		return partition.ErrFilter
	}
	for _, g := range p.groups() {
		if bytes.Equal(command, partition.AppendDeleteGroup(nil, g.Name)) && p.memberCount(g.Name) > 0 {
			return partition.ErrGroupInUse
		}
	}
	return nil
}

// checkBatch returns an error if the local state shows that the queue would reject the whole batch.
func (p *Partition) checkBatch(batch []byte) error {
	if p.queue.settingsPending.Load() {
		return replog.ErrTooFewInSync
	}
	if p.rejectsForShare(batch) {
		return partition.ErrFull
	}
	if s := p.queue.limits.Load(); s.MaxDepth == 0 && s.MaxBytes == 0 {
		return nil
	}
	p.settleAhead()
	if p.rejectsBatch(batch) && !p.makeRoom() {
		return partition.ErrFull
	}
	return nil
}

// settleAhead immediately proposes the settlements that are waiting to be batched (see
// canDeferSettles). A batch of messages that is proposed next can then use the capacity that the
// settlements free.
func (p *Partition) settleAhead() {
	p.mu.Lock()
	command := p.takeDeferredSettles()
	p.mu.Unlock()
	if command != nil {
		p.proposeSettle(command)
	}
}

func (p *Partition) rejectsBatch(batch []byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.dispatcher != nil && p.mu.machine.RejectsAll(batch)
}

// Begin initializes b as an empty batch that uses buf as its buffer and applies the partition's
// message limits.
func (p *Partition) Begin(b *partition.Batch, buf []byte, now int64) {
	s := p.queue.limits.Load()
	b.Begin(buf, s, now)
}

// Pump passes the messages that are ready for delivery to the given DeliverySink. The broker calls
// Pump after PumpScheduler.Wake, after settling messages, and after calling Consumer.NotifyRoom.
// Pump returns true if work remains. The caller should then serve other partitions and call Pump
// again.
func (p *Partition) Pump(now int64, out DeliverySink) (more bool) {
	p.woken.Store(false)
	p.mu.Lock()
	d := p.mu.dispatcher
	if !p.leaderConfirmed() {
		p.mu.Unlock()
		return false
	}
	if d == nil || p.log == nil {
		lost := p.remotePump(now, out)
		p.pumpTransient(now, out)
		p.mu.Unlock()
		p.set.notifyLost(lost)
		return false
	}
	p.mu.remotes.resumeStalled(p)
	p.awaitOlderLayouts()
	p.mu.out = out
	d.SetLag(p.set.clock.Lag())
	more, err := d.Pump(now)
	p.mu.out = nil
	p.sampleFlow(now)
	p.pumpTransient(now, out)
	for _, t := range p.mu.lapsed {
		d.Ack(t)
	}
	p.mu.lapsed = p.mu.lapsed[:0]
	letters := p.mu.deadLetters
	p.mu.deadLetters = nil
	wanted := p.mu.read.beginRead()
	// A partition without consumers uses the read cache only to copy messages to the dead-letter
	// queue. Free the cache unless a read is in progress.
	if p.mu.used == 0 && !p.mu.read.reading {
		p.mu.read.clear(p.set.caches)
	}
	command := p.nextSettleCommand(now)
	if command == nil {
		d.PostponeTrim(now)
	}
	p.setAlarm()
	if err != nil {
		if p.mu.failure == nil {
			p.set.log.Error("failed to read a queued message, retrying", "queue", p.queue.Name, "partition", p.Number, "error", err)
		}
		p.wakeAt(now + retryPause)
	}
	if err != nil || !p.mu.read.reading {
		p.mu.failure = err
	}
	lost := p.lostConsumers()
	p.mu.Unlock()
	p.set.notifyLost(lost)
	if wanted != nil {
		p.set.readers.read(p, wanted)
	}
	if command != nil {
		p.proposeSettle(command)
	}
	for _, l := range letters {
		p.set.storeDeadLetter(l)
	}
	return more
}

// lostConsumers returns the consumers whose group was deleted or has a new filter. The caller must
// hold p.mu.
func (p *Partition) lostConsumers() (list []*Consumer) {
	p.mu.gone = p.mu.dispatcher.DrainRemovedMembers(p.mu.gone[:0])
	for _, i := range p.mu.gone {
		if s := &p.mu.slots[i]; s.consumer != nil && s.member != nil && s.member.Removed() {
			list = append(list, s.consumer)
		}
	}
	return list
}

// setAlarm schedules a wakeup for the dispatcher's next deadline. The caller must hold p.mu.
func (p *Partition) setAlarm() {
	if due, ok := p.mu.dispatcher.NextDue(); ok {
		p.wakeAt(due)
	}
}

// wakeAt ensures that the partition is woken no later than the node time due. The caller must hold
// p.mu.
func (p *Partition) wakeAt(due int64) {
	if p.mu.alarm == 0 || due < p.mu.alarm {
		p.mu.alarm = due
		p.set.timer.At(due, p)
	}
}

// handleTimer is called when a timer fires, with the time for which that timer was set. It wakes
// the partition, unless the wakeup has since been rescheduled to another time.
func (p *Partition) handleTimer(at int64) {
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

// nextSettleCommand returns the next settle command, or nil if one is in flight or none is due. The
// caller must hold p.mu, and must pass the command to proposeSettle after unlocking.
func (p *Partition) nextSettleCommand(now int64) []byte {
	if p.mu.settling {
		return nil
	}
	command := p.mu.retrySettle
	p.mu.retrySettle = nil
	if command == nil && p.canDeferSettles(now) {
		p.wakeAt(p.mu.nextSettleAt)
	} else if command == nil {
		var more bool
		command, more = p.mu.dispatcher.Proposal(nil, now)
		if command == nil && len(p.mu.waiting) > 0 {
			command = partition.EmptySettle(now)
		}
		if command != nil && !more {
			p.mu.inFlightCallbacks, p.mu.waiting = append(p.mu.inFlightCallbacks, p.mu.waiting...), p.mu.waiting[:0]
			p.mu.nextSettleAt = now + settleInterval
		}
	}
	p.mu.settling = command != nil
	return command
}

// settleInterval is the time between settle commands, in milliseconds. Each command costs every
// replica a sync regardless of its size, so settlements are batched. If the leader fails, the
// messages settled since the last command are redelivered.
const settleInterval = 20

// canDeferSettles reports whether pending settlements may wait to form a larger batch. It returns
// false if the next settle command is due, a callback is waiting for the commit, the queue is half
// full, or leadership is being transferred. The caller must hold p.mu.
func (p *Partition) canDeferSettles(now int64) bool {
	d := p.mu.dispatcher
	return now < p.mu.nextSettleAt && d.Unproposed() && len(p.mu.waiting) == 0 && !d.Held() && !p.mu.machine.HalfFull()
}

// takeDeferredSettles returns a command with the deferred settlements, or nil if there is none to
// propose. The caller must hold p.mu.
//
// Apply calls takeDeferredSettles after storing messages. That is a good time to propose the
// settlements, for two reasons. More messages are likely to follow, and the command can share a
// disk sync with them. The command also enters the log before any message that a publisher sends
// after it receives the acknowledgement for the stored messages.
func (p *Partition) takeDeferredSettles() []byte {
	p.mu.nextSettleAt = 0
	if d := p.mu.dispatcher; d == nil || p.log == nil || p.mu.retrySettle != nil || !d.Unproposed() {
		return nil
	}
	return p.nextSettleCommand(p.set.clock.Now())
}

// flushSettles stops delivery and proposes all pending settlements. It returns false while a settle
// command is in flight, in which case the caller should call it again later.
func (p *Partition) flushSettles() bool {
	p.mu.Lock()
	if p.mu.dispatcher == nil || p.mu.closed || p.log == nil || p.mu.retrySettle != nil {
		p.mu.Unlock()
		return true // the settlements cannot be committed, so do not wait
	}
	p.mu.dispatcher.Hold(true)
	command := p.nextSettleCommand(p.set.clock.Now())
	done := !p.mu.settling
	p.mu.Unlock()
	if command != nil {
		p.proposeSettle(command)
	}
	return done
}

// clearLeaderState discards the dispatcher and the uncommitted settlements when this replica is not
// the leader. The next leader redelivers the unsettled messages. The caller must hold p.mu.
func (p *Partition) clearLeaderState() {
	p.tenure.Store(0)
	p.mu.dispatcher = nil
	p.mu.settling = false
	p.mu.retrySettle = nil
	p.mu.waiting = nil
	p.mu.inFlightCallbacks = nil
}

// proposeSettle proposes a settle command. The caller must not hold p.mu.
func (p *Partition) proposeSettle(command []byte) {
	p.mu.Lock()
	s := &pendingSettle{p, command, len(p.mu.inFlightCallbacks) > 0}
	p.mu.Unlock()
	if err := p.log.Propose(command, true, s); err != nil {
		s.complete(err)
	}
}

// pendingSettle is a command that settles messages and is not committed yet.
type pendingSettle struct {
	p       *Partition
	command []byte
	awaited bool // callbacks are waiting until the command is on disk
}

// MayDeferSync implements replog.DeferringProposer. The disk sync may be deferred unless a callback
// is waiting for it, because a settlement that is lost in a crash only causes a redelivery. The
// sync is not deferred for a failed delivery: if that record were lost, the message would get an
// extra attempt without a backoff.
func (s *pendingSettle) MayDeferSync() bool { return !s.awaited && !partition.HasFailures(s.command) }

// Proposed implements replog.Proposer.
func (s *pendingSettle) Proposed(o replog.Outcome) { s.complete(o.Err) }

// retryPause is the delay before a failed proposal, read or send is retried, in milliseconds.
const retryPause = 100

func (s *pendingSettle) complete(err error) {
	p := s.p
	p.mu.Lock()
	if p.mu.dispatcher == nil {
		p.mu.Unlock()
		return // the next leader redelivers the messages whose settlement was not committed
	}
	p.mu.settling = false
	if err != nil {
		p.mu.retrySettle = s.command
		p.wakeAt(p.set.clock.Now() + retryPause)
		p.mu.Unlock()
		p.set.log.Debug("failed to commit queue acknowledgements, retrying", "queue", p.queue.Name, "partition", p.Number, "error", err)
		return
	}
	callbacks := p.mu.inFlightCallbacks
	p.mu.inFlightCallbacks = nil
	next := p.nextSettleCommand(p.set.clock.Now()) // settlements that arrived in the meantime
	p.mu.Unlock()
	for _, done := range callbacks {
		done()
	}
	if next != nil {
		p.proposeSettle(next)
	}
}

// partitionDispatchSink adapts a Partition to partition.DispatchSink. The dispatcher calls it
// during Pump, with the partition's lock held.
type partitionDispatchSink Partition

// Deliver implements partition.DispatchSink.
func (s *partitionDispatchSink) Deliver(d *partition.Delivery) partition.OfferResult {
	p := (*Partition)(s)
	c, raw := p.mu.slots[d.Member].consumer, d.Token
	if g, ok := c.Owner.(*remoteConsumer); ok {
		return g.deliver(p, d)
	}
	d.Token = p.stampToken(raw)
	if h, ok := c.Owner.(DeliveryHandler); ok {
		return h.Deliver(p, d)
	}
	v := p.mu.out.Deliver(p, c, d)
	if v == MessageExpired {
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
	o.Token = p.stampToken(o.Token)
	return p.mu.out.Overdue(p, c, o, now)
}

// DeadLetter implements partition.DispatchSink.
func (s *partitionDispatchSink) DeadLetter(l *partition.DeadLetter) {
	p := (*Partition)(s)
	letter := newDeadLetter(p, l)
	p.addLetterBytes(letter.size())
	p.mu.deadLetters = append(p.mu.deadLetters, letter)
}
