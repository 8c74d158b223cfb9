// Package node is the one place that constructs, starts and stops the parts of the broker. Package
// millrace is its public face.
package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/accessfiles"
	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/queueing"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/history/replicated"
	"github.com/millrace-mq/millrace/internal/listener"
	"github.com/millrace-mq/millrace/internal/logging"
	"github.com/millrace-mq/millrace/internal/membership"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/storage"
	"github.com/millrace-mq/millrace/internal/telemetry"
	"github.com/millrace-mq/millrace/internal/vfs"
)

// Version is the version of this program, set when it is built.
var Version = "dev"

// Option changes what Start makes, beyond what a configuration can say.
type Option func(*options)

type options struct {
	access     broker.Access
	mechanisms session.MechanismOpener
	source     func() (*config.Config, error)
	disk       *storage.Disk
	time       clock.TimeSource
	network    cluster.Network // nil: that of the system
}

// WithAccess has a decide about every CONNECT, and what it gives about every PUBLISH and SUBSCRIBE.
func WithAccess(a broker.Access) Option { return func(o *options) { o.access = a } }

// WithMechanisms offers enhanced authentication (MQTT 5.0, 4.12): open begins a run of the
// method with a name, and gives an error where there is no such method.
func WithMechanisms(open func(method string) (session.Mechanism, error)) Option {
	return func(o *options) { o.mechanisms = open }
}

// WithSettings says where the settings come from, for when they are to be read again.
func WithSettings(load func() (*config.Config, error)) Option {
	return func(o *options) { o.source = load }
}

// In has the node live in another world than that of the system: on another network, for clients
// and other nodes, and by other clocks. For simulations; clients are driven by goroutines then
// (network.backend: portable).
func In(n cluster.Network, c clock.TimeSource) Option {
	return func(o *options) { o.network, o.time = n, c }
}

// InMemory has the node use memory in place of node.data_dir: nothing is kept when it stops. For
// tests, and for nodes without a disk.
func InMemory() Option {
	return func(o *options) { o.disk = storage.MemoryDisk() }
}

// OnDisk has the node use d in place of the operating system's files, under the names that
// node.data_dir gives. For tests of this module with disks that lose power, fail and fill up: the
// types in it are internal.
func OnDisk(d storage.Disk) Option { return func(o *options) { o.disk = &d } }

// listen opens addresses for clients; nil: the system does.
func (o *options) listen() func(network, address string) (net.Listener, error) {
	if o.network == nil {
		return nil
	}
	return o.network.Listen
}

// Node is a running broker. Its methods may be called by any goroutine.
type Node struct {
	log        *slog.Logger
	logs       *logging.Log // behind log
	poller     *netpoll.Poller
	broker     *broker.Broker
	queueing   *queueing.Queues
	routing    *routing.PeerNodes // nil: the node is alone
	listeners  *listener.Set
	starting   *startProgress
	store      *storage.Storage
	connectors *connect.Connectors // nil until there are listeners
	answers    *admin.PeerRPCHandlers
	admin      *admin.Server // nil: none
	name       string
	access     defaultAccess                  // without Logins: WithAccess took its place
	memory     int64                          // limit of the process, in bytes
	keeps      bool                           // there is a folder node.data_dir
	source     func() (*config.Config, error) // of settings that are read again; nil: none
	reload     sync.Mutex                     // guards config and shared
	config     *config.Config                 // what counts now
	shared     *accessfiles.ClusterSync       // nil: the node is alone, or WithAccess decides
	leaving    atomic.Bool
	unsettled  atomic.Pointer[string] // what it waits for since its start; nil or "": nothing

	watchers sync.WaitGroup
	watching context.Context // ends by unwatch, when nobody is to follow the node any more
	unwatch  context.CancelFunc
	past     atomic.Pointer[replicated.History] // nil: nothing is remembered
	tracer   *telemetry.Tracer                  // nil: no message has spans
	stop     sync.Once
	stopped  error
}

