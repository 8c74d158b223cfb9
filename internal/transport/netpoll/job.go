package netpoll

import (
	"sync"
	"sync/atomic"
	"time"
)

// Work that grows with the number of connections runs as jobs, which share a budget in each turn.
// The budget is measured in units of work, not in elapsed time. One unit corresponds to about 100
// ns. See docs/design/turns.md.
const (
	// ConnCost is the cost of serving one connection: a write, a close, an alarm or a bulk task.
	ConnCost = 128
	// DefaultTurnBudget is the default of Options.TurnBudget.
	DefaultTurnBudget = 32 * ConnCost
	// inputBytesPerUnit is the number of input bytes whose processing by a handler counts as one
	// unit of work.
	inputBytesPerUnit = 16
)

// Job is long-running work that a loop performs in steps, between its other work.
type Job interface {
	// RunStep makes some progress, and continues while Turn.Budget is positive. It charges its work
	// with Turn.Spend, and reports whether the job has finished on this loop.
	RunStep(t *Turn) (done bool)
}

// Budget returns the units of work that jobs may still do in this turn of a loop.
func (t *Turn) Budget() int { return t.budget }

// Spend subtracts units from the turn's budget.
func (t *Turn) Spend(units int) { t.budget -= units }

// StartJob adds j to the loop's jobs, which run their steps in round-robin order. It does nothing
// if the loop has stopped. It may be called from any goroutine.
func (l *Loop) StartJob(j Job) { l.Do(func(*Turn) { l.jobs = append(l.jobs, j) }) }

// runJobs runs steps of the jobs until the turn's budget is spent. It always runs at least one
// step.
func (l *Loop) runJobs() {
	// If this turn handled a lot of input, extend the budget to about half the cost of that input.
	// On a saturated loop, jobs thus get about a third of the time and cannot starve.
	l.turn.budget += max(0, l.inputWork/2-l.poller.options.TurnBudget)
	for more := true; more; more = len(l.jobs) > 0 && l.turn.budget > 0 {
		j := l.jobs[0]
		l.jobs[0], l.jobs = nil, l.jobs[1:]
		if !j.RunStep(&l.turn) {
			l.jobs = append(l.jobs, j)
		}
		l.turn.FlushIfFull()
	}
}

// bulkQueue is the Job that runs a loop's bulk tasks.
type bulkQueue struct {
	active atomic.Bool // the job has been started; written with mu held
	mu     sync.Mutex
	// chunks holds the tasks, oldest first. It is guarded by mu. The tasks are split into chunks
	// because growing a single slice would copy all of them.
	chunks [][]Task
}

const bulkChunkSize = 256

// PostBulk is like Post, but is meant for tasks that are posted for many connections at once. Such
// bulk tasks run in order, but each turn runs only as many as its budget allows. Tasks from Post
// may therefore overtake them. PostBulk may be called from any goroutine.
func (l *Loop) PostBulk(m Task) {
	q := &l.bulk
	q.mu.Lock()
	defer q.mu.Unlock()
	n := len(q.chunks)
	if n == 0 || len(q.chunks[n-1]) >= bulkChunkSize {
		q.chunks, n = append(q.chunks, nil), n+1
	}
	q.chunks[n-1] = append(q.chunks[n-1], m)
	if !q.active.Swap(true) {
		l.StartJob(q)
	}
}

// DoBulk is like PostBulk but takes a function.
func (l *Loop) DoBulk(f func(*Turn)) { l.PostBulk(taskFunc(f)) }

// popTask removes and returns the oldest task. If there is none, it ends the job and returns nil.
func (q *bulkQueue) popTask() (m Task) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.chunks) == 0 {
		q.active.Store(false)
		return nil
	}
	first := q.chunks[0]
	m, first[0], q.chunks[0] = first[0], nil, first[1:]
	if len(first) == 1 {
		q.chunks[0], q.chunks = nil, q.chunks[1:]
	}
	return m
}

// RunStep implements Job.
func (q *bulkQueue) RunStep(t *Turn) bool {
	for m := q.popTask(); m != nil; m = q.popTask() {
		m.RunTask(t)
		t.FlushIfFull()
		t.Spend(ConnCost)
		if t.budget <= 0 {
			return false
		}
	}
	return true
}

// admitBulkWork reports whether the loop may handle a hangup or an alarm immediately. That is the
// case if the turn has budget left and no bulk tasks are waiting; admitBulkWork then subtracts
// ConnCost from the budget. If it returns false, the caller must post the work as a bulk task.
func (l *Loop) admitBulkWork() bool {
	if l.turn.budget <= 0 || l.bulk.active.Load() {
		return false
	}
	l.turn.Spend(ConnCost)
	return true
}

// fireAlarms handles the due alarms that fit in the turn's budget, and postpones the rest.
func (l *Loop) fireAlarms() {
	for _, c := range l.wheel.advance() {
		if l.admitBulkWork() {
			l.handleAlarm(c)
		} else if c.due == 0 { // otherwise an earlier alarm's handler has set a new one
			c.due = l.wheel.tick
			l.PostBulk((*postponedAlarm)(c))
		}
	}
}

// postponedAlarm is a task that handles an alarm, unless it has since been replaced or canceled.
type postponedAlarm Conn

func (a *postponedAlarm) RunTask(t *Turn) {
	if c := (*Conn)(a); t.loop.wheel.isDue(c.due) {
		c.due = 0
		t.loop.handleAlarm(c)
	}
}

// recordTurnDuration updates the duration that TakeLongestTurn returns.
func (l *Loop) recordTurnDuration(d time.Duration) {
	if int64(d) > l.longestTurn.Load() {
		l.longestTurn.Store(int64(d))
	}
}

// TakeLongestTurn returns the elapsed time of the longest turn that any loop has finished since the
// previous call. It may be called from any goroutine.
func (p *Poller) TakeLongestTurn() (longest time.Duration) {
	for _, l := range p.loops.all {
		longest = max(longest, time.Duration(l.longestTurn.Swap(0)))
	}
	return longest
}
