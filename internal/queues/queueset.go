package queues

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/topic"
)

// Policy holds the settings that apply when a queue is created.
type Policy struct {
	// AutoCreate enables creating a queue on first use, with Defaults as its settings.
	AutoCreate bool
	// IsOpen extends AutoCreate to anonymous clients on other machines.
	IsOpen   bool
	Defaults catalog.QueueSettings
	// MaxQueues and MaxPartitions limit the number of queues and their total number of partitions.
	// 0 means no limit.
	MaxQueues, MaxPartitions int
}

// Options are the fixed settings of a Set.
type Options struct {
	// Replicas provides the catalog and opens the logs.
	Replicas *replicas.Controller
	Log      *slog.Logger
	// Clock provides node time. If nil, the Set creates its own clock.
	Clock *clock.Clock
	// Runner schedules calls to Partition.Pump.
	Runner PumpScheduler
	// Drops receives reports of discarded messages. It may be nil.
	Drops *drop.Reporter
	// Policy applies until the first call of SetPolicy.
	Policy
	// Memory limits the log data that all partitions together cache for consumers, in bytes. Each
	// reader may exceed it by one chunk. 0 means 64 MiB.
	Memory int64
	// IndexMemory is the budget for the offset indexes of all partitions, in bytes, or 0 for none.
	// It limits the queues whose max_bytes is auto.
	IndexMemory int64
	// Readers is the number of concurrent disk reads for consumers. 0 means 4.
	Readers int
	// SetQuota, if not nil, is called with the Raft group and the max_bytes of the history queue,
	// before its log is opened and whenever its settings change.
	SetQuota func(group uint64, bytes int64)
	// WAL is the node's write-ahead log. If it is nil, dead letters never use the disk reserve.
	WAL *wal.Log
	// SpreadFrom is the load, in bytes per second, from which a partition of a backlog counts as
	// busy. 0 means defaultSpreadFrom.
	SpreadFrom int64
	// LeaderWaitTimeout limits how long the Set waits for the partitions of new queues to elect
	// leaders after a catalog change. Queues that time out are retried later. 0 means one minute.
	LeaderWaitTimeout time.Duration
}

// Set holds the queues of a node. It is safe for concurrent use.
type Set struct {
	o         Options
	wasteful  chan struct{} // see Wasteful; capacity 1
	policy    atomic.Pointer[Policy]
	log       *slog.Logger
	runner    PumpScheduler
	caches    *cacheBudget
	readers   logReaderPool
	clock     *clock.Clock
	timer     *clock.Timer[*Partition] // wakes partitions at a given node time
	logs      replicas.ReplicatedLogs
	peers     *replicas.Peers // nil without a cluster
	changed   <-chan struct{} // signaled when the catalog may have changed
	outdated  chan struct{}   // signaled after Queue.isOutdated is set
	serials   atomic.Int64
	startedAt int64 // node time when Open finished loading the catalog

	grown          chan struct{}      // see Grown; capacity 1
	holders        map[string]*holder // by owner; only reconcile accesses it
	indexMemory    atomic.Int64       // the sum of holder.memory
	unmatchedBytes atomic.Int64       // the sum of holder.unmatched
	level          feature.Level      // that of the last reconcile, which owns the field

	letterBytes       atomic.Int64                  // the sum of Partition.letterBytes
	letterReserveUsed atomic.Int64                  // bytes; see useLetterReserve
	loadedShards      atomic.Pointer[func() uint64] // see UseSessions
	subscribers       subscriberCounts

	// queues and captures are copy-on-write, so readers need no lock.
	queues   atomic.Pointer[map[string]*Queue]
	captures atomic.Pointer[topic.Router[Queue]] // nil if no queue captures topics

	backlogs    backlogSet
	hasBacklogs atomic.Bool // a backlog has been opened since the start

	// opened holds, by ID, the queues whose logs are open, including queues that are not usable
	// yet. settingsPending is true if any queue still has to apply its settings. Only watchCatalog
	// and reconcile access these two fields.
	opened          map[uint64]*Queue
	settingsPending bool

	mu struct {
		sync.Mutex
		waiting []queueReadyWaiter // callers waiting for a queue to open
		stopped bool
	}

	stopping context.Context // canceled by Stop
	stop     context.CancelFunc
	running  sync.WaitGroup
}

// queueReadyWaiter holds a callback to run when the queue with the given ID becomes usable.
type queueReadyWaiter struct {
	id   uint64
	done func(*Queue, error)
}

