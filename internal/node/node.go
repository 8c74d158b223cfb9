// Package node constructs, starts, reloads and stops the components of the broker. Package millrace
// exposes it as the public API.
package node

import (
	"cmp"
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
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/queueing"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector"
	_ "github.com/millrace-mq/millrace/internal/connector/kinds" // registers the drivers
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/node/metering"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/node/tickets"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/platform/telemetry"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/internal/transport/listener"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Version is the version of this binary. It is set at build time.
var Version = "dev"

// Option customizes a node in ways that the configuration cannot express. Pass options to Start.
type Option func(*options)

type options struct {
	smallTurns bool          // see WithSmallTurns
	inputCost  time.Duration // see WithInputCost
	spreadFrom int64         // see WithSpreadFrom
	obstacle   error         // unless nil, the reason why the node must not load its sessions

	access     broker.Access
	forwarded  func(*broker.ClientIdentity) (broker.Rights, error)
	onEvent    func(broker.ConnectionEvent)
	mechanisms session.MechanismOpener
	source     func() (*config.Config, error)
	disk       *storage.Disk
	time       clock.TimeSource
	network    mesh.Network // nil means the operating system's network

	mustRebuild bool // see storage.Options.MustRebuild
}

// WithAccess adds an embedding program's authentication and authorization to the configured ones.
// See externalAccess for how they combine.
func WithAccess(a broker.Access) Option { return func(o *options) { o.access = a } }

// WithForwardedRights sets the function that returns the embedding program's rights for a client
// that another node has authenticated. The function runs on an event loop. This option is required
// on a cluster node that uses WithAccess.
func WithForwardedRights(f func(*broker.ClientIdentity) (broker.Rights, error)) Option {
	return func(o *options) { o.forwarded = f }
}

// WithConnectionEvents sets broker.Options.OnConnectionEvent. The node's own in-process connections
// are not reported.
func WithConnectionEvents(report func(broker.ConnectionEvent)) Option {
	return func(o *options) {
		o.onEvent = func(e broker.ConnectionEvent) {
			if !isOwnListener(e.Listener) {
				report(e)
			}
		}
	}
}

// WithMechanisms enables enhanced authentication (MQTT 5.0, section 4.12). The given function
// starts an exchange for the named authentication method, or returns an error if the method is not
// supported.
func WithMechanisms(open func(method string) (session.Mechanism, error)) Option {
	return func(o *options) { o.mechanisms = open }
}

// WithSettings sets the function that ReloadFiles calls to load the configuration again.
func WithSettings(load func() (*config.Config, error)) Option {
	return func(o *options) { o.source = load }
}

// WithNetworkAndClock replaces the operating system's network and clock, for simulations. The node
// uses n for both client and peer connections. Client connections then need the goroutine-based
// back end (network.backend: portable).
func WithNetworkAndClock(n mesh.Network, c clock.TimeSource) Option {
	return func(o *options) { o.network, o.time = n, c }
}

// WithSmallTurns is an option for simulations. It makes the node treat every message with several
// subscribers as a broadcast, and run long jobs one client at a time with pauses in between. Other
// events can then interleave with these jobs even if the simulation has only a few clients. It
// also sets broker.Options.SlowFailover.
// Sessions then also read only a few messages ahead.
func WithSmallTurns() Option {
	return func(o *options) { o.smallTurns = true }
}

// WithSpreadFrom is an option for simulations, whose backlogs are never busy. It sets
// queues.Options.SpreadFrom.
func WithSpreadFrom(bytesPerSecond int64) Option {
	return func(o *options) { o.spreadFrom = bytesPerSecond }
}

// WithInputCost is an option for simulations, in which work otherwise takes no time. It sets
// netpoll.Options.InputCost.
func WithInputCost(d time.Duration) Option {
	return func(o *options) { o.inputCost = d }
}

// InMemory makes the node store its data in memory instead of node.data_dir, so all data is lost
// when it stops. It is meant for tests and for nodes without a disk.
func InMemory() Option {
	return func(o *options) { o.disk = storage.MemoryDisk() }
}

// OnDisk makes the node store node.data_dir on d instead of the operating system's file system.
// Tests use it to simulate power loss, I/O errors and full disks. It takes internal types, so only
// this module can call it.
func OnDisk(d storage.Disk) Option { return func(o *options) { o.disk = &d } }

func collectOptions(opts []Option) options {
	o := options{disk: storage.SystemDisk(), time: clock.System()}
	for _, set := range opts {
		set(&o)
	}
	return o
}

// listen returns the function that opens client listeners, or nil to use the operating system's
// network.
func (o *options) listen() func(network, address string) (net.Listener, error) {
	if o.network == nil {
		return nil
	}
	return o.network.Listen
}

// Node is a running broker. Its methods are safe for concurrent use.
type Node struct {
	pacer *wal.CommitPacer // nil unless the commit interval adapts to the load

	drainRate    int           // node.drain_rate
	disconnected chan struct{} // closed by watchHalt

	log        *slog.Logger
	logs       *logging.Log // the asynchronous sink that log writes to
	poller     *netpoll.Poller
	broker     *broker.Broker
	queueing   *queueing.Queues
	routing    *routing.PeerNodes // nil on a standalone node
	listeners  *listener.Set
	starting   *startProgress
	store      *storage.Storage
	connectors *connector.Connectors // runs none until the listeners are open
	userKeys   adminauth.UserKeys
	peerRPC    *admin.PeerRPCHandlers
	admin      *admin.Server // nil if the admin listener is disabled
	name       string
	access     defaultAccess                  // the configured authentication and ACL
	memory     int64                          // memory limit of the process, in bytes
	hasDataDir bool                           // whether node.data_dir is on a persistent disk
	hadData    bool                           // the data directory existed before this start
	source     func() (*config.Config, error) // loads the settings for a reload; may be nil
	settings   *configuration.VersionStore
	own        atomic.Pointer[configuration.Own]     // written under reload
	status     atomic.Pointer[adminapi.ConfigStatus] // written under reload
	parts      admin.NodeComponents                  // set when the node has started

	reload            reloadLock     // guards the fields up to areProtectionsUnsaved
	config            *config.Config // the settings currently in effect
	routes            []byte         // those of config.Connectors
	applied           accessState
	isServing         bool                   // the listeners are open
	failedVersion     uint64                 // the last cluster settings that could not be applied
	baseline          configuration.Baseline // nil until it is read
	accessFileTimes   map[string]time.Time   // see markRewrittenFiles
	isBaselineUnsaved bool

	protections           configuration.ProtectionRecord // see saveProtections
	areProtectionsUnsaved bool

	becameUnavailable chan struct{} // wakes watchDocuments

	stopping atomic.Bool
	// The reason why the node is not ready although it has started. It is nil or "" once the node
	// is ready.
	notReadyReason atomic.Pointer[string]

	watchers     sync.WaitGroup
	watchCtx     context.Context // canceled by stopWatchers to stop background goroutines
	stopWatchers context.CancelFunc
	history      atomic.Pointer[historyservice.History] // nil if message history is disabled
	eraser       *historyservice.Eraser
	tickets      atomic.Pointer[tickets.Ring] // nil without shared ticket keys
	tracer       *telemetry.Tracer            // nil if OpenTelemetry tracing is disabled
	stop         sync.Once
	stopErr      error

	// staleCRL holds the error of the last reload, if that reload failed and access.crl is set. The
	// certificate revocation lists may then be outdated.
	staleCRL atomic.Pointer[error]

	missedInvalidation int64 // owned by watchDocuments; see admin.LastMissedInvalidation

	ledger  *metering.Ledger
	tenants *admin.TenantWork
	bans    *bans.List
}

// Start starts a node and returns once every listener accepts connections. It does not modify cfg.
// On error, nothing is left running. ctx limits only the startup, not the lifetime of the node.
//
// A cluster member with damaged data waits until it can be rebuilt from its peers. A node whose
// memory cannot hold the retained messages waits until ctx is done, and reports that as unready.
//
// The node never blocks on the logger. A separate goroutine writes the log records, and records
// that arrive too fast are counted and dropped.
func Start(ctx context.Context, cfg *config.Config, log *slog.Logger, opts ...Option) (*Node, error) {
	if cfg.Cluster.Standby {
		return nil, errors.New("cluster.standby: a standby serves no clients, so it runs only with `millrace serve`")
	}
	o := collectOptions(opts)
	n, err := startNode(ctx, cfg, log, o)
	if errors.Is(err, storage.ErrRebuildRequested) && ctx.Err() == nil {
		o.mustRebuild = true
		n, err = startNode(ctx, cfg, log, o)
	}
	if tooLarge, ok := errors.AsType[*broker.RetainedMemoryError](err); ok && ctx.Err() == nil {
		o.obstacle = tooLarge // a new attempt releases what this one has loaded
		return startNode(ctx, cfg, log, o)
	}
	return n, err
}

// startNode makes one attempt to start a node.
func startNode(ctx context.Context, cfg *config.Config, log *slog.Logger, o options) (*Node, error) {
	own, err := checkOwn(cfg, o.disk.IsOnOS())
	if err != nil {
		return nil, err
	}
	hadData := false
	if o.disk.IsOnOS() {
		_, err := datadir.ReadLevel(vfs.OS{}, own.Config.Node.DataDir)
		if hadData, err = err == nil, checkOwnUpgrade(own, true); err != nil {
			return nil, err
		}
	}
	if cfg = own.Config; own.Problem() != nil {
		cfg = cfg.NodeSettings()
	}
	cfg.RegisterSecrets()
	logs := logging.FromLogger(log)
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
	po := netpoll.Options{
		Listen: o.listen(), Loops: cfg.Node.Loops, Backend: backend(cfg), Clock: now, MaxDescriptor: vfs.ConnectionDescriptors(), Logger: log,
		CoalesceInterval: cfg.Network.CoalesceInterval, InputCost: o.inputCost,
	}
	if o.smallTurns {
		po.TurnBudget, po.JobPause, bo.BroadcastFrom, bo.ReadAhead = 1, 2*time.Millisecond, 2, 32
		bo.SlowFailover = time.Second
	}
	poller, err := netpoll.New(po)
	if err != nil {
		return nil, err
	}
	access.UseCPUSlots(poller.CPUSlots())
	poller.CPUSlots().LimitBytes(cmp.Or(bo.MemoryLimit/8, maxHandshakeQueueBytes))
	if cfg.Storage.CommitInterval == 0 && cfg.Storage.SyncInterval == 0 {
		bo.Pacer = &wal.CommitPacer{IsReplicated: cfg.Cluster.Address != ""}
	}
	n := &Node{
		log: log, logs: logs, name: cfg.Node.Name, config: cfg, source: o.source, access: access, hasDataDir: o.disk.IsOnOS(), hadData: hadData,
		poller: poller, broker: broker.New(bo, poller), starting: newStartProgress(ctx, log), memory: bo.MemoryLimit, tracer: bo.Tracer,
		drainRate: cfg.Node.DrainRate, disconnected: make(chan struct{}), reload: make(reloadLock, 1), pacer: bo.Pacer,
		becameUnavailable: make(chan struct{}, 1),
	}
	n.own.Store(own)
	n.watchCtx, n.stopWatchers = context.WithCancel(context.Background())
	n.queueing = queueing.New(n.broker, queueing.Options{Log: log, Clock: now, MaxUnderWay: int(cfg.Queues.MaxUnsynced) / len(poller.Loops())})
	if cfg.Cluster.Address != "" {
		n.routing = routing.New(n.broker, log)
	}
	if err := own.Problem(); err != nil {
		log.Error("this node's cluster settings are invalid, so it can only use those of an existing cluster", "error", err)
	}
	go n.starting.logProgress() // exits when start returns
	if err := n.start(ctx, cfg, &o); err != nil {
		return nil, collectInUseErrors(cfg, err)
	}
	return n, nil
}

// start opens storage and starts the remaining components. On error, it stops everything that it
// has started.
func (n *Node) start(ctx context.Context, cfg *config.Config, o *options) (err error) {
	defer n.starting.end()
	err = n.openAdmin(cfg, o.listen())
	if err == nil {
		n.store, err = storage.Open(ctx, n.storageOptions(cfg, o))
	}
	if err == nil {
		n.broker.UseFeatureLevel(n.store.Replicas.Level)
		n.broker.Share.UseRoom(func(shard int) broker.SessionRoom { return broker.SessionRoom(n.store.Replicas.SessionRoom(shard)) })
		err = n.openLedger()
	}
	if err == nil && o.obstacle != nil {
		// The node's replicas keep running, so it still counts for their quorums.
		n.starting.halt(o.obstacle.Error())
		<-ctx.Done()
		err = o.obstacle
	}
	var previousRoutes []byte
	if err == nil {
		previousRoutes, err = n.configure(ctx)
	}
	if err == nil {
		err = n.restore(ctx)
	}
	if err != nil {
		return errors.Join(err, n.poller.Stop(context.WithoutCancel(ctx)), n.store.Close(), stopAdmin(n.admin))
	}
	cfg = n.config
	n.broker.Overload.WatchRaft(n.store.RaftLag)
	n.broker.Tenants.UsePeerBudget(n.store.Replicas.SmallestRetainedBudget)
	lineage := n.store.Lineage()
	n.broker.SetIdentity(lineage.Origin)
	past := historyservice.Options{
		Config: &cfg.History, Queues: n.store.Queues, Replicas: n.store.Replicas, Member: n.store.Member,
		Log: n.store.WAL, Broker: n.broker, Routing: n.routing, Loops: len(n.poller.Loops()), Memory: n.memory, Dir: n.store.Dir, Logger: n.log,
	}
	n.history.Store(historyservice.Open(past))
	n.eraser = historyservice.StartEraser(past)
	n.openBans()
	n.bans.SetFlappingPolicy(flappingPolicy(cfg))
	n.connectors = connector.New(connector.Options{
		Log: n.log, Queues: n.store.Queues, Retained: n.broker.Retained.Store(), Enter: n.connectAsConnector, Lineage: lineage,
		Drops: n.broker.Drops(), MemoryLimit: n.memory, DefersSyncs: cfg.Storage.SyncInterval > 0, IsCurrent: n.isCurrent, Sync: n.syncSettings,
		IsDiskLow: n.store.IsDiskLow, CheckTopic: n.broker.CheckTopic, IsStillAuthorized: n.broker.Access.IsStillAuthorized,
	}, previousRoutes)
	n.broker.Start()
	n.watchers.Go(n.watchDocuments)
	if err := n.startRouting(ctx); err != nil {
		return errors.Join(err, n.Stop(ctx))
	}
	n.announceNode(n.name, "started")
	n.broker.StartPresence()
	if owners := n.store.Owners(); owners != nil {
		owners.Begin(n.broker)
		n.store.Replicas.SetServing(true)
	}
	if n.listeners, err = n.listen(ctx, cfg); err != nil {
		return errors.Join(err, n.Stop(ctx))
	}
	n.access.listeners.open.Store(n.listeners)
	n.reload.Lock() // the settings may have changed in the meantime
	n.listeners.SetLimits(listenerLimits(n.config))
	n.connectors.Set(n.connectorsToRun(n.config), n.routes)
	n.isServing = true
	n.reload.Unlock()
	if n.store.Member.Mesh() != nil {
		n.awaitClusterReadiness()
		n.watchers.Go(n.watchHalt)
		n.watchers.Go(func() { n.store.Member.WatchContacts(n.watchCtx) })
		n.watchers.Go(func() { n.store.Member.KeepLease(n.watchCtx, n.broker.RenewMembership, n.routing.KnowsTakeovers) })
		if n.drainRate > 0 {
			n.watchers.Go(n.watchDrainedState)
		}
	}
	n.watchers.Go(func() { n.bans.RecordFlapping(n.watchCtx) })
	n.serveAdmin(cfg)
	return nil
}

// announceNode publishes the event that the named node has started or is down.
func (n *Node) announceNode(name, what string) {
	var number uint64
	if n.routing != nil {
		number = n.routing.NextConnectionNumber()
	}
	n.broker.Events.AnnounceNode(name, what, number)
}

func (n *Node) storageOptions(cfg *config.Config, o *options) *storage.Options {
	budget := n.broker.Tenants.RetainedBudget
	if o.obstacle != nil { // a node that holds none must not limit its peers
		budget = func() int64 { return replicas.NoRetainedBudget }
	}
	return &storage.Options{
		Pacer: n.pacer, MemoryLimit: n.memory, RetainedBudget: budget, Lag: n.broker.Overload.LocalLag, SpreadFrom: o.spreadFrom,
		Options: membership.Options{
			Config: cfg, Log: n.log, Clock: n.poller.Clock(), Network: o.network, Step: n.starting.setStep, Halt: n.starting.halt, AwaitDisconnected: n.awaitDisconnected,
			HasSettings: len(n.own.Load().Settings) > 0,
			CheckSettings: func(settings config.Document) error {
				return errors.Join(n.checkBeforeJoin(settings), checkListenersKeepQuotas(n.own.Load().Config, settings))
			},
			Answers: slices.Concat(n.peerRPC.Methods(), historyservice.Answers(&n.history), []mesh.RPCMethod{tickets.NewRPCMethod(&n.tickets)}),
		},
		Disk: o.disk, Runner: n.queueing, Drops: n.broker.Drops(), Routing: n.routing, Reading: n.starting.progress, MustRebuild: o.mustRebuild,
	}
}

// retainedCheckInterval is how often a starting node checks that the retained messages from its
// peers still fit in its memory.
const retainedCheckInterval = 20 * time.Millisecond

// startRouting starts routing between nodes and waits for the subscriptions of the other nodes.
//
// It stops waiting if the local disk fails, because the wait might then never end. An unresponsive
// node blocks the wait until the cluster declares that node dead. That decision may need this
// node's vote, which this node cannot cast without a working disk.
func (n *Node) startRouting(ctx context.Context) error {
	if n.routing == nil {
		return nil
	}
	n.routing.UseDataDir(n.store.Dir)
	n.routing.OnNodeDown(func(number uint64) {
		for _, peer := range n.store.Member.Nodes() {
			if peer.Number == number {
				n.announceNode(peer.Name, "down")
			}
		}
	})
	n.routing.WatchDisk(n.store.WAL.Full)
	n.routing.WatchDrain(n.isDrained)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // exits when startRouting returns
		for ctx.Err() == nil {
			n.starting.setStep(fmt.Sprintf("waiting for all other running nodes to send their subscription lists and retained messages (%d so far)", n.broker.Retained.Store().Len()))
			select {
			case <-n.Failed():
				cancel(n.Err())
			case <-ctx.Done():
			case <-time.After(retainedCheckInterval):
				if err := n.broker.Retained.CheckMemory(); err != nil {
					cancel(err)
				}
			}
		}
	}()
	if err := n.routing.Start(ctx); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return n.broker.Retained.CheckMemory()
}

