package monitor

import (
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/connector"
)

// Effect is what an Outage has caused so far. A nil count is unknown.
type Effect struct {
	Duration time.Duration
	HasEnded bool
	Clients  *int    // disconnected clients
	Dropped  *uint64 // messages that this node has dropped
}

// An Outage measures the effect of an alarm, or of a node that is down. It is safe for concurrent
// use.
type Outage struct {
	began         time.Time
	countDrops    func() uint64 // nil if no counter belongs to the outage
	droppedBefore uint64

	mu      sync.Mutex
	clients *int    // guarded by mu
	final   *Effect // guarded by mu; nil until the outage ends
}

// Effect returns the effect up to now, or up to the end of the outage.
func (o *Outage) Effect() Effect {
	o.mu.Lock()
	final, clients := o.final, o.clients
	o.mu.Unlock()
	if final != nil {
		return *final
	}
	e := Effect{Duration: time.Since(o.began), Clients: clients}
	if o.countDrops != nil {
		// The counter of a queue starts again if the queue is deleted.
		e.Dropped = new(max(o.countDrops(), o.droppedBefore) - o.droppedBefore)
	}
	return e
}

func (o *Outage) setClients(count int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.clients = &count
}

// end fixes the effect. It does nothing if o is nil.
func (o *Outage) end() {
	if o == nil {
		return
	}
	e := o.Effect()
	e.HasEnded = true
	o.mu.Lock()
	defer o.mu.Unlock()
	o.final = &e
}

// beginOutage starts to measure the effect of an alarm.
func (s *Sources) beginOutage(a *Alarm) *Outage {
	o := &Outage{began: time.Now().Add(-time.Duration(s.Poller.Clock().Now()-a.Since) * time.Millisecond)}
	switch a.Code {
	case "connector_waits":
		o.countDrops = func() uint64 { return s.countQueueDrops(connector.QueueOf(a.Subject)) }
	case "queue_full":
		o.countDrops = func() uint64 { return s.countQueueDrops(a.Subject) }
	case "no_quorum", "disk_full", "disk_failed", "memory":
		if a.Subject == "" {
			o.countDrops = s.Broker.Drops().Unintended
		}
	}
	if o.countDrops != nil {
		o.droppedBefore = o.countDrops()
	}
	return o
}

// countQueueDrops returns the messages that the local replicas of a queue have dropped.
func (s *Sources) countQueueDrops(name string) (n uint64) {
	if q := s.Store.Queues.Find([]byte(name)); q != nil {
		for _, p := range q.Partitions() {
			n += p.LocalStatus().Dropped
		}
	}
	return n
}