// configureRetryInterval is the delay before retrying a queue that failed to apply its settings.
const configureRetryInterval = time.Second

// ErrStopped is returned after the Set has been stopped.
var ErrStopped = errors.New("queue: stopped")

// Open opens every queue in the catalog. ctx limits how long it waits. The caller must call Stop,
// even if Open returns an error.
func Open(ctx context.Context, o Options) (*Set, error) {
	o.Memory = cmp.Or(o.Memory, 64<<20)
	o.Readers, o.SpreadFrom = cmp.Or(o.Readers, 4), cmp.Or(o.SpreadFrom, defaultSpreadFrom)
	o.LeaderWaitTimeout = cmp.Or(o.LeaderWaitTimeout, time.Minute)
	if o.Clock == nil {
		o.Clock = clock.New(clock.System())
	}
	d := &Set{
		o: o, log: o.Log, runner: o.Runner, caches: newCacheBudget(o.Memory), clock: o.Clock, opened: map[uint64]*Queue{},
		logs: o.Replicas.Logs(), peers: o.Replicas.Peers(), changed: o.Replicas.Changed(), wasteful: make(chan struct{}, 1),
		outdated: make(chan struct{}, 1), grown: make(chan struct{}, 1), holders: map[string]*holder{},
	}
	d.SetPolicy(o.Policy)
	d.backlogs.router, d.backlogs.wake = topic.NewRouter[Queue](), make(chan struct{}, 1)
	d.subscribers.queues = map[string]map[string]subscriberCount{}
	o.Replicas.UsePartitions(d.partitions)
	if d.peers != nil {
		d.peers.UseSubscribers(func(queue string) any { return d.reportSubscribers(queue) })
	}
	d.timer = clock.NewTimer(d.clock.Now, func(at int64, p *Partition) { p.handleTimer(at) })
	d.stopping, d.stop = context.WithCancel(context.Background())
	d.queues.Store(&map[string]*Queue{})
	d.readers.start(o.Readers)
	d.running.Go(func() { d.timer.Run(d.stopping.Done()) })
	if err := d.reconcile(ctx); err != nil {
		return d, err
	}
	if err := d.removeDeletedLogs(); err != nil {
		return d, fmt.Errorf("queue: failed to remove the logs of deleted queues: %w", err)
	}
	d.startedAt = d.clock.Now()
	d.running.Go(d.watchCatalog)
	d.running.Go(d.expireGroups)
	d.running.Go(d.endBacklogs)
	d.running.Go(d.yieldUnmatched)
	if d.peers != nil {
		d.running.Go(d.expireCursors)
	}
	return d, nil
}

// SetPolicy replaces the policy.
func (qs *Set) SetPolicy(p Policy) { qs.policy.Store(&p) }

// Policy returns the current policy. The caller must not modify it.
func (qs *Set) Policy() *Policy { return qs.policy.Load() }

// AwaitCatalog waits until this node has tried to put the queues of its catalog into effect.
func (qs *Set) AwaitCatalog(ctx context.Context) error {
	for _, r := range qs.o.Replicas.Table().Queues {
		// One wait may not suffice, because a running reconcile can have read an older catalog.
		for r != nil && !qs.isReconciled(r) {
			_, err := qs.await(ctx, func(done func(*Queue, error)) { qs.afterReconcile(r.ID, done) })
			if errors.Is(err, catalog.ErrNotFound) {
				break
			} else if err != nil {
				return fmt.Errorf("queue %s: %w", r.Name, err)
			}
			r = qs.o.Replicas.Table().FindQueue(r.Name)
		}
	}
	return nil
}

// isReconciled reports whether reconcile has finished with the settings in r. A queue that is not
// open counts as reconciled, unless the cluster settings declare it.
func (qs *Set) isReconciled(r *catalog.QueueRecord) bool {
	q := qs.find(r.Name)
	if q == nil {
		return r.Declaration == nil
	}
	return q.ID == r.ID && q.reconciled.Load().Equal(&r.Settings)
}

// setQuota passes the disk quota of the message history to Options.SetQuota if r describes the
// history queue.
func (qs *Set) setQuota(r *catalog.QueueRecord) {
	if r.Name == catalog.History && qs.o.SetQuota != nil {
		qs.o.SetQuota(r.Groups[0], int64(r.Settings.MaxBytes))
	}
}

// Clock returns the clock that timestamps stored messages.
func (qs *Set) Clock() *clock.Clock { return qs.clock }

