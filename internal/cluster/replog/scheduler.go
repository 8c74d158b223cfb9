package replog

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// Scheduling.
//
// A group is idle, queued or running. Adding input to an idle group puts it in the run queue. A
// worker pops the group and runs one turn with all its pending input, then requeues it at the back
// if more input has arrived. So only one worker runs a group at a time, busy groups are served
// round-robin, and idle groups are not in any list.
//
// Raft's cost per entry is independent of the entry's size, so fewer and larger entries save CPU
// time. While many groups are waiting for a worker, a group with an entry in flight batches new
// proposals until that entry completes. Busy groups then put several commands in each entry instead
// of one.

// groupRunState is a group's scheduling state. It is guarded by Group.mu.
type groupRunState byte

const (
	idle groupRunState = iota
	queued
	running
	runningAgain // running, and more input arrived during the turn
	opened       // not scheduled until Host.Begin
)

// runQueue is a queue of groups that have input.
type runQueue struct {
	sync.Mutex
	filled sync.Cond
	ring   []*Group
	head   int
	n      int
	length atomic.Int32 // copy of n that can be read without the mutex
	closed bool

	probe        fairshare.Probe
	aheadOfProbe int // groups that workers must take before the probe finishes
}

// batchingQueueLength is the run queue length at which groups start to hold proposals back for
// batching.
const batchingQueueLength = 16

func (q *runQueue) init() {
	q.filled.L = &q.Mutex
	q.ring = make([]*Group, 64)
}

func (q *runQueue) push(g *Group) {
	q.Lock()
	if q.n == len(q.ring) {
		grown := make([]*Group, 2*len(q.ring))
		k := copy(grown, q.ring[q.head:])
		copy(grown[k:], q.ring[:q.head])
		q.ring, q.head = grown, 0
	}
	q.ring[(q.head+q.n)%len(q.ring)] = g
	q.n++
	q.length.Store(int32(q.n))
	q.Unlock()
	q.filled.Signal() // may wake a thread, which takes much longer than the work under the lock
}

// pop removes and returns the first group. If wait is true, it blocks until a group is available or
// the queue is closed. It returns nil if there is no group.
func (q *runQueue) pop(wait bool) *Group {
	q.Lock()
	defer q.Unlock()
	for q.n == 0 {
		if q.closed || !wait {
			return nil
		}
		q.filled.Wait()
	}
	g := q.ring[q.head]
	q.ring[q.head] = nil
	q.head = (q.head + 1) % len(q.ring)
	q.n--
	if q.aheadOfProbe > 0 {
		q.setAheadOfProbe(q.aheadOfProbe - 1)
	}
	q.length.Store(int32(q.n))
	return g
}

// setAheadOfProbe must be called with the mutex held.
func (q *runQueue) setAheadOfProbe(groups int) {
	q.aheadOfProbe = groups
	if groups == 0 {
		q.probe.Finish()
	}
}

// Lag returns how long groups have recently waited for a worker. Each call starts a measurement for
// the next one. It is safe for concurrent use.
func (h *Host) Lag() time.Duration {
	q := &h.queue
	return q.probe.Lag(func() {
		q.Lock()
		defer q.Unlock()
		q.setAheadOfProbe(q.n)
	})
}

func (q *runQueue) close() {
	q.Lock()
	defer q.Unlock()
	q.closed = true
	q.filled.Broadcast()
}

// wake schedules a turn for the group. It must be called with g.mu held.
func (g *Group) wake() {
	switch g.mu.run {
	case idle:
		g.mu.run = queued
		g.host.queue.push(g)
	case running:
		g.mu.run = runningAgain
	}
}

// wakeIfNeeded schedules an idle group, unless it is paced and its input can wait (see pace.go). A
// running group checks its input at the end of its turn. It must be called with g.mu held.
func (g *Group) wakeIfNeeded() {
	if g.mu.run == idle && (!g.pace.on && !g.awaitsPacedSync() || g.needsTurn()) {
		g.wake()
	}
}

// work is the main loop of a worker goroutine. It runs until Close.
func (h *Host) work() {
	for {
		g := h.queue.pop(true)
		if g == nil {
			return
		}
		h.runTurn(g)
	}
}

// Run processes all pending work of a Manual host on the calling goroutine. It reports whether any
// group ran.
func (h *Host) Run() (any bool) {
	for {
		g := h.queue.pop(false)
		if g == nil && len(h.jobs) > 0 {
			jobs := h.jobs
			h.jobs = nil
			for _, f := range jobs {
				f()
			}
			continue
		}
		if g == nil {
			return any
		}
		h.runTurn(g)
		any = true
	}
}

func (h *Host) runTurn(g *Group) {
	g.mu.Lock()
	defer g.mu.Unlock()
	again := g.takeTurn()
	// If a paced group needs another turn, run it now instead of requeuing the group. The group
	// then proposes its batched commands while its state is still in the CPU cache.
	if again && g.pace.on {
		again = g.takeTurn()
	}
	g.mu.run = idle
	if again {
		g.wake()
	}
}

