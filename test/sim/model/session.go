package model

import (
	"slices"
	"time"
)

// client is a client identifier within a tenant.
type client struct {
	name, tenant string
	// sessions holds the sessions that a CONNECT may find, oldest first. There are two if a node
	// served a clean session while the stored one had no owner.
	sessions  []*session
	deletions []*Operation
	purges    []*Operation  // of the messages that it has published
	connectAt time.Duration // begin of the last CONNECT
}

func (b *Broker) findClient(tenant, name string) *client {
	i := slices.IndexFunc(b.clients, func(c *client) bool { return c.tenant == tenant && c.name == name })
	if i < 0 {
		i, b.clients = len(b.clients), append(b.clients, &client{name: name, tenant: tenant})
	}
	return b.clients[i]
}

// session is the state of MQTT 5.0, section 4.1.
type session struct {
	*client
	created  time.Duration // begin of its first CONNECT
	conn     *Connection   // the last connection
	ended    bool
	expiry   register[time.Duration]
	filters  []string // the keys of subscriptions, oldest first
	replays  []*replay
	received []*receipt
	// sawV311 is set once an MQTT 3.1.1 connection, which shows no subscription identifiers, has
	// used the session.
	sawV311 bool
	// bypassedAt is when the client last began another session while this one may have remained.
	// The client has then discarded its packet identifiers ([MQTT-3.2.2-5]).
	bypassedAt    time.Duration
	subscriptions map[string]*register[Subscription]
}

// isReceiving reports whether the session's client is connected and acknowledges messages.
func (s *session) isReceiving() bool { return !s.ended && s.conn.isOpen() && !s.conn.withholds }

// Connect holds the fields of a CONNECT.
type Connect struct {
	Tenant, Client string
	V311           bool
	CleanStart     bool
	Expiry         time.Duration
	Window         int     // Receive Maximum; 0 means none
	Will           Publish // the zero value means none
}

// A Connection is a network connection, from its first CONNECT attempt.
type Connection struct {
	Connect
	client  *client
	session *session // nil until the CONNACK
	will    *Message

	begin, accepted, closed time.Duration
	ending                  Ending
	withholds, isSettled    bool
	hasWithheld             bool
	hasAcknowledged         bool // it may have acknowledged a message
	wasRetried              bool // an earlier attempt with the same will got no response
}

func (c *Connection) isOpen() bool { return c.closed == never }

// Connect records that a client begins to connect. It must have closed its previous connection.
func (b *Broker) Connect(p Connect) *Connection {
	c := &Connection{Connect: p, client: b.findClient(p.Tenant, p.Client), begin: b.now(), closed: never}
	c.client.connectAt = c.begin
	if p.Will.Topic != "" {
		c.will = &Message{Publish: p.Will, Operation: &Operation{begin: c.begin, end: never}, from: c, isWill: true}
		b.messages = append(b.messages, c.will)
	}
	return c
}

// expirySlack is the time by which a session or a message may expire late. Expiry intervals are in
// seconds.
const expirySlack = time.Second

// findFate reports whether the session may still exist for the CONNECT of c, and whether it may
// have ended.
func (b *Broker) findFate(s *session, c *Connection) (mayExist, mayBeGone bool) {
	offline := s.conn.closed
	if s.conn.ending == Abandoned { // the broker may not have noticed
		offline = c.begin
	}
	for _, expiry := range s.expiry.values(c.begin, never) {
		mayExist = mayExist || expiry > 0 && (c.begin < offline+expiry+expirySlack || b.hadFault(s.conn.closed))
		mayBeGone = mayBeGone || b.now() >= s.conn.closed+expiry-expirySlack || expiry < time.Minute && b.hadFault(s.conn.closed)
	}
	for _, d := range s.deletions {
		mayExist = mayExist && !(d.outcome == Accepted && s.conn.accepted < d.begin && d.end < c.begin)
		mayBeGone = mayBeGone || d.mayFollow(s.conn.begin)
	}
	return mayExist && !c.CleanStart, mayBeGone || c.CleanStart
}

