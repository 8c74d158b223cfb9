package queueing

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// Each member of a shared subscription group has a consumer. It attaches to the group's backlog
// whenever there is one, like a consumer whose queue was deleted. See
// docs/design/shared-subscriptions.md.

// isMember reports whether the consumer belongs to a shared subscription, and not to a queue.
func (c *consumer) isMember() bool { return c.source != nil }

// AddMember implements broker.Queues.
func (q *Queues) AddMember(c *broker.Client, s *session.Subscription, isRestored bool) {
	cs := &consumer{all: q, client: c, sub: s, presentSince: q.o.Clock.Now()}
	cs.source = &session.RareSubOptions{Source: cs}
	cs.member = q.set.NewMember(s.Filter, cs)
	_, cs.member.Name = tenant.Split(c.ID())
	cs.add()
	if isRestored {
		cs.member.Subscribe()
		q.ensureBacklog(cs)
	}
}

// findMember returns the consumer of a shared subscription, or nil. The receiver may be nil.
func (c *clientConsumers) findMember(filter string) *consumer {
	if c == nil {
		return nil
	}
	for _, cs := range slices.Backward(c.list) {
		if cs.isMember() && !cs.isUnsubscribed && cs.sub.Filter == filter {
			return cs
		}
	}
	return nil
}

// Member implements broker.QueueConsumers.
func (c *clientConsumers) Member(s *session.Subscription) broker.QueueLeaseSource {
	if cs := c.findMember(s.Filter); cs != nil {
		return cs
	}
	return nil
}

// lockedMember is like findMember, and also reports whether the group must have a backlog. It locks
// the client.
func lockedMember(c *broker.Client, filter string) (cs *consumer, needsBacklog bool) {
	c.Lock()
	defer c.Unlock()
	cs = consumersOf(c).findMember(filter)
	return cs, cs != nil && c.NeedsBacklog(cs.sub)
}

// JoinGroup implements broker.WorkerQueues.
func (w *worker) JoinGroup(c *broker.Client, filter string, packetID uint16) bool {
	cs, needsBacklog := lockedMember(c, filter)
	if cs == nil {
		return true // the session has just moved
	}
	if !cs.member.IsSubscribed() {
		c.Lock()
		cs.awaitedSuback = packetID
		c.Unlock()
	}
	if !w.all.set.JoinAtOnce(cs.member, needsBacklog) {
		return false
	}
	w.all.join(cs)
	return true
}

// joinBacklog begins the job of a shared subscription for which JoinGroup has returned false.
func (s *pendingSubscribe) joinBacklog(j *pendingQueueFilter) {
	cs, needsBacklog := lockedMember(s.connection.Client(), j.sub.Filter)
	by := s.connection.QueueCreator(catalog.TenantOfBacklog(j.sub.Filter), true)
	go func() { // exits within the timeout of JoinBacklog
		defer s.finishJob()
		if cs == nil {
			return
		}
		// A member that needs no backlog works without the catalog, so ignore its error. It
		// attaches to the backlog later, if there is one.
		if err := cs.all.set.JoinBacklog(cs.member, needsBacklog, by); needsBacklog {
			j.err = err
		}
	}()
}

var errNoBacklog = &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "the cluster could not store the shared subscription; reconnect and subscribe again"}

// finishMember completes the job from joinBacklog. If the subscription is refused, the reason is
// left in j.err for the SUBACK. For a temporary failure, finishMember returns an error, which
// closes the connection. Few clients retry a refused SUBSCRIBE, but most subscribe again after a
// reconnect.
func (s *pendingSubscribe) finishMember(j *pendingQueueFilter) error {
	switch {
	case j.err == nil:
		if cs, _ := lockedMember(s.connection.Client(), j.sub.Filter); cs != nil {
			s.w.all.join(cs)
		}
		return nil
	case errors.Is(j.err, catalog.ErrTooManyBacklogs):
		j.err = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: "too many shared subscription groups have persistent members; raise limits.max_group_backlogs, or the max_queues of the user or tenant"}
	case errors.Is(j.err, catalog.ErrName):
		j.err = invalid("a shared subscription of a persistent session must not be longer than 2048 bytes")
	case !errors.Is(j.err, replog.ErrFull):
		return errNoBacklog
	}
	s.connection.Unsubscribe(s.w.Worker, j.sub.Filter)
	return nil
}

