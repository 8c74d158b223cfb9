package fairshare

import (
	"net/netip"
	"sync"
	"time"
)

// Priority orders the background work of a Pacer. A lower value runs first.
type Priority int

// The priorities; see docs/design/overload.md.
const (
	Loading Priority = iota
	Cleanup
	Announcing
	Reattaching
	Deleting
	priorities
)

const (
	paceInterval = 10 * time.Millisecond
	// connectCost is the nominal CPU time of a CONNECT.
	connectCost = 200 * time.Microsecond
	// restIntervals is the number of intervals without a waiter after which the rates are reset.
	restIntervals = 20
	// maxRate is above 1 because nominal costs can exceed the real ones.
	maxRate = 20
)

// pacePolicy holds the constants of a tokenBucket. Rates are in nominal CPU seconds per second, and
// rates and bursts are per core.
type pacePolicy struct {
	targetLag            time.Duration
	burst                time.Duration
	minRate, initialRate float64
	rateIncrease         float64 // factor per interval
	rateDecrease         float64 // factor per interval with too much lag
}

var (
	connectPolicy    = pacePolicy{targetLag: 25 * time.Millisecond, burst: 25 * time.Millisecond, minRate: 0.1, initialRate: 1, rateIncrease: 1.06, rateDecrease: 0.875}
	backgroundPolicy = pacePolicy{targetLag: 5 * time.Millisecond, burst: 2 * time.Millisecond, minRate: 0.05, initialRate: 0.05, rateIncrease: 1.03, rateDecrease: 0.75}
)

// tokenBucket admits work while its credit is positive. The last task may overdraw it.
type tokenBucket struct {
	pacePolicy
	cores    float64
	rate     float64
	credit   time.Duration
	refilled time.Duration // the credit after the last refill
}

func (b *tokenBucket) reset() {
	b.rate = b.initialRate
	b.credit = time.Duration(float64(b.burst) * b.cores)
}

// refill adapts the rate to the lag, and adds the credit of one interval.
func (b *tokenBucket) refill(lag time.Duration) {
	grant := func() float64 { return b.rate * b.cores * float64(paceInterval) }
	switch {
	case lag > b.targetLag:
		b.rate = max(b.minRate, b.rate*b.rateDecrease)
	case float64(b.credit) < grant()/2: // most of the credit was used
		b.rate = min(maxRate, b.rate*b.rateIncrease)
	}
	b.credit = time.Duration(min(float64(b.credit)+grant(), max(grant(), float64(b.burst)*b.cores)))
	b.refilled = b.credit
}

// Pacer admits new connections and background work at the highest rates that keep a measured lag
// low. It is safe for concurrent use. Its callbacks run without any lock, on any goroutine.
type Pacer struct {
	measureLag func() time.Duration
	maxBytes   int64

	mu                   sync.Mutex
	connects, background tokenBucket
	waiters              waitQueue
	bytes                int64 // memory held by the waiters
	tasks                [priorities][]pacedTask
	taskCount            int
	lag                  time.Duration
	delayed              uint64
	running, stopped     bool
}

type pacedTask struct {
	cost time.Duration
	run  func()
}

// NewPacer returns a Pacer whose rates scale with cores. maxBytes limits the memory of waiting
// connections. measureLag is called every 10 ms while there is much work, and must not block.
func NewPacer(cores float64, maxBytes int64, measureLag func() time.Duration) *Pacer {
	p := &Pacer{measureLag: measureLag, maxBytes: maxBytes}
	p.connects = tokenBucket{pacePolicy: connectPolicy, cores: cores}
	p.background = tokenBucket{pacePolicy: backgroundPolicy, cores: cores}
	p.connects.reset()
	p.background.reset()
	return p
}

// TryConnect admits a connection if it need not wait. Otherwise call EnqueueConnect.
func (p *Pacer) TryConnect() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waiters.length() == 0 && p.take(&p.connects, connectCost)
}

// EnqueueConnect calls admit once a connection may proceed, in the order that Semaphore describes.
// bytes is the memory that the connection holds meanwhile. It returns ErrShed above the limit.
func (p *Pacer) EnqueueConnect(from netip.Addr, bytes int, admit func()) (*Waiter, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bytes+int64(bytes) > p.maxBytes {
		return nil, ErrShed
	}
	w := &Waiter{from: from, since: time.Now(), bytes: int64(bytes), done: func(Slot, error) { admit() }}
	p.waiters.add(w)
	p.bytes += w.bytes
	p.delayed++
	p.start()
	return w, nil
}