// Connected records a CONNACK with its Session Present flag (MQTT 5.0, section 3.2.2.1.1). retried
// is true if an earlier attempt got no response, and may itself have created or ended a session.
// The result reports whether the client has certainly resumed the session of its last connection.
func (b *Broker) Connected(c *Connection, present, retried bool) (resumed bool) {
	var found []*session
	mayBeNew := true
	for _, s := range c.client.sessions {
		mayExist, mayBeGone := b.findFate(s, c)
		if mayExist {
			found = append(found, s)
		}
		mayBeNew = mayBeNew && mayBeGone
	}
	mayBypass := b.MayBypass(c)
	switch {
	case present && len(found) == 0 && (!retried || c.CleanStart):
		b.violate(RuleSession, "%s resumes a session that has ended", c.Client)
	case !present && !mayBeNew && !mayBypass && !(retried && c.Expiry == 0):
		b.violate(RuleSession, "%s has lost its session", c.Client)
	}
	previous := c.client.sessions
	c.client.sessions = nil
	if present && len(found) == 1 && !(retried && mayBeNew) {
		c.session = found[0]
		resumed = len(previous) == 1
	} else {
		c.session = &session{client: c.client, created: c.begin, subscriptions: map[string]*register[Subscription]{}}
		b.sessions = append(b.sessions, c.session)
		if present {
			c.session.inherit(found)
		}
	}
	for _, s := range previous {
		s.ended = s != c.session
		if s.ended && mayBypass {
			s.bypassedAt = b.now()
			s.deletions = append(s.deletions, &Operation{begin: c.begin, end: s.bypassedAt})
			c.client.sessions = append(c.client.sessions, s)
		}
	}
	c.client.sessions = append(c.client.sessions, c.session)
	c.accepted, c.wasRetried = b.now(), retried
	c.session.conn, c.session.sawV311 = c, c.session.sawV311 || c.V311
	c.session.expiry.set(&Operation{begin: c.begin, end: c.accepted, outcome: Accepted, conn: c, lastSent: c.begin}, c.Expiry)
	return resumed
}

// MayBypass reports whether a connection may have been accepted without its stored session. A
// client without an expiry interval does not wait for an owner that is unreachable.
func (b *Broker) MayBypass(c *Connection) bool { return c.Expiry == 0 && b.hadFault(c.begin) }

// inherit makes s stand for any of the given sessions, or for a new one.
func (s *session) inherit(candidates []*session) {
	for _, old := range candidates {
		s.created, s.sawV311, s.replays = min(s.created, old.created), s.sawV311 || old.sawV311, append(s.replays, old.replays...)
		for _, filter := range old.filters {
			for _, w := range old.subscriptions[filter].writes {
				s.subscriptionOf(filter).set(&Operation{begin: w.begin, end: w.end, conn: w.conn, lastSent: w.lastSent}, w.value)
			}
		}
	}
}

// Withhold records whether the client withholds its acknowledgements from now on.
func (b *Broker) Withhold(c *Connection, withholds bool) {
	c.hasAcknowledged = c.hasAcknowledged || c.withholds && !withholds
	c.withholds, c.hasWithheld = withholds, c.hasWithheld || withholds
}

// Ending is the way in which a connection ends.
type Ending uint8

// The ways in which a connection ends.
const (
	Disconnected Ending = iota // the client sends DISCONNECT
	Dropped                    // the client closes its socket
	Abandoned                  // the client stops using its socket, and connects again
	ClosedByBroker
)

// Close records the end of a connection. Its unanswered requests have an unknown outcome.
func (b *Broker) Close(c *Connection, how Ending) {
	c.closed, c.ending = b.now(), how
	if b.closedAt = c.closed; how != Disconnected {
		b.lost = append(b.lost, c)
	}
	b.noteDeparture(c.session)
	since := b.idleBefore(c.closed)
	isCommandOpen := slices.ContainsFunc(b.open, func(op *Operation) bool { return op.conn == nil })
	if how == ClosedByBroker && !b.hadFault(since) && b.commandAt < since && !isCommandOpen {
		b.violate(RuleStay, "%s is disconnected without a reason", c.Client)
	}
}

