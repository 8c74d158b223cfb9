package model

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Publish holds the fields of a PUBLISH. Each payload must be unique or empty.
type Publish struct {
	Topic, Payload string
	QoS            byte
	Retain         bool
	Expiry         time.Duration // 0 means none

	// These options apply to a topic of the queue, with MQTT 5.0.
	HasDedupID bool
	Delay      time.Duration
}

// A Message is a published message.
type Message struct {
	Publish
	*Operation
	from   *Connection // where it was first sent
	isWill bool
	// losesOptions is set if it was resent with MQTT 3.1.1, which has no properties.
	losesOptions bool
	offset       position // in the queue; the zero value until a consumer has received it
	// isStoredInOrder is set if it was received from the queue before any fault or resend.
	isStoredInOrder bool
}

func (m *Message) wasResent() bool { return m.conn != nil && m.conn != m.from }

// Publish begins to publish a message.
func (b *Broker) Publish(c *Connection, p Publish) *Message {
	return b.publish(c, b.start(c), p)
}

// PublishThroughAPI begins an operator's publish at QoS 1. Its result is passed to Answer.
func (b *Broker) PublishThroughAPI(p Publish) *Operation {
	return b.publish(&Connection{client: new(client)}, b.start(nil), p).Operation
}

func (b *Broker) publish(from *Connection, op *Operation, p Publish) *Message {
	m := &Message{Publish: p, Operation: op, from: from}
	m.answered = p.QoS == 0
	b.messages = append(b.messages, m)
	if p.Retain && !strings.HasPrefix(p.Topic, "$") {
		b.retain(m)
	}
	return m
}

// Resend records that an unacknowledged message is sent again on a new connection.
func (b *Broker) Resend(c *Connection, m *Message) {
	m.conn, m.lastSent, m.end = c, b.now(), never
	b.open = append(b.open, m.Operation)
	m.losesOptions = m.losesOptions || c.V311
}

// Acknowledge records the PUBACK or PUBREC of a message.
func (b *Broker) Acknowledge(m *Message, outcome Outcome) {
	denial := Denial{m.from.Client, "publish", m.Topic}
	isCertain := !m.wasResent() && !b.hadFault(m.begin)
	switch {
	case outcome == Rejected && !isCertain:
		// The rejection applies to only one attempt, and another attempt may have been accepted.
		outcome = Unknown
	case outcome == Accepted && b.isDenied(denial, m.begin) && isCertain:
		if !m.conn.V311 {
			b.violate(RuleAccess, "%s is accepted, although %s may not publish it", m.Payload, m.from.Client)
		}
		outcome = Rejected
	case outcome == Accepted && (m.conn.V311 || m.from.V311 || m.losesOptions) && b.mayBeDenied(denial, m.begin):
		// MQTT 3.1.1 acknowledges a denied message ([MQTT-3.3.5-2]), which makes a resend at QoS 2
		// a duplicate.
		outcome = Unknown
	}
	b.Answer(m.Operation, outcome)
	if m.QoS == 2 && m.conn.Expiry > 0 {
		// A QoS 2 message can be acknowledged before its destinations have it.
		m.end = never
	}
}

// settleUnacknowledged decides the outcome of a QoS 0 message. The cluster must be idle.
func (b *Broker) settleUnacknowledged(m *Message) {
	if m.QoS > 0 || m.isWill || m.end != never || !b.isDrained(m.from, m.begin) {
		return
	}
	if !b.mayBeDenied(Denial{m.from.Client, "publish", m.Topic}, m.begin) {
		m.outcome = Accepted
	}
}

// mayBeDropped reports whether an accepted message may have been removed on its way to a client;
// see guarantees.md, "Dropped messages".
func (b *Broker) mayBeDropped(m *Message, to *client) bool {
	return m.Expiry > 0 && b.now() > m.begin+m.Expiry-expirySlack || anyMayFollow(m.from.client.purges, m.begin) ||
		m.isWill && b.mayBeRevoked(m) || b.mayBeDenied(Denial{to.name, "receive", m.Topic}, m.begin)
}

// mayBeRevoked reports whether the publisher of m may have lacked the permission since it sent m.
// That withholds a will or a retained message, but no queued message; see revoking-access.md.
func (b *Broker) mayBeRevoked(m *Message) bool {
	return b.mayBeDenied(Denial{m.from.Client, "publish", m.Topic}, m.begin)
}

