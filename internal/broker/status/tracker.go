package status

import (
	"hash/maphash"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/topic"
)

// Options are the settings of a Tracker.
type Options struct {
	Enabled bool
	Node    string // name of this node
}

// Tracker keeps the statuses of a node's clients. It is safe for concurrent use.
type Tracker struct {
	o      Options
	broker Broker
	seed   maphash.Seed
	shards [64]clientShard
	checks *clock.Timer[scheduledCheck]
	nodes  atomic.Pointer[liveNodes]
	// nodesChanged wakes sweepFailures.
	nodesChanged chan struct{}
	lateChecks   atomic.Int64 // the number of scheduled checks with isLate

	mu     sync.Mutex
	failed []uint8 // nodes that have failed since the last sweep began
	// expired holds the statuses that expired while this node was down, until the first sweep.
	expired []*message.Message
}

// New returns a Tracker. Call Start for its background work.
func New(o Options, broker Broker) *Tracker {
	t := &Tracker{o: o, broker: broker, seed: maphash.MakeSeed(), nodesChanged: make(chan struct{}, 1)}
	t.checks = clock.NewTimer(broker.Awake, t.runCheck)
	return t
}

// Start corrects the statuses of clients in the background, until stop is closed. If presence is
// disabled, it instead deletes the statuses that no other live node has published. Call it once the
// node has the cluster's retained messages, and before it accepts clients.
func (t *Tracker) Start(now int64, running *sync.WaitGroup, stop <-chan struct{}) {
	started := t.broker.Date(now).UTC().AppendFormat(nil, presence.TimeLayout)
	if !t.o.Enabled {
		running.Go(t.deleteStatuses)
		return
	}
	running.Go(func() { t.checks.Run(stop) })
	running.Go(func() { t.sweepFailures(started, stop) })
}

// clientShard holds the connections of some clients. Its mutex is held while a status of these
// clients is published, and is therefore acquired before all other locks.
type clientShard struct {
	mu sync.Mutex
	// byTopic holds the connections whose sockets are on this node, oldest first. A client has more
	// than one only during a takeover.
	byTopic map[string][]presentConnection
	// unrouted holds the statuses that are retained but not yet routed, oldest first.
	unrouted map[string][]*unroutedStatus
}

// presentConnection is a connection for which this node has published an online status.
type presentConnection struct {
	socket Socket // nil after a takeover, until the offline status is due
	status *presence.Status
}

// An offline status follows its online status by a few microseconds of order, however late it is
// published. It therefore never replaces the status of a later connection. The actual cause of a
// disconnect ranks above the one that a node infers.
const (
	inferredOfflineStep = 1 + iota
	observedOfflineStep
)

// checkDelay is the time in milliseconds from an event until the resulting scheduledCheck.
const checkDelay = 1000

func (t *Tracker) shardOf(name []byte) *clientShard {
	return &t.shards[maphash.Bytes(t.seed, name)%uint64(len(t.shards))]
}

// Connected publishes the status for an accepted connection. It is not called for a client
// identifier that the broker has just generated. who may be nil. The caller must hold no lock.
func (t *Tracker) Connected(w Worker, socket Socket, clientID string, who *access.ClientIdentity) {
	name := t.topicOf(w, clientID)
	if name == nil {
		return
	}
	s := &presence.Status{State: presence.Online, Since: t.formatNow(w), Node: t.o.Node}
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
	shard := t.shardOf(name)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	shard.set(name, append(shard.byTopic[string(name)], presentConnection{socket, s}))
	t.publishOnline(w, name, s)
}

// Disconnected publishes the status for a closed connection. It does nothing unless
// Connected was called for the socket, and nothing on further calls. The caller must hold no
// lock.
func (t *Tracker) Disconnected(w Worker, socket Socket, clientID string, cause session.DisconnectCause) {
	name := t.topicOf(w, clientID)
	if name == nil {
		return
	}
	shard := t.shardOf(name)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	list := shard.byTopic[string(name)]
	i := slices.IndexFunc(list, func(c presentConnection) bool { return c.socket == socket })
	if i < 0 {
		return
	}
	s := list[i].status
	s.State, s.Since, s.Reason = presence.Offline, t.formatNow(w), cause.String()
	list[i].socket = nil
	if cause == session.TakenOver {
		// The client stays online, unless its new connection fails before the CONNACK.
		t.checks.At(t.broker.Awake()+checkDelay, scheduledCheck{topic: string(name), takenOver: s})
		return
	}
	t.finishConnection(w, shard, name, s)
}

// finishConnection removes the closed connection that has the status s, and publishes what follows
// from that. The caller must hold shard.mu.
func (t *Tracker) finishConnection(w Worker, shard *clientShard, name []byte, s *presence.Status) {
	shard.set(name, slices.DeleteFunc(shard.byTopic[string(name)], func(c presentConnection) bool { return c.status == s }))
	stored := t.stored(name)
	switch other := shard.findOpen(name); {
	case stored.Online && stored.Order > s.Order: // a later connection
	case other != nil:
		t.publishOnline(w, name, other)
	default:
		s.Order = s.Order.Plus(observedOfflineStep, s.Order.Node())
		if s.Order > stored.Order {
			t.publishStatus(w, name, s)
		} else { // destinations may have received this connection's online status last
			t.repeatStatus(w, name)
		}
	}
}

