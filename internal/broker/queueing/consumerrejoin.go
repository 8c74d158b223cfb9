package queueing

import (
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/session"
)

// A subscription to a queue is to the queue's name. When the queue is deleted, its consumers wait
// until there is one of that name again, and join their group there. They do not make it: deleting
// would be in vain while anybody consumes.
//
//	queue: Lost, Opened ---> join ---> no such queue: absent ---> Opened ---+
//	a client comes back ----^   |                                               |
//	                            +---> its group is made, if need be, and joined <-+

// consumersAwaitingQueue holds the consumers that wait for a queue of their name to exist.
type consumersAwaitingQueue struct {
	mu      sync.Mutex
	waiting map[string][]*consumer // by the queue's name
}

func (a *consumersAwaitingQueue) add(cs *consumer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waiting == nil {
		a.waiting = map[string][]*consumer{}
	}
	name := cs.member.Queue.Name
	if !slices.Contains(a.waiting[name], cs) {
		a.waiting[name] = append(a.waiting[name], cs)
	}
}

// remove takes a consumer out that goes.
func (a *consumersAwaitingQueue) remove(cs *consumer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	name := cs.member.Queue.Name
	list := slices.DeleteFunc(a.waiting[name], func(o *consumer) bool { return o == cs })
	if len(list) == 0 {
		delete(a.waiting, name)
		return
	}
	a.waiting[name] = list
}

// take gives those who wait for a name, who wait no more.
func (a *consumersAwaitingQueue) take(name string) []*consumer {
	a.mu.Lock()
	defer a.mu.Unlock()
	list := a.waiting[name]
	delete(a.waiting, name)
	return list
}

// Lost implements queues.PumpScheduler.
func (q *Queues) Lost(c *queues.Consumer) { q.joinSoon(c.Owner.(*consumer)) }

// Opened implements queues.PumpScheduler. The groups are asked for at once, before anybody hears
// that there is a queue: a message that all groups have settled is gone, and who comes later never
// gets it.
func (q *Queues) Opened(made *queues.Queue) {
	for _, cs := range q.absent.take(made.Name) {
		q.join(cs)
	}
}

// joinSoon has a consumer join again, on its client's loop.
func (q *Queues) joinSoon(cs *consumer) { q.b.Post(cs.client, &rejoiningConsumer{all: q, cs: cs}) }

// rejoiningConsumer is a consumer that joins its group again.
type rejoiningConsumer struct {
	all *Queues
	cs  *consumer
	q   *queues.Queue // where its group has been made, or could not be because of err; nil before
	// err is why the group could not be made.
	err error
}

// Mail goes on with it.
func (j *rejoiningConsumer) Mail(*netpoll.Turn) {
	switch {
	case j.q == nil:
		j.all.join(j.cs)
	case j.err != nil:
		j.all.o.Log.Warn("a consumer cannot join its group again, trying on", "client", j.cs.client.ID(), "queue", j.q.Name,
			"group", j.cs.member.Group, "error", j.err)
		j.again()
	default:
		j.attach()
	}
}

// joinPause is the time before a consumer tries again to join.
const joinPause = time.Second

func (j *rejoiningConsumer) again() {
	time.AfterFunc(joinPause, func() { j.all.joinSoon(j.cs) }) // ends by itself
}

// join begins to join a consumer to its group, which is made if it is not there, in the queue of
// its name. It does nothing if the consumer or its client is gone.
func (q *Queues) join(cs *consumer) {
	c := cs.client
	c.Lock()
	here := c.Connection() != nil && consumersOf(c).has(cs) && cs.sub.Reach != session.ReachNone
	c.Unlock()
	if !here {
		return // it will be seen to when the client, or its right, comes back
	}
	to := cs.member.Queue
	if to.Gone() {
		q.absent.add(cs) // before looking: the queue may be opened meanwhile
		if to = q.set.Find([]byte(to.Name)); to == nil || to.Gone() {
			return
		}
		q.absent.remove(cs)
	}
	g := partition.GroupSpec{Name: cs.member.Group, Filter: cs.levels, Stream: cs.stream}
	to.Group(&g, func(err error) { q.b.Post(c, &rejoiningConsumer{all: q, cs: cs, q: to, err: err}) })
}

// attach lets messages come. In another queue of the same name the consumer is a new one, since
// what the session has of the old one is nothing there.
func (j *rejoiningConsumer) attach() {
	cs := j.cs
	c := cs.client
	c.Lock()
	g := consumersOf(c)
	if c.Connection() == nil || !g.has(cs) || cs.sub.Reach == session.ReachNone {
		c.Unlock()
		return
	}
	if j.q != cs.member.Queue {
		cs = &consumer{all: j.all, client: c, sub: cs.sub, queueFilter: cs.queueFilter}
		cs.member = queues.NewConsumer(j.q, j.cs.member.Group, cs)
		more := session.RareSubOptions{Source: cs}
		if old := cs.sub.More; old != nil {
			more.IDs = old.IDs
		}
		cs.sub.More = &more
		g.list[slices.Index(g.list, j.cs)] = cs
		g.blocked = slices.DeleteFunc(g.blocked, func(b blockedConsumer) bool { return b.cs == j.cs })
	}
	cs.resize()
	c.Unlock()
	if cs != j.cs {
		j.cs.member.Detach(false)
	}
	j.all.attach(cs)
}

// attach lets messages come to a consumer whose group has been made.
func (q *Queues) attach(cs *consumer) {
	complete := cs.member.Attach()
	switch j := (&rejoiningConsumer{all: q, cs: cs}); {
	case cs.member.Queue.Gone():
		q.joinSoon(cs)
	case !complete: // the group was deleted just now
		j.again()
	}
}

// Attach implements broker.QueueConsumers.
func (g *clientConsumers) Attach(w *broker.Worker) {
	g.client.Lock()
	list := slices.Clone(g.list)
	g.client.Unlock()
	for _, cs := range list {
		w.Queues().(*worker).all.join(cs)
	}
}
