package queueing

import (
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// A subscription refers to a queue by name. When the queue is deleted, its consumers wait until a
// queue with that name exists again, and then join their consumer group in the new queue. The
// consumers do not recreate the queue themselves. If they did, a queue that has consumers could
// never be deleted.
//
// Queues.join runs when a consumer loses its queue or group (ConsumerLost), when a queue is opened
// (QueueOpened), and when a client reconnects. If the queue does not exist, the consumer waits in
// Queues.absent until QueueOpened is called for that name. Otherwise its group is created if
// necessary, and the consumer attaches to it.

// consumersAwaitingQueue holds the consumers whose queue does not exist. They wait until a queue
// with that name is created.
type consumersAwaitingQueue struct {
	mu      sync.Mutex
	waiting map[string]map[*consumer]bool // keyed by queue name
}

func (a *consumersAwaitingQueue) add(cs *consumer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waiting == nil {
		a.waiting = map[string]map[*consumer]bool{}
	}
	name := cs.member.Queue.Name
	if a.waiting[name] == nil {
		a.waiting[name] = map[*consumer]bool{}
	}
	a.waiting[name][cs] = true
}

// remove removes cs from the waiting consumers.
func (a *consumersAwaitingQueue) remove(cs *consumer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	name := cs.member.Queue.Name
	delete(a.waiting[name], cs)
	if len(a.waiting[name]) == 0 {
		delete(a.waiting, name)
	}
}

// popAll removes and returns all consumers that are waiting for the named queue.
func (a *consumersAwaitingQueue) popAll(name string) map[*consumer]bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := a.waiting[name]
	delete(a.waiting, name)
	return all
}

// ConsumerLost implements queues.PumpScheduler.
func (q *Queues) ConsumerLost(c *queues.Consumer) {
	if cs := c.Owner.(*consumer); cs.losses.Add(1) == 1 {
		q.joinAfterLoss(cs)
	}
}

// rejoinInterval is the minimum time between two rejoins of a consumer after ConsumerLost.
const rejoinInterval = 100 * time.Millisecond

// joinAfterLoss rejoins the consumer now. All further calls of ConsumerLost within rejoinInterval
// cause only one more rejoin. A rejoin goes to every partition, and each partition that lacks the
// group reports the consumer as lost again. With one rejoin for each report, the rejoins would
// multiply until this node's replicas have caught up.
func (q *Queues) joinAfterLoss(cs *consumer) {
	q.joinSoon(cs)
	time.AfterFunc(rejoinInterval, func() {
		if !cs.losses.CompareAndSwap(1, 0) {
			cs.losses.Store(1)
			q.joinAfterLoss(cs)
		}
	})
}

// QueueOpened implements queues.PumpScheduler. It rejoins the consumers that wait for the queue.
func (q *Queues) QueueOpened(made *queues.Queue) {
	for cs := range q.absent.popAll(made.Name) {
		q.join(cs)
	}
}

// joinSoon posts a task to the client's event loop that rejoins the consumer to its consumer group.
func (q *Queues) joinSoon(cs *consumer) { q.b.Post(cs.client, &rejoiningConsumer{all: q, cs: cs}) }

// rejoiningConsumer is an event loop task that rejoins a consumer to its consumer group.
type rejoiningConsumer struct {
	all *Queues
	cs  *consumer
	q   *queues.Queue // queue in which creating the consumer group was attempted; nil before that
	// err is the error from creating the group, if any.
	err error
}

// RunTask runs the next step of the rejoin on the client's event loop.
func (r *rejoiningConsumer) RunTask(*netpoll.Turn) {
	switch {
	case r.q == nil:
		r.all.join(r.cs)
	case r.err != nil:
		r.all.o.Log.Warn("consumer failed to rejoin its consumer group; retrying", "client", r.cs.client.ID(), "queue", r.q.Name,
			"group", r.cs.member.Group, "error", r.err)
		r.retryLater()
	default:
		r.attach()
	}
}

// joinRetryDelay is the delay before a consumer retries joining its group.
const joinRetryDelay = time.Second

func (r *rejoiningConsumer) retryLater() {
	time.AfterFunc(joinRetryDelay, func() { r.all.joinSoon(r.cs) }) // fires once
}

