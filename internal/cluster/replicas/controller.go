package replicas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Options are the fixed settings of a Controller.
type Options struct {
	Logs ReplicatedLogs
	Log  *slog.Logger
	// Clock is this node's clock, which peers query to measure clock skew. If it is nil, skew is
	// not measured.
	Clock *clock.Clock
	// Peers carries messages to other nodes, and Self describes this node. Both are nil on a
	// standalone node.
	Peers *Peers
	Self  *catalog.Node
	// Settings holds this node's initial placement settings; see Controller.Configure.
	Settings catalog.NodeSettings
	// Disk reports the state of this node's disk. It may be nil.
	Disk *wal.Log
	// Room measures this node's disk without blocking. It may be nil.
	Room func() Room
	// Lag returns how long work has recently waited on this node, without blocking. It may be nil.
	Lag func() time.Duration
	// RetainedBudget returns the memory that retained messages may take on this node, in bytes. It
	// must not block, and is nil if the memory is not limited.
	RetainedBudget func() int64
	// Sessions holds the state machines of the catalog.SessionShards session shards. It is nil
	// unless sessions are replicated across a cluster.
	Sessions []SessionShard
	// Successor handles the clients of dead nodes. It is nil on a standalone node.
	Successor DeadNodeHandler
	// Nodes is called with the list of cluster nodes at startup and whenever the list changes. It
	// must not block.
	Nodes func([]catalog.Node)
	// PeerLevel returns the highest feature level that another node has reported to support. If it
	// is nil, other nodes are assumed to support only feature.Base.
	PeerLevel func(node uint64) feature.Level
}

// Controller runs this node's replica of the catalog and manages the state derived from it, except
// for queues. Its methods are safe for concurrent use unless documented otherwise.
type Controller struct {
	o       Options
	log     *slog.Logger
	catalog *catalogLog
	// changed and documents are signaled when the catalog may have changed.
	changed, documents <-chan struct{}
	partitions         func() []PartitionMachine
	epochs             *nodeEpochTracker // nil on a standalone node
	settings           atomic.Pointer[catalog.NodeSettings]
	unavailable        atomic.Pointer[[]string] // see UnavailableLogs
	withoutQuorum      atomic.Pointer[[]string] // see LogsWithoutQuorum
	committed          atomic.Uint64            // see NoteCommitted

	// The next three fields are owned by the goroutine that calls Reconcile.
	reconciling uint64         // a catalog index that the table from the last Reconcile includes
	nodes       []catalog.Node // the list last passed to Options.Nodes
	// sessions holds the logs of the session shards, and the catalog record with their placement.
	// sessions.record is nil until the logs are open.
	sessions struct {
		record *catalog.QueueRecord
		logs   [catalog.SessionShards]ReplicatedLog
	}

	stopping context.Context // canceled by Stop
	stop     context.CancelFunc
	running  sync.WaitGroup
}

// Open opens the catalog and waits until it is up to date, or until ctx is done. In a cluster this
// requires a quorum. The caller must call Stop on the returned Controller, even if Open returns an
// error.
func Open(ctx context.Context, o Options) (*Controller, error) {
	d := &Controller{o: o, log: o.Log, catalog: newCatalogLog()}
	d.changed, d.documents = d.catalog.watch(), d.catalog.watch()
	d.stopping, d.stop = context.WithCancel(context.Background())
	if o.Peers != nil {
		o.Peers.logger = o.Log
		d.SetServing(false)
	}
	var err error
	d.catalog.log, err = o.Logs.Open(catalog.Group, d.catalog, ReplicationSettings{}, d.initialCatalogPlacement())
	if err == nil {
		// Start the catalog's log first, because the catalog lists the other logs that must be
		// opened.
		err = o.Logs.Begin(catalog.Group)
	}
	if err == nil {
		err = d.awaitCatalog(ctx)
	}
	if err != nil {
		return d, fmt.Errorf("queue: catalog: %w", err)
	}
	d.raiseLevel(ctx)
	d.running.Go(d.keepRaisingLevel)
	if o.Peers != nil {
		d.Configure(o.Settings)
		d.publishSettings(ctx)
		d.running.Go(d.keepPublishingSettings)
	}
	return d, nil
}

