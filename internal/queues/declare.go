package queues

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/internal/catalog"
)

// declare makes the declared queues, and gives them their settings. A node starts without the one
// of the history, which nobody has asked for, rather than not at all.
func (d *Set) declare(ctx context.Context) error {
	for name, s := range d.o.Declared {
		err := d.Declare(ctx, name, s)
		if err != nil && name == catalog.History && ctx.Err() == nil {
			d.log.Warn("the history cannot be begun or changed; the next start tries again", "error", err)
		} else if err != nil {
			return fmt.Errorf("queue %s: %w", name, err)
		}
	}
	return nil
}

// Declare makes a queue that is to exist, or gives it its settings. The error is
// catalog.ErrPartitions if it has another number of them.
func (d *Set) Declare(ctx context.Context, name string, s catalog.QueueSettings) error {
	switch q := d.find(name); {
	case q == nil:
		// Nodes that its replicas want may join later.
		_, err := d.await(ctx, func(done func(*Queue, error)) {
			d.create(name, s, AutoCreator{}, d.peers != nil, done) // others may declare it too
		})
		return err
	case s.Partitions != len(q.Partitions):
		return fmt.Errorf("%w: it has %d, and %d are declared", catalog.ErrPartitions, len(q.Partitions), s.Partitions)
	case !s.Equal(q.Settings()):
		return d.alter(ctx, name, s)
	}
	return nil
}

// bound gives a limit of queues or partitions for the catalog, which counts that of the history
// too. Nobody else does.
func (d *Set) bound(name string, most int) int {
	switch {
	case name == catalog.History || most == 0:
		return 0
	case d.History() != nil:
		return most + 1
	}
	return most
}

// setQuota tells the node's log what the history may take, if the record is that of its queue.
func (d *Set) setQuota(r *catalog.QueueRecord) {
	if r.Name == catalog.History && d.o.SetQuota != nil {
		d.o.SetQuota(r.Groups[0], int64(r.Settings.MaxBytes))
	}
}