// takeTurn runs one turn and reports whether another is needed. It must be called with g.mu held,
// and releases the lock during the turn.
func (g *Group) takeTurn() (again bool) {
	g.mu.run = running
	in := g.takeInput()
	g.mu.ran = g.mu.ran || len(in.frames)+len(in.written) > 0
	g.mu.Unlock()
	g.turn(&in)
	g.releaseAdmitted()
	g.mu.Lock()
	g.recycleInbox(&in)
	return g.mu.run == runningAgain || g.needsTurn()
}

// tick delivers ticks to active groups until Close. It sleeps while no group is active, so that an
// idle node does not wake 50 times a second.
func (h *Host) tick() {
	t := time.NewTicker(h.opt.Tick)
	defer t.Stop()
	for {
		began := time.Now()
		select {
		case <-h.stop:
			return
		case <-t.C:
		}
		h.noteTickAfter(time.Since(began))
		if h.advance() > 0 {
			continue
		}
		t.Stop()
		if h.opt.Transport != nil {
			t.Reset(quorumCheckTicks * h.opt.Tick)
		}
		select {
		case <-h.stop:
			return
		case <-h.active.some:
		case <-t.C:
			h.checkQuorum()
		}
		t.Reset(h.opt.Tick)
	}
}

// noteTickAfter records how long the host has waited for a tick. A tick that is a whole interval
// late shows that the process had no CPU.
func (h *Host) noteTickAfter(waited time.Duration) {
	if waited >= 2*h.opt.Tick {
		h.starved.Add(int64(waited - h.opt.Tick))
	}
}

// StarvedTime returns about how long this process has waited for a CPU while groups had work. A
// write that spans such a wait says nothing about the disk.
func (h *Host) StarvedTime() time.Duration { return time.Duration(h.starved.Load()) }

// Every quorumCheckTicks ticks, the host runs a round of checks in which some of the idle leaders
// confirm that they still have a quorum. It takes quorumCheckRounds rounds to cover all leaders. A
// host with very many groups uses more rounds and checks about quorumCheckGroups groups in each, so
// that the checks do not keep the host busy.
//
// Network partitions are normally reported through NodeDown. These checks catch the cases that
// failure detection misses.
const (
	quorumCheckTicks  = 64
	quorumCheckRounds = 4
	quorumCheckGroups = 128
)

func (h *Host) checkQuorum() {
	h.active.Lock()
	h.active.ticks = 0
	h.active.round++
	round := h.active.round
	h.active.Unlock()
	groups := h.Groups()
	rounds := uint64(max(quorumCheckRounds, len(groups)/quorumCheckGroups))
	for _, g := range groups {
		if g.id%rounds == round%rounds && g.Leadership().Mine {
			g.control(g.checkQuorum)
		}
	}
}

// Advance delivers one tick to the groups that have pending work. A group that is waiting for a
// worker keeps at most one pending tick. If ticks accumulated, the waiting time would count toward
// Raft's timeouts, and leaders would be deposed on a busy node.
func (h *Host) Advance() { h.advance() }

// now returns the time since the host was created. A Manual host derives it from the tick count.
func (h *Host) now() time.Duration {
	if !h.opt.Manual {
		return time.Since(h.began)
	}
	h.active.Lock()
	defer h.active.Unlock()
	return time.Duration(h.active.total) * h.opt.Tick
}

// advance implements Advance and returns the number of active groups.
func (h *Host) advance() int {
	h.active.Lock()
	h.active.ticks++
	h.active.total++
	var every, paced []*Group
	for g, phase := range h.active.groups {
		switch phase {
		case everyTick:
			every = append(every, g)
		case h.active.total % paceTicks:
			paced = append(paced, g)
		}
	}
	active := len(h.active.groups)
	h.busyGroups.Store(int64(active))
	checkQuorum := h.active.ticks >= quorumCheckTicks && h.opt.Transport != nil
	h.active.Unlock()
	if checkQuorum {
		h.checkQuorum()
	}
	tickAll(every, false)
	tickAll(paced, true)
	return active
}

// tickAll delivers a tick to each group. A paced group that has processed entries since its last
// tick is not woken, because it will probably run soon and can handle the tick then.
func tickAll(gs []*Group, paced bool) {
	sortGroups(gs)
	for _, g := range gs {
		g.mu.Lock()
		if !paced || !g.mu.ran || g.mu.in.ticked {
			g.wake()
		}
		g.mu.in.ticked, g.mu.ran = true, false
		g.wakeIfNeeded() // the group may have just stopped being paced
		g.mu.Unlock()
	}
}

// everyTick is the value in Host.active.groups for a group that receives every tick, because it is
// not paced.
const everyTick = -1

// activate adds g to the set of groups that receive ticks. If g is paced, it receives only one tick
// in every paceTicks. activate is called by the worker that is running g.
func (h *Host) activate(g *Group) {
	phase := int64(everyTick)
	if g.pace.on {
		phase = int64(g.id % paceTicks)
	}
	h.active.Lock()
	defer h.active.Unlock()
	h.active.groups[g] = phase
	wake.Signal(h.active.some)
}

func (h *Host) deactivate(g *Group) {
	h.active.Lock()
	defer h.active.Unlock()
	delete(h.active.groups, g)
}