// restore loads the stored sessions into the broker, and deletes stream cursors whose sessions no
// longer exist.
func (n *Node) restore(ctx context.Context) error {
	n.starting.setStep("restoring sessions")
	n.queueing.Use(n.store.Queues)
	switch k := n.store.Sessions; {
	case k == nil:
	case k.StatusesOnly:
		if err := n.broker.Retained.UseRetainedStore(ctx, k.Local); err != nil {
			return err
		}
	case k.Owners != nil:
		if err := n.broker.Shards.UseShards(ctx, k.Set, k.Local, k.Owners); err != nil {
			return err
		}
	default:
		if err := n.broker.Shards.UseState(ctx, k.Set, k.Local); err != nil {
			return err
		}
	}
	n.store.Queues.UseSessions(n.broker.Shards.LoadedShards)
	// In a cluster, stream cursors may belong to sessions on other nodes, so ask those first.
	if n.store.Queues.IsClustered() || n.store.Owners() != nil {
		return nil
	}
	if err := n.queueing.ForgetCursors(ctx); err != nil {
		return fmt.Errorf("failed to delete unused stream cursors: %w", err)
	}
	return nil
}

// listen opens the client listeners.
func (n *Node) listen(ctx context.Context, cfg *config.Config) (*listener.Set, error) {
	names := cfg.ListenerNames()
	all := make([]listener.Options, 0, len(names))
	doors := make(map[string]*broker.ListenerInfo, len(names))
	for _, name := range names {
		l := cfg.Listeners[name]
		o := listenerOptions(name, &l, &cfg.Network)
		if o.TLS != nil && l.TLS.TicketKeys == "shared" {
			o.TLS.TicketSecrets, o.TLS.TicketScope = n.openTicketRing(ctx).Secrets, name
		}
		all = append(all, o)
		doors[name] = n.broker.Listener(name)
	}
	return listener.Open(n.poller, all, listenerLimits(cfg), func(c *netpoll.Conn, l *listener.Listener) netpoll.Handler {
		door := doors[l.Name()]
		if benchmarkBuild && l.Name() == "benchmux" {
			return netpoll.ServeStreams(c, func(c *netpoll.Conn) netpoll.Handler { return n.broker.Accept(c, door) })
		}
		return n.broker.Accept(c, door)
	}, n.log)
}