// Cancel removes a connection from the queue, if it is still there.
func (p *Pacer) Cancel(w *Waiter) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w.isQueued() {
		p.remove(w)
	}
}

func (p *Pacer) remove(w *Waiter) {
	p.waiters.remove(w)
	p.bytes -= w.bytes
}

// Submit calls run exactly once, when background work with the given nominal CPU time may proceed.
// That can be before Submit returns. run must not wait for the Pacer.
func (p *Pacer) Submit(priority Priority, cost time.Duration, run func()) {
	p.mu.Lock()
	isAdmitted := p.taskCount == 0 && p.take(&p.background, cost)
	if !isAdmitted {
		p.tasks[priority] = append(p.tasks[priority], pacedTask{cost, run})
		p.taskCount++
		p.start()
	}
	p.mu.Unlock()
	if isAdmitted {
		run()
	}
}

// Wait is like Submit, but blocks. It is for a goroutine that has just worked for the given time.
func (p *Pacer) Wait(priority Priority, worked time.Duration) {
	admitted := make(chan struct{})
	p.Submit(priority, min(worked, paceInterval), func() { close(admitted) })
	<-admitted
}

// Stop ends the pacing, so that all work proceeds within 10 ms.
func (p *Pacer) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopped = true
}

// PacerStats is the state of a Pacer.
type PacerStats struct {
	Lag             time.Duration // 0 while nothing is paced
	WaitingConnects int
	DelayedConnects uint64 // since the start
	WaitingTasks    int
	Overloaded      bool // a connection has waited for longer than OverloadDelay
}

// Stats returns the current state.
func (p *Pacer) Stats() PacerStats {
	p.mu.Lock()
	defer p.mu.Unlock()
	return PacerStats{p.lag, p.waiters.length(), p.delayed, p.taskCount, p.waiters.isOverloaded()}
}

// take charges cost to b if it has credit. The caller must hold mu.
func (p *Pacer) take(b *tokenBucket, cost time.Duration) bool {
	if p.stopped {
		return true
	}
	if b.credit <= 0 {
		return false
	}
	b.credit -= cost
	if b.isLow() {
		p.start()
	}
	return true
}

func (b *tokenBucket) isLow() bool { return float64(b.credit) < float64(b.burst)*b.cores/2 }

func (p *Pacer) start() {
	if !p.running {
		p.running = true
		go p.run() // exits when the work has ended
	}
}

func (p *Pacer) run() {
	tick := time.NewTicker(paceInterval)
	defer tick.Stop()
	for rested := 0; ; rested++ {
		<-tick.C
		lag := p.measureLag()
		p.mu.Lock()
		if p.isBusy() {
			rested = 0
		} else if rested >= restIntervals || p.stopped {
			p.rest()
			p.mu.Unlock()
			return
		}
		p.lag = lag
		p.connects.refill(lag)
		p.background.refill(lag)
		p.mu.Unlock()
		// Tasks may do their work here, and must not delay the next measurement.
		for began := time.Now(); p.runNext() && time.Since(began) < paceInterval; {
		}
	}
}

// isBusy reports whether the rates are still needed. The caller must hold mu.
func (p *Pacer) isBusy() bool {
	usesCredit := p.connects.isInUse() || p.background.isInUse()
	return p.waiters.length()+p.taskCount > 0 || usesCredit && !p.stopped
}

// isInUse reports whether the work since the last refill has exceeded the lowest rate.
func (b *tokenBucket) isInUse() bool {
	return b.credit <= 0 || float64(b.refilled-b.credit) > b.minRate*b.cores*float64(paceInterval)
}

func (p *Pacer) rest() {
	p.running = false
	p.lag = 0
	p.connects.reset()
	p.background.reset()
	clear(p.tasks[:])
}

// runNext admits one connection or task, and reports whether there was one with credit.
func (p *Pacer) runNext() bool {
	p.mu.Lock()
	if p.waiters.length() > 0 && p.take(&p.connects, connectCost) {
		w := p.waiters.chooseNext()
		p.remove(w)
		p.mu.Unlock()
		w.done(Slot{}, nil)
		return true
	}
	for i, list := range p.tasks {
		if len(list) > 0 && p.take(&p.background, list[0].cost) {
			run := list[0].run
			list[0] = pacedTask{}
			p.tasks[i] = list[1:]
			p.taskCount--
			p.mu.Unlock()
			run()
			return true
		}
	}
	p.mu.Unlock()
	return false
}
