package broker

import (
	"hash/maphash"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/topic"
)

// This file keeps one retained status per client. The node that has the client's socket publishes
// it, so a session that moves does not change it. See docs/design/presence.md.

// PresenceOptions are the settings for the retained statuses of clients.
type PresenceOptions struct {
	Enabled bool
	Expiry  time.Duration // how long an offline status is retained; 0 means forever
}

// presenceState is the broker's state for the statuses of clients.
type presenceState struct {
	shards   [64]presenceShard
	checks   *clock.Timer[presenceCheck]
	departed departedClients
	nodes    atomic.Pointer[liveNodes]
	// nodesChanged wakes sweepPresence.
	nodesChanged chan struct{}

	mu     sync.Mutex
	failed []uint8 // nodes that have failed since the last sweep began
	// expired holds the statuses that expired while this node was down, until the first sweep.
	expired []*message.Message
}

// presenceShard holds the connections of some clients. Its mutex is held while a status of these
// clients is published, and is therefore acquired before all other locks.
type presenceShard struct {
	mu sync.Mutex
	// byTopic holds the connections whose sockets are on this node, oldest first. A client has more
	// than one only during a takeover.
	byTopic map[string][]presentConnection
	// unrouted holds the statuses that are retained but not yet routed, oldest first.
	unrouted map[string][]*unroutedStatus
}

// presentConnection is a connection for which this node has published an online status.
type presentConnection struct {
	socket *netpoll.Conn // nil after a takeover, until the offline status is due
	status *presence.Status
}

// An offline status follows its online status by a few microseconds of order, however late it is
// published. It therefore never replaces the status of a later connection. The actual cause of a
// disconnect ranks above the one that a node infers.
const (
	inferredOfflineStep = 1 + iota
	observedOfflineStep
)

// presenceCheckDelay is the time in milliseconds from an event until the resulting presenceCheck.
const presenceCheckDelay = 1000

func (b *Broker) presenceShardOf(name []byte) *presenceShard {
	return &b.presence.shards[maphash.Bytes(b.seed, name)%uint64(len(b.presence.shards))]
}

// presenceTopic returns the topic of the client's status, or nil if the client has none. The result
// is valid until the worker's next call.
func (w *Worker) presenceTopic(clientID string) []byte {
	if !w.b.o.Presence.Enabled {
		return nil
	}
	w.presenceName = presence.AppendTopic(w.presenceName[:0], clientID)
	if w.b.isOwnClient(clientID) || len(w.presenceName) > topic.MaxLength {
		return nil
	}
	return w.presenceName
}

// announceOnline publishes the status for an accepted connection. It is not called for a client
// identifier that the broker has just generated. who may be nil. The caller must hold no lock.
func (w *Worker) announceOnline(socket *netpoll.Conn, clientID string, who *ClientIdentity) {
	name := w.presenceTopic(clientID)
	if name == nil {
		return
	}
	s := &presence.Status{State: presence.Online, Since: w.formatNow(), Node: w.b.o.Node}
	_, s.Client = tenant.Split(clientID)
	var address net.Addr
	if who != nil {
		s.User, address = logging.Masked(who.User), who.Remote
	}
	if address == nil {
		address = socket.RemoteAddr()
	}
	if address != nil {
		s.Address = address.String()
	}
	shard := w.b.presenceShardOf(name)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	shard.set(name, append(shard.byTopic[string(name)], presentConnection{socket, s}))
	w.publishOnline(name, s)
}

// announceOffline publishes the status for a closed connection. It does nothing unless
// announceOnline was called for the socket, and nothing on further calls. The caller must hold no
// lock.
func (w *Worker) announceOffline(socket *netpoll.Conn, clientID string, cause session.DisconnectCause) {
	name := w.presenceTopic(clientID)
	if name == nil {
		return
	}
	shard := w.b.presenceShardOf(name)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	list := shard.byTopic[string(name)]
	i := slices.IndexFunc(list, func(c presentConnection) bool { return c.socket == socket })
	if i < 0 {
		return
	}
	s := list[i].status
	s.State, s.Since, s.Reason = presence.Offline, w.formatNow(), cause.String()
	if list[i].socket = nil; cause == session.TakenOver {
		// The client stays online, unless its new connection fails before the CONNACK.
		w.b.presence.checks.At(w.b.awake()+presenceCheckDelay, presenceCheck{topic: string(name), takenOver: s})
		return
	}
	w.finishConnection(shard, name, s)
}

// finishConnection removes the closed connection that has the status s, and publishes what follows
// from that. The caller must hold shard.mu.
func (w *Worker) finishConnection(shard *presenceShard, name []byte, s *presence.Status) {
	shard.set(name, slices.DeleteFunc(shard.byTopic[string(name)], func(c presentConnection) bool { return c.status == s }))
	stored := w.b.storedPresence(name)
	switch other := shard.findOpen(name); {
	case stored.Online && stored.Order > s.Order: // a later connection
	case other != nil:
		w.publishOnline(name, other)
	default:
		s.Order = s.Order.Plus(observedOfflineStep, s.Order.Node())
		if s.Order > stored.Order {
			w.publishStatus(name, s)
		} else { // destinations may have received this connection's online status last
			w.repeatStatus(name)
		}
	}
}

func (s *presenceShard) set(name []byte, list []presentConnection) {
	switch {
	case len(list) == 0:
		delete(s.byTopic, string(name))
	case s.byTopic == nil:
		s.byTopic = map[string][]presentConnection{string(name): list}
	default:
		s.byTopic[string(name)] = list
	}
}

