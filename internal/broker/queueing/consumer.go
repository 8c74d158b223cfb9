package queueing

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/session"
)

// consumer is a subscription to a queue: the source (session.RareSubOptions.Source) of what is
// delivered because of it. It is a broker.QueueLeaseSource.
type consumer struct {
	all    *Queues
	client *broker.Client
	member *queues.Consumer
	queueFilter

	// guarded by the client's mutex:
	sub    *session.Subscription // in the session
	leased int                   // messages that the client has because of it and has not settled
	// waiting are the partitions that had something when leased was all that it may be. Whoever
	// comes later stands behind them, and is served for share messages when it is its turn. Else
	// those that have room would take it again until they are empty. What is there for a consumer
	// on another node would go back meanwhile, and come after later messages; and what a client is
	// stuck at might never be tried again.
	waiting []*queues.Partition
	turn    *queues.Partition
	share   int // of turn: messages that are left to it
}

// resize tells the queue how much the client takes at a time. The caller holds the client's mutex.
// Nothing of a stream is waited for by others, so that the prefetch of its queue does not bound it.
func (cs *consumer) resize() {
	s := cs.client.Session()
	cs.member.SetWindow(s.Window(), cs.stream || s.OwnWindow())
}

// partition finds the partition of a lease, nil when there is none.
func (cs *consumer) partition(token uint64) (*queues.Partition, partition.LeaseToken) {
	n, t := queues.Unpack(token)
	if parts := cs.member.Queue.Partitions; t != 0 && n < len(parts) {
		return parts[n], t
	}
	return nil, 0
}

// clientConsumers holds one client's consumers of queues; it is its broker.QueueConsumers. Guarded
// by the client's mutex.
type clientConsumers struct {
	client *broker.Client
	list   []*consumer
	// blocked are the partitions that had something when the client had no room, in the order in
	// which they are served when it has.
	blocked []blockedConsumer
	hungry  bool // some worker will look

	// when the client could begin with the oldest message that it has, in time awake; 0: when it
	// was sent that
	since int64
	// the message that it was at when a lease ran out, if it has settled nothing since
	stuck blockedMessagePosition
	lost  bool // the last connection broke
}

type blockedMessagePosition struct {
	p      *queues.Partition // nil: none
	offset uint64
}

type blockedConsumer struct {
	cs *consumer
	p  *queues.Partition
}

// consumersOf gives what a client has, nil when it does not consume. The caller holds the client's
// mutex.
func consumersOf(c *broker.Client) *clientConsumers {
	g, _ := c.Consumers().(*clientConsumers)
	return g
}

// add makes a consumer one of its client's. The caller holds the client's mutex.
func (cs *consumer) add() {
	g := consumersOf(cs.client)
	if g == nil {
		g = &clientConsumers{client: cs.client}
		cs.client.SetConsumers(g)
	}
	g.list = append(g.list, cs)
}

// has tells whether a consumer is still one of the client's.
func (g *clientConsumers) has(cs *consumer) bool { return g != nil && slices.Contains(g.list, cs) }

// Restore implements broker.Queues. Messages come when the client does.
func (q *Queues) Restore(c *broker.Client, s *session.Subscription, group string) bool {
	f, ok := parseFilter(s.Filter)
	if !ok {
		return false
	}
	to := q.set.Find([]byte(f.name))
	if to == nil {
		to = queues.Absent(f.name)
	}
	cs := &consumer{all: q, client: c, sub: s, queueFilter: f}
	cs.member = queues.NewConsumer(to, group, cs)
	s.More = &session.RareSubOptions{Source: cs}
	cs.add()
	return true
}

// Detach implements broker.QueueConsumers.
func (g *clientConsumers) Detach(end session.DisconnectCause) { g.lost = broke(end) }

// broke tells whether a connection ended in a way that what the client was at may have to do with.
func broke(end session.DisconnectCause) bool {
	switch end {
	case session.Goodbye, session.ShuttingDown, session.Kicked, session.Redirected, session.Removed:
		return false
	}
	return true
}

// Leave implements broker.QueueConsumers.
func (g *clientConsumers) Leave(returned []session.ReturnedMessage, ends bool) []session.ReturnedMessage {
	for i := range returned {
		t := &returned[i]
		if cs, ok := t.Source.(*consumer); ok && t.Token != 0 {
			cs.leased--
			t.Oldest = t.Oldest && g.lost
		}
	}
	for _, cs := range g.list {
		cs.waiting = nil
		returned = append(returned, session.ReturnedMessage{Source: &leavingConsumer{cs, !ends}})
	}
	g.blocked = nil
	if ends {
		g.client.SetConsumers(nil)
	}
	return returned
}

// Review implements broker.QueueLeaseSource.
func (cs *consumer) Review() []session.ReturnedMessage {
	had := cs.sub.Reach
	if cs.sub.Reach = session.ReachAll; cs.allowed(cs.client, cs.member.Group) != nil {
		cs.sub.Reach = session.ReachNone
	}
	switch {
	case had == cs.sub.Reach || cs.client.Connection() == nil:
	case cs.sub.Reach == session.ReachNone:
		return []session.ReturnedMessage{{Source: &leavingConsumer{cs, true}}}
	default:
		cs.all.joinSoon(cs)
	}
	return nil
}

// Unsubscribe implements broker.QueueLeaseSource.
func (cs *consumer) Unsubscribe() session.ReturnedMessage {
	if g := consumersOf(cs.client); g != nil {
		g.list = slices.DeleteFunc(g.list, func(o *consumer) bool { return o == cs })
		g.blocked = slices.DeleteFunc(g.blocked, func(b blockedConsumer) bool { return b.cs == cs })
		if len(g.list) == 0 {
			cs.client.SetConsumers(nil)
		}
	}
	return session.ReturnedMessage{Source: &leavingConsumer{cs: cs}}
}

// leavingConsumer is a consumer that has ended. Its partitions are told once its client's mutex is
// released.
type leavingConsumer struct {
	cs *consumer
	// keep: the session goes on, and may settle what it has.
	keep bool
}

// Return implements broker.RequeueTarget: the consumer leaves its group.
func (d *leavingConsumer) Return(_ *broker.Worker, _ *session.ReturnedMessage) {
	member := d.cs.member
	d.cs.all.absent.remove(d.cs)
	member.Detach(d.keep)
	if d.cs.stream && !d.keep {
		member.Queue.DeleteGroup(member.Group, func(error) {}) // a cursor ends with its session
	}
}

// Return implements broker.RequeueTarget: a delivery goes back to its partition.
func (cs *consumer) Return(w *broker.Worker, t *session.ReturnedMessage) {
	if p, token := cs.partition(t.Token); p != nil {
		how := queues.Released
		if t.Oldest {
			how = queues.Failed
		}
		p.Settle(token, how, w.Turn().Now())
		p.Wake()
	}
}
