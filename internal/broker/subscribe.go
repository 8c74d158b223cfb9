package broker

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// onSubscribe handles a SUBSCRIBE packet. It returns one reason code per filter, in order
// ([MQTT-3.8.4-6], [MQTT-3.9.3-1]), and then starts sending the matching retained messages.
func (c *Connection) onSubscribe(w *Worker, h mqtt.Header, body []byte) error {
	p := &w.subscribe
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	for i := range p.Subscriptions {
		if err := c.globalizeFilter(&p.Subscriptions[i].Filter); err != nil {
			return err
		}
	}
	if err := c.prepareSubscribe(p); err != nil {
		return err
	}
	if err := c.chargeFilterEvents(w, len(p.Subscriptions), len(body)); err != nil {
		return err
	}
	ack := &w.suback
	ack.PacketID, ack.Codes = p.PacketID, ack.Codes[:0]
	// ofQueues holds the indexes of the filters that refer to queues. ofBacklogs holds those of the
	// shared subscriptions that must wait to join their group's backlog.
	var ofQueues, ofBacklogs []int
	done := (*Connection).pump
	for i := range p.Subscriptions {
		if i >= c.maxFiltersPerPacket() {
			code := c.RefuseFilter(w, c.client.NewSubscription(p, &p.Subscriptions[i]), errTooManyFilters)
			ack.Codes = append(ack.Codes, c.subackFailure(code))
			continue
		}
		if f := p.Subscriptions[i].Filter; w.queues != nil && len(f) > 0 && f[0] == '$' && w.b.queues.Has(string(f)) {
			ofQueues = append(ofQueues, i)
			ack.Codes = append(ack.Codes, mqtt.UnspecifiedError)
			continue
		}
		s := c.client.NewSubscription(p, &p.Subscriptions[i])
		code, err := c.subscribe(w, s, p.Properties.User)
		if err != nil {
			return err
		}
		if !code.IsError() {
			w.b.Events.announceFilter(w, c, p.Subscriptions[i].Filter, int(code))
			if s.Shared() && w.queues != nil {
				done = afterSuback(p.PacketID)
				if !w.queues.JoinGroup(c.client, s.Filter, p.PacketID) {
					ofBacklogs = append(ofBacklogs, i)
				}
			}
		} else if code == mqtt.NotAuthorized && c.disconnectsOnDenial() {
			return errDenied
		} else {
			code = c.subackFailure(code)
		}
		ack.Codes = append(ack.Codes, code)
	}
	if ofQueues != nil || ofBacklogs != nil {
		w.queues.Subscribe(c, p, append(ofQueues, ofBacklogs...), slices.Clone(ack.Codes))
		return nil
	}
	if c.currentSteps() != nil { // an earlier step may have added a consumer
		done = afterSuback(p.PacketID)
	}
	var isComplete bool
	if ack.Codes, isComplete = c.collectCodes(ack.Codes); isComplete {
		c.answerAfterBoundaries(w, ack, (*Connection).subackAfterPropagation, done)
	}
	return nil
}

// afterSuback returns the callback to run after the SUBACK with the given packet identifier. The
// callback starts delivery to the consumers that the SUBSCRIBE has added.
func afterSuback(id uint16) func(*Connection, *Worker) {
	return func(c *Connection, w *Worker) {
		c.client.mu.Lock()
		g := c.client.Consumers()
		c.client.mu.Unlock()
		if g != nil {
			g.SubackSent(id)
		}
		c.pump(w)
	}
}

// subackFailure converts a failure code for the client's protocol version.
func (c *Connection) subackFailure(code mqtt.ReasonCode) mqtt.ReasonCode {
	if c.version != mqtt.V5 {
		return mqtt.UnspecifiedError // the only failure code in MQTT 3.1.1 ([MQTT-3.9.3-2])
	}
	return code
}

// Suback sends ack once the subscriptions are on disk and known to the other nodes, and their
// replays from history are ready to start. It then runs the callback. If the packet has more steps,
// Suback only records the reason codes and runs the callback.
func (c *Connection) Suback(w *Worker, ack *mqtt.Suback, done func()) {
	var isComplete bool
	if ack.Codes, isComplete = c.collectCodes(ack.Codes); !isComplete {
		done()
		return
	}
	start := afterSuback(ack.PacketID)
	c.answerAfterBoundaries(w, ack, (*Connection).subackAfterPropagation, func(c *Connection, w *Worker) {
		done()
		start(c, w)
	})
}