// openTicketRing returns the secrets for TLS session tickets. The first call loads this node's
// secrets, fetches the peers' secrets, and starts rotating them.
func (n *Node) openTicketRing(ctx context.Context) *tickets.Ring {
	if ring := n.tickets.Load(); ring != nil {
		return ring
	}
	c, peers := n.poller.Clock(), n.store.Member.Mesh()
	ring := tickets.Open(n.store.Dir, func() time.Time { return c.Date(c.Now()) }, n.log)
	n.tickets.Store(ring)
	ring.Refresh(ctx, peers)
	n.watchers.Go(func() { ring.Run(n.watchCtx, peers) })
	return ring
}

// Failed returns a channel that is closed when the disk has failed, or when the cluster has
// committed data that this version cannot apply. The caller should stop the node. Err returns the
// reason.
func (n *Node) Failed() <-chan struct{} { return n.store.Failed() }

// Err returns the fatal error that prevents the node from continuing, or nil.
func (n *Node) Err() error { return n.store.Err() }

// ReportDamage describes the damage that the node has found in its data.
func (n *Node) ReportDamage() storage.DamageReport { return n.store.ReportDamage() }

// Addr returns the address of the named listener, or nil if there is no such listener.
func (n *Node) Addr(name string) net.Addr {
	for _, l := range n.listeners.Listeners() {
		if l.Name() == name {
			return l.Addr()
		}
	}
	return nil
}

