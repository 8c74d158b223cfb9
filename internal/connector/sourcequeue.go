package connector

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/topic"
)

// sourceQueue is a queue whose messages a connector sends. It is either the connector's own queue
// or a queue named in an outbound route, which may have other consumers too.
type sourceQueue struct {
	c      *connector
	queue  string
	group  string // the connector's consumer group in the queue
	out    []config.ConnectorRoute
	routes []driver.TopicMapping // the routes in out, converted to topic mappings

	workers atomic.Pointer[[]*partitionSender] // nil until the queue is open
	// Signaled when the queue or the consumer group is deleted.
	lost chan struct{}

	// Signaled when a message without a route is held back.
	held chan struct{}
	// confirmedAt is the node time at which retryHeld began its last successful check that this
	// node has the cluster's current routes.
	confirmedAt atomic.Int64
}

// newSources returns the connector's own queue, followed by the queues named in the given outbound
// routes.
func newSources(c *connector, out []config.ConnectorRoute) []*sourceQueue {
	all := []*sourceQueue{{c: c, queue: QueueOf(c.Name), group: queues.ConnectorGroup}}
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
		s.routes, s.lost, s.held = driver.NewTopicMappings(s.out, driver.HasFixedDestinations(&c.Settings)), make(chan struct{}, 1), make(chan struct{}, 1)
	}
	return all
}

// firstSource returns the first queue that has outbound routes, or nil.
func (c *connector) firstSource() *sourceQueue {
	for _, s := range c.sources {
		if len(s.out) > 0 {
			return s
		}
	}
	return nil
}

// isOwnQueue reports whether this is the connector's own queue.
func (s *sourceQueue) isOwnQueue() bool { return s == s.c.sources[0] }

// paused reports whether sending from this queue must stop because the connector is paused. It is
// always false for the connector's own queue: pausing a connector pauses that queue, which then
// delivers no messages.
func (s *sourceQueue) paused() bool {
	if s.isOwnQueue() {
		return false
	}
	q := s.c.Queues.Find([]byte(QueueOf(s.c.Name)))
	return q != nil && q.Settings().Paused
}

// queueRetryInterval is the delay between attempts to open a queue or to deliver held messages.
const queueRetryInterval = 500 * time.Millisecond

// run consumes from the queue until the connector stops. If the queue or the group is deleted, it
// opens the queue again.
func (s *sourceQueue) run() {
	c, lastLogged := s.c, ""
	for c.stopped.Err() == nil {
		q, err := s.open()
		if err == nil {
			err = s.join(q)
		}
		if err == nil {
			s.serve(q)
			lastLogged = ""
			continue
		}
		if text := err.Error(); text != lastLogged && !errors.Is(err, driver.ErrNotLeader) && c.stopped.Err() == nil {
			lastLogged = text
			c.Log.Warn("connector queue is not available yet, retrying", "connector", c.Name, "queue", s.queue, "error", err)
		}
		driver.SleepWithJitter(c.stopped, queueRetryInterval)
	}
}

// open returns the queue. A missing queue that is named in a route is created automatically, as it
// would be for a client.
func (s *sourceQueue) open() (*queues.Queue, error) {
	all := s.c.Queues
	if q := all.Find([]byte(s.queue)); q != nil {
		return q, nil
	}
	if s.isOwnQueue() { // the node creates the connector's own queue from the configuration
		return nil, catalog.ErrNotFound
	}
	type answer struct {
		q   *queues.Queue
		err error
	}
	made := make(chan answer, 1)
	all.FindOrCreate(s.queue, queues.AutoCreator{}, func(q *queues.Queue, err error) { made <- answer{q, err} })
	select {
	case a := <-made:
		return a.q, a.err
	case <-s.c.stopped.Done():
		return nil, context.Canceled
	}
}

// join creates the connector's consumer group if the group does not exist. A missing group means
// that the connector is new. If the connector sends existing retained messages, the leader of the
// first partition enqueues those messages before it creates the group. If enqueuing fails, the
// group is still missing, so the next call tries again.
func (s *sourceQueue) join(q *queues.Queue) error {
	c := s.c
	leads := q.Partitions()[0].Leads() // only the leader has an up-to-date list of consumer groups
	if c.Settings.Retained && s.isOwnQueue() && len(s.out) > 0 && !q.HasGroup(s.group) {
		if !leads {
			return driver.ErrNotLeader
		}
		select { // this sync satisfies any request for another
		case <-c.resync:
		default:
		}
		if _, err := c.sync(c.stopped, q); err != nil {
			return err
		}
	}
	made := make(chan error, 1)
	q.EnsureGroup(&partition.GroupSpec{Name: s.group}, func(err error) { made <- err })
	select {
	case err := <-made:
		return err
	case <-c.stopped.Done():
		return context.Canceled
	}
}

