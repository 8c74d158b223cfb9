package replog

import (
	"sync"
	"sync/atomic"
	"time"
)

// The scheduler.
//
// A group is idle, queued or running. Whoever gives it input puts it into the
// run queue if it is idle; a worker takes it, runs one turn with all the input
// there is, and puts it back at the end if more came meanwhile. So a group is
// run by one worker at a time, busy groups take turns, and idle ones are in no
// list at all.
//
// An entry costs raft the same however much it holds. So while many groups wait
// for a worker, one that has an entry on its way gathers what is proposed until
// that has its outcome: a thousand busy groups then make entries of several
// commands, where each would have had its own.

// groupRunState of a group; guarded by Group.mu.
type groupRunState byte

const (
	idle groupRunState = iota
	queued
	running
	runningAgain // input came while it ran
	opened       // no worker has it before Host.Begin
)

// runQueue is a queue of groups that have input.
type runQueue struct {
	sync.Mutex
	filled sync.Cond
	ring   []*Group
	head   int
	n      int
	length atomic.Int32 // n, for who does not hold the mutex
	closed bool
}

// crowd is how many groups wait for a worker when it is worth while to gather.
const crowd = 16

func (q *runQueue) init() {
	q.filled.L = &q.Mutex
	q.ring = make([]*Group, 64)
}

func (q *runQueue) push(g *Group) {
	q.Lock()
	defer q.Unlock()
	if q.n == len(q.ring) {
		grown := make([]*Group, 2*len(q.ring))
		k := copy(grown, q.ring[q.head:])
		copy(grown[k:], q.ring[:q.head])
		q.ring, q.head = grown, 0
	}
	q.ring[(q.head+q.n)%len(q.ring)] = g
	q.n++
	q.length.Store(int32(q.n))
	q.filled.Signal()
}

// pop waits for a group, or for the end if wait is set; nil means none.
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
	q.length.Store(int32(q.n))
	return g
}

func (q *runQueue) close() {
	q.Lock()
	defer q.Unlock()
	q.closed = true
	q.filled.Broadcast()
}

// wake sees to it that the group is run. g.mu is held.
func (g *Group) wake() {
	switch g.mu.run {
	case idle:
		g.mu.run = queued
		g.host.queue.push(g)
	case running:
		g.mu.run = runningAgain
	}
}

// offer has the group run if its input is worth it; see pace.go. One that runs is asked at the end
// of its turn. g.mu is held.
func (g *Group) offer() {
	if g.mu.run == idle && (!g.pace.on || g.due()) {
		g.wake()
	}
}

// work is a worker; it is stopped by Close.
func (h *Host) work() {
	defer h.done.Done()
	for {
		g := h.queue.pop(true)
		if g == nil {
			return
		}
		h.runTurn(g)
	}
}

// Run does all there is to do, in the caller's goroutine, for a Manual host. It
// tells whether there was anything.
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
	if again && g.pace.on { // for what it has gathered, while it is in the caches
		again = g.takeTurn()
	}
	if g.mu.run = idle; again {
		g.wake()
	}
}

// takeTurn runs a turn, and tells whether another is due. g.mu is held, and given up meanwhile.
func (g *Group) takeTurn() (again bool) {
	g.mu.run = running
	in := g.takeInput()
	g.mu.ran = g.mu.ran || len(in.frames)+len(in.written) > 0
	g.mu.Unlock()
	g.turn(&in)
	g.mu.Lock()
	g.giveBack(&in)
	return g.mu.run == runningAgain || g.due()
}

// tick lets time pass for active groups, and sleeps while there are none: a node at rest should not
// wake 50 times a second. It is stopped by Close.
func (h *Host) tick() {
	defer h.done.Done()
	t := time.NewTicker(h.opt.Tick)
	defer t.Stop()
	for {
		select {
		case <-h.stop:
			return
		case <-t.C:
		}
		if h.advance() > 0 {
			continue
		}
		if t.Stop(); h.opt.Transport != nil {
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

// quorumCheckTicks is how often one in quorumCheckRounds of the leaders at rest asks whether it
// still leads, and of very many about as many as quorumCheckGroups replicas have: their number must
// not keep nodes busy. A node that is cut off is told so by whoever watches the others; this is for
// what they miss.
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

// Advance lets one tick pass for the groups that have unfinished business. One that has waited for
// a worker since the last one gets no other: time that nobody could use to break a silence must not
// count as silence, or leaders fall when the node has much to do.
func (h *Host) Advance() { h.advance() }

// now is the time that the host runs.
func (h *Host) now() time.Duration {
	if !h.opt.Manual {
		return time.Since(h.began)
	}
	h.active.Lock()
	defer h.active.Unlock()
	return time.Duration(h.active.total) * h.opt.Tick
}

// advance is Advance, and returns how many groups there were.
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
	h.crowded.Store(active >= h.opt.PaceFrom)
	checkQuorum := h.active.ticks >= quorumCheckTicks && h.opt.Transport != nil
	h.active.Unlock()
	if checkQuorum {
		h.checkQuorum()
	}
	tickAll(every, false)
	tickAll(paced, true)
	return active
}

// tickAll gives groups a tick. Paced ones that have had entries since their last one are likely
// to have a turn soon, and take it then.
func tickAll(gs []*Group, paced bool) {
	sortGroups(gs)
	for _, g := range gs {
		g.mu.Lock()
		if !paced || !g.mu.ran || g.mu.in.ticked {
			g.wake()
		}
		g.mu.in.ticked, g.mu.ran = true, false
		g.offer() // its pace may have ended just now
		g.mu.Unlock()
	}
}

// everyTick is the phase of a group that is not paced.
const everyTick = -1

// activate has a group ticked. Its worker calls it.
func (h *Host) activate(g *Group) {
	phase := int64(everyTick)
	if g.pace.on {
		phase = int64(g.id % paceTicks)
	}
	h.active.Lock()
	defer h.active.Unlock()
	h.active.groups[g] = phase
	select {
	case h.active.some <- struct{}{}:
	default:
	}
}

func (h *Host) deactivate(g *Group) {
	h.active.Lock()
	defer h.active.Unlock()
	delete(h.active.groups, g)
}