// Delivery holds the fields of a PUBLISH that a client receives. A client reports a QoS 2 message
// once, however often the broker repeats the packet.
type Delivery struct {
	Topic, Payload string
	QoS            byte
	Retain, Dup    bool
	ID             uint32 // subscription identifier

	// These fields are for a message from a queue, with MQTT 5.0.
	Partition, Offset, Count int
	DeadLetterGroup          string
}

// A receipt is a delivery, with the subscriptions that can have caused it.
type receipt struct {
	Delivery
	message *Message
	at      time.Duration
	conn    *Connection
	live    []Subscription // not shared
	shared  []Subscription
	replays []*replay
}

func (s *session) receiptsOf(m *Message) (all []*receipt) {
	for _, r := range s.received {
		if r.message == m {
			all = append(all, r)
		}
	}
	return all
}

// selects reports whether the subscription of session s selects m ([MQTT-3.8.3-3]).
func (sub Subscription) selects(s *session, m *Message) bool {
	_, filter := splitShared(sub.Filter)
	return sub.exists() && s.tenant == m.from.Tenant && matches(filter, m.Topic) && !strings.HasPrefix(filter, "$") &&
		!(sub.NoLocal && s.client == m.from.client)
}

// hasID reports whether the identifier of a delivery to s agrees with the subscription's.
func (s *session) hasID(d Delivery, sub Subscription) bool { return s.sawV311 || d.ID == sub.ID }

// Receive checks that the client may receive a message. For a message from the queue, it returns
// the lease to pass to Settle.
func (b *Broker) Receive(c *Connection, d Delivery) *Lease {
	if d.Payload == "" { // clears a retained message, and cannot be told from others
		return nil
	}
	i := slices.IndexFunc(b.messages, func(m *Message) bool { return m.Payload == d.Payload })
	if i < 0 || b.messages[i].outcome == Rejected {
		b.violate(RuleUnexpected, "%s receives %s, which was rejected or never published", c.Client, d.Payload)
		return nil
	}
	s, m := c.session, b.messages[i]
	c.hasAcknowledged = c.hasAcknowledged || !c.withholds
	if strings.HasPrefix(d.Topic, "$") {
		return b.receiveFromQueue(c, m, d)
	}
	r := b.explain(s, m, d)
	switch {
	case d.Topic != m.Topic || len(r.live)+len(r.shared)+len(r.replays) == 0:
		b.violate(RuleUnexpected, "%s has no subscription for which it could receive %s as %+v", c.Client, d.Payload, d)
	case !d.Dup && b.isDenied(Denial{c.Client, "receive", m.Topic}, b.idleBefore(b.now())):
		b.violate(RuleAccess, "%s receives %s, which the ACL denies", c.Client, d.Payload)
	default:
		b.checkQoS(s, r)
		b.checkCopies(s, r)
		b.checkOtherMembers(s, r)
		b.checkOrder(s, r)
		b.checkFairness(s, r)
	}
	s.received = append(s.received, r)
	return nil
}

// explain finds the subscriptions that can have caused a delivery.
func (b *Broker) explain(s *session, m *Message, d Delivery) *receipt {
	r := &receipt{Delivery: d, message: m, at: b.now(), conn: s.conn, replays: b.findReplays(s, m, d)}
	var unnumbered []Subscription
	for _, filter := range s.filters {
		group, _ := splitShared(filter)
		until := m.end
		if group != "" {
			until = never // the message can be reassigned to a member that joins later
		}
		for _, sub := range s.subscriptions[filter].values(m.begin, until) {
			switch {
			case !sub.selects(s, m):
			case s.hasID(d, sub) && group != "":
				r.shared = append(r.shared, sub)
			case s.hasID(d, sub):
				r.live = append(r.live, sub)
			case sub.ID == 0 && group == "":
				unnumbered = append(unnumbered, sub)
			}
		}
	}
	if len(r.live) > 0 { // subscriptions without an identifier share the copies of the others
		r.live = append(r.live, unnumbered...)
	}
	// [MQTT-3.3.1-12], [MQTT-3.3.1-13]. MQTT 3.1.1 has no Retain As Published.
	explainsFlag := func(sub Subscription) bool {
		return d.Retain == (m.Retain && sub.RetainAsPublished) || !d.Retain && s.sawV311
	}
	if !slices.ContainsFunc(r.live, explainsFlag) {
		r.live = nil
	}
	if !slices.ContainsFunc(r.shared, explainsFlag) {
		r.shared = nil
	}
	return r
}

