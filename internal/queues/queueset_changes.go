package queues

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// This file creates, alters and deletes queues through the catalog.

// AutoCreator identifies the client on whose behalf a queue is created on first use, and holds that
// client's quotas. The zero value has no restrictions.
type AutoCreator struct {
	Name     string // name under which the created queues are counted
	Max      int    // maximum number of queues created under Name; 0 means no limit
	MaxBytes int64  // caps the default max_bytes of each created queue; 0 means no cap
	Refused  error  // if not nil, creating a queue fails with this error
}

// FindOrCreate passes the named queue to the callback done. If the queue does not exist and
// automatic creation is allowed, FindOrCreate creates it first. The callback runs immediately or
// later, on any goroutine. Its error can be catalog.ErrNotFound, catalog.ErrName,
// catalog.ErrTooMany, catalog.ErrTooManyMade, the error in AutoCreator.Refused, or an error from
// opening the queue.
func (qs *Set) FindOrCreate(name string, by AutoCreator, done func(*Queue, error)) {
	if q := qs.Find([]byte(name)); q != nil {
		done(q, nil)
		return
	}
	if err := checkName(name); err != nil {
		done(nil, err)
		return
	}
	if !qs.Policy().AutoCreate {
		done(nil, catalog.ErrNotFound)
		return
	}
	if by.Refused != nil {
		done(nil, by.Refused)
		return
	}
	qs.createOnFirstUse(name, by, done)
}

// createOnFirstUse is like create with the default settings. The queue may already exist.
func (qs *Set) createOnFirstUse(name string, by AutoCreator, done func(*Queue, error)) {
	c := &catalog.CreateQueue{Name: name, Creator: by.Name, MaxPerCreator: by.Max}
	c.Settings = qs.defaultsFor(name, config.Size(by.MaxBytes))
	if catalog.IsDeadLetterQueue(name) {
		c.Inherited = &c.Settings
	}
	qs.create(c, true, done)
}

// DefaultsFor returns a copy of the settings that a new queue gets unless others are given. Those
// of a dead-letter queue derive from its source.
func (qs *Set) DefaultsFor(name string) catalog.QueueSettings { return qs.defaultsFor(name, 0) }

// defaultsFor implements DefaultsFor. maxBytes, unless 0, caps the max_bytes of Policy.Defaults.
func (qs *Set) defaultsFor(name string, maxBytes config.Size) catalog.QueueSettings {
	s := catalog.QueueSettings{Queue: qs.Policy().Defaults.Clone()}
	if maxBytes > 0 && (s.MaxBytes <= 0 || s.MaxBytes > maxBytes) {
		s.MaxBytes = maxBytes
	}
	source, isDeadLetterQueue := strings.CutSuffix(name, catalog.DeadLetterSuffix)
	if !isDeadLetterQueue {
		return s
	}
	if q := qs.find(source); q != nil {
		s = *q.Settings()
	}
	return s.ForDeadLetters()
}

// Create creates a queue and waits until it is usable on this node. The error is one of the catalog
// errors ErrExists, ErrName, ErrTooMany and ErrReplicas, or a validation error for the settings.
func (qs *Set) Create(ctx context.Context, name string, s catalog.QueueSettings) (*Queue, error) {
	defaults := qs.DefaultsFor(name)
	if err := errors.Join(checkName(name), s.CheckReplicas(qs.logs.Nodes(), &defaults)); err != nil {
		return nil, err
	}
	c := &catalog.CreateQueue{Name: name, Settings: s}
	if catalog.IsDeadLetterQueue(name) {
		c.Inherited = &defaults
	}
	return qs.await(ctx, func(done func(*Queue, error)) { qs.create(c, false, done) })
}