// join starts adding a consumer to its consumer group, creating the group if necessary. If the
// consumer's queue was deleted, it uses the queue that now has the same name. It does nothing if
// the client is offline, has unsubscribed or is not authorized.
func (q *Queues) join(cs *consumer) {
	c := cs.client
	c.Lock()
	here := c.Connection() != nil && consumersOf(c).contains(cs) && cs.sub.Reach != session.ReachNone && cs.member.IsSubscribed()
	if here && cs.isMember() {
		q.ensureBacklog(cs)
		if q.find(cs) != nil {
			c.UseBacklog(cs.sub)
		}
	}
	c.Unlock()
	if !here {
		return // join is called again when the client reconnects or regains access
	}
	to := cs.member.Queue
	if to.IsDeleted() {
		q.absent.add(cs) // register before the lookup, because the queue may be opened concurrently
		to = q.find(cs)
		if to == nil || to.IsDeleted() {
			return
		}
		q.absent.remove(cs)
	}
	// A backlog is created with its consumer group, so EnsureGroup is not needed.
	if cs.isMember() && to.HasGroup(cs.member.Group) {
		q.b.Post(c, &rejoiningConsumer{all: q, cs: cs, q: to})
		return
	}
	g := partition.GroupSpec{Name: cs.member.Group, Filter: cs.levels, Stream: cs.stream, IsCasual: cs.member.Since() != 0}
	to.EnsureGroup(&g, func(err error) { q.b.Post(c, &rejoiningConsumer{all: q, cs: cs, q: to, err: err}) })
}

// find returns the queue that now has the name of the consumer's queue, or nil.
func (q *Queues) find(cs *consumer) *queues.Queue {
	if cs.isMember() {
		return q.set.FindBacklog(cs.member.Queue.Name)
	}
	return q.set.Find([]byte(cs.member.Queue.Name))
}

// attach starts delivery to the consumer. If the queue has been recreated, attach replaces the
// consumer with a new one, because leases from the old queue are not valid in the new queue.
func (r *rejoiningConsumer) attach() {
	cs := r.cs
	c := cs.client
	c.Lock()
	g := consumersOf(c)
	if c.Connection() == nil || !g.contains(cs) || cs.sub.Reach == session.ReachNone || cs.isReturning {
		c.Unlock()
		return
	}
	if r.q != cs.member.Queue {
		cs = r.cs.replace(r.q)
		g.list[slices.Index(g.list, r.cs)] = cs
		g.blocked = slices.DeleteFunc(g.blocked, func(b blockedConsumer) bool { return b.cs == r.cs })
	}
	cs.resize()
	cs.reach = cs.sub.Reach
	c.Unlock()
	if cs != r.cs {
		r.cs.member.Detach(false)
	}
	r.all.attach(cs)
}

// replace returns a consumer of q that takes over the subscription. The caller must hold the
// client's mutex.
func (c *consumer) replace(q *queues.Queue) *consumer {
	cs := &consumer{all: c.all, client: c.client, sub: c.sub, queueFilter: c.queueFilter, presentSince: c.presentSince, awaitedSuback: c.awaitedSuback}
	more := &session.RareSubOptions{Source: cs}
	if c.isMember() {
		cs.source = more
	} else {
		if old := cs.sub.More; old != nil {
			more.IDs = old.IDs
		}
		cs.sub.More = more
	}
	cs.setMember(q, c.member.Group, cs.levels)
	return cs
}

// attach starts delivery to a consumer whose group has been created.
func (q *Queues) attach(cs *consumer) {
	complete := cs.member.Attach()
	switch j := (&rejoiningConsumer{all: q, cs: cs}); {
	case cs.member.Queue.IsDeleted():
		q.joinSoon(cs)
	case !complete: // the group was deleted or given another filter concurrently
		j.retryLater()
	}
}

// Attach implements broker.QueueConsumers.
func (c *clientConsumers) Attach(w *broker.Worker) {
	c.client.Lock()
	list := slices.Clone(c.list)
	for _, cs := range list {
		cs.presentSince, cs.awaitedSuback, cs.window = w.Turn().Now(), 0, memberWindow{}
		cs.isOverQuota = false
	}
	c.client.Unlock()
	for _, cs := range list {
		w.Queues().(*worker).all.join(cs)
	}
}
