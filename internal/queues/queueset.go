package queues

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/topic"
)

// Options are the fixed settings of a Set.
type Options struct {
	// Replicas has the catalog, and opens the logs.
	Replicas *replicas.Controller
	Log      *slog.Logger
	// Clock is the time of the node; nil: one of its own.
	Clock *clock.Clock
	// Runner has partitions pumped.
	Runner PumpScheduler
	// AutoCreate makes a queue that is used and does not exist, with Defaults.
	AutoCreate bool
	Defaults   catalog.QueueSettings
	// Declared are queues that must exist, with their settings.
	Declared map[string]catalog.QueueSettings
	// MaxQueues and MaxPartitions bound what is created, queues and the partitions of all of them;
	// 0: no bound.
	MaxQueues, MaxPartitions int
	// Memory bounds what is held of the logs in memory for consumers, in bytes, all partitions
	// together, but for a piece for each reader; 0: 64 MiB.
	Memory int64
	// Readers is the number of reads from the disk for consumers at a time; 0: 4.
	Readers int
	// SetQuota, unless nil, is told the log of the history and its max_bytes, before that is opened
	// and when they change.
	SetQuota func(group uint64, bytes int64)
	// Patience bounds how long a change of the queues waits for the leaders of new ones, which are
	// tried again later; 0: a minute.
	Patience time.Duration
}

// Set is the queues of a node. Its methods may be called by any goroutine.
type Set struct {
	o       Options
	log     *slog.Logger
	runner  PumpScheduler
	caches  *cacheBudget
	readers logReaderPool
	clock   *clock.Clock
	timer   *clock.Timer[*Partition] // rings them, in node time
	logs    replicas.ReplicatedLogs
	peers   *replicas.Peers // nil: there is no cluster
	changed <-chan struct{} // has a token when the catalog may have changed
	serials atomic.Int64
	began   int64 // in node time

	// queues and captures are replaced when they change; readers take no lock.
	queues   atomic.Pointer[map[string]*Queue]
	captures atomic.Pointer[topic.Router[Queue]] // nil: no queue captures

	// opened are the queues whose logs are open, by id, also those that cannot be used yet.
	// settingsPending says that there are some of these, or of Queue.settingsPending. keep and
	// follow have both.
	opened          map[uint64]*Queue
	settingsPending bool

	mu struct {
		sync.Mutex
		waiting []queueReadyWaiter // for queues to be open
		stopped bool
	}

	stopping context.Context // ends with Stop
	stop     context.CancelFunc
	running  sync.WaitGroup
}

// queueReadyWaiter waits until the queue of an id can be used.
type queueReadyWaiter struct {
	id   uint64
	done func(*Queue, error)
}

// owingPause is how long a queue that could not take its settings waits until it is tried again.
const owingPause = time.Second

// ErrStopped: the Set has ended.
var ErrStopped = errors.New("queue: stopped")

// Open opens every queue of the catalog, and makes and alters queues so that they are as
// declared. ctx bounds the wait. Stop ends what Open began, also after an error.
func Open(ctx context.Context, o Options) (*Set, error) {
	if o.Memory == 0 {
		o.Memory = 64 << 20
	}
	if o.Readers == 0 {
		o.Readers = 4
	}
	if o.Patience == 0 {
		o.Patience = time.Minute
	}
	if o.Clock == nil {
		o.Clock = clock.New(clock.System())
	}
	d := &Set{
		o: o, log: o.Log, runner: o.Runner, caches: newCacheBudget(o.Memory), clock: o.Clock, opened: map[uint64]*Queue{},
		logs: o.Replicas.Logs(), peers: o.Replicas.Peers(), changed: o.Replicas.Changed(),
	}
	o.Replicas.UsePartitions(d.partitions)
	d.timer = clock.NewTimer(d.clock.Now, func(at int64, p *Partition) { p.ring(at) })
	d.stopping, d.stop = context.WithCancel(context.Background())
	d.queues.Store(&map[string]*Queue{})
	d.readers.start(o.Readers)
	d.running.Go(func() { d.timer.Run(d.stopping.Done()) })
	if err := d.follow(ctx); err != nil {
		return d, err
	}
	if err := d.forget(); err != nil {
		return d, fmt.Errorf("queue: logs of deleted queues: %w", err)
	}
	d.began = d.clock.Now()
	d.running.Go(d.keep)
	d.running.Go(d.expireGroups)
	return d, d.declare(ctx)
}