// Stop stops the Set's goroutines and flushes pending settlements. It does not close the logs,
// which belong to Options.Replicas.
func (qs *Set) Stop() {
	qs.mu.Lock()
	stopped := qs.mu.stopped
	qs.mu.stopped = true
	waiting := qs.mu.waiting
	qs.mu.waiting = nil
	qs.mu.Unlock()
	if stopped {
		return
	}
	qs.stop()
	qs.running.Wait()
	qs.flushSettles()
	qs.readers.stop()
	for _, w := range waiting {
		w.done(nil, ErrStopped)
	}
}

// flushSettles commits the pending settlements of all partitions, waiting at most settleTimeout.
func (qs *Set) flushSettles() {
	var left []*Partition
	for _, q := range append(qs.Queues(), qs.Backlogs()...) {
		left = append(left, q.Partitions()...)
	}
	for limit := time.Now().Add(settleTimeout); time.Now().Before(limit); time.Sleep(settlePollInterval) {
		left = slices.DeleteFunc(left, (*Partition).flushSettles)
		if len(left) == 0 {
			return
		}
	}
}

// watchCatalog calls reconcile after each catalog change, until Stop is called.
func (qs *Set) watchCatalog() {
	for {
		var again <-chan time.Time
		if qs.settingsPending {
			again = time.After(configureRetryInterval)
		}
		select {
		case <-qs.stopping.Done():
			return
		case <-qs.changed:
		case <-again:
		case <-qs.outdated:
			if !qs.confirmOutdated() {
				continue
			}
		}
		timeout := qs.o.LeaderWaitTimeout
		if qs.settingsPending { // do not let a queue that already timed out delay the others again
			timeout = min(timeout, configureRetryInterval)
		}
		ctx, cancel := context.WithTimeout(qs.stopping, timeout)
		err := qs.reconcile(ctx)
		cancel()
		if err != nil && qs.stopping.Err() == nil {
			qs.log.Error("failed to open queues", "error", err)
		}
	}
}

// confirmOutdated makes reconcile configure the queues with isOutdated, and reports whether there
// are any. It first syncs the catalog, because the partition's settings may be newer than this
// node's copy of the catalog. Applying older limits could drop messages.
func (qs *Set) confirmOutdated() bool {
	all := slices.DeleteFunc(slices.Collect(maps.Values(qs.opened)), func(q *Queue) bool { return !q.isOutdated.Swap(false) })
	if len(all) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(qs.stopping, configureRetryInterval)
	defer cancel()
	isSynced := qs.o.Replicas.Sync(ctx) == nil
	for _, q := range all {
		if isSynced {
			q.mustConfigure = true
		} else {
			q.isOutdated.Store(true)
		}
	}
	if !isSynced {
		time.AfterFunc(configureRetryInterval, func() { wake.Signal(qs.outdated) })
	}
	return isSynced
}

// reconcile opens, reconfigures and removes queues to match the catalog. It must not be called
// concurrently.
func (qs *Set) reconcile(ctx context.Context) error {
	table, err := qs.o.Replicas.Reconcile()
	if err != nil {
		return err
	}
	records := table.Queues
	old := *qs.queues.Load()
	isRaised := table.Level != qs.level
	qs.level = table.Level
	now, fresh, errs := qs.openQueues(records, old, isRaised)
	if err := qs.logs.Begin(); err != nil {
		return err
	}
	qs.settingsPending = false
	for _, q := range fresh {
		if err := qs.applySettings(ctx, q); err != nil {
			errs = append(errs, err)
			// The settings could not be applied. A queue that is already in use keeps running with
			// its old settings. A new queue stays unusable until a later retry succeeds.
			if old[q.Name] != q {
				delete(now, q.Name)
				qs.settingsPending = true
			}
		}
	}
	qs.routeBacklogs(old, now)
	// Callers take a queue that they can find as ready, so its capture filters must apply first.
	qs.rebuildCaptures(now)
	for _, q := range now {
		q.reconciled.Store(q.Settings())
	}
	qs.queues.Store(&now)
	kept := make(map[uint64]bool, len(records))
	for _, r := range records {
		kept[r.ID] = true
	}
	for id, q := range qs.opened {
		if !kept[id] {
			delete(qs.opened, id)
			errs = append(errs, qs.remove(q))
		}
	}
	for name, q := range now {
		if old[name] != q {
			qs.runner.QueueOpened(q)
		}
	}
	if len(now) == len(records) { // every queue is usable
		qs.o.Replicas.MarkReconciled()
	}
	qs.notifyWaiters(now, errors.Join(errs...))
	return errors.Join(errs...)
}

