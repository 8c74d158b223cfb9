package queuebench

import (
	"bytes"
	"encoding/binary"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// ledger records which messages a consumer group has received, to detect loss and duplicates.
type ledger struct {
	mu    sync.Mutex
	seen  [][]uint64 // one bit set per publisher, indexed by sequence number
	check bench.DeliveryCheck
}

func newLedger(publishers int) *ledger { return &ledger{seen: make([][]uint64, publishers)} }

// add records a message and reports whether it was received for the first time. It must be called
// with mu held.
func (l *ledger) add(publisher, seq uint32) bool {
	set := l.seen[publisher]
	for int(seq/64) >= len(set) {
		set = append(set, 0)
	}
	l.seen[publisher] = set
	bit := uint64(1) << (seq % 64)
	if set[seq/64]&bit != 0 {
		l.check.Duplicates++
		return false
	}
	set[seq/64] |= bit
	l.check.Received++
	return true
}

// addTotals computes how many of the sent messages were lost, and adds the consumer group's
// counters to c.
func (l *ledger) addTotals(sent []*publisher, c *bench.DeliveryCheck) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range sent {
		l.check.Expected += p.sent
	}
	if l.check.Expected > l.check.Received {
		l.check.Lost = l.check.Expected - l.check.Received
	}
	c.Expected += l.check.Expected
	c.Received += l.check.Received
	c.Lost += l.check.Lost
	c.Duplicates += l.check.Duplicates
	c.Reordered += l.check.Reordered
	c.Corrupt += l.check.Corrupt
}

// member is one consumer in a consumer group.
type member struct {
	run    *run
	ledger *ledger
	last   []uint32 // next expected sequence number per publisher and queue; guarded by ledger.mu
}

// handleMessage checks a delivered message for corruption, duplication and reordering, and records
// its latency. The broker's client library calls it.
func (m *member) handleMessage(queue int, payload []byte) {
	r, l := m.run, m.ledger
	l.mu.Lock()
	publisher := uint32(0)
	if len(payload) >= stampSize {
		publisher = binary.BigEndian.Uint32(payload)
	}
	like := r.publish[0].buf // all payloads are identical after the header
	if len(payload) != len(like) || int(publisher) >= len(l.seen) || !bytes.Equal(payload[stampSize:], like[stampSize:]) {
		l.check.Corrupt++
		l.mu.Unlock()
		return
	}
	seq := binary.BigEndian.Uint32(payload[4:])
	fresh := l.add(publisher, seq)
	if at := &m.last[int(publisher)*r.queues()+queue]; seq < *at {
		if fresh {
			l.check.Reordered++
		}
	} else {
		*at = seq + 1
	}
	l.mu.Unlock()
	if !fresh {
		return
	}
	if r.measured.Load() {
		took := int64(time.Since(r.start)) - int64(binary.BigEndian.Uint64(payload[8:]))
		r.mu.Lock()
		// RecordValue fails for latencies above a minute. These come from a backlog and are not
		// meaningful.
		_ = r.trips.RecordValue(took)
		r.mu.Unlock()
	}
	r.received.Add(1)
}