// NewSubscription returns a subscription for filter f of SUBSCRIBE packet p. It does not add it to
// the session. The caller must not hold c.mu.
func (c *Client) NewSubscription(p *mqtt.Subscribe, f *mqtt.Subscription) *session.Subscription {
	s := c.allocateSubscription()
	s.Filter = string(f.Filter)
	s.QoS = f.QoS
	s.NoLocal = f.NoLocal
	s.RetainAsPublished = f.RetainAsPublished
	s.RetainHandling = f.RetainHandling
	if p.Properties.Has.Contains(mqtt.PropSubscriptionID) {
		s.ID = p.Properties.SubscriptionIDs[0]
	}
	return s
}

// allocateSubscription returns an empty subscription of c. The caller must not hold c.mu.
func (c *Client) allocateSubscription() *subscription {
	if c.hasFlag(isDurable) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if d := c.durable; d != nil && d.firstSubscription.Owner == nil {
			d.firstSubscription.Owner = c
			return &d.firstSubscription
		}
	}
	return &subscription{Owner: c}
}

// subscribe adds a subscription, or updates its options if the client already has the filter. If it
// returns an error, the connection must be closed.
func (c *Connection) subscribe(w *Worker, s *subscription, publishProps mqtt.UserProperties) (mqtt.ReasonCode, error) {
	group, rest, err := c.checkFilter(routingFilter(s.Filter))
	if err == nil && !c.client.isEndMarker(s.Filter) {
		err = w.parseReplayRequest(s, publishProps)
	}
	if err != nil {
		return c.RefuseFilter(w, s, err), nil
	}
	if group != "" {
		s.More = &session.RareSubOptions{Source: newSharedSource(group, rest, s.Filter)}
	}
	client := c.client
	client.mu.Lock()
	if client.hasFlag(dead) { // the session has a new owner and this connection is about to close
		client.mu.Unlock()
		return mqtt.UnspecifiedError, nil
	}
	s.Reach, err = w.b.Access.authorizeSubscription(client, s, rest)
	if err == nil && rewindOf(s) != nil {
		err = client.admitReplay(rest)
	}
	if err == nil && group != "" {
		err = w.b.authorizeBacklog(client, s, rest)
	}
	if err == nil {
		err = w.b.Tenants.admitSubscription(client, s.Filter, 0)
	}
	if err != nil {
		client.mu.Unlock()
		return c.RefuseFilter(w, s, err), nil
	}
	if w.b.memoryPressure.Load() && client.sess.FilterBytes() > minReclaimBytes {
		client.mu.Unlock()
		w.Count(ReclaimedFilters, 1)
		return c.RefuseFilter(w, s, &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: nameSetting(errLowMemory.Reason, "node.memory_limit", w.b.o.MemoryLimit)}), nil
	}
	if w.b.isMemoryFull.Load() && client.sess.ExpiryInterval() != 0 && client.sess.Subscription(s.Filter) == nil {
		client.mu.Unlock()
		return c.RefuseFilter(w, s, ErrMemoryFull), nil
	}
	if w.lacksSpaceForFilter(client, s.Filter) {
		client.mu.Unlock()
		return c.RefuseFilter(w, s, errLowDisk), nil
	}
	w.deliverBroadcasts(client)
	same := client.sess.Subscription(s.Filter)
	if same != nil && group != "" {
		s.More = same.More // the membership continues
	}
	changesOptions := same != nil && (same.QoS != s.QoS || same.NoLocal != s.NoLocal)
	if changesOptions { // the history shows this as the end of one subscription, and a new one
		w.recordSubscription(history.Unsubscribed, same)
	}
	code, old, err := client.sess.Subscribe(s)
	if changesOptions {
		w.recordSubscription(history.Subscribed, same)
	}
	if err == nil && !code.IsError() {
		client.noteChangedAnswers(w)
		client.beginSubscription(w, s, old)
	} else if err == nil {
		refusal := client.ExplainSubscribeRefusal(w, s, code)
		client.mu.Unlock()
		return c.RefuseFilter(w, s, refusal), nil
	}
	client.mu.Unlock()
	if err != nil {
		return code, err
	}
	w.Count(Subscribes, 1)
	return code, nil
}