// openQueues opens the queues in records and returns them in a map, keyed by name. It also returns
// a list of the queues that are new or still have to apply their settings. isRaised says that the
// feature level has risen, which can change the settings of every partition.
func (qs *Set) openQueues(records []*catalog.QueueRecord, old map[string]*Queue, isRaised bool) (now map[string]*Queue, fresh []*Queue, errs []error) {
	now = make(map[string]*Queue, len(records))
	for _, r := range records {
		q := qs.opened[r.ID]
		isUnchanged, hasGrown := q != nil && q.record == r, q != nil && len(r.Groups) > len(q.Partitions())
		if q == nil {
			var err error
			if q, err = qs.openQueue(r); err != nil {
				errs = append(errs, err)
				continue
			}
			qs.opened[r.ID] = q
		} else if err := q.updatePlacement(r); err != nil {
			errs = append(errs, err)
		}
		q.hasTenantData.Store(r.HasTenantData)
		changed := isRaised || !isUnchanged && !q.Settings().Equal(&r.Settings)
		if changed {
			q.storeSettings(&r.Settings, qs.level, qs.logs.MaxCommand())
			qs.setQuota(r)
			for _, p := range q.Partitions() {
				p.resizeWindows()
			}
		}
		if changed || hasGrown || old[r.Name] != q || q.settingsPending.Load() || q.settingsError.Load() != nil || q.mustConfigure {
			fresh, q.mustConfigure = append(fresh, q), false
		}
		now[r.Name] = q
	}
	return now, fresh, errs
}

// applySettings applies a queue's settings to its partitions. Too few in-sync replicas is not an
// error: the queue can still be inspected and altered, but it rejects publishes.
func (qs *Set) applySettings(ctx context.Context, q *Queue) error {
	err := qs.configure(ctx, q)
	isPending := isTooFewInSync(err)
	q.settingsPending.Store(isPending)
	qs.settingsPending = qs.settingsPending || isPending
	if err == nil || isPending {
		q.settingsError.Store(nil)
		return nil
	}
	// Alter may read the previous error at any moment, so it is replaced and never cleared first.
	err = fmt.Errorf("queue %s: %w", q.Name, err)
	q.settingsError.Store(&err)
	return err
}

// remove closes the partitions of a deleted queue and removes their logs.
func (qs *Set) remove(q *Queue) error {
	q.deleted.Store(true)
	var errs []error
	for _, p := range q.Partitions() {
		qs.notifyLost(p.close())
		if err := qs.logs.Remove(p.group); err != nil {
			errs = append(errs, fmt.Errorf("queue %s: partition %d: %w", q.Name, p.Number, err))
		}
	}
	qs.subscribers.forgetUnused(q.Name)
	qs.leaveHolder(q)
	return errors.Join(errs...)
}

// removeDeletedLogs removes the logs of queues that were deleted while this node was down, or just
// before it stopped. It removes nothing unless the catalog was read in full, because a queue that
// is missing from an incomplete catalog would look deleted.
func (qs *Set) removeDeletedLogs() error {
	table := qs.o.Replicas.Table()
	if err := qs.o.Replicas.Err(); err != nil {
		return err
	}
	known := map[uint64]bool{}
	for _, r := range table.Queues {
		for _, group := range r.Groups {
			known[group] = true
		}
	}
	var errs []error
	for _, group := range qs.logs.StoredGroups() {
		if group >= catalog.FirstGroup && !known[group] {
			errs = append(errs, qs.logs.Remove(group))
		}
	}
	return errors.Join(errs...)
}

// notifyLost notifies the owners of consumers whose group or queue was deleted.
func (qs *Set) notifyLost(consumers []*Consumer) {
	for _, c := range consumers {
		if g, ok := c.Owner.(*remoteConsumer); ok {
			g.sendGroupLost()
			continue
		}
		if h, ok := c.Owner.(DeliveryHandler); ok {
			h.Lost()
			continue
		}
		qs.runner.ConsumerLost(c)
	}
}

// isTooFewInSync reports whether err indicates that too few replicas are in sync.
func isTooFewInSync(err error) bool {
	return errors.Is(err, replog.ErrTooFewInSync) || errors.Is(err, replog.ErrUnknown)
}

// maxConcurrentOpens is the number of logs that are opened in parallel. Creating a log waits for
// the disk.
const maxConcurrentOpens = 32

