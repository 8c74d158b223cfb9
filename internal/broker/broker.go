// Package broker implements the core of the MQTT broker: the client registry, publishing,
// subscriptions, retained messages, will messages and shared subscriptions.
//
// It connects the packages that do no I/O (session, topic) to the network (netpoll). A Connection
// turns incoming packets into calls on the client's session, and encodes the session's output. The
// package also connects clients to durable queues (queues.go) and to the store for durable sessions
// (durable.go). Both are optional.
//
// A Publication carries a message through the steps of routing; see publish.go, publication.go and
// publish_route.go. The pages in docs/design describe the path of a message to disk and through
// queues, and list the lock order. No code holds the locks of two clients at once. A Connection has
// no lock because only its event loop uses it. Other goroutines post tasks to that loop.
//
// An idle client consists of a Connection, a Client and a session. To keep these small, fields that
// few clients need are allocated separately.
package broker

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/broker/replay"
	"github.com/millrace-mq/millrace/internal/broker/status"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/telemetry"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// Limits holds the resource limits for each client and for the whole node. SetLimits changes them
// while the broker runs.
type Limits struct {
	// Session holds the limits of every session, including the limits announced in CONNACK.
	Session session.Limits
	// Retained holds the limits of the retained message store.
	Retained retained.Limits
	// MaxConnectSize is the maximum size of a connection's first packet, in bytes. It is a separate
	// limit because the sender is not authenticated yet.
	MaxConnectSize uint32
	// MaxClientID is the maximum length of a client identifier in bytes; 0 means no limit.
	MaxClientID int
	// MaxTopicLevels is the maximum number of levels in a topic name or filter.
	MaxTopicLevels int
	// MaxOutboundBuffer is the maximum number of bytes buffered for a client that is not reading.
	// Above it, QoS 0 messages are dropped, and QoS 1 and 2 messages are queued in the session, up
	// to the session's limits.
	MaxOutboundBuffer int
	// AckTimeout applies to a client with a full in-flight window and queued messages. The client
	// is disconnected if it sends no acknowledgement for this long; 0 means no timeout.
	AckTimeout time.Duration
	// GroupAckTimeout limits how long a message from the backlog of a shared subscription may
	// remain the client's oldest unacknowledged backlog message; 0 means no timeout. If AckTimeout
	// is set and is shorter, it applies instead.
	GroupAckTimeout time.Duration
	// WillGrace is how long a will is postponed if the broker caused the disconnect.
	WillGrace time.Duration
	// DisconnectOnDenial closes a connection whose publish or subscription is not authorized.
	DisconnectOnDenial bool
	SharedStrategy     ShareStrategy
	// ResponseInfo is sent in CONNACK to clients that request response information. It may be
	// empty.
	ResponseInfo string
	// OutageReasonCodes sends a reason code to clients that are disconnected by a shutdown or a
	// failover, instead of only closing the connection.
	OutageReasonCodes bool
	// RetainedExpiry lists the rules in order. The first that matches a topic applies.
	RetainedExpiry []RetainedExpiry
}