// beginSubscription starts delivery for subscription s, which the session has accepted. If the
// client already had a subscription with the same filter, old is that subscription and has been
// updated with the options of s. Otherwise old is nil. The caller must hold c.mu.
func (c *Client) beginSubscription(w *Worker, s, old *subscription) {
	if old == nil {
		w.b.addRoute(s)
		if _, ok := sharedSource(s); ok && w.b.queues != nil {
			w.b.queues.AddMember(c, s, false)
		}
		w.recordSubscription(history.Subscribed, s)
	} else { // the existing subscription stays in the router; only its options changed
		w.b.router.Touch(routingFilter(old.Filter))
		// A member that raises its QoS keeps its direct deliveries until UseBacklog is called
		// ([MQTT-3.8.4-4]).
		if from, ok := sharedSource(old); ok && !c.NeedsBacklog(old) {
			from.needsBacklog.Store(false)
		}
	}
	r := rewindOf(s)
	if r == nil && old != nil {
		c.finishReplay(w, old)
	}
	switch {
	case r != nil:
		c.cancelRetained(s.Filter)
		r = c.beginReplay(w, r, cmp.Or(old, s), old != nil)
	case s.WantsRetained(old != nil) && w.b.Retained.mayBeRetained(s.Filter), c.isEndMarker(s.Filter):
		c.scheduleRetained(w.b, s)
	}
	c.RecordSubscribe(w, s, r.bookmark())
}

// CountQueueSubscription counts a new subscription to a queue, which the session has accepted.
func (w *Worker) CountQueueSubscription(s *session.Subscription) {
	if !owner(s).hasFlag(dead) { // otherwise nothing would end it
		w.b.countQueueSubscription(s, 1)
	}
}

// countQueueSubscription counts a subscription that has begun (1) or ended (-1), and is not in the
// router.
func (b *Broker) countQueueSubscription(s *subscription, delta int64) {
	if s.IsCounted == (delta > 0) {
		return
	}
	s.IsCounted = delta > 0
	b.queueSubscriptions.Add(delta)
	b.Tenants.countSubscription(s, delta)
}

// AdmitQueueSubscription returns an error if the tenant of c may not have a subscription with the
// filter, after the pending ones. The caller must hold the client's mutex.
func (w *Worker) AdmitQueueSubscription(c *Client, filter string, pending int) error {
	return w.b.Tenants.admitSubscription(c, filter, pending)
}

// RefuseFilter logs and records a rejected filter, and returns its SUBACK reason code.
func (c *Connection) RefuseFilter(w *Worker, s *subscription, err error) mqtt.ReasonCode {
	code, _ := codeAndReason(err)
	c.recordRefusal(w, "subscribe refused", c.clientID(), code, false, "filter", s.Filter, "detail", denialDetail(err))
	return code
}

// checkSyntax returns an error that closes the connection if filter is malformed ([MQTT-4.13.1-1]
// with [MQTT-4.7.1-1], [MQTT-4.7.1-2], [MQTT-4.8.2-1] and [MQTT-4.8.2-2]). Reason codes in
// acknowledgements are only for well-formed filters (section 3.9.3). MQTT 3.1.1 does not define
// shared subscriptions, so a malformed $share filter is checked there as an ordinary filter.
func (c *Connection) checkSyntax(filter string) error {
	_, rest, _, err := topic.ParseShared(filter)
	switch {
	case err == nil:
		err = topic.ValidateFilter([]byte(rest), 0)
	case c.version != mqtt.V5:
		err = topic.ValidateFilter([]byte(filter), 0)
	}
	if err != nil {
		return &mqtt.Error{Code: mqtt.MalformedPacket, Reason: err.Error()}
	}
	return nil
}

// checkFilter validates a filter against the configured limits and splits a shared subscription
// filter into its group name and topic filter.
func (c *Connection) checkFilter(filter string) (group, rest string, err error) {
	group, rest, _, err = topic.ParseShared(filter)
	if err == nil {
		err = topic.ValidateFilter([]byte(c.client.tenant().LocalFilter(rest)), c.b.limits.Load().MaxTopicLevels)
	}
	if err != nil {
		return "", "", &mqtt.Error{Code: mqtt.TopicFilterInvalid, Reason: c.b.limits.Load().DescribeTopicError(err)}
	}
	return group, rest, nil
}

// addRoute adds a subscription to the router and announces it to the peers. The caller must hold
// the client's mutex, which keeps the router and the session consistent.
func (b *Broker) addRoute(s *subscription) {
	if b.isUnrouted(s) {
		b.countQueueSubscription(s, 1)
		return
	}
	if from, ok := sharedSource(s); ok {
		from.needsBacklog.Store(b.queues != nil && owner(s).NeedsBacklog(s))
		from.members = b.router.SubscribeShared(from.group, from.filter, s)
		from.setOnline(b, owner(s).hasFlag(online))
	} else {
		filter := routingFilter(s.Filter)
		if filter != s.Filter {
			owner(s).setFlag(hasPrefixedFilter, true)
		}
		b.router.Subscribe(filter, s)
	}
	b.Tenants.countSubscription(s, 1)
	b.updatePeerInterest(s, 1)
}

