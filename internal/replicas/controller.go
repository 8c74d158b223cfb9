package replicas

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Options are the fixed settings of a Controller.
type Options struct {
	Logs ReplicatedLogs
	Log  *slog.Logger
	// Clock is the time of the node, which others compare theirs with; nil: they are not told.
	Clock *clock.Clock
	// Peers is what this node says to others, and Self this node; nil: there is no
	// cluster.
	Peers *Peers
	Self  *catalog.Node
	// Sessions are the machines of the logs of sessions, where the nodes of a cluster have them
	// together: catalog.SessionShards of them, or nil.
	Sessions []SessionShard
	// Successor is what this node does about clients of nodes that are dead; nil: there is no
	// cluster.
	Successor DeadNodeHandler
	// Nodes hears which nodes there are, at first and whenever that changes. It must not block.
	Nodes func([]catalog.Node)
}

// Controller runs the catalog on this node, and everything that follows the catalog except queues.
// Its methods may be called by any goroutine unless they say otherwise.
type Controller struct {
	o       Options
	log     *slog.Logger
	catalog *catalogLog
	// changed and documents have a token when the catalog may have changed.
	changed, documents <-chan struct{}
	partitions         func() []PartitionMachine
	epochs             *nodeEpochTracker // nil: there are no other nodes

	// Owned by whoever calls Follow.
	nodes []catalog.Node // as last told to Options.Nodes
	// sessions are the logs of sessions, and where they are to be; nil: they are not open.
	sessions struct {
		record *catalog.QueueRecord
		logs   [catalog.SessionShards]ReplicatedLog
	}

	stopping context.Context // ends with Stop
	stop     context.CancelFunc
	running  sync.WaitGroup
}

// Open opens the catalog, and returns when it is that of now: in a cluster that takes a majority of
// the nodes. ctx bounds the wait. Stop ends what Open began, also after an error.
func Open(ctx context.Context, o Options) (*Controller, error) {
	d := &Controller{o: o, log: o.Log, catalog: newCatalogLog()}
	d.changed, d.documents = d.catalog.changed(), d.catalog.changed()
	d.stopping, d.stop = context.WithCancel(context.Background())
	if o.Peers != nil {
		o.Peers.logger = o.Log
	}
	var err error
	if d.catalog.log, err = o.Logs.Open(catalog.Group, d.catalog, ReplicationSettings{}, d.catalogPlace()); err == nil {
		err = o.Logs.Begin(catalog.Group) // alone: it says which others there are
	}
	if err == nil {
		err = d.enter(ctx)
	}
	if err != nil {
		return d, fmt.Errorf("queue: catalog: %w", err)
	}
	return d, nil
}

// UsePartitions says who lists the partitions of queues, for what is asked about all logs. It is
// called once, before Live.
func (d *Controller) UsePartitions(list func() []PartitionMachine) { d.partitions = list }

// Live is called once, when all logs are open. In a cluster it begins an epoch of this node, and
// returns when all agree on that.
func (d *Controller) Live(ctx context.Context) error {
	if d.o.Peers == nil {
		return nil
	}
	d.o.Peers.clock.Store(d.o.Clock)
	d.running.Go(d.measure)
	return d.beginEpoch(ctx)
}

// Stop ends the Controller's own work. The logs are closed with their replog.Host.
func (d *Controller) Stop() {
	d.stop()
	d.running.Wait()
}

// Logs gives Options.Logs.
func (d *Controller) Logs() ReplicatedLogs { return d.o.Logs }

// Peers gives Options.Peers.
func (d *Controller) Peers() *Peers { return d.o.Peers }

// Table gives the catalog as this node has it now. It does not change.
func (d *Controller) Table() *catalog.Table { return d.catalog.state() }

// Changed gives a new channel, for one goroutine, that has a token when Table may have changed.
func (d *Controller) Changed() <-chan struct{} { return d.catalog.changed() }

// Look puts a token into each of them, though nothing has changed.
func (d *Controller) Look() { d.catalog.look() }

// Follow has nodes and the logs of sessions be as the catalog has them now, and gives that table,
// whose queues are the caller's to open. Logs that it opens begin with the next Begin. One
// goroutine calls it at a time.
func (d *Controller) Follow() (*catalog.Table, error) {
	s := d.catalog.state()
	if err := d.followNodes(s); err != nil {
		return nil, err
	}
	return s, d.followSessions(s)
}

// enter returns when the catalog is that of now.
func (d *Controller) enter(ctx context.Context) error {
	if d.o.Peers != nil {
		return d.enterCluster(ctx)
	}
	for !d.catalog.leads() {
		select {
		case <-d.changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// enterCluster is enter for a node that has peers. No replica is added or removed before the
// catalog has said where its own belong: catalogPlace leaves nodes out, and a leader that went by
// it would take their votes away.
func (d *Controller) enterCluster(ctx context.Context) error {
	if err := d.register(ctx); err != nil {
		return err
	}
	if err := d.followNodes(d.catalog.state()); err != nil {
		return err
	}
	d.running.Go(func() { d.o.Peers.arrangeAll(d.stopping.Done()) })
	return nil
}

// Change proposes a change and waits for its outcome.
func (d *Controller) Change(ctx context.Context, change *catalog.Change) error {
	_, _, err := d.commit(ctx, change)
	return err
}

// commit is Change that says what the change was about, and which entry of the catalog has it.
func (d *Controller) commit(ctx context.Context, change *catalog.Change) (id, index uint64, err error) {
	type outcome struct {
		id, index uint64
		err       error
	}
	outcomes := make(chan outcome, 1)
	d.Propose(change, func(id, index uint64, err error) { outcomes <- outcome{id, index, err} })
	select {
	case o := <-outcomes:
		return o.id, o.index, o.err
	case <-ctx.Done():
		return 0, 0, context.Cause(ctx)
	}
}

// Propose is Change without waiting: done is called at once or later, on any goroutine, with the
// number of the queue or node that the change was about, and the entry that has it.
func (d *Controller) Propose(change *catalog.Change, done func(id, index uint64, err error)) {
	ended := replog.ProposerFunc(func(o replog.Outcome) {
		r := ResultOf(&o)
		done(r.Value, o.Index, d.explain(errors.Join(o.Err, r.Err)))
	})
	if err := d.catalog.log.Propose(change.Encode(), change.Delete != nil || change.Join != nil, ended); err != nil {
		done(0, 0, d.explain(err))
	}
}