// Options are the fixed settings of a broker, and its initial limits.
type Options struct {
	Limits
	Log     *slog.Logger
	Version string
	Node    string // name of the node
	// BroadcastFrom is the minimum number of subscribers for a message to be delivered as a
	// broadcast. A broadcast is delivered in steps, by all event loops. A value of 0 means 128.
	BroadcastFrom int
	// ReadAhead is how many bytes of queued messages a connected durable session keeps in memory. 0
	// selects 1 MiB.
	ReadAhead int64
	// Pacer is told about the publishers whose messages wait for the disk. It may be nil.
	Pacer *wal.CommitPacer
	// MemoryLimit is the memory limit of the process in bytes; 0 means no limit. MemoryInUse
	// returns the heap in use as of the last garbage collection. When the heap in use exceeds three
	// quarters of the limit, the broker reclaims memory from the clients that use the most.
	MemoryLimit int64
	MemoryInUse func() int64
	// SysInterval is how often the $SYS topics are published; 0 disables them.
	SysInterval time.Duration
	// ServerReference is the server that clients are redirected to when the node shuts down. It may
	// be empty.
	ServerReference string
	// SlowFailover, if not 0, delays the background loading of sessions and the reattachment of
	// idle connections by about this time. Tests use it to meet these states with few sessions.
	SlowFailover time.Duration
	// RefusalDelay is the maximum time by which the response to a repeatedly refused client is
	// delayed; 0 disables the delay.
	RefusalDelay time.Duration
	// Access authenticates and authorizes clients; nil allows everything.
	Access Access
	// IsReservedClientID, if not nil, reports whether the client identifier id is forbidden for
	// clients of the named listener. It runs on an event loop and must not block or retain id.
	IsReservedClientID func(listener string, id []byte) bool
	// Quotas holds the rate limits and quotas that apply to some clients in addition to Limits. It
	// may be nil.
	Quotas *quota.Quotas
	// Mechanisms provides the methods for enhanced authentication. It may be nil.
	Mechanisms session.MechanismOpener
	// Presence holds the settings for the retained statuses of clients.
	Presence PresenceOptions
	// Tracer records OpenTelemetry spans for sampled messages; nil disables tracing.
	Tracer *telemetry.Tracer
	// OnConnectionEvent, if not nil, is called when a client connects or disconnects. It runs on an
	// event loop with the client's mutex held, so it must not block or call the broker.
	OnConnectionEvent func(ConnectionEvent)
}

// Broker is the MQTT broker of one node. Its methods are safe for concurrent use.
type Broker struct {
	created time.Time // see readInstant
	// Each feature has a type that owns its state.
	Shards    Shards
	Access    AccessControl
	Wills     Wills
	Retained  RetainedMessages
	Events    Events
	Directory Directory
	Importer  Importer
	Overload  Overload
	Tenants   Tenants
	Share     SessionShare
	Presence  *status.Tracker

	o           Options
	limits      atomic.Pointer[Limits] // in effect at the cluster's feature level
	settings    limitSettings
	poller      *netpoll.Poller
	loops       []*netpoll.Loop
	clients     *clientRegistry
	sockets     socketRegistry
	unprobed    unprobedConnects
	pauseChecks pauseChecks
	router      *topic.Router[subscription]
	clock       *clock.Clock
	// expiry is the timer for session expiry and delayed wills. It uses the time from Broker.awake,
	// which stops while the process is suspended.
	expiry     *clock.Timer[*Client]
	seed       maphash.Seed
	queues     Queues // nil if the node has no durable queues
	history    historyState
	peers      Peers // nil on a standalone node
	refusals   *insight.Refusals
	traces     insight.Traces
	topTalkers insight.TopTalkers
	sessions   *sessionstore.ShardSet // nil if sessions and retained messages are only in memory
	// delivered detects duplicate QoS 2 deliveries to non-durable sessions.
	delivered sessionstore.QoS2DedupCache
	balancer  groupBalancer
	// identity is the cluster's identifier, which is sent to connectors. It is set by SetIdentity.
	identity     string
	featureLevel func() feature.Level // see UseFeatureLevel

	connections    atomic.Int64 // open connections, including ones without an accepted CONNECT
	connected      atomic.Int64
	forwarder      *proxy.Forwarder
	closing        atomic.Bool
	blobs          blobCache
	proxyServer    proxy.Server
	memoryPressure atomic.Bool  // true while memory use is above the threshold
	isMemoryFull   atomic.Bool  // true while memory use is close to the limit
	readAhead      atomic.Int64 // see session.Limits.ReadAhead
	pager          *pager
	queueReads     chan struct{} // see readQueue
	burstMemory    *atomic.Int64 // see session.Limits.BurstMemory; nil without a memory limit

	messageExpiry messageExpiry

	drops      *drop.Reporter
	dropLogged dropLogTimes

	broadcasts broadcastState

	workers struct {
		sync.Mutex
		all []*Worker
	}
	stop    chan struct{}
	running sync.WaitGroup

	queueSubscriptions atomic.Int64 // subscriptions that are not in the router
	// relayed counts the connections that another node proxies to this node. These connections are
	// also included in the connections field.
	relayed atomic.Int64

	membership membershipLease
}