// findOpen returns the status of the client's newest open connection on this node, or nil.
func (s *presenceShard) findOpen(name []byte) *presence.Status {
	for _, c := range slices.Backward(s.byTopic[string(name)]) {
		if c.socket != nil {
			return c.status
		}
	}
	return nil
}

// formatNow returns the date for presence.Status.Since.
func (w *Worker) formatNow() string {
	if now := w.turn.Now(); now != w.formattedAt || w.formatted == "" {
		w.formattedAt, w.formatted = now, w.b.clock.Date(now).UTC().Format(presence.TimeLayout)
	}
	return w.formatted
}

// storedPresence returns the summary of a retained status without Since, or the zero value.
func (b *Broker) storedPresence(name []byte) presence.Summary {
	m := b.Retained(name)
	if m == nil {
		return presence.Summary{}
	}
	defer m.Release()
	s := presence.Summarize(m.Payload)
	s.Since = nil
	return s
}

// nextPresenceOrder returns an order above all that this node has assigned or received.
func (b *Broker) nextPresenceOrder() presence.Order {
	if b.peers != nil {
		return presence.Order(b.peers.NextConnectionNumber())
	}
	return presence.Order(b.eventSequence.next(b.clock.Now()) << presence.NodeBits)
}

// publishOnline publishes s as the client's newest status. The caller must hold the shard's mutex.
func (w *Worker) publishOnline(name []byte, s *presence.Status) {
	next := w.b.nextPresenceOrder()
	s.Order = max(next, w.b.storedPresence(name).Order.Plus(observedOfflineStep+1, next.Node()))
	w.publishStatus(name, s)
}

func (w *Worker) publishStatus(name []byte, s *presence.Status) {
	w.routeStatus(&reliableRouting{m: &message.Message{Topic: name, Payload: s.Encode()}}, s.Order)
}

// repeatStatus routes the retained status again, so that it is the last one that each destination
// receives. The caller must hold the shard's mutex.
func (w *Worker) repeatStatus(name []byte) {
	if stored := w.b.Retained(name); stored != nil {
		defer stored.Release()
		w.routeAgain(stored)
	}
}

// routeAgain routes a status that is or was retained. An offline status keeps its expiry.
func (w *Worker) routeAgain(m *message.Message) {
	s := presence.Summarize(m.Payload)
	w.routeStatus(&reliableRouting{m: &message.Message{Topic: m.Topic, Payload: m.Payload}, alreadyRetained: !s.Online}, s.Order)
}

// routeStatus retains and routes a status like an event. The bytes of o.m may be borrowed. The
// caller must hold the shard's mutex.
func (w *Worker) routeStatus(o *reliableRouting, order presence.Order) {
	b, m := w.b, o.m
	m.QoS, m.Retain = 1, true
	w.setTimestamp(m)
	captured := false
	if w.queues != nil {
		capture, _ := w.queues.Capture(m, queues.Publisher{}, nil)
		captured = capture != nil
	}
	if w.peers != nil {
		o.version = uint64(order)
	} else if b.retainedState != nil && b.retainedState.Full() && presence.Summarize(m.Payload).Online {
		o.withheld = true
		b.presence.checks.At(b.awake()+presenceCheckDelay, presenceCheck{topic: string(m.Topic), withheld: order})
	}
	// Without peers and queues, the shard's mutex orders all deliveries.
	if b.o.Presence.Enabled && (w.peers != nil || captured) {
		c, began := presenceCheck{topic: string(m.Topic), routed: order}, b.awake()
		o.onArrival = func() {
			now := b.awake()
			c.arrived, c.retried = b.nextPresenceOrder(), o.attempt != firstAttempt
			if c.retried || now-began > presenceCheckDelay {
				c.repeats = maxPresenceRechecks
			}
			b.presence.checks.At(now+presenceCheckDelay, c)
		}
	}
	w.routeInOrder(o, w.mustWriteAhead(m, captured))
}

// resendStatuses sends the retained statuses again to the QoS 0 subscriptions of a reattached
// connection, which cannot notice that it has missed some. The caller must hold c.mu.
func (c *Client) resendStatuses(b *Broker) {
	if !b.o.Presence.Enabled {
		return
	}
	for s := range c.sess.All() {
		if s.QoS == 0 && s.More == nil && s.WantsRetained(false) && presence.IsFilter(s.Filter) {
			c.scheduleRetained(b, s)
		}
	}
}

// acceptPeerStatus reports whether a status from another node is still current, and must therefore
// be stored and delivered. It schedules a check if this node knows better. version is 0 if the
// status is not to be retained.
func (b *Broker) acceptPeerStatus(m *message.Message, version uint64) bool {
	if len(m.Payload) == 0 && version != 0 && version < b.peers.RetainedVersion(m.Topic) {
		return false
	}
	s := presence.Summarize(m.Payload)
	if len(m.Payload) > 0 && s.Order < b.storedPresence(m.Topic).Order {
		return false
	}
	shard := b.presenceShardOf(m.Topic)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	if b.o.Presence.Enabled && (b.isOrphaned(shard, m.Topic, s) || !s.Online && shard.findOpen(m.Topic) != nil) {
		b.presence.checks.At(b.awake()+presenceCheckDelay, presenceCheck{topic: string(m.Topic)})
	}
	return true
}