// isLive reports whether only a subscription that is not shared can have caused the delivery.
func (r *receipt) isLive() bool { return len(r.shared)+len(r.replays) == 0 }

// checkQoS checks that a message has the highest QoS of its subscriptions, but at most its own
// ([MQTT-3.3.4-2], [MQTT-3.8.4-8]).
func (b *Broker) checkQoS(s *session, r *receipt) {
	m := r.message
	var lowest, highest byte
	for _, sub := range slices.Concat(r.live, r.shared) {
		highest = max(highest, sub.QoS)
		isSame := func(other Subscription) bool { return other == sub }
		if r.isLive() && !s.sawV311 && s.subscriptions[sub.Filter].must(m.begin, m.end, isSame) {
			lowest = max(lowest, sub.QoS)
		}
	}
	for _, replay := range r.replays {
		highest = max(highest, replay.QoS)
	}
	if r.QoS < min(lowest, m.QoS) || r.QoS > min(highest, m.QoS) {
		b.violate(RuleOptions, "%s receives %s at QoS %d instead of %d", s.name, m.Payload, r.QoS, min(highest, m.QoS))
	}
}

// mayRepeat reports whether a message can be delivered several times at the given QoS; see
// guarantees.md, "Duplicates".
func (b *Broker) mayRepeat(m *Message, qos byte) bool {
	isExactlyOnce := m.QoS == 2 && m.from.Expiry > 0 && m.conn != nil && m.conn.Expiry > 0
	isOfTwoAttempts := m.isWill && m.from.wasRetried
	return isOfTwoAttempts || m.wasResent() && !isExactlyOnce || b.hadFault(m.begin) && !(isExactlyOnce && qos == 2)
}

// mayHaveReturned reports whether a QoS 1 message of a group may have been unacknowledged when its
// connection ended. It is then delivered again, to any member.
func (b *Broker) mayHaveReturned(r *receipt) bool {
	return r.QoS == 1 && len(r.shared) > 0 && !r.conn.isOpen() && (r.conn.hasWithheld || b.idleBefore(r.conn.closed) <= r.at)
}

// mayBeUnclaimed reports whether a fault may have kept a group from recording that a clean member
// has a QoS 2 message; see guarantees.md, "Shared subscriptions".
func (b *Broker) mayBeUnclaimed(r *receipt) bool {
	overlaps := func(fault *Operation) bool { return fault.end >= r.at && b.idleBefore(fault.begin+1) <= r.at }
	return r.QoS == 2 && len(r.shared) > 0 && r.conn.Expiry == 0 && slices.ContainsFunc(b.faults, overlaps)
}

// checkCopies checks that a client receives one copy for each subscription identifier, each group,
// and each SUBSCRIBE that sends retained messages.
func (b *Broker) checkCopies(s *session, r *receipt) {
	copies, causes := 0, map[any]bool{}
	var isCounted [3]bool // by QoS
	for _, other := range append(s.receiptsOf(r.message), r) {
		// A group can repeat a delivery at QoS 1, also to a member that has raised its QoS since.
		mayRecur := b.mayHaveReturned(other) || b.mayBeUnclaimed(other) || other.QoS == 1 && len(other.shared) > 0 && b.mayRepeat(r.message, 1)
		// A client that has discarded its packet identifiers cannot recognize a retransmission.
		mayRecur = mayRecur || r.Dup && other.at < s.bypassedAt
		if other.Dup && other.QoS == 1 || other.ID != r.ID && !s.sawV311 || other != r && mayRecur {
			continue
		}
		if !isCounted[other.QoS] || !b.mayRepeat(r.message, other.QoS) {
			copies++ // a permitted repeat at a lower QoS does not make r a duplicate
		}
		isCounted[other.QoS] = true
		for _, sub := range other.live {
			if s.hasID(r.Delivery, sub) {
				causes[sub.ID] = true
			}
		}
		for _, sub := range other.shared {
			causes[sub.Filter] = true
		}
		for _, replay := range other.replays {
			causes[replay] = true
			if replay.conn != s.conn || b.hadFault(replay.begin) {
				return // an interrupted replay starts again
			}
		}
	}
	if copies > len(causes) && !b.mayRepeat(r.message, r.QoS) {
		b.violate(RuleTwice, "%s receives %s %d times with the identifier %d", s.name, r.Payload, copies, r.ID)
	}
}