// New returns a broker that runs on the event loops of poller. Call Start to start its background
// work.
func New(o Options, poller *netpoll.Poller) *Broker {
	b := &Broker{
		created: time.Now(),
		o:       o, poller: poller, loops: poller.Loops(), clients: newClientRegistry(), router: topic.NewRouter[subscription](),
		refusals: insight.NewRefusals(o.RefusalDelay), clock: poller.Clock(), seed: maphash.MakeSeed(), stop: make(chan struct{}),
	}
	b.Overload.init(b)
	b.Shards.init(b)
	b.Access.init(b)
	b.Wills.init(b)
	b.Retained = RetainedMessages{b: b, store: retained.New(o.Retained)}
	b.Events = Events{b: b}
	b.Directory = Directory{b: b, ended: insight.NewRecentConnections()}
	b.Importer = Importer{b: b}
	b.forwarder = proxy.NewForwarder(b.loops, b.Overload.pacer, proxyHost{b})
	b.drops = drop.NewReporter((*dropObserver)(b))
	b.history.fetcher = replay.NewFetcher(b.clock)
	b.Tenants.init(b)
	b.Share.b, b.queueReads = b, make(chan struct{}, 1)
	poller.OnFailedHandshake(b.recordFailedHandshake)
	b.expiry = clock.NewTimer(b.awake, b.onExpiry)
	b.messageExpiry.init(b)
	b.Presence = status.New(status.Options{Enabled: o.Presence.Enabled, Node: o.Node}, statusBroker{b})
	if o.MemoryLimit > 0 {
		b.burstMemory = new(atomic.Int64)
		b.burstMemory.Store(o.MemoryLimit / 4)
	}
	b.o.ReadAhead, b.pager = cmp.Or(o.ReadAhead, defaultReadAhead), newPager()
	b.readAhead.Store(b.o.ReadAhead)
	o.Limits.Session.Observer, o.Limits.Session.BurstMemory, o.Limits.Session.ReadAhead = (*sessionObserver)(b), b.burstMemory, &b.readAhead
	b.limits.Store(&o.Limits)
	if o.BroadcastFrom <= 0 {
		b.o.BroadcastFrom = defaultBroadcastFrom
	}
	return b
}

// awake returns the awake time in milliseconds: a clock that stops while the process is suspended.
// Offline sessions expire by this clock.
func (b *Broker) awake() int64 {
	_, awake := b.clock.At(time.Now())
	return awake
}

// MaxTopicLevels returns the current value of Limits.MaxTopicLevels.
func (b *Broker) MaxTopicLevels() int { return b.limits.Load().MaxTopicLevels }

// SetLimits replaces the limits. Limits that were negotiated with a client in CONNECT and CONNACK
// stay in effect until that client reconnects. All other limits apply immediately, but existing
// data that exceeds the new limits is kept. The caller must not modify l afterwards, and
// must not be on an event loop.
func (b *Broker) SetLimits(l *Limits) {
	l.Session.Observer, l.Session.BurstMemory, l.Session.ReadAhead = (*sessionObserver)(b), b.burstMemory, &b.readAhead
	b.settings.mu.Lock()
	defer b.settings.mu.Unlock()
	b.applyLimits(l)
}

// SetStartOptions sets the maximum delay of refusals, Options.SysInterval and Options.Presence. A
// node learns these settings from its catalog, after the broker is created. SetStartOptions must be
// called before sessions are restored.
func (b *Broker) SetStartOptions(refusalDelay, sysInterval time.Duration, presence PresenceOptions) {
	b.o.SysInterval, b.o.Presence = sysInterval, presence
	b.refusals.SetMaxDelay(refusalDelay)
	b.Presence.SetEnabled(presence.Enabled)
}

// Start starts the background goroutines for expiry, memory monitoring and $SYS topics. They run
// until Stop is called.
func (b *Broker) Start() {
	b.running.Go(func() { b.expiry.Run(b.stop) })
	b.running.Go(func() { b.messageExpiry.timer.Run(b.stop) })
	b.running.Go(func() { b.Retained.sweepRetained(b.stop) })
	b.running.Go(b.Wills.correctLateWills)
	b.running.Go(func() { b.Share.run(b.stop) })
	if b.o.MemoryLimit > 0 {
		b.running.Go(func() { b.watchMemory(b.stop) })
	}
	if b.o.SysInterval > 0 {
		b.running.Go(func() { newSysTree(b).run(b.o.SysInterval, b.stop) })
	}
}

