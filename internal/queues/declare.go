package queues

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// declare creates the queues in Options.Declared and applies their settings. A failure for the
// internal history queue is only logged: the user did not declare that queue, so it must not
// prevent the node from starting.
func (qs *Set) declare(ctx context.Context) error {
	previous := qs.loadDeclarations()
	for name, s := range qs.o.Declared {
		err := qs.declareAtStart(ctx, name, s, previous[name])
		for errors.Is(err, catalog.ErrOutdated) && clock.Sleep(ctx, configureRetryInterval/10) {
			err = qs.declareAtStart(ctx, name, s, previous[name])
		}
		if err != nil && name == catalog.History && ctx.Err() == nil {
			qs.log.Warn("failed to create or update the message history queue; the node will try again when it next starts", "error", err)
		} else if err != nil {
			return fmt.Errorf("queue %s: %w", name, err)
		}
	}
	qs.SaveDeclarations(qs.o.Declared)
	return nil
}

// declareAtStart is like Declare, but keeps the changes that other nodes have made, because this
// node's configuration may be outdated. previous is this node's last declaration, or nil.
func (qs *Set) declareAtStart(ctx context.Context, name string, s catalog.QueueSettings, previous *catalog.QueueSettings) error {
	q := qs.find(name)
	if q == nil || s.Partitions != len(q.Partitions) || qs.logs.Nodes() == 1 || name == catalog.History {
		return qs.Declare(ctx, name, s)
	}
	current := q.Settings()
	next := mergeDeclaration(current, previous, &s)
	if !next.Equal(&s) {
		qs.log.Warn("queue keeps settings that differ from this node's configuration; update the configuration, or change the queue with `millrace queue set`", "queue", name)
	}
	if next.Equal(current) {
		return nil
	}
	return qs.alter(ctx, name, current, next)
}

// mergeDeclaration returns a queue's next settings. A declaration that equals the previous one,
// which may be nil, only adds its capture filters. Only the previous one's filters can be removed.
func mergeDeclaration(current, previous, declared *catalog.QueueSettings) catalog.QueueSettings {
	next := *declared
	if previous != nil && previous.Equal(declared) {
		next = *current
		next.RecordPublisher = current.RecordPublisher || declared.RecordPublisher
	}
	next.Capture = slices.Clone(declared.Capture)
	for _, filter := range current.Capture {
		if slices.Contains(next.Capture, filter) || previous != nil && slices.Contains(previous.Capture, filter) {
			continue
		}
		next.Capture = append(next.Capture, filter)
		// The route of that filter may need the publisher.
		next.RecordPublisher = next.RecordPublisher || current.RecordPublisher
	}
	return next
}

// loadDeclarations returns the last argument of SaveDeclarations, or nil if there is none.
func (qs *Set) loadDeclarations() (all map[string]*catalog.QueueSettings) {
	if qs.o.Dir == nil {
		return nil
	}
	if err := qs.o.Dir.ReadJSON(datadir.DeclaredFile, &all); err != nil {
		qs.log.Error("failed to read the saved queue declarations; this start removes no capture filters", "error", err)
		return nil
	}
	return all
}

// SaveDeclarations records all declarations that this node has applied, by queue name, so that its
// next start can tell which have changed. It logs a failure, and must not be called concurrently.
func (qs *Set) SaveDeclarations(all map[string]catalog.QueueSettings) {
	if qs.o.Dir == nil {
		return
	}
	text, err := json.Marshal(all)
	saved, _ := qs.o.Dir.Read(datadir.DeclaredFile) // an unreadable file is replaced
	if err == nil && saved != string(text) {
		err = qs.o.Dir.Write(datadir.DeclaredFile, string(text))
	}
	if err != nil {
		qs.log.Error("failed to save the queue declarations; the next start applies them again", "error", err)
	}
}

// Declare creates the named queue, or updates its settings if it exists. It returns
// catalog.ErrPartitions if the existing queue has a different number of partitions.
func (qs *Set) Declare(ctx context.Context, name string, s catalog.QueueSettings) error {
	switch q := qs.find(name); {
	case q == nil:
		// Unlike Create, do not check the replica count: more nodes may join later.
		_, err := qs.await(ctx, func(done func(*Queue, error)) {
			// In a cluster, other nodes may declare the same queue at the same time, so it is not
			// an error if the queue already exists.
			qs.create(&catalog.CreateQueue{Name: name, Settings: s}, qs.peers != nil, done)
		})
		return err
	case s.Partitions != len(q.Partitions):
		return fmt.Errorf("%w: the queue's partition count is %d, but the configuration declares %d; set 'partitions: %[2]d' in its declaration", catalog.ErrPartitions, len(q.Partitions), s.Partitions)
	case !s.Equal(q.Settings()):
		return qs.alter(ctx, name, nil, s)
	}
	return nil
}

// catalogLimit converts a configured limit on queues or partitions into the limit that the catalog
// enforces; 0 means no limit. The two differ because the catalog counts the internal history queue,
// and the configured limit does not.
func (qs *Set) catalogLimit(name string, limit int) int {
	switch {
	case name == catalog.History || limit == 0:
		return 0
	case qs.History() != nil:
		return limit + 1
	}
	return limit
}

// setQuota passes the disk quota of the message history to Options.SetQuota if r describes the
// history queue.
func (qs *Set) setQuota(r *catalog.QueueRecord) {
	if r.Name == catalog.History && qs.o.SetQuota != nil {
		qs.o.SetQuota(r.Groups[0], int64(r.Settings.MaxBytes))
	}
}
