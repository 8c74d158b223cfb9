package queues

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

// declare creates the queues in Options.Declared and applies their settings. A failure for the
// internal history queue is only logged: the user did not declare that queue, so it must not
// prevent the node from starting.
func (qs *Set) declare(ctx context.Context) error {
	for name, s := range qs.o.Declared {
		err := qs.Declare(ctx, name, s)
		if err != nil && name == catalog.History && ctx.Err() == nil {
			qs.log.Warn("failed to create or update the message history queue; the node will try again when it next starts", "error", err)
		} else if err != nil {
			return fmt.Errorf("queue %s: %w", name, err)
		}
	}
	return nil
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
			qs.create(name, s, AutoCreator{}, qs.peers != nil, done)
		})
		return err
	case s.Partitions != len(q.Partitions):
		return fmt.Errorf("%w: the queue's partition count is %d, but the configuration declares %d", catalog.ErrPartitions, len(q.Partitions), s.Partitions)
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