// openQueue opens the logs of a queue.
func (qs *Set) openQueue(r *catalog.QueueRecord) (*Queue, error) {
	q := &Queue{Name: r.Name, ID: r.ID, set: qs, initialGroups: r.InitialGroups, record: r}
	q.layouts.Store(oneLayout)
	q.holder = qs.findHolder(r)
	q.storeSettings(&r.Settings, qs.level, qs.logs.MaxCommand())
	qs.setQuota(r)
	all := q.newPartitions(r, 0)
	q.partitions.Store(&all)
	err := qs.openLogs(r, all)
	q.storeLayouts(r)
	return q, err
}

// newPartitions returns the partitions of r from a number on.
func (q *Queue) newPartitions(r *catalog.QueueRecord, from int) (list []*Partition) {
	for i := from; i < len(r.Groups); i++ {
		p := newPartition(q.set, q, i, r.Groups[i])
		p.share.place.Store(r.Place(i))
		list = append(list, p)
	}
	return list
}

func (qs *Set) openLogs(r *catalog.QueueRecord, partitions []*Partition) error {
	errs := make([]error, len(partitions))
	var running sync.WaitGroup
	room := make(chan struct{}, maxConcurrentOpens)
	for i, p := range partitions {
		room <- struct{}{}
		running.Go(func() {
			log, err := qs.logs.Open(p.group, p, replicationOf(&r.Settings), r.Place(p.Number))
			if err != nil {
				errs[i] = fmt.Errorf("queue %s: partition %d: %w", r.Name, p.Number, err)
			} else {
				p.setLog(log)
			}
			<-room
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

// grow opens the partitions that a backlog has got, and attaches its consumers to them.
func (q *Queue) grow(r *catalog.QueueRecord) error {
	old := q.Partitions()
	added := q.newPartitions(r, len(old))
	if len(added) == 0 {
		return nil
	}
	if err := q.set.openLogs(r, added); err != nil {
		return err
	}
	q.holder.partitions.Add(int64(len(added)))
	q.partitions.Store(new(slices.Concat(old, added)))
	q.set.notifyLost(slices.DeleteFunc(old[0].localConsumers(), (*Consumer).attachToAdded))
	return nil
}

// updatePlacement adopts the layouts in r, and passes its replication settings and replica
// placement to the logs of the partitions.
func (q *Queue) updatePlacement(r *catalog.QueueRecord) error {
	if q.record == r {
		return nil
	}
	if err := q.grow(r); err != nil {
		return err
	}
	q.record = r
	q.storeLayouts(r)
	var errs []error
	for i, p := range q.Partitions() {
		p.share.place.Store(r.Place(i))
		if err := p.log.Set(replicationOf(&r.Settings), r.Place(i)); err != nil {
			errs = append(errs, fmt.Errorf("queue %s: partition %d: %w", r.Name, i, err))
		}
	}
	return errors.Join(errs...)
}

// maxLeaderWait limits how long a queue whose replicas are down delays changes of other queues.
const maxLeaderWait = 3 * time.Second

// configure waits until the partitions of q have leaders. It then proposes the queue's settings to
// each partition that this node leads, unless the partition already has those settings. Other nodes
// configure the partitions that they lead.
//
// A cluster node waits for at most maxLeaderWait, and not at all while it is starting. Any command
// that is proposed to a partition later waits until that partition has a leader.
func (qs *Set) configure(ctx context.Context, q *Queue) error {
	answers := make(chan error, len(q.Partitions()))
	proposed := 0
	var leaderless <-chan struct{}
	if qs.peers != nil {
		waiting, cancel := context.WithTimeout(context.Background(), maxLeaderWait)
		defer cancel()
		leaderless = waiting.Done()
	}
	// The new partitions of a backlog should have leaders before its old ones are sealed.
	for _, p := range slices.Backward(q.Partitions()) {
		if qs.peers == nil || qs.startedAt != 0 {
			select {
			case <-p.ready:
			case <-leaderless:
			case <-ctx.Done():
				return fmt.Errorf("partition %d: %w", p.Number, context.Cause(ctx))
			}
		}
		want := p.wantedSettings()
		p.mu.Lock()
		leads, has := p.mu.dispatcher != nil, p.mu.machine.Settings()
		p.mu.Unlock()
		if leads && has.Sealed > want.Sealed { // a restored catalog can be older than a partition
			q.proposeLayout(q.NewestLayout(), true)
		}
		if !leads || has == want {
			continue
		}
		if qs.peers == nil { // a cluster's log proposes these as part of InitialCommands
			commands, _ := p.inheritGroups()
			for _, command := range commands {
				if err := p.log.Propose(command, true, nil); err != nil {
					return err
				}
			}
		}
		if err := p.log.Propose(partition.AppendConfigure(nil, &want), q.Name == catalog.History || want.Sealed != 0, replicas.OutcomeChannel(answers)); err != nil {
			return err
		}
		proposed++
	}
	for range proposed {
		select {
		case err := <-answers:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// rebuildCaptures rebuilds the router that maps topics to the queues that capture them.
func (qs *Set) rebuildCaptures(queues map[string]*Queue) {
	var r *topic.Router[Queue]
	for _, q := range queues {
		owner, _ := tenant.SplitQueue(q.Name) // its queues capture only its own topics
		for _, f := range q.Settings().Capture {
			if r == nil {
				r = topic.NewRouter[Queue]()
			}
			r.Subscribe(owner.Filter(f), q)
		}
	}
	qs.captures.Store(r)
}

// Captures appends to dst each queue that captures the given topic name, without duplicates. The
// parameter into is scratch space that the caller can reuse between calls.
func (qs *Set) Captures(name []byte, into *topic.Matches[Queue], dst []*Queue) []*Queue {
	r := qs.captures.Load()
	if r == nil || tenant.IsGlobalEvent(name) { // the filter $events/# names no tenant
		return dst
	}
	r.Match(name, into)
	for _, set := range into.Sets {
		for q := range set.Each {
			if !slices.Contains(dst, q) {
				dst = append(dst, q)
			}
		}
	}
	return dst
}

// notifyWaiters runs the callback of each waiter whose queue has become usable. The given map holds
// the usable queues by name. If failure is not nil, all other waiters receive it as their error.
func (qs *Set) notifyWaiters(now map[string]*Queue, failure error) {
	byID := make(map[uint64]*Queue, len(now))
	for _, q := range now {
		byID[q.ID] = q
	}
	qs.mu.Lock()
	var ready []queueReadyWaiter
	qs.mu.waiting = slices.DeleteFunc(qs.mu.waiting, func(w queueReadyWaiter) bool {
		if byID[w.id] == nil && failure == nil {
			return false
		}
		ready = append(ready, w)
		return true
	})
	qs.mu.Unlock()
	for _, w := range ready {
		if q := byID[w.id]; q != nil {
			w.done(q, nil)
		} else {
			w.done(nil, failure)
		}
	}
}

// Find returns the named queue, or nil if it does not exist.
func (qs *Set) Find(name []byte) *Queue {
	if q := qs.find(string(name)); q != nil && !q.isInternal() {
		return q
	}
	return nil
}

// isInternal reports whether users cannot address the queue by its name.
func (q *Queue) isInternal() bool { return q.Name == catalog.History || q.IsBacklog() }

// find is like Find, but can also return an internal queue.
func (qs *Set) find(name string) *Queue { return (*qs.queues.Load())[name] }

// History returns the internal queue that stores the message history, or nil if there is none.
// Users cannot find, list, change or delete this queue.
func (qs *Set) History() *Queue { return qs.find(catalog.History) }

// Known reports whether name is an existing queue or the dead-letter queue of an existing queue.
// The dead-letter queue itself need not exist yet.
func (qs *Set) Known(name string) bool {
	all := *qs.queues.Load()
	return all[name] != nil || all[strings.TrimSuffix(name, catalog.DeadLetterSuffix)] != nil
}

// Queues returns all queues except the history and the backlogs, sorted by name.
func (qs *Set) Queues() []*Queue {
	list := slices.DeleteFunc(slices.Collect(maps.Values(*qs.queues.Load())), (*Queue).isInternal)
	slices.SortFunc(list, func(a, b *Queue) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// all returns all queues, including the internal ones, sorted by name.
func (qs *Set) all() []*Queue {
	all := *qs.queues.Load()
	return slices.SortedFunc(maps.Values(all), func(a, b *Queue) int { return strings.Compare(a.Name, b.Name) })
}

// partitions returns the partitions of all queues, sorted by queue name and partition number.
func (qs *Set) partitions() (list []replicas.PartitionMachine) {
	for _, q := range qs.all() {
		for _, p := range q.Partitions() {
			list = append(list, p)
		}
	}
	return list
}

// IsClustered reports whether this node is in a cluster with at least one other node.
func (qs *Set) IsClustered() bool { return qs.peers != nil && qs.logs.Nodes() > 1 }
