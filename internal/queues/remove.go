package queues

import (
	"context"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// RemoveIf deletes the stored messages for which match returns true, whether or not they are
// settled. It reads every message that the queue has when it begins, and blocks meanwhile. After an
// error, some messages may have been deleted.
func (q *Queue) RemoveIf(ctx context.Context, match func(*partition.Message) bool) error {
	for _, p := range q.Partitions() {
		if err := p.removeIf(ctx, match); err != nil {
			return err
		}
	}
	return nil
}

func (p *Partition) removeIf(ctx context.Context, match func(*partition.Message) bool) error {
	// A queue that is filled as fast as it is read must not keep this loop running.
	began := p.set.clock.Now()
	for from := uint64(0); ctx.Err() == nil; {
		list, next, err := p.Peek(from, redriveMessages, redriveBytes)
		if err != nil || len(list) == 0 {
			return err
		}
		var offsets []uint64
		for i := range list {
			if match(&list[i].Message) {
				offsets = append(offsets, list[i].Offset)
			}
		}
		err = p.remove(ctx, partition.AppendRemove, offsets)
		if err != nil || list[len(list)-1].Time > began+removeClockMargin {
			return err
		}
		from = next
	}
	return context.Cause(ctx)
}

// removeClockMargin allows for the clock of a partition's leader, in milliseconds.
const removeClockMargin = 1000

// remove deletes the messages at the given ascending offsets, and waits for the commit. encode is
// partition.AppendRemove or partition.AppendMove.
func (p *Partition) remove(ctx context.Context, encode func([]byte, []uint64) []byte, offsets []uint64) error {
	if len(offsets) == 0 {
		return nil
	}
	outcome := make(replicas.OutcomeChannel, 1)
	if err := p.log.Propose(encode(nil, offsets), true, outcome); err != nil {
		return err
	}
	defer p.Wake()
	return outcome.Wait(ctx)
}
