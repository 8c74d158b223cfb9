package netpoll

import "sync/atomic"

// SyscallCounts holds the number of read and write system calls on connections since the poller
// started, including calls that would have blocked. The ratio of packets to calls shows how well
// I/O is batched.
type SyscallCounts struct {
	Reads, Writes uint64
	// Pauses is the number of times that a loop slept for Options.CoalesceInterval.
	Pauses uint64
}

// syscallCounter accumulates the system call counts of finished turns. It is safe for concurrent
// use.
type syscallCounter struct {
	reads, writes, pauses atomic.Uint64
}

func (c *syscallCounter) addTo(sum *SyscallCounts) {
	sum.Reads += c.reads.Load()
	sum.Writes += c.writes.Load()
	sum.Pauses += c.pauses.Load()
}

// addTurn adds the counts of t and resets them. It runs once per turn, because an atomic addition
// per system call would be several times more expensive.
func (c *syscallCounter) addTurn(t *Turn) {
	c.reads.Add(t.calls.Reads)
	c.writes.Add(t.calls.Writes)
	t.calls = SyscallCounts{}
}

// Calls returns the system call counts of all loops, excluding turns still in progress. It may be
// called from any goroutine.
func (p *Poller) Calls() SyscallCounts {
	var sum SyscallCounts
	p.calls.addTo(&sum)
	for _, l := range p.loops.all {
		l.calls.addTo(&sum)
	}
	return sum
}