func (s *clientShard) set(name []byte, list []presentConnection) {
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
func (s *clientShard) findOpen(name []byte) *presence.Status {
	for _, c := range slices.Backward(s.byTopic[string(name)]) {
		if c.socket != nil {
			return c.status
		}
	}
	return nil
}

// stored returns the summary of a retained status without Since, or the zero value.
func (t *Tracker) stored(name []byte) presence.Summary {
	m := t.broker.Retained(name)
	if m == nil {
		return presence.Summary{}
	}
	defer m.Release()
	s := presence.Summarize(m.Payload)
	s.Since = nil
	return s
}

// publishOnline publishes s as the client's newest status. The caller must hold the shard's mutex.
func (t *Tracker) publishOnline(w Worker, name []byte, s *presence.Status) {
	next := t.broker.NextOrder()
	s.Order = max(next, t.stored(name).Order.Plus(observedOfflineStep+1, next.Node()))
	t.publishStatus(w, name, s)
}

func (t *Tracker) publishStatus(w Worker, name []byte, s *presence.Status) {
	t.routeStatus(w, &Routing{Message: &message.Message{Topic: name, Payload: s.Encode()}}, s.Order)
}

// repeatStatus routes the retained status again, so that it is the last one that each destination
// receives. The caller must hold the shard's mutex.
func (t *Tracker) repeatStatus(w Worker, name []byte) {
	if stored := t.broker.Retained(name); stored != nil {
		defer stored.Release()
		t.routeAgain(w, stored, false)
	}
}

// repeatContested is like repeatStatus, and repeats the status until it arrives without a delay. A
// queue that was unavailable may get the older status at the same time.
func (t *Tracker) repeatContested(w Worker, name []byte) {
	if stored := t.broker.Retained(name); stored != nil {
		defer stored.Release()
		t.routeAgain(w, stored, true)
	}
}

// routeAgain routes a status that is or was retained. An offline status keeps its expiry.
func (t *Tracker) routeAgain(w Worker, m *message.Message, isContested bool) {
	s := presence.Summarize(m.Payload)
	again := &message.Message{Topic: m.Topic, Payload: m.Payload}
	t.routeStatus(w, &Routing{Message: again, AlreadyRetained: !s.Online, isContested: isContested}, s.Order)
}

// AcceptFromPeer reports whether a status from another node is still current, and must therefore
// be stored and delivered. It schedules a check if this node knows better. version is 0 if the
// status is not to be retained. isLive is false for a copy from the peer's retained store.
func (t *Tracker) AcceptFromPeer(m *message.Message, version uint64, isLive bool) bool {
	s := presence.Summarize(m.Payload)
	isStale := len(m.Payload) == 0 && version != 0 && version < t.broker.RetainedVersion(m.Topic) ||
		len(m.Payload) > 0 && s.Order < t.stored(m.Topic).Order
	if isStale {
		// A queue may get it last, and the peer may stop before it corrects that.
		if t.o.Enabled && isLive {
			t.checks.At(t.broker.Awake()+checkDelay, scheduledCheck{topic: string(m.Topic), isContested: true})
		}
		return false
	}
	shard := t.shardOf(m.Topic)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	if t.o.Enabled && (t.isOrphaned(shard, m.Topic, s) || !s.Online && shard.findOpen(m.Topic) != nil) {
		t.checks.At(t.broker.Awake()+checkDelay, scheduledCheck{topic: string(m.Topic)})
	}
	return true
}

// topicOf returns the topic of the client's status, or nil if the client has none. The result is
// valid until the next call with the same worker.
func (t *Tracker) topicOf(w Worker, clientID string) []byte {
	if !t.o.Enabled {
		return nil
	}
	s := w.Scratch()
	s.topic = presence.AppendTopic(s.topic[:0], clientID)
	if t.broker.IsOwnClient(clientID) || len(s.topic) > topic.MaxLength {
		return nil
	}
	return s.topic
}

// formatNow returns the date for presence.Status.Since.
func (t *Tracker) formatNow(w Worker) string {
	s, now := w.Scratch(), w.Now()
	if now != s.formattedAt || s.formatted == "" {
		s.formattedAt = now
		s.formatted = t.broker.Date(now).UTC().Format(presence.TimeLayout)
	}
	return s.formatted
}

// inNewTurn calls f in a turn of its own, with the mutex of the status's shard held.
func (t *Tracker) inNewTurn(name []byte, f func(Worker, *clientShard)) {
	t.broker.Turn(func(w Worker) { t.withShard(w, name, f) })
}

// SetEnabled replaces Options.Enabled. It must be called before statuses are restored.
func (t *Tracker) SetEnabled(enabled bool) { t.o.Enabled = enabled }
