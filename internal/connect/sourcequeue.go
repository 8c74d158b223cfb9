package connect

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
)

// sourceQueue is a queue that a connector sends: its own, or one that out names, which other
// consumers may have, too.
type sourceQueue struct {
	c      *connector
	queue  string
	group  string // the connector's in it
	out    []config.ConnectorRoute
	routes []topicMapping // the same, to map topics by

	workers atomic.Pointer[[]*partitionSender] // nil: the queue is not open yet
	lost    chan struct{}                      // signalled when the queue or its group was deleted
}

// newSources gives the connector's own queue, and those that out names.
func newSources(c *connector, out []config.ConnectorRoute) []*sourceQueue {
	all := []*sourceQueue{{c: c, queue: QueueOf(c.Name), group: "connector"}}
	at := map[string]*sourceQueue{"": all[0]}
	for _, r := range out {
		name := r.Queue()
		if at[name] == nil {
			at[name] = &sourceQueue{c: c, queue: name, group: QueueOf(c.Name)}
			all = append(all, at[name])
		}
		at[name].out = append(at[name].out, r)
	}
	for _, s := range all {
		s.routes, s.lost = newTopicMappings(s.out, c.o.Kafka()), make(chan struct{}, 1)
	}
	return all
}

// own tells whether the queue is the connector's own.
func (s *sourceQueue) own() bool { return s == s.c.sources[0] }

// paused tells whether the connector is to send nothing. Its own queue gives nothing then.
func (s *sourceQueue) paused() bool {
	if s.own() {
		return false
	}
	q := s.c.set.o.Queues.Find([]byte(QueueOf(s.c.Name)))
	return q != nil && q.Settings().Paused
}

// lookPause is the time between two looks for a queue that is not there.
const lookPause = 500 * time.Millisecond

// run has a consumer in the queue until Stop, and again after the queue was deleted.
func (s *sourceQueue) run() {
	c, said := s.c, ""
	for c.stopped.Err() == nil {
		q, err := s.open()
		if err == nil {
			err = s.join(q)
		}
		if err == nil {
			s.serve(q)
			said = ""
			continue
		}
		if text := err.Error(); text != said && !errors.Is(err, errElsewhere) && c.stopped.Err() == nil {
			said = text
			c.set.o.Log.Warn("connector has no queue yet", "connector", c.Name, "queue", s.queue, "error", err)
		}
		rest(c.stopped, lookPause)
	}
}

// open gives the queue. One that out names is made as if somebody had used it.
func (s *sourceQueue) open() (*queues.Queue, error) {
	all := s.c.set.o.Queues
	if q := all.Find([]byte(s.queue)); q != nil {
		return q, nil
	}
	if s.own() { // it is declared
		return nil, catalog.ErrNotFound
	}
	type answer struct {
		q   *queues.Queue
		err error
	}
	made := make(chan answer, 1)
	all.Use(s.queue, queues.AutoCreator{}, func(q *queues.Queue, err error) { made <- answer{q, err} })
	select {
	case a := <-made:
		return a.q, a.err
	case <-s.c.stopped.Done():
		return nil, context.Canceled
	}
}

// join makes the group, if there is none: then the connector is new, and what is retained goes
// first. If that fails it begins again. The node that leads the first partition does so.
func (s *sourceQueue) join(q *queues.Queue) error {
	c := s.c
	leads := q.Partitions[0].Leads() // and so knows its groups
	if c.o.Retained && s.own() && len(s.out) > 0 && !q.HasGroup(s.group) {
		if !leads {
			return errElsewhere
		}
		if _, err := c.sync(c.stopped, q); err != nil {
			return err
		}
	}
	made := make(chan error, 1)
	q.Group(&partition.GroupSpec{Name: s.group}, func(err error) { made <- err })
	select {
	case err := <-made:
		return err
	case <-c.stopped.Done():
		return context.Canceled
	}
}

// serve sends and receives until the queue is lost, or Stop.
func (s *sourceQueue) serve(q *queues.Queue) {
	c := s.c
	ctx, cancel := context.WithCancel(c.stopped)
	var running sync.WaitGroup
	if s.own() && len(c.in) > 0 {
		k, connect := c.newReceiver(q.Partitions[0])
		c.receiver.Store(k)
		running.Go(func() { k.keep(ctx, k.may, c.received.Load, connect) })
	}
	var all []*partitionSender
	consumer := queues.NewConsumer(q, s.group, s)
	consumer.SetWindow(maxWindow, true)
	if len(s.routes) > 0 {
		for _, p := range q.Partitions {
			all = append(all, newPartitionSender(s, consumer, p))
		}
	}
	s.workers.Store(&all)
	consumer.Attach()
	for _, w := range all {
		running.Go(func() { w.keep(ctx, w.leads, c.sent.Load, w.connect) })
	}
	select {
	case <-s.lost:
	case <-ctx.Done():
	}
	cancel()
	running.Wait()
	consumer.Detach(false)
}

// newReceiver gives what messages come in by, and how it connects.
func (c *connector) newReceiver(p *queues.Partition) (*connectionKeeper, func(context.Context) error) {
	if c.o.Kafka() {
		k := c.newKafkaConsumer(p)
		return &k.connectionKeeper, k.connect
	}
	r := c.newInboundBridge(p)
	return &r.connectionKeeper, r.connect
}

// Deliver implements queues.DeliveryHandler.
func (s *sourceQueue) Deliver(p *queues.Partition, d *partition.Delivery) partition.OfferResult {
	if all := *s.workers.Load(); len(all) > 0 {
		return all[p.Number].deliver(d)
	}
	return partition.Done // nothing is sent
}

// Lost implements queues.DeliveryHandler.
func (s *sourceQueue) Lost() {
	select {
	case s.lost <- struct{}{}:
	default:
	}
}

// appendName appends what a message of the queue was published to. In a queue that out names that
// is the queue, with what stands behind its name.
func (s *sourceQueue) appendName(dst, topic []byte) []byte {
	if s.own() {
		return append(dst, topic...)
	}
	dst = append(append(dst, queues.Prefix...), s.queue...)
	if len(topic) > 0 {
		dst = append(append(dst, '/'), topic...)
	}
	return dst
}