// groupAtQoS2 returns the filter of the shared subscription that has certainly caused a delivery at
// QoS 2, or "".
func (r *receipt) groupAtQoS2() string {
	if r.QoS < 2 {
		return ""
	}
	return r.group()
}

// checkOtherMembers checks that a QoS 2 message reaches only one member of a group, also through
// faults and while members come and go.
func (b *Broker) checkOtherMembers(s *session, r *receipt) {
	filter := r.groupAtQoS2()
	if filter == "" || b.mayRepeat(r.message, r.QoS) {
		return
	}
	for _, other := range b.sessions {
		for _, first := range other.receiptsOf(r.message) {
			if other != s && first.groupAtQoS2() == filter && !b.mayBeUnclaimed(first) {
				b.violate(RuleTwice, "%s receives %s for %s, but %s has received it", s.name, r.Payload, filter, other.name)
			}
		}
	}
}

// isSubscribed reports whether s had the filter, with options that select m, while m was published.
func (s *session) isSubscribed(filter string, m *Message) bool {
	return s.subscriptions[filter].must(m.begin, m.end, func(sub Subscription) bool { return sub.selects(s, m) })
}

// checkOrder checks the order of first copies; see guarantees.md, "Message order".
func (b *Broker) checkOrder(s *session, r *receipt) {
	m := r.message
	if !r.isLive() || m.isWill || len(s.receiptsOf(m)) > 0 {
		return
	}
	isCertain := slices.ContainsFunc(r.live, func(sub Subscription) bool { return s.isSubscribed(sub.Filter, m) })
	if !isCertain && m.wasResent() || b.hadFault(m.begin) && !(isCertain && r.QoS > 0 && m.outcome == Accepted) {
		return
	}
	// The first copy has expired [MQTT-3.3.2-5], and a resend is a new message [MQTT-4.3.2-5].
	if m.wasResent() && m.Expiry > 0 && b.now() > m.begin+m.Expiry {
		return
	}
	// The first copy was sent at QoS 0, which a disconnect loses. This copy comes from the resend.
	if m.wasResent() && slices.ContainsFunc(r.live, func(sub Subscription) bool {
		return s.subscriptions[sub.Filter].may(m.begin, m.lastSent, func(sub Subscription) bool { return sub.QoS == 0 })
	}) {
		return
	}
	for _, earlier := range s.received {
		next := earlier.message
		isOrdered := next.from == m.from || next.from.client == m.from.client && m.end < next.begin
		if earlier.isLive() && isOrdered && !next.isWill && next.begin > m.begin && next.Topic == m.Topic && earlier.QoS == r.QoS {
			b.violate(RuleOrder, "%s receives %s after %s", s.name, m.Payload, next.Payload)
			return
		}
	}
}

// checkOwed checks that a session has received each message once for each of its subscriptions.
func (b *Broker) checkOwed(s *session) {
	for _, m := range b.messages {
		for _, filter := range s.filters {
			if group, _ := splitShared(filter); group != "" || m.outcome != Accepted || m.Payload == "" || !s.isSubscribed(filter, m) {
				continue
			}
			options := s.subscriptions[filter].values(m.begin, m.end)
			qos := min(m.QoS, slices.MinFunc(options, func(a, b Subscription) int { return cmp.Compare(a.QoS, b.QoS) }).QoS)
			if b.mayBeDropped(m, s.client) || qos == 0 && (s.conn.accepted > m.begin || b.hadFault(m.begin)) {
				continue
			}
			isCopy := func(r *receipt) bool {
				return slices.ContainsFunc(options, func(sub Subscription) bool { return sub.ID == 0 || s.hasID(r.Delivery, sub) })
			}
			if !slices.ContainsFunc(s.receiptsOf(m), isCopy) {
				b.violate(RuleLost, "%s has not received %s for %s", s.name, m.Payload, filter)
			}
		}
	}
}

