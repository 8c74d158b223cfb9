// Package broker is the core: the registry of clients, publish, subscribe, retained messages, wills
// and shared groups. It joins the pure parts (session, topic) to the network (netpoll): a
// Connection, called a link in comments, turns packets into calls on its client's session, and what
// the session decides into bytes. It also connects clients to durable queues (queues.go) and to the
// store that lets sessions outlive the process (durable.go). Without either it serves MQTT all the
// same.
//
// A message on its way is a Publication, which goes from step to step: publish.go, publication.go,
// publish_route.go. ARCHITECTURE.md follows it to the disk, into queues and back, and has the order
// of all locks. No code holds two clients' locks. A Connection belongs to its loop and needs none;
// what one loop wants from another's it sends there by mail.
//
// An idle client is a Connection, a Client and a session. Everything that only some need hangs on a
// pointer.
package broker

import (
	"context"
	"errors"
	"hash/maphash"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/retained"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/telemetry"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// Limits are what one client, and all of them together, may take. They can change while the broker
// runs, see SetLimits.
type Limits struct {
	// Session are the limits of every session, and what CONNACK says of them.
	Session session.Limits
	// Retained are the limits of the store of retained messages.
	Retained retained.Limits
	// MaxConnectSize bounds the first packet of a connection, in bytes, since whoever sends it is
	// not known yet.
	MaxConnectSize uint32
	// MaxClientID bounds client identifiers, in bytes; 0: no bound.
	MaxClientID int
	// MaxTopicLevels bounds topic names and filters.
	MaxTopicLevels int
	// MaxOutboundBuffer is the number of bytes that may wait for a client that does not read.
	// Beyond, messages at QoS 0 are dropped, others wait in the session within its limits.
	MaxOutboundBuffer int
	// AckTimeout is how long a client may acknowledge nothing of a full window while messages wait
	// for it; 0: for ever.
	AckTimeout time.Duration
}

// Options are the fixed settings of a broker, and its initial limits.
type Options struct {
	Limits
	Log            *slog.Logger
	Version        string
	Node           string // name of the node
	SharedStrategy ShareStrategy
	// MemoryLimit is the number of bytes that the process is to stay within, and MemoryInUse tells
	// how much of its heap is in use, at the last garbage collection. When that is more than three
	// quarters, the clients that hold most pay. 0: no limit.
	MemoryLimit int64
	MemoryInUse func() int64
	// SysInterval is how often $SYS is published; 0 for never.
	SysInterval time.Duration
	// ResponseInfo is told to clients that ask for response information; "" for none.
	ResponseInfo string
	// ServerReference is where clients are sent when the node stops; "" for nowhere.
	ServerReference string
	// RefusalDelay is the longest time for which the answer to clients that are refused again and
	// again is held back; 0: none.
	RefusalDelay time.Duration
	// Access decides who may do what; nil allows everything.
	Access Access
	// Quotas are what some clients may take beside the limits; nil: there are none.
	Quotas *access.Quotas
	// Mechanisms opens the methods of enhanced authentication; nil for none.
	Mechanisms session.MechanismOpener
	// Tracer has spans of some messages; nil: none.
	Tracer *telemetry.Tracer
}

// Broker is one node's core. Its methods may be called by any goroutine.
type Broker struct {
	o        Options
	limits   atomic.Pointer[Limits]
	poller   *netpoll.Poller
	loops    []*netpoll.Loop
	clients  *clientRegistry
	router   *topic.Router[subscription]
	retained *retained.Store
	clock    *clock.Clock
	expiry   *clock.Timer[*Client] // of sessions and wills, in time awake
	seed     maphash.Seed
	queues   Queues // nil: there are none
	past     historyState
	// historian is Access, if it is one.
	historian  RetainedAuthorCheck
	peers      Peers // nil: the node is alone
	refusals   *refusalTracker
	traces     traces
	topTalkers topTalkers
	logins     pendingLogins
	sessions   *sessionstore.ShardSet // nil: sessions and retained messages end with the process
	// retainedState has the retained messages: kept, or in a cluster shards that are this node's
	// alone.
	retainedState *sessionstore.ShardSet
	owners        SessionOwners // nil: every session is here
	serving       atomic.Pointer[servedShards]
	delivered     sessionstore.QoS2DedupCache // see HasIt
	identity      string                      // see Identify
	arrivals      bridgedRetainedTable        // see needlessEcho

	links     atomic.Int64 // connections, accepted by CONNECT or not
	connected atomic.Int64
	proxied   atomic.Int64 // connections of clients that another node serves
	// the owner that each shard has moved to last, see Moved
	moved   [sessionstore.Shards]atomic.Uint64
	closing atomic.Bool
	wills   heldWills
	short   atomic.Bool // of memory
	reviews atomic.Uint32
	// there was a subscription that does not reach all that its filter matches
	limited   atomic.Bool
	dropNotes dropLogTimes

	// lanes[from][to] counts the deliveries that loop from has mailed to loop to and that were not
	// delivered yet. While there are any, from delivers to clients of to by mail only. Behind the
	// loops stand arrivals from other nodes.
	lanes [][]paddedCount

	workers struct {
		sync.Mutex
		all []*Worker
	}
	stop    chan struct{}
	running sync.WaitGroup
}

type paddedCount struct {
	atomic.Int64
	_ [56]byte
}

// New makes a broker on the loops of a poller. Start lets it work.
func New(o Options, poller *netpoll.Poller) *Broker {
	b := &Broker{
		o: o, poller: poller, loops: poller.Loops(), clients: newClientRegistry(), router: topic.NewRouter[subscription](),
		retained: retained.New(o.Retained), refusals: newRefusalTracker(o.RefusalDelay), clock: poller.Clock(), seed: maphash.MakeSeed(), stop: make(chan struct{}),
	}
	b.historian, _ = o.Access.(RetainedAuthorCheck)
	b.past.ctx, b.past.end = context.WithCancel(context.Background())
	b.logins.from = make(map[netip.Addr]int)
	b.expiry = clock.NewTimer(b.awake, b.onExpiry)
	o.Limits.Session.Observer = (*dropRecorder)(b)
	b.limits.Store(&o.Limits)
	b.serving.Store(&servedShards{allShards})
	b.addLanes(len(b.loops))
	return b
}

// addLanes makes room for n more that mail to loops.
func (b *Broker) addLanes(n int) {
	for range n {
		b.lanes = append(b.lanes, make([]paddedCount, len(b.loops)))
	}
}

// awake is the time awake, in milliseconds: what sessions without a connection go by.
func (b *Broker) awake() int64 {
	_, awake := b.clock.At(time.Now())
	return awake
}

// SetLimits changes the limits. What a client was told, and agreed to, when it connected holds for
// it until it connects again; the others count at once. What is there already stays, though it be
// more than l allows. l is not changed any more.
func (b *Broker) SetLimits(l *Limits) {
	l.Session.Observer = (*dropRecorder)(b)
	b.limits.Store(l)
	b.retained.SetLimits(l.Retained)
}

// Start begins the work that no client asks for. Stop ends it.
func (b *Broker) Start() {
	b.running.Go(func() { b.expiry.Run(b.stop) })
	b.running.Go(func() { b.sweep(b.stop) })
	if b.o.MemoryLimit > 0 {
		b.running.Go(func() { b.watchMemory(b.stop) })
	}
	if b.o.SysInterval > 0 {
		b.running.Go(func() { newSysTree(b).run(b.o.SysInterval, b.stop) })
	}
}

// ListenerInfo is what the connections of one listener have in common.
type ListenerInfo struct {
	b        *Broker
	listener string // its name
}

// Listener describes one by its name, for Accept.
func (b *Broker) Listener(name string) *ListenerInfo { return &ListenerInfo{b, name} }

// Accept is the handler of a new connection.
func (b *Broker) Accept(c *netpoll.Conn, ln *ListenerInfo) netpoll.Handler {
	b.links.Add(1)
	return &Connection{ListenerInfo: ln, conn: c, version: mqtt.V311}
}

// Stop says goodbye to every client, waits until their connections are closed or ctx is
// done, and ends the broker's own work. Sessions are not ended by it.
func (b *Broker) Stop(ctx context.Context) error {
	b.closing.Store(true)
	b.past.end()
	b.clients.each(b.dismiss)
	for _, l := range b.loops {
		l.Do(b.announceStop)
	}
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	var err error
	// members whose sessions are durable here may have no other owner before this node has ended
	handover := time.Now().Add(finishTime)
	for (b.connected.Load()+b.proxied.Load() > 0 || b.peers != nil && b.peers.Leftovers() && time.Now().Before(handover)) && err == nil {
		select {
		case <-tick.C:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	close(b.stop)
	b.running.Wait()
	return errors.Join(err, b.settleSessions(ctx))
}

// Stopped is closed when Stop has ended the broker's own work.
func (b *Broker) Stopped() <-chan struct{} { return b.stop }

func (b *Broker) dismiss(c *Client) {
	if l := c.connection(); l != nil {
		l.conn.Loop().Post((*disconnectAtStop)(l))
	}
}

// disconnectAtStop is mail that ends a connection because the node stops.
type disconnectAtStop Connection

func (d *disconnectAtStop) Mail(t *netpoll.Turn) {
	l := (*Connection)(d)
	if l.conn.Multiplexed() { // the server that the client sees goes on
		(*disconnectAfterOwnerChange)(l).Mail(t)
		return
	}
	l.dismiss(l.b.worker(t), l.b.o.ServerReference)
}

// dismiss tells the client that its server goes, and perhaps where another one is.
func (c *Connection) dismiss(w *Worker, server string) {
	if c.state != linkLive {
		return
	}
	code := mqtt.ServerShuttingDown
	if server != "" {
		code = mqtt.UseAnotherServer
	}
	c.quit(w, code, "the server stops", server)
	c.detach(w)
}

// sweepStep is how many retained messages are looked at each second for expired ones.
const sweepStep = 10_000

// sweep drops retained messages that have expired, some at a time.
func (b *Broker) sweep(stop <-chan struct{}) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return
		case <-tick.C:
			b.retained.Sweep(b.clock.Now(), sweepStep)
			b.flushState()
		}
	}
}

func (b *Broker) newClient(id string) *Client {
	return &Client{sess: session.New(&b.limits.Load().Session, id)}
}

func (b *Broker) lane(from, to int) *paddedCount { return &b.lanes[from][to] }

func (b *Broker) keepWorker(w *Worker) {
	b.workers.Lock()
	b.workers.all = append(b.workers.all, w)
	b.workers.Unlock()
}

// Count is the total of one count over all workers.
func (b *Broker) Count(c Counter) uint64 {
	b.workers.Lock()
	defer b.workers.Unlock()
	var n uint64
	for _, w := range b.workers.all {
		n += w.stats.counts[c].Load()
	}
	return n
}

func (b *Broker) dropped() uint64 {
	var n uint64
	for _, c := range []Counter{DroppedSlow, DroppedQueueFull, DroppedExpired, DroppedTooLarge, DroppedNode} {
		n += b.Count(c)
	}
	return n
}