// await runs an asynchronous operation and waits for its result. It starts the operation by calling
// the function begin with a callback, and blocks until that callback is called or ctx is done.
func (qs *Set) await(ctx context.Context, begin func(func(*Queue, error))) (*Queue, error) {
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

// checkName returns an error if users may not create a queue with this name.
func checkName(name string) error {
	if name == catalog.History {
		return catalog.ErrName
	}
	return catalog.CheckName(name)
}

// create proposes a new queue to the catalog and calls done once it is usable. The parameter found
// determines what happens if the queue already exists: if found is true, done receives the existing
// queue; otherwise done receives catalog.ErrExists.
func (qs *Set) create(c *catalog.CreateQueue, found bool, done func(*Queue, error)) {
	name := c.Name
	table, policy := qs.o.Replicas.Table(), qs.Policy()
	c.MaxQueues, c.MaxPartitions = table.LimitFor(name, policy.MaxQueues), table.LimitFor(name, policy.MaxPartitions)
	c.Unreachable = qs.o.Replicas.UnreachableNodes()
	if c.Settings = table.Storable(name, c.Settings); c.Inherited != nil {
		c.Inherited = new(table.Storable(name, *c.Inherited))
	}
	propose := func() {
		qs.o.Replicas.Propose(&catalog.Change{Create: c}, func(id, _ uint64, err error) {
			if err != nil && !(found && errors.Is(err, catalog.ErrExists)) {
				done(nil, err)
				return
			}
			qs.whenOpen(name, id, done)
		})
	}
	if !qs.o.Replicas.Table().WasDeleted(name) {
		propose()
		return
	}
	go func() { // exits when the other nodes have responded or timed out
		c.Subscribers = qs.FindRemainingSubscribers(name)
		propose()
	}()
}

// whenOpen calls done once the queue with the given ID is usable. If id is 0, it looks up the ID by
// name in the catalog.
func (qs *Set) whenOpen(name string, id uint64, done func(*Queue, error)) {
	if id == 0 {
		if r := qs.o.Replicas.Table().FindQueue(name); r != nil {
			id = r.ID
		}
	}
	qs.mu.Lock()
	q := qs.find(name)
	stopped := qs.mu.stopped
	if !stopped && (q == nil || q.ID != id) {
		qs.mu.waiting = append(qs.mu.waiting, queueReadyWaiter{id, done})
		qs.mu.Unlock()
		// The last reconcile may have notified the waiters just before this one was added. Trigger
		// another reconcile, so that this waiter is not left waiting.
		qs.o.Replicas.NotifyWatchers()
		return
	}
	qs.mu.Unlock()
	if stopped {
		done(nil, ErrStopped)
		return
	}
	done(q, nil)
}

// Alter changes the settings of a queue and waits until they take effect on this node. It stops
// waiting if a partition cannot apply the settings yet because it has too few in-sync replicas.
//
// If a partition rejects the settings for another reason, Alter returns that error. The settings
// are then retried on the next call to Alter or the next change to any queue. Alter returns
// catalog.ErrOutdated if previous is not nil and differs from the settings in the catalog.
func (qs *Set) Alter(ctx context.Context, name string, previous *catalog.QueueSettings, s catalog.QueueSettings) error {
	if err := s.Check(); err != nil {
		return err
	}
	if q := qs.Find([]byte(name)); q != nil {
		if err := s.CheckReplicas(qs.logs.Nodes(), q.Settings()); err != nil {
			return err
		}
	}
	return qs.alter(ctx, name, previous, s)
}

// MarkTenantData marks q as holding messages of tenants. Clients without a tenant then cannot
// consume from the queue. The mark stays until the queue is deleted.
func (qs *Set) MarkTenantData(ctx context.Context, q *Queue) error {
	if q.HasTenantData() {
		return nil
	}
	change := &catalog.AlterQueue{Name: q.Name, Settings: *q.Settings(), HasTenantData: true}
	_, err := qs.o.Replicas.CommitChange(ctx, &catalog.Change{Alter: change})
	return err
}

// alter is like Alter, but does not validate the settings or the replica count.
func (qs *Set) alter(ctx context.Context, name string, previous *catalog.QueueSettings, s catalog.QueueSettings) error {
	s = qs.o.Replicas.Table().Storable(name, s)
	index, err := qs.o.Replicas.CommitChange(ctx, &catalog.Change{Alter: &catalog.AlterQueue{Name: name, Settings: s, Previous: previous}})
	if err != nil {
		return err
	}
	for !qs.o.Replicas.HasApplied(index) {
		if qs.stopping.Err() != nil {
			return ErrStopped
		}
		if !clock.Sleep(ctx, time.Millisecond) {
			return context.Cause(ctx)
		}
	}
	for {
		q, r := qs.find(name), qs.o.Replicas.Table().FindQueue(name)
		if q == nil || r == nil {
			return catalog.ErrNotFound
		}
		// Check whether the queue has the catalog's current settings. Do not compare with s,
		// because a later change may already have replaced s in the catalog.
		set := r.Settings.Equal(q.Settings())
		if _, err := qs.await(ctx, func(done func(*Queue, error)) { qs.afterReconcile(q.ID, done) }); err != nil {
			return err
		}
		// reconcile stores the settings and configures the partitions before it notifies waiters.
		// If the queue already had the new settings before the wait above, reconcile has therefore
		// tried to apply them by now, and settingsError holds the result. Otherwise, wait for
		// another reconcile.
		if set {
			if refusal := q.settingsError.Load(); refusal != nil {
				return *refusal
			}
			return nil
		}
	}
}

// afterReconcile arranges for the callback done to run after the next reconcile. The callback
// receives the queue with the given ID. If that queue has been deleted, the callback is not called
// until the Set stops.
func (qs *Set) afterReconcile(id uint64, done func(*Queue, error)) {
	qs.mu.Lock()
	stopped := qs.mu.stopped
	if !stopped {
		qs.mu.waiting = append(qs.mu.waiting, queueReadyWaiter{id, done})
	}
	qs.mu.Unlock()
	if stopped {
		done(nil, ErrStopped)
		return
	}
	qs.o.Replicas.NotifyWatchers()
}

// Delete deletes a queue and all its messages. It waits until the queue is gone on this node. The
// next queue with this name begins with those of its consumer groups that still have subscribers.
func (qs *Set) Delete(ctx context.Context, name string) error {
	q, change := qs.find(name), &catalog.DeleteQueue{Name: name}
	if q != nil {
		change.Groups = q.listGroups()
	}
	if err := qs.o.Replicas.Change(ctx, &catalog.Change{Delete: change}); err != nil {
		return err
	}
	for q != nil && qs.find(name) == q {
		if qs.stopping.Err() != nil {
			return ErrStopped
		}
		if !clock.Sleep(ctx, time.Millisecond) {
			return context.Cause(ctx)
		}
	}
	return nil
}