// ensureBacklog creates the backlog that an existing subscription needs, if it is missing. That
// happens after an interrupted SUBSCRIBE, for which the client has received no SUBACK. If a quota
// refuses the backlog, the group's messages are dropped and counted, and the next attempt is at the
// client's next CONNECT or SUBSCRIBE. The caller must hold the client's mutex.
func (q *Queues) ensureBacklog(cs *consumer) {
	if cs.isCreating || cs.isOverQuota || !cs.client.NeedsBacklog(cs.sub) || q.set.FindBacklog(cs.sub.Filter) != nil {
		return
	}
	cs.isCreating = true
	by := q.b.BacklogCreator(cs.client, catalog.TenantOfBacklog(cs.sub.Filter))
	go func() { // exits within the timeout of JoinBacklog
		err := q.set.JoinBacklog(cs.member, true, by)
		isOverQuota := errors.Is(err, catalog.ErrTooManyBacklogs)
		if err != nil && !errors.Is(err, queues.ErrStopped) {
			q.o.Log.Warn("failed to create the backlog of a shared subscription", "client", cs.client.ID(), "filter", cs.member.Queue.Name, "error", err)
			if !isOverQuota {
				(&rejoiningConsumer{all: q, cs: cs}).retryLater()
			}
		}
		cs.client.Lock()
		defer cs.client.Unlock()
		cs.isCreating, cs.isOverQuota = false, isOverQuota
	}()
}

// MatchBacklogs implements broker.WorkerQueues.
func (w *worker) MatchBacklogs(m *message.Message, dst []*queues.Queue) []*queues.Queue {
	if m.QoS == 0 && !w.all.b.SharedStrategy().HasAffinity() || message.Reserved(m.Topic) {
		return dst
	}
	return w.all.set.MatchBacklogs(m.Topic, &w.matches, dst)
}

// HasBacklog implements broker.Queues.
func (q *Queues) HasBacklog(filter string) bool { return q.set.FindBacklog(filter) != nil }

// StoreInBacklog implements broker.Queues.
func (q *Queues) StoreInBacklog(name string, m *message.Message, isResent bool, begin func() (done func(isStored bool))) bool {
	backlog := q.set.FindBacklog(name)
	if backlog == nil {
		return false
	}
	done := begin()
	if isResent {
		backlog.StoreOnce(m, done)
	} else {
		q.set.MoveToBacklog(backlog, m, done)
	}
	return true
}

// deliverToMember offers a message of a backlog to a member's session, as its publisher sent it.
// The caller must hold the client's mutex.
func (w *worker) deliverToMember(cs *consumer, p *queues.Partition, d *partition.Delivery) partition.OfferResult {
	c, m := cs.client, &w.shared
	queues.ReadBacklogMessage(m, &d.Message)
	if !c.MayReceive(cs.sub, m.Topic) {
		return partition.Denied
	}
	if w.all.b.Access.IsWithdrawn(m) {
		w.ReportDrop(drop.Event{Reason: drop.NotAuthorized, To: cs.destination(), Message: m})
		return queues.MessageExpired
	}
	w.options = cs.sub.SubOptions
	w.options.More = cs.source
	token := queues.PackToken(p, d.Token)
	// A QoS 2 message belongs to its member once it is sent ([MQTT-4.8.2-4], [MQTT-4.8.2-5]).
	switch {
	case min(m.QoS, cs.sub.QoS) < 2:
	case c.NeedsBacklog(cs.sub):
		w.options.More = &session.RareSubOptions{Source: cs, Claim: &session.Claim{Queue: p.Queue().ID, Offset: p.Position(d.Offset), Claimant: rand.Uint64() | 1}}
	default:
		w.options.More = &session.RareSubOptions{Source: cs, Claim: session.WonClaim()}
	}
	s := c.Session().Lease(w.Turn().Now(), m, &w.options, token)
	if s.Reason == session.TooLarge && p.Queue().HoldsDeadLetters() {
		m.Return()
		return partition.Denied // a dead letter stays for a reader that can receive it
	}
	w.Send(c, m, &s)
	m.Return()
	w.noteDelivery(d, &s)
	switch {
	case s.Reason == session.NoRoom:
		return cs.block(p)
	case s.Verdict == session.Dropped: // expired or too large ([MQTT-3.1.2-25]), and reported
		return queues.MessageExpired
	case s.QoS == 0:
		return partition.Done
	}
	// A clean member claims a QoS 2 message after sending it. Without the claim, the backlog's next
	// leader would offer the message to another member.
	if s.QoS == 2 && !c.NeedsBacklog(cs.sub) {
		w.all.b.Post(c, &lateClaim{w.all.set, p.Queue().ID, p.Position(d.Offset)})
	}
	cs.leased++
	cs.remainingQuota--
	return partition.Leased
}