// Start runs a node with the settings of cfg, which it does not change, and returns when every
// listener accepts connections. After an error nothing is left running. ctx bounds the start alone.
// The node never waits for log: a goroutine gives it the records, and what comes too fast is
// counted and left out.
func Start(ctx context.Context, cfg *config.Config, log *slog.Logger, opts ...Option) (*Node, error) {
	o := options{disk: storage.SystemDisk(), time: clock.System()}
	for _, set := range opts {
		set(&o)
	}
	if err := checkSettings(cfg); err != nil {
		return nil, err
	}
	cfg = cfg.Completed()
	logs := logging.Of(log)
	log = logs.Logger()
	access, err := openAccess(cfg, log, &o)
	if err != nil {
		return nil, err
	}
	bo, err := brokerOptions(cfg, log, &o)
	if err != nil {
		return nil, err
	}
	now := clock.New(o.time)
	poller, err := netpoll.New(netpoll.Options{
		Listen: o.listen(), Loops: cfg.Node.Loops, Backend: backend(cfg), Clock: now, MaxDescriptor: vfs.ConnectionDescriptors(), Logger: log,
	})
	if err != nil {
		return nil, err
	}
	n := &Node{
		log: log, logs: logs, name: cfg.Node.Name, config: cfg, source: o.source, access: access, keeps: o.disk.Lasting(),
		poller: poller, broker: broker.New(bo, poller), starting: begin(ctx, log), memory: bo.MemoryLimit, tracer: bo.Tracer,
	}
	n.watching, n.unwatch = context.WithCancel(context.Background())
	n.queueing = queueing.New(n.broker, queueing.Options{Log: log, Clock: now, MaxUnderWay: int(cfg.Queues.MaxUnsynced) / len(poller.Loops()), Open: cfg.Queues.AutoCreate == "true"})
	if cfg.Cluster.Address != "" {
		n.routing = routing.New(n.broker, log)
	}
	go n.starting.say() // ends with start
	if err := n.start(ctx, cfg, &o); err != nil {
		return nil, allTaken(cfg, err)
	}
	return n, nil
}

// start makes the node one that serves, or ends all that it began.
func (n *Node) start(ctx context.Context, cfg *config.Config, o *options) (err error) {
	defer n.starting.end()
	if err = n.openAdmin(cfg); err == nil {
		n.store, err = storage.Open(ctx, n.storageOptions(cfg, o))
	}
	if err == nil {
		err = n.joinAccess(ctx, cfg)
	}
	if err == nil {
		err = n.restore(ctx)
	}
	if err != nil {
		return errors.Join(err, n.poller.Stop(context.WithoutCancel(ctx)), n.store.Close(), n.stopAdmin())
	}
	n.broker.Identify(n.store.Member.ID().Cluster)
	n.past.Store(replicated.Open(replicated.Options{
		Config: &cfg.History, Queues: n.store.Queues, Replicas: n.store.Replicas, Member: n.store.Member,
		Log: n.store.WAL, Broker: n.broker, Routing: n.routing, Loops: len(n.poller.Loops()),
	}))
	n.broker.Start()
	if err := n.startRouting(ctx); err != nil {
		return errors.Join(err, n.Stop(ctx))
	}
	if owners := n.store.Owners(); owners != nil {
		owners.Begin(n.broker)
	}
	if n.listeners, err = n.listen(cfg); err != nil {
		return errors.Join(err, n.Stop(ctx))
	}
	n.connectors = connect.Start(connect.Options{
		Log: n.log, Queues: n.store.Queues, Retained: n.broker.RetainedStore(), Enter: n.enterAsConnector, Identity: n.store.Member.ID().Cluster,
	}, cfg.Connectors)
	if n.store.Member.Mesh() != nil {
		n.settle()
	}
	if n.access.Authenticator != nil {
		n.access.warn(n.log)
	}
	if n.shared != nil {
		n.watchers.Go(n.followAccess)
	}
	n.serveAdmin(cfg)
	return nil
}

func (n *Node) storageOptions(cfg *config.Config, o *options) *storage.Options {
	return &storage.Options{
		Options: membership.Options{
			Config: cfg, Log: n.log, Clock: n.poller.Clock(), Network: o.network, Step: n.starting.step, Halt: n.starting.halt,
			Answers: slices.Concat(n.answers.Methods(), replicated.Answers(&n.past)),
		},
		Disk: o.disk, Runner: n.queueing, Routing: n.routing, Reading: n.starting.progress,
	}
}

// startRouting waits for the other nodes of a cluster, unless the disk fails meanwhile: they may
// need this node to agree that one of them is dead.
func (n *Node) startRouting(ctx context.Context) error {
	if n.routing == nil {
		return nil
	}
	n.routing.UseFolder(n.store.Dir)
	n.starting.step("waiting to hear from each node that lives what its clients subscribe to")
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // ends with startRouting
		select {
		case <-n.Failed():
			cancel(n.Err())
		case <-ctx.Done():
		}
	}()
	return n.routing.Start(ctx)
}