// updatePeerInterest announces to the peers that a subscription was added or removed. delta is 1
// for an addition and -1 for a removal. A session has one address for its whole life: its shard if
// it is durable, and otherwise sessionstore.Shards, which stands for this node.
//
// A shared subscription is always attributed to this node, because this node picks among the
// group's local members. Its backlog takes the messages while a member's shard has no owner.
func (b *Broker) updatePeerInterest(s *subscription, delta int) {
	if b.peers == nil {
		return
	}
	if d := owner(s).durable; d == nil || s.Shared() {
		b.peers.Subscribed(sessionstore.Shards, routingFilter(s.Filter), delta)
	} else {
		b.peers.Subscribed(d.shard.Index(), routingFilter(s.Filter), delta)
	}
}

// removeRoute removes a subscription from the router and announces the removal to the peers. The
// caller must hold the client's mutex.
func (b *Broker) removeRoute(s *subscription) {
	if b.isUnrouted(s) {
		b.countQueueSubscription(s, -1)
		return
	}
	found := false
	if from, ok := sharedSource(s); ok {
		from.left = true
		if from.members != nil {
			from.members.Last.CompareAndSwap(s, nil)
		}
		from.setOnline(b, false)
		found = b.router.UnsubscribeShared(from.group, from.filter, s)
	} else {
		found = b.router.Unsubscribe(routingFilter(s.Filter), s)
		owner(s).abortReplay(s)
	}
	if found {
		b.Tenants.countSubscription(s, -1)
		b.updatePeerInterest(s, -1)
	}
}

// isUnrouted reports whether s receives only stored messages: those of a queue, or the dead letters
// of a shared subscription group.
func (b *Broker) isUnrouted(s *subscription) bool {
	return leaseSourceOf(s) != nil || s.Shared() && b.queues != nil && catalog.IsDeadLetterBacklog(s.Filter)
}

// leaseSourceOf returns the consumer of a queue subscription, or nil for an ordinary subscription.
func leaseSourceOf(s *subscription) QueueLeaseSource {
	if s.More == nil {
		return nil
	}
	lessor, _ := s.More.Source.(QueueLeaseSource)
	return lessor
}

// memberOf returns the consumer of a shared subscription, or nil. The caller must hold c.mu.
func (c *Client) memberOf(s *subscription) QueueLeaseSource {
	if g := c.Consumers(); g != nil && s.Shared() {
		return g.Member(s)
	}
	return nil
}

func sharedSource(s *subscription) (*sharedSubscriptionSource, bool) {
	if s.More == nil {
		return nil, false
	}
	from, ok := s.More.Source.(*sharedSubscriptionSource)
	return from, ok
}

// onUnsubscribe handles an UNSUBSCRIBE packet. Messages already queued or in flight for the removed
// subscriptions are still delivered (section 3.10.4).
func (c *Connection) onUnsubscribe(w *Worker, h mqtt.Header, body []byte) error {
	p := &w.unsubscribe
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	for i := range p.Filters {
		if err := c.globalizeFilter(&p.Filters[i]); err != nil {
			return err
		}
	}
	if err := c.chargeFilterEvents(w, len(p.Filters), len(body)); err != nil {
		return err
	}
	ack := &w.unsuback
	ack.PacketID, ack.Codes = p.PacketID, ack.Codes[:0]
	for _, f := range p.Filters {
		code := c.Unsubscribe(w, string(f))
		ack.Codes = append(ack.Codes, code)
		if code == mqtt.Success {
			w.b.Events.announceFilter(w, c, f, -1)
		}
	}
	var isComplete bool
	if ack.Codes, isComplete = c.collectCodes(ack.Codes); isComplete {
		c.replyAfterCommit(w, ack, nil)
	}
	return nil
}

// Unsubscribe removes a subscription and returns the reason code for UNSUBACK. It must be called on
// the connection's event loop, without the client's mutex.
func (c *Connection) Unsubscribe(w *Worker, filter string) mqtt.ReasonCode {
	client := c.client
	client.mu.Lock()
	w.deliverBroadcasts(client)
	s := client.sess.Unsubscribe(filter)
	client.cancelRetained(filter)
	if s == nil {
		client.mu.Unlock()
		return mqtt.NoSubscriptionExisted
	}
	client.finishReplay(w, s)
	client.recordUnsubscribe(w, filter)
	w.recordSubscription(history.Unsubscribed, s)
	var left session.ReturnedMessage
	lessor := cmp.Or(leaseSourceOf(s), client.memberOf(s))
	if lessor != nil {
		left = lessor.Unsubscribe()
	}
	w.b.removeRoute(s)
	client.mu.Unlock()
	if lessor != nil {
		left.Source.(RequeueTarget).Return(w, &left)
	}
	w.Count(Unsubscribes, 1)
	return mqtt.Success
}