// ChangeExpiry records the Session Expiry Interval of a DISCONNECT (MQTT 5.0, section 3.14.2.2.2).
// It must be followed by Close.
func (b *Broker) ChangeExpiry(c *Connection, expiry time.Duration) {
	c.session.expiry.set(b.start(c), expiry)
}

// isDrained reports whether the broker has certainly read all that the client has sent on c since
// the given time. The cluster must be idle.
func (b *Broker) isDrained(c *Connection, since time.Duration) bool {
	return !b.hadFault(since) && (c.isOpen() || c.ending == Disconnected && c.client.connectAt == c.begin && b.commandAt < b.idleBefore(c.closed))
}

// settleConnection decides the outcome of the DISCONNECT and of the will (MQTT 5.0, section
// 3.1.2.5) of a session's last connection. The cluster must be idle.
func (b *Broker) settleConnection(c *Connection) {
	if c.isSettled {
		return
	}
	c.isSettled = !c.isOpen()
	if last := c.session.expiry.writes[len(c.session.expiry.writes)-1]; last.end == never && b.isDrained(c, last.begin) {
		last.outcome = Accepted
	}
	m := c.will
	switch {
	case m == nil || b.hadFault(c.begin):
	case c.wasRetried && b.commandAt >= b.idleBefore(c.begin):
		// A command may have closed an earlier connection attempt, which then published the same
		// will.
	case b.isDrained(c, c.begin):
		if slices.ContainsFunc(b.sessions, func(s *session) bool { return len(s.receiptsOf(m)) > 0 }) {
			b.violate(RuleWill, "the will %s is published, although %s has not lost its connection", m.Payload, c.Client)
		}
	case c.ending == Dropped && c.client.connectAt == c.begin && b.commandAt < b.idleBefore(c.closed):
		m.outcome, m.end = Accepted, b.now()
	}
}

// DeleteSession begins an operator's deletion of a session.
func (b *Broker) DeleteSession(tenant, name string) *Operation {
	op, c := b.start(nil), b.findClient(tenant, name)
	c.deletions = append(c.deletions, op)
	return op
}

// DeleteTenant begins the deletion of a tenant with the given clients and topics.
func (b *Broker) DeleteTenant(tenant string, clients, topics []string) *Operation {
	op := b.ClearRetained(tenant, topics)
	for _, name := range clients {
		c := b.findClient(tenant, name)
		c.deletions = append(c.deletions, op)
	}
	return op
}

// PurgeClient begins a ban that deletes the client's retained and queued messages; see
// revoking-access.md. It must be answered after the ban has ended.
func (b *Broker) PurgeClient(name string) *Operation {
	op, c := b.start(nil), b.findClient("", name)
	c.purges = append(c.purges, op)
	return op
}

// Request begins a client's request that has a response and no effect, such as a PINGREQ.
func (b *Broker) Request(c *Connection) *Operation { return b.start(c) }

// Command begins an operator's command that may close connections, and has no other effect.
func (b *Broker) Command() *Operation { return b.start(nil) }

// Subscription holds a topic filter and its options (MQTT 5.0, section 3.8.3.1). The zero value
// means no subscription.
type Subscription struct {
	Filter            string
	QoS               byte
	NoLocal           bool
	RetainAsPublished bool
	RetainHandling    byte
	ID                uint32
}

func (s Subscription) exists() bool { return s.Filter != "" }

func (s *session) subscriptionOf(filter string) *register[Subscription] {
	if s.subscriptions[filter] == nil {
		s.subscriptions[filter], s.filters = new(register[Subscription]), append(s.filters, filter)
	}
	return s.subscriptions[filter]
}

// Subscribe begins to add or replace a subscription.
func (b *Broker) Subscribe(c *Connection, sub Subscription) *Operation {
	op, r := b.start(c), c.session.subscriptionOf(sub.Filter)
	b.planReplay(c.session, op, sub, r.values(op.begin, op.begin))
	b.noteJoin(op, sub)
	r.set(op, sub)
	return op
}

// Unsubscribe begins to remove a subscription.
func (b *Broker) Unsubscribe(c *Connection, filter string) *Operation {
	op := b.start(c)
	b.noteDeparture(c.session)
	c.session.subscriptionOf(filter).set(op, Subscription{})
	return op
}