// Err returns the error that stopped this node's replica of the catalog, or nil if the replica is
// running. The error wraps feature.ErrUnsupported. After such an error, Table lacks some committed
// changes.
func (con *Controller) Err() error { return con.catalog.err() }

// UsePartitions sets the function that lists all queue partitions, for operations that cover every
// log. It must be called once, before StartEpoch.
func (con *Controller) UsePartitions(list func() []PartitionMachine) { con.partitions = list }

// StartEpoch starts a new NodeEpoch for this node and waits until the catalog has committed it. It
// also starts monitoring the peers and this node's health. It must be called once, after all logs
// are open. On a standalone node it does nothing.
func (con *Controller) StartEpoch(ctx context.Context) error {
	if con.o.Peers == nil {
		return nil
	}
	con.o.Peers.started.Store(true)
	con.o.Peers.clock.Store(con.o.Clock)
	con.running.Go(con.pingLoop)
	con.running.Go(con.monitorHealth)
	con.running.Go(con.keepReclaimingSpace)
	return con.beginEpoch(ctx)
}

// Stop stops the Controller's goroutines and waits for them to exit. It does not close the logs;
// closing their replog.Host does.
func (con *Controller) Stop() {
	con.stop()
	con.running.Wait()
}

// Logs returns Options.Logs.
func (con *Controller) Logs() ReplicatedLogs { return con.o.Logs }

// Peers returns Options.Peers.
func (con *Controller) Peers() *Peers { return con.o.Peers }

// Table returns this node's current copy of the catalog. The table is immutable.
func (con *Controller) Table() *catalog.Table { return con.catalog.state() }

// Changed returns a new channel that is signaled when Table may have changed. Only one goroutine
// may receive from it.
func (con *Controller) Changed() <-chan struct{} { return con.catalog.watch() }

// NotifyWatchers signals every channel returned by Changed, even though the catalog has not
// changed.
func (con *Controller) NotifyWatchers() { con.catalog.notify() }

// Reconcile updates the node list and the session shard logs to match the current catalog, and
// returns that table. The caller is responsible for opening the table's queues. Newly opened logs
// start at the next call of ReplicatedLogs.Begin. Reconcile must not be called concurrently.
func (con *Controller) Reconcile() (*catalog.Table, error) {
	con.reconciling = con.catalog.applied()
	s := con.catalog.state()
	if err := con.reconcileNodes(s); err != nil {
		return nil, err
	}
	return s, con.reconcileSessions(s)
}

