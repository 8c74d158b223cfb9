package netpoll

import "sync/atomic"

// SyscallCounts are system calls on connections since the poller started, those that found nothing
// to read and no room to write among them. Packets by calls tell how well both are gathered.
type SyscallCounts struct {
	Reads, Writes uint64
}

// syscallCounter adds up what turns have counted for themselves. Anybody may read it.
type syscallCounter struct {
	reads, writes atomic.Uint64
}

func (c *syscallCounter) addTo(sum *SyscallCounts) {
	sum.Reads += c.reads.Load()
	sum.Writes += c.writes.Load()
}

// take adds what a turn has counted, once for the whole turn: each addition is worth several plain
// ones.
func (c *syscallCounter) take(t *Turn) {
	c.reads.Add(t.calls.Reads)
	c.writes.Add(t.calls.Writes)
	t.calls = SyscallCounts{}
}

// Calls returns the counts of all loops. Of a turn that is going on the calls are missing. From any
// goroutine.
func (p *Poller) Calls() SyscallCounts {
	var sum SyscallCounts
	p.calls.addTo(&sum)
	for _, l := range p.loops.all {
		l.calls.addTo(&sum)
	}
	return sum
}