// Clock is the time that messages are stored with.
func (d *Set) Clock() *clock.Clock { return d.clock }

// Stop ends the Set's own work. Logs are whoever gave them's to close.
func (d *Set) Stop() {
	d.mu.Lock()
	stopped := d.mu.stopped
	d.mu.stopped = true
	waiting := d.mu.waiting
	d.mu.waiting = nil
	d.mu.Unlock()
	if stopped {
		return
	}
	d.stop()
	d.running.Wait()
	d.flushSettles()
	d.readers.stop()
	for _, w := range waiting {
		w.done(nil, ErrStopped)
	}
}

// flushSettles has what consumers have settled committed, if that takes no more than settleTime.
func (d *Set) flushSettles() {
	var left []*Partition
	for _, q := range d.Queues() {
		left = append(left, q.Partitions...)
	}
	for limit := time.Now().Add(settleTime); time.Now().Before(limit); time.Sleep(settlePause) {
		if left = slices.DeleteFunc(left, (*Partition).flushSettles); len(left) == 0 {
			return
		}
	}
}

// keep follows the catalog until Stop.
func (d *Set) keep() {
	for {
		var again <-chan time.Time
		if d.settingsPending {
			again = time.After(owingPause)
		}
		select {
		case <-d.stopping.Done():
			return
		case <-d.changed:
		case <-again:
		}
		patience := d.o.Patience
		if d.settingsPending { // others do not wait again for those that made them wait once
			patience = min(patience, owingPause)
		}
		ctx, cancel := context.WithTimeout(d.stopping, patience)
		err := d.follow(ctx)
		cancel()
		if err != nil && d.stopping.Err() == nil {
			d.log.Error("queues could not be opened", "error", err)
		}
	}
}

// follow makes what is open that of the catalog. One goroutine calls it at a time.
func (d *Set) follow(ctx context.Context) error {
	table, err := d.o.Replicas.Follow()
	if err != nil {
		return err
	}
	records := table.Queues
	old := *d.queues.Load()
	now, fresh, errs := d.openQueues(records, old)
	if err := d.logs.Begin(); err != nil {
		return err
	}
	d.settingsPending = false
	for _, q := range fresh {
		if err := d.giveSettings(ctx, q); err != nil {
			errs = append(errs, err)
			if old[q.Name] != q { // else it goes on with the settings of before
				delete(now, q.Name)
				d.settingsPending = true
			}
		}
	}
	d.queues.Store(&now)
	d.capture(now)
	kept := make(map[uint64]bool, len(records))
	for _, r := range records {
		kept[r.ID] = true
	}
	for id, q := range d.opened {
		if !kept[id] {
			delete(d.opened, id)
			errs = append(errs, d.remove(q))
		}
	}
	for name, q := range now {
		if old[name] != q {
			d.runner.Opened(q)
		}
	}
	d.tell(now, errors.Join(errs...))
	return errors.Join(errs...)
}

// openQueues gives the queues of the catalog, and those of them that are new, or have not taken
// their settings.
func (d *Set) openQueues(records []*catalog.QueueRecord, old map[string]*Queue) (now map[string]*Queue, fresh []*Queue, errs []error) {
	now = make(map[string]*Queue, len(records))
	for _, r := range records {
		q := d.opened[r.ID]
		if q == nil {
			var err error
			if q, err = d.openQueue(r); err != nil {
				errs = append(errs, err)
				continue
			}
			d.opened[r.ID] = q
		} else if err := q.setPlaces(r); err != nil {
			errs = append(errs, err)
		}
		changed := !q.Settings().Equal(&r.Settings)
		if changed {
			q.set(&r.Settings, d.logs.MaxCommand())
			d.setQuota(r)
			for _, p := range q.Partitions {
				p.resize()
			}
		}
		if changed || old[r.Name] != q || q.settingsPending.Load() || q.settingsError.Load() != nil {
			fresh = append(fresh, q)
		}
		now[r.Name] = q
	}
	return now, fresh, errs
}

// giveSettings has the partitions of a queue take its settings. Where too few replicas are in sync
// for that, the queue can be looked at and altered, and publishes are refused.
func (d *Set) giveSettings(ctx context.Context, q *Queue) error {
	err := d.configure(ctx, q)
	q.settingsError.Store(nil)
	if q.settingsPending.Store(tooFew(err)); tooFew(err) {
		d.settingsPending = true
		return nil
	}
	if err != nil {
		err = fmt.Errorf("queue %s: %w", q.Name, err)
		q.settingsError.Store(&err)
	}
	return err
}