// Backup writes a backup of all the node's data to w, in the format that Restore reads. The backup
// is crash-consistent: it holds what a power loss would have left at one instant between the call
// and the first byte written.
//
// Clients are served during the backup and never block on w. The disk space of the log segments and
// tables in the backup is not reclaimed while Backup runs. Backup returns early if ctx is done or w
// fails.
//
// In a cluster, the backup includes messages acknowledged by any node. If this node lacks a replica
// of some data, Backup fails unless partial is true; a partial backup must be restored together
// with backups of other nodes. Backup returns storage.ErrBackupRunning if another backup is in
// progress.
func (n *Node) Backup(ctx context.Context, w io.Writer, partial bool) error {
	return n.store.Backup(ctx, w, storage.BackupOptions{Node: n.name, Version: Version, Partial: partial, Access: n.accessFilesForBackup, Redact: n.eraser.RedactBackup})
}

// Stop shuts the node down. It stops accepting connections, notifies clients, delivers their
// pending messages until ctx is done, and then closes everything. Later calls wait for the same
// shutdown and return the same error.
func (n *Node) Stop(ctx context.Context) error {
	n.stop.Do(func() {
		n.stopping.Store(true)
		if n.listeners != nil {
			n.parts.Timeline.BeginStop()
			n.listeners.Close()
		}
		n.drainForStop(ctx)
		n.connectors.Stop()
		n.stopWatchers()
		n.watchers.Wait()
		n.store.Owners().Stop()
		err := n.broker.Stop(ctx)
		n.tenants.Save(nil)
		n.history.Load().Stop()
		n.eraser.Stop()
		n.store.Replicas.PrepareShutdown(n.Err() == nil)
		if n.routing != nil {
			n.routing.Stop()
		}
		n.stopErr = errors.Join(err, n.poller.Stop(context.WithoutCancel(ctx)), n.store.Close(), stopAdmin(n.admin))
		n.access.Close()
		n.tracer.Stop()
		n.logs.Flush(logging.FlushTime)
	})
	return n.stopErr
}

