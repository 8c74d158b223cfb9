package broker

import (
	"cmp"
	"log/slog"
	"slices"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// onSubscribe answers each filter of a SUBSCRIBE on its own, in order ([MQTT-3.8.4-6],
// [MQTT-3.9.3-1]), and then begins to send the retained messages that match.
func (c *Connection) onSubscribe(w *Worker, h mqtt.Header, body []byte) error {
	p := &w.subscribe
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	for i := range p.Subscriptions {
		if err := c.checkSyntax(string(p.Subscriptions[i].Filter)); err != nil {
			return err
		}
	}
	ack := &w.suback
	ack.PacketID, ack.Codes = p.PacketID, ack.Codes[:0]
	var ofQueues []int // places of filters of queues
	beyond := 0
	for i := range p.Subscriptions {
		if f := p.Subscriptions[i].Filter; w.queues != nil && len(f) > 0 && f[0] == '$' && w.b.queues.Has(string(f)) {
			ofQueues = append(ofQueues, i)
			ack.Codes = append(ack.Codes, mqtt.UnspecifiedError)
			continue
		}
		code, err := c.subscribe(w, c.client.NewSubscription(p, &p.Subscriptions[i]), p.Properties.User)
		if err != nil {
			return err
		}
		if code == mqtt.QuotaExceeded {
			beyond++
		}
		if code.IsError() && c.version != mqtt.V5 {
			code = mqtt.UnspecifiedError // the only failure that 3.1.1 knows ([MQTT-3.9.3-2])
		}
		ack.Codes = append(ack.Codes, code)
	}
	if beyond > 0 {
		c.Log(slog.LevelInfo, "subscriptions refused: limits.max_subscriptions, max_subscription_bytes, max_groups_per_filter or max_filter_forms, or memory or the disk is short", "filters", beyond)
	}
	if ofQueues != nil {
		w.queues.Subscribe(c, p, ofQueues, slices.Clone(ack.Codes))
		return nil
	}
	c.answerKnown(w, ack, (*Connection).pump)
	return nil
}

// Suback answers a SUBSCRIBE when its subscriptions are on disk, and calls then.
func (c *Connection) Suback(w *Worker, ack *mqtt.Suback, then func()) {
	c.answerSaved(w, ack, func(c *Connection, w *Worker) {
		then()
		c.pump(w)
	})
}

// NewSubscription makes what a filter of a SUBSCRIBE asks for.
func (c *Client) NewSubscription(p *mqtt.Subscribe, f *mqtt.Subscription) *session.Subscription {
	s := &subscription{Filter: string(f.Filter), Owner: c}
	s.QoS, s.NoLocal, s.RetainAsPublished, s.RetainHandling = f.QoS, f.NoLocal, f.RetainAsPublished, f.RetainHandling
	if p.Properties.Has.Contains(mqtt.PropSubscriptionID) {
		s.ID = p.Properties.SubscriptionIDs[0]
	}
	return s
}

// subscribe makes one subscription, or changes it where the client has it already. An error
// ends the connection.
func (c *Connection) subscribe(w *Worker, s *subscription, wishes mqtt.UserProperties) (mqtt.ReasonCode, error) {
	group, rest, err := c.checkFilter(routed(s.Filter))
	if err == nil {
		err = w.askedSince(s, wishes)
	}
	if err != nil {
		return c.RefuseFilter(w, s, err), nil
	}
	if group != "" {
		s.More = &session.RareSubOptions{Source: &sharedSubscriptionSource{group: group, filter: rest, whole: s.Filter}}
	}
	client := c.client
	client.mu.Lock()
	if client.is(dead) { // its session has another owner, and the connection is about to end
		client.mu.Unlock()
		return mqtt.UnspecifiedError, nil
	}
	if s.Reach, err = w.reach(client, rest, s.QoS); err == nil && rewindOf(s) != nil {
		err = client.mayRewind(rest)
	}
	if err != nil {
		client.mu.Unlock()
		return c.RefuseFilter(w, s, err), nil
	}
	if w.b.short.Load() && client.sess.FilterBytes() > greedyFrom {
		client.mu.Unlock()
		w.Count(ReclaimedFilters, 1)
		return mqtt.QuotaExceeded, nil
	}
	if w.scarce(client, s.Filter) {
		client.mu.Unlock()
		return errScarce.Code, nil
	}
	code, old, err := client.sess.Subscribe(s)
	if err == nil && !code.IsError() {
		client.beginSubscription(w, s, old)
	}
	client.mu.Unlock()
	if err != nil || code.IsError() {
		return code, err
	}
	w.Count(Subscribes, 1)
	return code, nil
}

// beginSubscription has messages come to a subscription that the session has taken, or whose
// options an old one has now. The caller holds c.mu.
func (c *Client) beginSubscription(w *Worker, s, old *subscription) {
	if old == nil {
		w.b.addRoute(s)
		w.recordSubscription(history.Subscribed, s)
	} else { // it keeps its place in the router, with new options
		w.b.router.Touch(routed(old.Filter))
		c.endRewind(old)
	}
	r := rewindOf(s)
	switch {
	case r != nil:
		c.forgive(s.Filter)
		r.begin(cmp.Or(old, s))
	case s.WantsRetained(old != nil) && w.b.mayBeRetained(s.Filter):
		c.owe(w.b, s)
	}
	c.Subscribed(w, s, r.bookmark())
}

// RefuseFilter gives the code for a filter that is refused, and says so in the log.
func (c *Connection) RefuseFilter(w *Worker, s *subscription, err error) mqtt.ReasonCode {
	code, _ := consequence(err)
	c.refused(w, "subscribe refused", c.clientID(), code, false, "filter", s.Filter, "detail", detail(err))
	return code
}

// checkSyntax ends the connection of a client that sends what is no filter ([MQTT-4.13.1-1] with
// [MQTT-4.7.1-1], [MQTT-4.7.1-2], [MQTT-4.8.2-1] and [MQTT-4.8.2-2]): acknowledgements refuse
// filters that are correctly formed (3.9.3). 3.1.1 knows no shared ones.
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

// checkFilter refuses what may not be subscribed to, and takes a shared filter apart.
func (c *Connection) checkFilter(filter string) (group, rest string, err error) {
	group, rest, _, err = topic.ParseShared(filter)
	if err == nil {
		err = topic.ValidateFilter([]byte(rest), c.b.limits.Load().MaxTopicLevels)
	}
	if err != nil {
		return "", "", &mqtt.Error{Code: mqtt.TopicFilterInvalid, Reason: err.Error()}
	}
	return group, rest, nil
}

// addRoute makes the router know a subscription, and other nodes. The caller holds the client's
// mutex, so that router and session say the same.
func (b *Broker) addRoute(s *subscription) {
	if from, ok := sharedSource(s); ok {
		b.router.SubscribeShared(from.group, from.filter, s)
	} else {
		b.router.Subscribe(routed(s.Filter), s)
	}
	b.tellPeers(s)
}

// tellPeers tells other nodes of a subscription, as one of a shard if the session is durable.
func (b *Broker) tellPeers(s *subscription) {
	if b.peers == nil {
		return
	}
	s.Shard = sessionstore.Shards
	if d := owner(s).durable; d != nil {
		s.Shard = uint8(d.shard.Index())
	}
	b.tellOf(s, s.Shard, 1)
}

// tellOf tells that a subscription has come (by 1) or gone (-1) of a shard, or of this node.
// Members of groups are always the node's, as it chooses among them; if their sessions are kept
// they are the shard's too, which has them when nobody serves it.
func (b *Broker) tellOf(s *subscription, shard uint8, by int) {
	if s.Shared() && shard != sessionstore.Shards {
		b.peers.Subscribed(sessionstore.Shards, s.Filter, by)
	}
	b.peers.Subscribed(int(shard), routed(s.Filter), by)
}

// removeRoute makes the router forget it. The caller holds the client's mutex.
func (b *Broker) removeRoute(s *subscription) {
	if lessorOf(s) != nil {
		return // the router does not know it
	}
	found := false
	if from, ok := sharedSource(s); ok {
		from.left = true
		found = b.router.UnsubscribeShared(from.group, from.filter, s)
	} else {
		found = b.router.Unsubscribe(routed(s.Filter), s)
		owner(s).endRewind(s)
	}
	if found && b.peers != nil {
		b.tellOf(s, s.Shard, -1)
	}
}

// lessorOf gives the consumer of a subscription to a queue, nil when it is an ordinary one.
func lessorOf(s *subscription) QueueLeaseSource {
	if s.More == nil {
		return nil
	}
	lessor, _ := s.More.Source.(QueueLeaseSource)
	return lessor
}

func sharedSource(s *subscription) (*sharedSubscriptionSource, bool) {
	if s.More == nil {
		return nil, false
	}
	from, ok := s.More.Source.(*sharedSubscriptionSource)
	return from, ok
}

// onUnsubscribe takes subscriptions back. What was sent or waits because of them goes on (3.10.4).
func (c *Connection) onUnsubscribe(w *Worker, h mqtt.Header, body []byte) error {
	p := &w.unsubscribe
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	for _, f := range p.Filters {
		if err := c.checkSyntax(string(f)); err != nil {
			return err
		}
	}
	ack := &w.unsuback
	ack.PacketID, ack.Codes = p.PacketID, ack.Codes[:0]
	for _, f := range p.Filters {
		ack.Codes = append(ack.Codes, c.unsubscribe(w, string(f)))
	}
	c.answerSaved(w, ack, nil)
	return nil
}

func (c *Connection) unsubscribe(w *Worker, filter string) mqtt.ReasonCode {
	client := c.client
	client.mu.Lock()
	s := client.sess.Unsubscribe(filter)
	client.forgive(filter)
	if s == nil {
		client.mu.Unlock()
		return mqtt.NoSubscriptionExisted
	}
	client.unsubscribed(w, filter)
	w.recordSubscription(history.Unsubscribed, s)
	var left session.ReturnedMessage
	lessor := lessorOf(s)
	if lessor != nil {
		left = lessor.Unsubscribe()
	} else {
		w.b.removeRoute(s)
	}
	client.mu.Unlock()
	if lessor != nil {
		left.Source.(RequeueTarget).Return(w, &left)
	}
	w.Count(Unsubscribes, 1)
	return mqtt.Success
}