// awaitCatalog waits until this node's copy of the catalog is up to date.
func (con *Controller) awaitCatalog(ctx context.Context) error {
	if con.o.Peers != nil {
		return con.awaitClusterCatalog(ctx)
	}
	for !con.catalog.isLeader() {
		if err := con.Err(); err != nil {
			return err
		}
		select {
		case <-con.changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// awaitClusterCatalog implements awaitCatalog for a cluster node. It then starts reconcileLoop,
// which exits on Stop.
//
// The loop must not start before the catalog is up to date. Until then, the catalog's own log uses
// the provisional placement from initialCatalogPlacement, which omits the other nodes. A leader
// that reconciled that placement would remove the other nodes' replicas.
func (con *Controller) awaitClusterCatalog(ctx context.Context) error {
	if err := con.register(ctx); err != nil {
		return err
	}
	if err := con.reconcileNodes(con.catalog.state()); err != nil {
		return err
	}
	con.running.Go(func() { con.o.Peers.reconcileLoop(con.stopping.Done()) })
	return nil
}

// Change proposes a change to the catalog and waits for its outcome.
func (con *Controller) Change(ctx context.Context, change *catalog.Change) error {
	_, _, err := con.commit(ctx, change)
	return err
}

// CommitChange is like Change, but also returns the index of the catalog entry. This node may apply
// the entry later; see HasApplied.
func (con *Controller) CommitChange(ctx context.Context, change *catalog.Change) (index uint64, err error) {
	_, index, err = con.commit(ctx, change)
	return index, err
}

// HasApplied reports whether Table includes the catalog entry with the given index.
func (con *Controller) HasApplied(index uint64) bool { return con.catalog.applied() >= index }

// ChangeAndAwait is like Change, but also waits until Table includes the change.
func (con *Controller) ChangeAndAwait(ctx context.Context, change *catalog.Change) error {
	index, err := con.CommitChange(ctx, change)
	for err == nil && !con.HasApplied(index) {
		if !clock.Sleep(ctx, time.Millisecond) {
			return errors.Join(replog.ErrUnknown, context.Cause(ctx))
		}
	}
	return err
}

// Sync waits until Table includes all changes that were committed before the call.
func (con *Controller) Sync(ctx context.Context) error {
	for { // the command changes nothing, so it can be repeated for the next leader
		err := con.ChangeAndAwait(ctx, &catalog.Change{Forget: new(catalog.ForgetQueues)})
		if !errors.Is(err, replog.ErrUnknown) || !clock.Sleep(ctx, documentRetryDelay) {
			return err
		}
	}
}

// commit is like Change, but also returns the number of the affected queue or node and the index of
// the catalog entry.
func (con *Controller) commit(ctx context.Context, change *catalog.Change) (id, index uint64, err error) {
	type outcome struct {
		id, index uint64
		err       error
	}
	outcomes := make(chan outcome, 1)
	con.Propose(change, func(id, index uint64, err error) { outcomes <- outcome{id, index, err} })
	select {
	case o := <-outcomes:
		return o.id, o.index, o.err
	case <-ctx.Done():
		return 0, 0, context.Cause(ctx)
	}
}

// Propose is like Change but does not wait for the outcome. Instead it calls done(id, index, err),
// where id is the number of the affected queue or node and index is the index of the catalog entry.
// That call may happen at once or later, on any goroutine. A change that needs a higher feature
// level than the cluster's fails with feature.ErrNotEnabled.
func (con *Controller) Propose(change *catalog.Change, done func(id, index uint64, err error)) {
	command := change.Encode()
	if err := cmp.Or(con.requireLevel(change.RequiredLevel()), catalog.CheckCommand(command)); err != nil {
		done(0, 0, err)
		return
	}
	ended := replog.ProposerFunc(func(o replog.Outcome) {
		if o.Err == nil {
			con.NoteCommitted(o.Index)
		}
		r := ResultOf(&o)
		done(r.Value, o.Index, con.explainNoLeader(errors.Join(o.Err, r.Err)))
	})
	// A change of the configuration may be what frees the disk.
	essential := change.Apply != nil || change.Delete != nil || change.Join != nil || change.Raise != nil || change.Configure != nil || change.Standby != nil ||
		change.EndBacklog != nil || change.OpenLayout != nil || change.JoinBacklog != nil && con.Table().FindQueue(change.JoinBacklog.Name) != nil ||
		change.Create != nil && con.isDeadLetterQueueInUse(change.Create.Name) ||
		change.Forget != nil || change.Leave != nil || change.Write != nil && (slices.Contains(essentialDocuments, change.Write.Name) || strings.HasPrefix(change.Write.Name, catalog.FilePrefix))
	if err := con.catalog.log.Propose(command, essential, ended); err != nil {
		done(0, 0, con.explainNoLeader(err))
	}
}

// isDeadLetterQueueInUse reports whether name is that of the dead-letter queue of an existing
// queue.
func (con *Controller) isDeadLetterQueueInUse(name string) bool {
	source, ok := strings.CutSuffix(name, catalog.DeadLetterSuffix)
	return ok && con.Table().FindQueue(source) != nil
}