// DeliverTransient implements queues.DeliverySink.
func (w *worker) DeliverTransient(dc *queues.Consumer, stored *partition.Message) {
	cs, m := dc.Owner.(*consumer), &w.shared
	queues.ReadBacklogMessage(m, stored)
	defer m.Return()
	c := cs.client
	c.Lock()
	sub := cs.sub
	accepts := c.Connection() != nil && !cs.isUnsubscribed && c.MayReceive(sub, m.Topic)
	if accepts {
		d := c.Session().Deliver(w.Turn().Now(), m, &sub.SubOptions, w.Ready(c))
		w.Send(c, m, &d)
	}
	c.Unlock()
	if !accepts {
		w.PassToOtherMember(sub, m)
	}
}

// lateClaim is a task that claims a QoS 2 message that was already sent to a clean member. It is a
// task because the claim cannot be made while the partition is locked.
type lateClaim struct {
	set             *queues.Set
	queue, position uint64
}

func (c *lateClaim) RunTask(*netpoll.Turn) {
	c.set.Claim(c.queue, c.position, rand.Uint64()|1, false, func(bool) {})
}

func (c *consumer) destination() drop.Destination {
	group, _, _, _ := topic.ParseShared(c.member.Queue.Name)
	return drop.SharedGroup(group)
}

// Claim implements broker.Queues.
func (q *Queues) Claim(c *session.Claim, isFinal bool, done func(isWon bool)) {
	q.set.Claim(c.Queue, c.Offset, c.Claimant, isFinal, done)
}

// Unclaim implements broker.Queues.
func (q *Queues) Unclaim(c *session.Claim, m *message.Message, done func(isKept bool)) {
	q.set.Unclaim(c.Queue, c.Offset, c.Claimant, m, done)
}

// settleMember ends a delivery from a backlog.
func (w *worker) settleMember(cs *consumer, p *queues.Partition, token partition.LeaseToken, s session.SettledDelivery) {
	how := queues.Done
	switch {
	// The session failed to store the message. Release it only after a delay, because it would
	// otherwise be offered and refused again at once.
	case s.IsUnstored:
		time.AfterFunc(joinRetryDelay, func() { // fires once
			p.Settle(token, queues.Released, w.all.o.Clock.Now())
			p.Wake()
		})
		return
	case s.Code.IsError() && p.Queue().HoldsDeadLetters(): // it leaves only when it is acknowledged
		how = queues.Denied
	case s.Code.IsError(): // no other member may get it ([MQTT-4.8.2-6])
		w.ReportDrop(drop.Event{Reason: drop.Rejected, To: cs.destination(), Topic: cs.member.Queue.Name, Count: 1})
	}
	now := w.Turn().Now()
	cs.member.RecordSettlement(now)
	p.Settle(token, how, now)
	if cs.isResized.Load() && cs.isResized.Swap(false) {
		cs.member.AnnounceWindow()
	}
	w.pumpLater(p)
	// The member has unsubscribed, and leaves after its last acknowledgement. Check that in a later
	// task, because the partition may not have all acknowledgements of this turn yet.
	if cs.isFinishing.Load() {
		w.all.b.Post(cs.client, (*finishingMember)(cs))
	}
}

// unsubscribeMember ends a membership. The member may still acknowledge its messages in flight
// (MQTT 5.0, section 3.10.4), so they do not return to the backlog yet. The caller must hold the
// client's mutex.
func (c *consumer) unsubscribeMember() session.ReturnedMessage {
	c.isUnsubscribed = true
	c.isFinishing.Store(true)
	c.member.Unsubscribe()
	return session.ReturnedMessage{Source: (*finishingMember)(c)}
}

type finishingMember consumer

// Return implements broker.RequeueTarget.
func (f *finishingMember) Return(*broker.Worker, *session.ReturnedMessage) {
	cs := (*consumer)(f)
	cs.all.absent.remove(cs)
	cs.member.Detach(true)
	cs.leaveIfFinished()
}

func (f *finishingMember) RunTask(*netpoll.Turn) { (*consumer)(f).leaveIfFinished() }

// leaveIfFinished removes a member that has unsubscribed, unless it has messages in flight.
func (c *consumer) leaveIfFinished() {
	c.client.Lock()
	isFinished := c.leased <= 0
	if isFinished {
		c.remove()
	}
	c.client.Unlock()
	if isFinished {
		c.member.Detach(false)
	}
}

// reviewMember has the backlog offer its denied messages again, because the client's permissions
// may have changed. The caller must hold the client's mutex.
func (c *consumer) reviewMember() []session.ReturnedMessage {
	had := c.reach
	c.reach = c.sub.Reach
	if had == session.ReachAll && c.reach == had || c.client.Connection() == nil {
		return nil
	}
	return []session.ReturnedMessage{{Source: (*reviewedMember)(c)}}
}

type reviewedMember consumer

// Return implements broker.RequeueTarget.
func (r *reviewedMember) Return(*broker.Worker, *session.ReturnedMessage) {
	cs := (*consumer)(r)
	cs.member.Detach(true)
	cs.all.joinSoon(cs)
}
