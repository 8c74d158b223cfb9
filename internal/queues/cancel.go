package queues

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// ErrNotWaiting means that a message does not exist, or that every consumer group has settled it.
var ErrNotWaiting = errors.New("queue: no such waiting message")

// Cancel deletes one message for all consumer groups, and reports it as dropped. A consumer that
// has already received the message keeps its copy.
func (q *Queue) Cancel(ctx context.Context, id MessageID) error {
	notWaiting := fmt.Errorf("%w at partition %d, offset %d; it may have been consumed, or have expired", ErrNotWaiting, id.Partition, id.Offset)
	if id.Partition < 0 || id.Partition >= len(q.Partitions()) {
		return notWaiting
	}
	p := q.Partitions()[id.Partition]
	found, _, err := p.Peek(id.Offset, 1, 1)
	if err != nil {
		return err
	}
	if len(found) == 0 || found[0].Offset != id.Offset || found[0].Settled {
		return notWaiting
	}
	if err := p.remove(ctx, partition.AppendRemove, []uint64{id.Offset}); err != nil {
		return err
	}
	p.set.o.Drops.Report(drop.Event{Reason: drop.QueuePurged, To: drop.Queue(q.Name), Topic: Prefix + q.Name, Detail: "an operator canceled the message"})
	return nil
}