// remove ends a queue that was deleted, with all that it holds.
func (d *Set) remove(q *Queue) error {
	q.gone.Store(true)
	var errs []error
	for _, p := range q.Partitions {
		d.lost(p.close())
		if err := d.logs.Remove(p.group); err != nil {
			errs = append(errs, fmt.Errorf("queue %s: partition %d: %w", q.Name, p.Number, err))
		}
	}
	return errors.Join(errs...)
}

// forget removes the logs of queues that were deleted while this node did not run, or just before
// it ended.
func (d *Set) forget() error {
	known := map[uint64]bool{}
	for _, r := range d.o.Replicas.Table().Queues {
		for _, group := range r.Groups {
			known[group] = true
		}
	}
	var errs []error
	for _, group := range d.logs.Kept() {
		if group >= catalog.FirstGroup && !known[group] {
			errs = append(errs, d.logs.Remove(group))
		}
	}
	return errors.Join(errs...)
}

// lost tells of consumers that lost their group or queue.
func (d *Set) lost(consumers []*Consumer) {
	for _, c := range consumers {
		if g, ok := c.Owner.(*remoteConsumer); ok {
			g.lost()
			continue
		}
		if h, ok := c.Owner.(DeliveryHandler); ok {
			h.Lost()
			continue
		}
		d.runner.Lost(c)
	}
}

// tooFew tells whether an error says that too few replicas are in sync.
func tooFew(err error) bool {
	return errors.Is(err, replog.ErrTooFewInSync) || errors.Is(err, replog.ErrUnknown)
}

// opening is how many logs are opened at a time: a new one waits for the disk.
const opening = 32

// openQueue opens the logs of a queue.
func (d *Set) openQueue(r *catalog.QueueRecord) (*Queue, error) {
	q := &Queue{Name: r.Name, ID: r.ID, Partitions: make([]*Partition, len(r.Groups)), record: r}
	q.set(&r.Settings, d.logs.MaxCommand())
	d.setQuota(r)
	errs := make([]error, len(r.Groups))
	var running sync.WaitGroup
	room := make(chan struct{}, opening)
	for i, group := range r.Groups {
		p := newPartition(d, q, i, group)
		q.Partitions[i] = p
		room <- struct{}{}
		running.Go(func() {
			log, err := d.logs.Open(group, p, replicationOf(&r.Settings), r.Place(i))
			if err != nil {
				errs[i] = fmt.Errorf("queue %s: partition %d: %w", r.Name, i, err)
			} else {
				p.opened(log)
			}
			<-room
		})
	}
	running.Wait()
	return q, errors.Join(errs...)
}

// setPlaces gives the partitions that are open what the catalog says of their replicas.
func (q *Queue) setPlaces(r *catalog.QueueRecord) error {
	if q.record == r {
		return nil
	}
	q.record = r
	var errs []error
	for i, p := range q.Partitions {
		if err := p.log.Set(replicationOf(&r.Settings), r.Place(i)); err != nil {
			errs = append(errs, fmt.Errorf("queue %s: partition %d: %w", r.Name, i, err))
		}
	}
	return errors.Join(errs...)
}

