package queues

import "time"

// Held is the number of bytes of logs that are in memory for consumers.
func (d *Set) Held() int64 { return d.caches.used.Load() }

// RaftGroup gives that of the partition's log.
func (p *Partition) RaftGroup() uint64 { return p.group }

// Settles tells whether a message between nodes says what became of a delivery.
func Settles(message []byte) bool { return message[0] == msgSettle }

const SettleRest = settleRest

// RestFor has settles rest for longer than they would.
func (p *Partition) RestFor(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.rested = p.set.clock.Now() + d.Milliseconds()
}

// Reads tells whether the log is being read for the partition, or is to be.
func (p *Partition) Reads() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.read.reading || len(p.mu.read.wanted) > 0
}
