package status

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/protocol/presence"
)

// This file retains the statuses of clients. See "Disk writes" in docs/design/presence.md.

// unroutedStatus is a retained status that waits for its own disk write, or for an earlier status.
type unroutedStatus struct {
	routing *Routing
	written bool
}

// routeStatus retains and routes a status like an event. The bytes of o.Message may be borrowed.
// The caller must hold the shard's mutex.
func (t *Tracker) routeStatus(w Worker, o *Routing, order presence.Order) {
	m := o.Message
	m.QoS, m.Retain = 1, true
	captured := w.Prepare(m)
	if t.broker.IsClustered() {
		o.Version = uint64(order)
	}
	if t.broker.IsDiskLow() && t.broker.IsOnlyNode() && presence.Summarize(m.Payload).Online {
		o.Withheld = true
		t.checks.At(t.broker.Awake()+checkDelay, scheduledCheck{topic: string(m.Topic), withheld: order})
	}
	// Without peers and queues, the shard's mutex orders all deliveries.
	if t.o.Enabled && (t.broker.IsClustered() || captured) {
		c, began := scheduledCheck{topic: string(m.Topic), routed: order}, t.broker.Awake()
		o.OnArrival = func(retried bool) {
			now := t.broker.Awake()
			c.arrived, c.retried = t.broker.NextOrder(), retried
			if c.retried || now-began > checkDelay {
				c.repeats = maxRechecks
				c.isContested = o.isContested
			}
			if c.isLate = retried; retried {
				t.lateChecks.Add(1)
			}
			t.checks.At(now+checkDelay, c)
		}
	}
	t.routeInOrder(w, o, w.MustWriteAhead(m, captured))
}

// routeInOrder retains a status at once. It routes the status after the client's earlier ones and,
// if writesAhead is true, after its disk write. The caller must hold the shard's mutex.
func (t *Tracker) routeInOrder(w Worker, o *Routing, writesAhead bool) {
	m := o.Message
	shard := t.shardOf(m.Topic)
	if !writesAhead && len(shard.unrouted[string(m.Topic)]) == 0 {
		w.Route(o)
		return
	}
	m.Topic, m.Payload = bytes.Clone(m.Topic), bytes.Clone(m.Payload)
	s := &unroutedStatus{routing: o}
	if shard.unrouted == nil {
		shard.unrouted = map[string][]*unroutedStatus{}
	}
	shard.unrouted[string(m.Topic)] = append(shard.unrouted[string(m.Topic)], s)
	w.Hold(o, writesAhead, func(w Worker) { t.routeWritten(w, m.Topic, s) })
	o.AlreadyRetained, o.WasHeld = true, true
}

// routeWritten records that s is on disk, and routes the statuses that have waited for that.
func (t *Tracker) routeWritten(w Worker, name []byte, s *unroutedStatus) {
	shard := t.shardOf(name)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	s.written = true
	list := shard.unrouted[string(name)]
	for ; len(list) > 0 && list[0].written; list = list[1:] {
		w.Route(list[0].routing)
	}
	if len(list) == 0 {
		delete(shard.unrouted, string(name))
	} else {
		shard.unrouted[string(name)] = list
	}
}