// configure waits until a queue's partitions have leaders, and gives those that lead here the
// queue's settings where they have others. Those that are led by other nodes get them there. At the
// start of a node in a cluster nobody waits: proposals do, for each partition by itself.
func (d *Set) configure(ctx context.Context, q *Queue) error {
	answers := make(chan error, len(q.Partitions))
	proposed := 0
	for _, p := range q.Partitions {
		if d.peers == nil || d.began != 0 {
			select {
			case <-p.ready:
			case <-ctx.Done():
				return fmt.Errorf("partition %d: %w", p.Number, context.Cause(ctx))
			}
		}
		want := *q.limits.Load()
		p.mu.Lock()
		skip := p.mu.dispatcher == nil || p.mu.machine.Settings() == want
		p.mu.Unlock()
		if skip {
			continue
		}
		if err := p.log.Propose(partition.AppendConfigure(nil, &want), false, replicas.OutcomeChannel(answers)); err != nil {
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

// capture makes the table of captured topics.
func (d *Set) capture(queues map[string]*Queue) {
	var r *topic.Router[Queue]
	for _, q := range queues {
		for _, f := range q.Settings().Capture {
			if r == nil {
				r = topic.NewRouter[Queue]()
			}
			r.Subscribe(f, q)
		}
	}
	d.captures.Store(r)
}

// Captures appends the queues that capture a topic to dst, each once. into is the caller's, to be
// used again.
func (d *Set) Captures(name []byte, into *topic.Matches[Queue], dst []*Queue) []*Queue {
	r := d.captures.Load()
	if r == nil {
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

// tell answers those who wait for queues.
func (d *Set) tell(now map[string]*Queue, failure error) {
	byID := make(map[uint64]*Queue, len(now))
	for _, q := range now {
		byID[q.ID] = q
	}
	d.mu.Lock()
	var ready []queueReadyWaiter
	d.mu.waiting = slices.DeleteFunc(d.mu.waiting, func(w queueReadyWaiter) bool {
		if byID[w.id] == nil && failure == nil {
			return false
		}
		ready = append(ready, w)
		return true
	})
	d.mu.Unlock()
	for _, w := range ready {
		if q := byID[w.id]; q != nil {
			w.done(q, nil)
		} else {
			w.done(nil, failure)
		}
	}
}

// Find gives the queue with a name, nil when there is none.
func (d *Set) Find(name []byte) *Queue {
	if string(name) == catalog.History {
		return nil
	}
	return d.find(string(name))
}

// find is Find of all queues, the internal one too.
func (d *Set) find(name string) *Queue { return (*d.queues.Load())[name] }

// History gives the internal queue with what was published, nil when there is none. Nobody else can
// find, list, change or delete it.
func (d *Set) History() *Queue { return d.find(catalog.History) }

// Known tells whether there is a queue with a name, or one whose dead letters would go there.
func (d *Set) Known(name string) bool {
	all := *d.queues.Load()
	return all[name] != nil || all[strings.TrimSuffix(name, catalog.DeadLetterSuffix)] != nil
}

// Queues gives all queues, by name, but for the internal one.
func (d *Set) Queues() []*Queue {
	return slices.DeleteFunc(d.all(), func(q *Queue) bool { return q.Name == catalog.History })
}

// all gives the internal one too.
func (d *Set) all() []*Queue {
	all := *d.queues.Load()
	list := make([]*Queue, 0, len(all))
	for _, q := range all {
		list = append(list, q)
	}
	slices.SortFunc(list, func(a, b *Queue) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// partitions gives those of all queues, in the order of their names and numbers.
func (d *Set) partitions() (list []replicas.PartitionMachine) {
	for _, q := range d.all() {
		for _, p := range q.Partitions {
			list = append(list, p)
		}
	}
	return list
}

// Shared tells whether there are other nodes.
func (d *Set) Shared() bool { return d.peers != nil && d.logs.Nodes() > 1 }

// AutoCreator is the client in whose name a queue is created when it is used and does not exist.
// The zero AutoCreator may make any.
type AutoCreator struct {
	Name     string // counts the queues that were made in it
	Max      int    // number of them; 0: any
	MaxBytes int64  // that each of them keeps, unless the defaults say less; 0: as they say
	Refused  error  // not nil: none is made, and this is why
}

// Use gives the queue with a name to done, at once or later, on any goroutine, and makes it if that
// is allowed. The error is ErrNotFound, ErrName, ErrTooMany, ErrTooManyMade, that of by, or what
// kept the queue from being opened.
func (d *Set) Use(name string, by AutoCreator, done func(*Queue, error)) {
	if q := d.Find([]byte(name)); q != nil {
		done(q, nil)
		return
	}
	if err := checkName(name); err != nil {
		done(nil, err)
		return
	}
	if !d.o.AutoCreate {
		done(nil, catalog.ErrNotFound)
		return
	}
	if by.Refused != nil {
		done(nil, by.Refused)
		return
	}
	s := d.o.Defaults
	if most := config.Size(by.MaxBytes); most > 0 && (s.MaxBytes == 0 || s.MaxBytes > most) {
		s.MaxBytes = most
	}
	d.create(name, s, by, true, done)
}

// Create makes a queue and waits until it can be used. Errors: ErrExists, ErrName, ErrTooMany,
// ErrReplicas, those of Settings.Check.
func (d *Set) Create(ctx context.Context, name string, s catalog.QueueSettings) (*Queue, error) {
	if err := errors.Join(checkName(name), s.CheckReplicas(d.logs.Nodes(), &d.o.Defaults)); err != nil {
		return nil, err
	}
	return d.await(ctx, func(done func(*Queue, error)) { d.create(name, s, AutoCreator{}, false, done) })
}

// await calls begin and waits for what it is told.
func (d *Set) await(ctx context.Context, begin func(func(*Queue, error))) (*Queue, error) {
	type answer struct {
		q   *Queue
		err error
	}
	answers := make(chan answer, 1)
	begin(func(q *Queue, err error) { answers <- answer{q, err} })
	select {
	case a := <-answers:
		return a.q, a.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// checkName tells whether somebody may make a queue of the name.
func checkName(name string) error {
	if name == catalog.History {
		return catalog.ErrName
	}
	return catalog.CheckName(name)
}

// create proposes a queue. found says that one that exists will do.
func (d *Set) create(name string, s catalog.QueueSettings, by AutoCreator, found bool, done func(*Queue, error)) {
	c := catalog.Change{Create: &catalog.CreateQueue{
		Name: name, Settings: s, Maker: by.Name, MaxMade: by.Max, MaxQueues: d.bound(name, d.o.MaxQueues), MaxPartitions: d.bound(name, d.o.MaxPartitions),
	}}
	d.o.Replicas.Propose(&c, func(id, _ uint64, err error) {
		if err != nil && !(found && errors.Is(err, catalog.ErrExists)) {
			done(nil, err)
			return
		}
		d.whenOpen(name, id, done)
	})
}

// whenOpen calls done when the queue of an id can be used; with id 0, the one of a name.
func (d *Set) whenOpen(name string, id uint64, done func(*Queue, error)) {
	if id == 0 {
		for _, r := range d.o.Replicas.Table().Queues {
			if r.Name == name {
				id = r.ID
			}
		}
	}
	d.mu.Lock()
	q := d.find(name)
	stopped := d.mu.stopped
	if !stopped && (q == nil || q.ID != id) {
		d.mu.waiting = append(d.mu.waiting, queueReadyWaiter{id, done})
		d.mu.Unlock()
		d.o.Replicas.Look() // it may have been opened just before
		return
	}
	d.mu.Unlock()
	if stopped {
		done(nil, ErrStopped)
		return
	}
	done(q, nil)
}

// Alter changes the settings of a queue and waits until they are in force, or until a partition has
// too few replicas to take them yet. Another refusal of a partition is the error, and then they
// come into force when they are given again, or any queue is changed.
func (d *Set) Alter(ctx context.Context, name string, s catalog.QueueSettings) error {
	if err := s.Check(); err != nil {
		return err
	}
	if q := d.Find([]byte(name)); q != nil {
		if err := s.CheckReplicas(d.logs.Nodes(), q.Settings()); err != nil {
			return err
		}
	}
	return d.alter(ctx, name, s)
}

// alter is Alter with any number of replicas.
func (d *Set) alter(ctx context.Context, name string, s catalog.QueueSettings) error {
	if err := d.o.Replicas.Change(ctx, &catalog.Change{Alter: &catalog.AlterQueue{Name: name, Settings: s}}); err != nil {
		return err
	}
	for {
		q := d.find(name)
		if q == nil {
			return catalog.ErrNotFound
		}
		set := s.Equal(q.Settings())
		if _, err := d.await(ctx, func(done func(*Queue, error)) { d.followed(q.ID, done) }); err != nil {
			return err
		}
		// whoever sets them configures the partitions before the catalog counts as followed
		if set {
			if refusal := q.settingsError.Load(); refusal != nil {
				return *refusal
			}
			return nil
		}
	}
}

// followed calls done when the catalog was followed next, with the queue of an id; if that is
// deleted, when the Set stops.
func (d *Set) followed(id uint64, done func(*Queue, error)) {
	d.mu.Lock()
	stopped := d.mu.stopped
	if !stopped {
		d.mu.waiting = append(d.mu.waiting, queueReadyWaiter{id, done})
	}
	d.mu.Unlock()
	if stopped {
		done(nil, ErrStopped)
		return
	}
	d.o.Replicas.Look()
}

// Delete removes a queue with all that it holds.
func (d *Set) Delete(ctx context.Context, name string) error {
	return d.o.Replicas.Change(ctx, &catalog.Change{Delete: &catalog.DeleteQueue{Name: name}})
}