// connectAsConnector opens an in-process connection through which the named connector publishes
// messages on this broker.
func (n *Node) connectAsConnector(name string) (net.Conn, error) {
	return n.connectInProcess(connectorListenerName(name))
}

// Replicas returns the controller of the node's replicated logs, which runs the cluster commands.
func (n *Node) Replicas() *replicas.Controller { return n.store.Replicas }

// InProcessConn opens an in-process connection that is authenticated like a local client.
func (n *Node) InProcessConn() (net.Conn, error) { return n.connectInProcess(InProcessListener) }

// TrustedConn opens an in-process connection that skips authentication and authorization.
func (n *Node) TrustedConn() (net.Conn, error) { return n.connectInProcess(trustedListenerName) }

// MaxTopicLevels returns the current value of limits.max_topic_levels.
func (n *Node) MaxTopicLevels() int { return n.broker.MaxTopicLevels() }

// connectInProcess opens an in-process connection to the broker, which treats it as accepted by the
// named listener.
func (n *Node) connectInProcess(listener string) (net.Conn, error) {
	door := n.broker.Listener(listener)
	loops := n.poller.Loops()
	return loops[rand.IntN(len(loops))].Connect(&net.UnixAddr{Name: listener, Net: "unix"}, func(c *netpoll.Conn) netpoll.Handler {
		return n.broker.Accept(c, door)
	})
}

// connectorListenerName returns the name of the pseudo-listener for a connector's in-process
// connections. It cannot collide with a configured listener, because those names contain no dot.
func connectorListenerName(name string) string { return "connectors." + name }
