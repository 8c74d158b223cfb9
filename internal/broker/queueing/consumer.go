package queueing

import (
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// consumer is one subscription to a queue or stream. The session records it as the source
// (session.RareSubOptions.Source) of each message delivered for that subscription. It implements
// broker.QueueLeaseSource.
type consumer struct {
	all    *Queues
	client *broker.Client
	member *queues.Consumer
	queueFilter
	// source marks the deliveries from a backlog. It is nil unless sub is a shared subscription of
	// an ordinary topic. Such a subscription cannot hold this value itself, because its own options
	// name the source of its direct deliveries.
	source *session.RareSubOptions

	// The following fields are guarded by the client's mutex.
	sub    *session.Subscription // the session's entry for this subscription
	leased int                   // number of messages delivered and not yet settled
	// awaitedSuback is the packet identifier of the SUBACK that must precede the first delivery, or
	// 0.
	awaitedSuback uint16
	presentSince  int64 // node time of its SUBSCRIBE or later CONNECT
	// waiting lists, in FIFO order, the partitions that had messages while the consumer's window
	// (its limit of unsettled messages) was full. The partitions are served in rotation, and each
	// may deliver a limited number of messages at a time (see remainingQuota).
	//
	// Without this rotation, the same partitions would refill the window until they had no messages
	// left, and the others would starve. Starvation has two effects. If the consumer and a starved
	// partition's leader are on different nodes, the messages already fetched from that partition
	// would be returned and redelivered out of order. Also, a message on which the client is stuck
	// might never be retried.
	waiting        []*queues.Partition
	serving        *queues.Partition
	remainingQuota int // number of messages that the partition being served may still deliver

	// These fields are for a member of a shared subscription group.
	reach          session.FilterPermission // sub.Reach at the last review or attachment
	window         memberWindow             // of its current connection
	isResized      atomic.Bool              // the backlog does not know the current window
	isCreating     bool                     // see ensureBacklog
	isOverQuota    bool                     // see ensureBacklog
	isReturning    bool                     // see Leave
	isUnsubscribed bool                     // see unsubscribeMember
	isFinishing    atomic.Bool              // isUnsubscribed, for use without the mutex
	awaitsRetry    atomic.Bool              // the timer of retryAfter is running

	losses atomic.Int32 // see joinAfterLoss
}

// resize updates the consumer's window, which is the maximum number of unsettled messages that the
// client accepts. For a stream, the window is not capped by the queue's prefetch limit, because no
// other consumer competes for the stream's messages. resize also applies the subscription's QoS.
// The caller must hold the client's mutex.
func (c *consumer) resize() {
	c.member.SetSince(c.findSince())
	s := c.client.Session()
	if c.isMember() {
		c.member.SetWindow(c.chooseMemberWindow(), true)
	} else {
		c.member.SetWindow(s.Window(), c.stream || s.HasReceiveMaximum())
	}
}

// partition decodes a delivery token into its partition and lease token. The partition is nil if
// the token is invalid.
func (c *consumer) partition(token uint64) (*queues.Partition, partition.LeaseToken) {
	n, t := queues.UnpackToken(token)
	if parts := c.member.Queue.Partitions(); t != 0 && n < len(parts) {
		return parts[n], t
	}
	return nil, 0
}

// clientConsumers holds one client's queue consumers. It implements broker.QueueConsumers, and is
// guarded by the client's mutex.
type clientConsumers struct {
	client *broker.Client
	list   []*consumer
	// blocked lists the partitions that had messages while the client could not accept more, in the
	// order in which they will be served.
	blocked       []blockedConsumer
	feedScheduled bool // a worker will call feed at the end of its turn
	// reserved is the partition for which one slot of the window is kept free, or nil; see reserve.
	reserved *blockedConsumer
	// hasOddSlot alternates, so that the consumers and the session's own queue take turns to get
	// the extra slot when the number of free slots is odd; see ShareWindow.
	hasOddSlot bool
	isolation  suspectIsolation

	// lastSettledAt is the time at which the client last settled its oldest in-flight message,
	// measured in awake time (see package clock). The client is assumed to start processing the
	// next message then, so that message's lease starts at the same time. If the field is 0, a
	// lease starts when its message is delivered.
	lastSettledAt int64
	restingSince  int64 // when a due lease first rested since then, or 0; see isResting
	// stuck is the message that the client was processing when a lease expired. It is cleared when
	// the client settles any message.
	stuck blockedMessagePosition
	lost  bool // the last connection ended abnormally
}

type blockedMessagePosition struct {
	p      *queues.Partition // nil if no message is recorded
	offset uint64
}

type blockedConsumer struct {
	cs *consumer
	p  *queues.Partition
}

// consumersOf returns the consumers of c, or nil if it has none. The caller must hold the client's
// mutex.
func consumersOf(c *broker.Client) *clientConsumers {
	g, _ := c.Consumers().(*clientConsumers)
	return g
}

// add adds the consumer to its client's list. The caller must hold the client's mutex.
func (c *consumer) add() {
	g := consumersOf(c.client)
	if g == nil {
		g = &clientConsumers{client: c.client}
		c.client.SetConsumers(g)
	}
	g.list = append(g.list, c)
}

// contains reports whether cs is still one of the client's consumers. The receiver may be nil.
func (c *clientConsumers) contains(cs *consumer) bool {
	return c != nil && !cs.isUnsubscribed && slices.Contains(c.list, cs)
}

// OldestBacklogMessage implements broker.QueueConsumers.
func (c *clientConsumers) OldestBacklogMessage() (lease session.LeaseID, group string) {
	lease = c.client.Session().FindOldestLease(func(source any) bool {
		cs, ok := source.(*consumer)
		return ok && cs.isMember()
	})
	if cs, ok := lease.Source.(*consumer); ok {
		group = cs.member.Queue.Name
	}
	return lease, group
}

// Restore implements broker.Queues. Delivery starts when the client reconnects.
func (q *Queues) Restore(c *broker.Client, s *session.Subscription, group string) bool {
	f, ok := parseFilter(s.Filter)
	if !ok {
		return false
	}
	to := q.set.Find([]byte(f.name))
	if to == nil {
		to = q.set.DeletedQueue(f.name)
	}
	cs := &consumer{all: q, client: c, sub: s, queueFilter: f}
	cs.setMember(to, group, f.levels)
	s.More = &session.RareSubOptions{Source: cs}
	cs.add()
	return true
}

// MemoryByTenant implements broker.Queues.
func (q *Queues) MemoryByTenant() map[tenant.ID]int64 { return q.set.MemoryByTenant() }

// Detach implements broker.QueueConsumers.
func (c *clientConsumers) Detach(end session.DisconnectCause) { c.lost = isAbnormalDisconnect(end) }

// isAbnormalDisconnect reports whether a connection ended in a way that could have been caused by
// the message that the client was processing.
func isAbnormalDisconnect(end session.DisconnectCause) bool {
	switch end {
	case session.ClientDisconnected, session.ShuttingDown, session.Kicked, session.Revoked, session.Redirected, session.Removed:
		return false
	}
	return true
}

// Leave implements broker.QueueConsumers.
func (c *clientConsumers) Leave(returned []session.ReturnedMessage, reason broker.LeaveReason) []session.ReturnedMessage {
	for i := range returned {
		t := &returned[i]
		if cs, ok := t.Source.(*consumer); ok && t.Token != 0 {
			cs.leased--
			t.Oldest = t.Oldest && c.lost && (!cs.isMember() || t.QoS == 1)
		}
	}
	for _, cs := range c.list {
		cs.waiting = nil
		// The remaining leases of a member are QoS 2 messages on their way back to the backlog. It
		// attaches again only when they have arrived, because later messages would overtake them.
		cs.isReturning = cs.isMember() && cs.leased > 0
		// A member that will not return keeps those leases too, so that their keys do not move yet.
		if cs.isReturning && reason != broker.SessionMoved && (cs.isUnsubscribed || reason == broker.SessionEnded) {
			returned = append(returned, cs.unsubscribeMember())
			continue
		}
		leaving := &leavingConsumer{cs, reason}
		if cs.isUnsubscribed {
			leaving.reason = broker.SessionEnded
		}
		returned = append(returned, session.ReturnedMessage{Source: leaving})
	}
	c.list = slices.DeleteFunc(c.list, func(cs *consumer) bool { return cs.isUnsubscribed && !cs.isReturning })
	c.blocked, c.reserved, c.isolation = nil, nil, suspectIsolation{}
	if reason != broker.SessionOffline {
		c.client.SetConsumers(nil)
	}
	return returned
}

// Review implements broker.QueueLeaseSource.
func (c *consumer) Review() []session.ReturnedMessage {
	if c.isMember() {
		return c.reviewMember()
	}
	had := c.sub.Reach
	c.sub.Reach = session.ReachAll
	if c.authorize(c.all, c.client, c.member.Group) != nil {
		c.sub.Reach = session.ReachNone
	}
	switch {
	case had == c.sub.Reach || c.client.Connection() == nil:
	case c.sub.Reach == session.ReachNone:
		return []session.ReturnedMessage{{Source: &leavingConsumer{c, broker.SessionOffline}}}
	default:
		c.all.joinSoon(c)
	}
	return nil
}

// Unsubscribe implements broker.QueueLeaseSource.
func (c *consumer) Unsubscribe() session.ReturnedMessage {
	if c.isMember() {
		return c.unsubscribeMember()
	}
	c.remove()
	return session.ReturnedMessage{Source: &leavingConsumer{c, broker.SessionEnded}}
}

// remove reverses add. The caller must hold the client's mutex.
func (c *consumer) remove() {
	if g := consumersOf(c.client); g != nil {
		g.list = slices.DeleteFunc(g.list, func(o *consumer) bool { return o == c })
		g.blocked = slices.DeleteFunc(g.blocked, func(b blockedConsumer) bool { return b.cs == c })
		if len(g.list) == 0 {
			c.client.SetConsumers(nil)
		}
	}
}

// setMember creates the consumer's member, and names it after the client ID without the tenant
// prefix.
func (c *consumer) setMember(q *queues.Queue, group, filter string) {
	c.member = queues.NewConsumer(q, group, filter, c)
	_, c.member.Name = tenant.Split(c.client.ID())
}

// leavingConsumer is a consumer that is leaving its consumer group. Its partitions are notified
// after the client's mutex is released.
type leavingConsumer struct {
	cs *consumer
	// reason is what happens to the subscription. While it is only offline, the session may still
	// settle the messages that it holds.
	reason broker.LeaveReason
}

// Return implements broker.RequeueTarget. It removes the consumer from its consumer group.
func (c *leavingConsumer) Return(_ *broker.Worker, _ *session.ReturnedMessage) {
	member := c.cs.member
	c.cs.all.absent.remove(c.cs)
	member.Detach(c.reason == broker.SessionOffline)
	if c.cs.stream && c.reason == broker.SessionEnded {
		// A stream cursor does not outlive its session.
		member.Queue.DeleteGroup(member.Group, func(error) {})
	}
}

// Return implements broker.RequeueTarget. It returns an unsettled message to its partition.
func (c *consumer) Return(w *broker.Worker, t *session.ReturnedMessage) {
	if p, token := c.partition(t.Token); p != nil {
		how := queues.Released
		if t.IsKept {
			how = queues.Done
		} else if t.Oldest {
			how = queues.Failed
		}
		p.Settle(token, how, w.Turn().Now())
		p.Wake()
	}
}