// serve sends and receives messages until the queue or the consumer group is deleted, or the
// connector stops.
func (s *sourceQueue) serve(q *queues.Queue) {
	c := s.c
	ctx, cancel := context.WithCancel(c.stopped)
	var running sync.WaitGroup
	if s.isOwnQueue() && len(c.In) > 0 {
		k := new(newConnectionKeeper(c, q.Partitions()[0], "inbound"))
		k.primary = true
		connect := c.driver.(driver.InboundDriver).NewReceiver(k)
		c.receiver.Store(k)
		running.Go(func() { k.run(ctx, k.ShouldReceive, c.countTransfers, connect) })
	}
	var all []*partitionSender
	consumer := queues.NewConsumer(q, s.group, "", s)
	consumer.SetWindow(c.BufferSize(), true)
	if len(s.routes) > 0 {
		for _, p := range q.Partitions() {
			all = append(all, newPartitionSender(s, consumer, p))
		}
	}
	s.workers.Store(&all)
	consumer.Attach()
	for _, w := range all {
		running.Go(func() { w.run(ctx, w.shouldSend, c.countSettled, w.connect) })
	}
	if s.isOwnQueue() && len(s.out) > 0 && c.Settings.Retained && c.Kind.ResendsRetained {
		running.Go(func() { c.resyncLoop(ctx, q) })
	}
	s.retryHeld(ctx, consumer)
	cancel()
	running.Wait()
	consumer.Detach(false)
	for _, w := range all {
		w.discardBuffer(0) // returns the memory to the budget
	}
}

// Deliver implements queues.DeliveryHandler.
func (s *sourceQueue) Deliver(p *queues.Partition, d *partition.Delivery) partition.OfferResult {
	if s.isOnlyForAliases(&d.Message) {
		return partition.Done
	}
	if all := *s.workers.Load(); len(all) > 0 {
		return all[p.Number].deliver(d)
	}
	return s.handleUnrouted(p, d) // the connector has no outbound routes
}

// handleUnrouted handles a message that matches no route. If the message was queued for this
// connector, it is dead-lettered. The caller must hold the partition's lock.
func (s *sourceQueue) handleUnrouted(p *queues.Partition, d *partition.Delivery) partition.OfferResult {
	name := s.appendName(nil, d.Message.Topic)
	matches := func(filter string) bool { return topic.Match([]byte(filter), name) }
	// The publisher's node may have applied a new route that this node does not have yet. Hold the
	// message until retryHeld has confirmed that the routes are current. Only the connector's own
	// queue needs a confirmation for each message's time, because what other queues store does not
	// depend on the routes.
	if !s.c.set.o.IsCurrent() || s.isOwnQueue() && d.Time >= s.confirmedAt.Load() {
		wake.Signal(s.held)
		return partition.NoRoom
	}
	if !s.isOwnQueue() {
		wasRouted := func(r routeRecord) bool { return !r.Inbound && d.Time <= r.Removed && matches(r.Filter) }
		if redriven := len(d.Message.Group) > 0; redriven || slices.ContainsFunc(s.c.removed, wasRouted) {
			return partition.Unroutable
		}
		// The message matches neither a current route nor a route that was removed after the
		// message was stored. It is therefore not meant for this connector.
		return partition.Excluded
	}
	return partition.Unroutable
}

// retryHeld confirms the routes, and retries the messages that handleUnrouted has held back. It
// runs until the queue or the consumer group is deleted, or ctx is done.
func (s *sourceQueue) retryHeld(ctx context.Context, consumer *queues.Consumer) {
	for {
		select {
		case <-s.lost:
			return
		case <-ctx.Done():
			return
		case <-s.held:
		}
		o := &s.c.set.o
		clock.Sleep(ctx, time.Millisecond) // so that began is after the message's time
		if began := o.Queues.Clock().Now(); o.Sync(ctx) == nil && o.IsCurrent() {
			s.confirmedAt.Store(began)
		} else {
			driver.SleepWithJitter(ctx, queueRetryInterval)
		}
		for _, p := range consumer.Queue.Partitions() {
			consumer.NotifyRoom(p)
			p.Wake()
		}
	}
}

// Lost implements queues.DeliveryHandler.
func (s *sourceQueue) Lost() { wake.Signal(s.lost) }

// appendName appends to dst the topic that a stored message was published to. For any queue other
// than the connector's own, the topic is $queue/<name> followed by the stored topic levels.
func (s *sourceQueue) appendName(dst, stored []byte) []byte {
	if s.isOwnQueue() {
		return append(dst, stored...)
	}
	dst = append(append(dst, queues.Prefix...), s.queue...)
	if len(stored) > 0 {
		dst = append(append(dst, '/'), stored...)
	}
	return dst
}