// restore gives the broker what the disk has.
func (n *Node) restore(ctx context.Context) error {
	n.starting.step("restoring sessions")
	n.queueing.Use(n.store.Queues)
	switch k := n.store.Sessions; {
	case k == nil:
	case k.Owners != nil:
		if err := n.broker.UseShards(ctx, k.Set, k.Local, k.Owners); err != nil {
			return err
		}
	default:
		if err := n.broker.UseState(ctx, k.Set, k.Local); err != nil {
			return err
		}
	}
	// sessions that are not here have cursors too
	if n.store.Queues.Shared() || n.store.Owners() != nil {
		return nil
	}
	if err := n.queueing.ForgetCursors(ctx); err != nil {
		return fmt.Errorf("cursors of streams: %w", err)
	}
	return nil
}

// listen opens the addresses that clients connect to.
func (n *Node) listen(cfg *config.Config) (*listener.Set, error) {
	names := cfg.ListenerNames()
	all := make([]listener.Options, 0, len(names))
	doors := make(map[string]*broker.ListenerInfo, len(names))
	for _, name := range names {
		l := cfg.Listeners[name]
		all = append(all, listenerOptions(name, &l, &cfg.Network))
		doors[name] = n.broker.Listener(name)
	}
	return listener.Open(n.poller, all, listenerLimits(cfg), func(c *netpoll.Conn, l *listener.Listener) netpoll.Handler {
		return n.broker.Accept(c, doors[l.Name()])
	}, n.log)
}

// Failed is closed when the disk failed: nothing that is published to queues is acknowledged from
// then on, and the node should be stopped. Err says why.
func (n *Node) Failed() <-chan struct{} { return n.store.Failed() }

// Err is nil, or why the node cannot go on.
func (n *Node) Err() error { return n.store.Err() }

// Addr is where a listener accepts connections; nil when there is none of that name.
func (n *Node) Addr(name string) net.Addr {
	for _, l := range n.listeners.Listeners() {
		if l.Name() == name {
			return l.Addr()
		}
	}
	return nil
}

// Backup writes a backup of everything that the node keeps, as Restore reads it: what a power cut
// at one moment, after the call and before the first byte, would leave. Clients are served
// meanwhile, and nothing that they do waits for w. Until it ends, room of the log of that moment,
// and of tables that are replaced, is not given back. It ends early when ctx does, or when w fails.
// Of a node in a cluster it has what was acknowledged by any. Unless it keeps a copy of everything
// there is an error or, with partial, a backup that can be restored together with those of other
// nodes. Error: ErrBackupRuns.
func (n *Node) Backup(ctx context.Context, w io.Writer, partial bool) error {
	return n.store.Backup(ctx, w, storage.BackupOptions{Node: n.name, Version: Version, Partial: partial, Access: n.savedAccess})
}

// Stop ends the node: no connection is accepted any more, clients are told and get what is on its
// way to them until ctx is done, then everything is closed. Calling it again waits for the same
// end.
func (n *Node) Stop(ctx context.Context) error {
	n.stop.Do(func() {
		n.leaving.Store(true)
		if n.listeners != nil {
			n.listeners.Close()
		}
		n.connectors.Stop()
		n.unwatch()
		n.watchers.Wait()
		n.store.Owners().Stop()
		err := n.broker.Stop(ctx)
		n.past.Load().Stop()
		n.store.Replicas.Leave()
		if n.routing != nil {
			n.routing.Stop()
		}
		n.stopped = errors.Join(err, n.poller.Stop(context.WithoutCancel(ctx)), n.store.Close(), n.stopAdmin())
		n.access.Close()
		n.tracer.Stop()
		n.logs.Flush(logging.FlushTime)
	})
	return n.stopped
}

// enterAsConnector gives a connector a connection to this node, by which it publishes what it
// brings.
func (n *Node) enterAsConnector(name string) (net.Conn, error) {
	return n.enter(connectorDoor(name))
}

// enter gives a connection to this node that seems to come by a listener of that name.
func (n *Node) enter(listener string) (net.Conn, error) {
	door := n.broker.Listener(listener)
	loops := n.poller.Loops()
	return loops[rand.IntN(len(loops))].Connect(&net.UnixAddr{Name: listener, Net: "unix"}, func(c *netpoll.Conn) netpoll.Handler {
		return n.broker.Accept(c, door)
	})
}

// connectorDoor is the name of the listener that a connector seems to come by. None has a dot in
// its name.
func connectorDoor(name string) string { return "connectors." + name }