// checkPublishDelays checks that no QoS 1 message has waited for the owner of its publisher's
// session; see docs/design/publishing.md.
func (b *Broker) checkPublishDelays() {
	for _, m := range b.messages {
		if b.MaxPublishDelay > 0 && m.QoS == 1 && (m.outcome != Accepted || m.answeredAt-m.begin > b.MaxPublishDelay) {
			b.violate(RuleAnswer, "%s has waited %v for its acknowledgement", m.Payload, m.answeredAt-m.begin)
		}
	}
}

// checkGroups checks that no message of a shared subscription waits while a member has room, even
// if that member has joined after the message was published.
func (b *Broker) checkGroups() {
	for _, m := range b.messages {
		hasMember := func(filter string, since time.Duration, isWanted func(*session) bool) bool {
			return slices.ContainsFunc(b.sessions, func(s *session) bool {
				r := s.subscriptions[filter]
				return r != nil && isWanted(s) && r.must(since, never, func(sub Subscription) bool { return sub.selects(s, m) })
			})
		}
		var checked []string
		for _, s := range b.sessions {
			for _, filter := range s.filters {
				if group, _ := splitShared(filter); group == "" || m.outcome != Accepted || m.Payload == "" || slices.Contains(checked, filter) {
					continue
				}
				checked = append(checked, filter)
				isKept := hasMember(filter, m.begin, (*session).lasts) || b.hasBacklog(filter, m)
				if isKept && hasMember(filter, b.now(), (*session).isReceiving) && !b.mayBeDeadLetter(filter, m) {
					b.checkGroup(m, filter)
				}
			}
		}
	}
}

// lasts reports whether the session has not been replaced or deleted, nor ended with its
// connection. An operator's deletion closes the connection.
func (s *session) lasts() bool {
	isStored := s.expiry.must(s.conn.closed, never, func(d time.Duration) bool { return d > 0 }) && !anyMayFollow(s.deletions, s.conn.begin)
	return !s.ended && (s.conn.isOpen() || isStored)
}

// checkGroup checks one message and a group that has had a member or a backlog ever since; see
// guarantees.md, "Shared subscriptions".
func (b *Broker) checkGroup(m *Message, filter string) {
	since := b.idleBefore(m.begin)
	// While the group is steady, the broker knows which members are connected, and prefers them.
	isSteady, mayBeLost, mayWait, awaitsKey := !b.hadFault(since), m.QoS == 0, false, false
	received, certain := 0, 0
	for _, s := range b.sessions {
		r := s.subscriptions[filter]
		if r == nil || !r.may(since, never, func(sub Subscription) bool { return sub.selects(s, m) }) {
			continue
		}
		options := r.values(since, never)
		hasQoS := func(qos byte) bool {
			return slices.ContainsFunc(options, func(sub Subscription) bool { return sub.exists() && min(sub.QoS, m.QoS) == qos })
		}
		if b.mayBeDropped(m, s.client) {
			return
		}
		awaitsKey = awaitsKey || b.HashesGroups && s.conn.isOpen() && s.conn.withholds
		isSteady = isSteady && (s.conn.closed < since || !slices.Contains(options, Subscription{}) && s.conn.isOpen() && s.conn.accepted < since)
		mayEnd := s.ended || s.expiry.may(since, never, func(d time.Duration) bool { return d == 0 })
		mayBeLost = mayBeLost || hasQoS(0) || mayEnd && (hasQoS(2) || b.hadFault(since))
		// A QoS 2 message that was sent stays with its member, even if that has not read it.
		mayWait = mayWait || hasQoS(2) && !s.conn.isOpen() && s.conn.closed >= since && (!s.ended || slices.Contains(s.sessions, s))
		for _, r := range s.receiptsOf(m) {
			if slices.ContainsFunc(r.shared, func(sub Subscription) bool { return sub.Filter == filter }) {
				received++
				if !r.Dup && len(r.live)+len(r.replays) == 0 && len(r.shared) == 1 && !b.mayHaveReturned(r) {
					certain++
				}
			}
		}
	}
	switch {
	case received == 0 && !awaitsKey && (isSteady || !mayBeLost && !mayWait):
		b.violate(RuleGroup, "no member of %s has received %s", filter, m.Payload)
	case certain > 1 && (isSteady || !b.hadFault(since) && !m.isWill && b.hasBacklog(filter, m)) && !m.wasResent():
		b.violate(RuleTwice, "%d members of %s have received %s", certain, filter, m.Payload)
	}
}
