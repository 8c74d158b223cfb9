package queues

import (
	"context"

	"github.com/millrace-mq/millrace/internal/store/partition"
)

// CountPending returns the number of unsettled messages for which match returns true. It reads
// every message, and blocks until it has finished or ctx is done. After an error, the count may be
// too low.
func (q *Queue) CountPending(ctx context.Context, match func(*partition.Message) bool) (count int, err error) {
	for _, p := range q.Partitions() {
		began := p.set.clock.Now()
		for from, more := uint64(0), true; more; {
			if ctx.Err() != nil {
				return count, context.Cause(ctx)
			}
			list, next, err := p.Peek(from, redriveMessages, redriveBytes)
			if err != nil {
				return count, err
			}
			for i := range list {
				if !list[i].Settled && match(&list[i].Message) {
					count++
				}
			}
			from, more = next, len(list) > 0 && list[len(list)-1].Time <= began+removeClockMargin
		}
	}
	return count, nil
}
