package queues

import "time"

// Held returns the number of log bytes cached for consumers.
func (qs *Set) Held() int64 { return qs.caches.used.Load() }

// Settles reports whether a peer message is a settlement.
func Settles(message []byte) bool { return message[0] == msgSettle }

const SettleRest = settleInterval

// DeferSettles defers the next settle command by d.
func (p *Partition) DeferSettles(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.nextSettleAt = p.set.clock.Now() + d.Milliseconds()
}

// Reads reports whether a log read for the partition is in progress or requested.
func (p *Partition) Reads() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.read.reading || len(p.mu.read.wanted) > 0
}

// RaftGroup returns the ID of the partition's Raft group.
func (p *Partition) RaftGroup() uint64 { return p.group }

// HasSettingsError reports whether Alter would return a partition's rejection of the settings.
func (q *Queue) HasSettingsError() bool { return q.settingsError.Load() != nil }