// ListenerInfo holds the state shared by all connections of one listener.
type ListenerInfo struct {
	b        *Broker
	listener string // name of the listener
}

// Listener returns the ListenerInfo to pass to Accept for the named listener.
func (b *Broker) Listener(name string) *ListenerInfo { return &ListenerInfo{b, name} }

// Accept returns the handler for a new connection.
func (b *Broker) Accept(c *netpoll.Conn, ln *ListenerInfo) netpoll.Handler {
	b.connections.Add(1)
	return &Connection{ListenerInfo: ln, conn: c, version: mqtt.V311}
}

// Stop disconnects all clients, waits until their connections are closed or ctx is done, and stops
// the background goroutines. It does not end sessions.
func (b *Broker) Stop(ctx context.Context) error {
	if b.Shards.owners != nil {
		b.Shards.pauseShards(b.sessions.Shards(), false)
	}
	b.Wills.held.publishing.Lock()
	b.closing.Store(true)
	b.Wills.held.publishing.Unlock()
	b.Overload.pacer.Stop()
	b.history.fetcher.Stop()
	b.clients.each(b.postShutdownDisconnect)
	b.forwarder.AnnounceStop(b.o.ServerReference)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	var err error
	// Wills, and messages for other members of shared subscription groups, may still be in flight.
	// Limit the wait for them, because they may be unable to arrive: the receiving member's durable
	// session may be on this node, and no other node may take over that session until this node has
	// exited.
	began, patience := time.Now(), drainTimeout
	isHandingOver := func() bool {
		// An arrived status schedules its check, and the check may route another one.
		isBusy := b.Wills.HasUnrouted() || b.peers != nil && b.peers.IsReassigning()
		if b.Presence.HasLateChecks() {
			isBusy, patience = true, lateStatusTimeout
		}
		return (isBusy || b.Wills.HasUnrouted()) && time.Since(began) < patience
	}
	for (b.connected.Load()+b.forwarder.Proxied() > 0 || isHandingOver()) && err == nil {
		select {
		case <-tick.C:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	if err == nil {
		err = b.awaitBroadcasts(ctx)
	}
	close(b.stop)
	b.running.Wait()
	return errors.Join(err, b.Shards.waitForCommits(ctx))
}

// Stopped returns a channel that Stop closes when it stops the background goroutines.
func (b *Broker) Stopped() <-chan struct{} { return b.stop }

func (b *Broker) postShutdownDisconnect(c *Client) {
	if connection := c.connection(); connection != nil {
		connection.conn.Loop().Post((*disconnectAtStop)(connection))
	}
}

// disconnectAtStop is a task that closes a connection because the node is shutting down.
type disconnectAtStop Connection

func (d *disconnectAtStop) RunTask(t *netpoll.Turn) {
	connection := (*Connection)(d)
	if connection.conn.Multiplexed() { // the client's own node keeps running
		connection.leaveSession(t)
		return
	}
	connection.disconnectForShutdown(connection.b.worker(t), connection.b.o.ServerReference)
}

// disconnectForShutdown closes the connection with Server shutting down (0x8B), or with Use another
// server (0x9C) if server is not empty.
func (c *Connection) disconnectForShutdown(w *Worker, server string) {
	if c.state != connLive {
		return
	}
	w.flushBroadcastsTo(c.client)
	code := mqtt.ServerShuttingDown
	if server != "" {
		code = mqtt.UseAnotherServer
	}
	c.closeWithReason(w, code, "the server is shutting down", server)
	c.detach(w)
}

// sweepStep is the number of retained messages checked for expiry each second. While many
// of them have expired, further steps follow at once.
const sweepStep = 10_000

func (b *Broker) newClient(id string) *Client {
	return &Client{sess: session.New(&b.limits.Load().Session, id)}
}

func (b *Broker) registerWorker(w *Worker) {
	b.workers.Lock()
	b.workers.all = append(b.workers.all, w)
	b.workers.Unlock()
}

// Count returns the sum of counter c over all workers.
func (b *Broker) Count(c Counter) uint64 {
	b.workers.Lock()
	defer b.workers.Unlock()
	var n uint64
	for _, w := range b.workers.all {
		n += w.stats.counts[c].Load()
	}
	return n
}
