package kafka

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// roundBarrier delays the responses to produce requests until every record of a round is in the
// buffer of its Kafka partition. It is a hook of the client library.
//
// When Kafka rejects a batch, the library fails all buffered records of that partition, so none of
// them can overtake the batch. It cannot fail records that it has not buffered yet. Despite
// kgo.ManualFlushing, franz-go 1.22.5 can send the start of a round before the rest is buffered:
// the goroutine of the previous Flush may still be running, and records for a new topic are
// buffered in the background.
//
// The zero value is ready for use. Only one round can run at a time.
type roundBarrier struct {
	mu       sync.Mutex
	pending  map[*kgo.Record]struct{} // records that are neither buffered nor failed
	buffered chan struct{}            // closed when pending becomes empty; nil if it is empty
}

var _ interface {
	kgo.HookProduceRecordPartitioned
	kgo.HookBrokerRead
} = (*roundBarrier)(nil)

// produce sends records in one round, and returns the error of each record. client must have b as a
// hook. If ctx ends first, produce returns its error, and client must be closed.
func (b *roundBarrier) produce(ctx context.Context, client *kgo.Client, records []*kgo.Record) ([]error, error) {
	b.begin(records)
	defer b.release()
	errs := make([]error, len(records))
	var running sync.WaitGroup
	for i, r := range records {
		running.Add(1)
		client.Produce(ctx, r, func(r *kgo.Record, err error) {
			b.remove(r)
			errs[i] = err
			running.Done()
		})
	}
	if err := client.Flush(ctx); err != nil {
		return nil, err
	}
	running.Wait()
	return errs, nil
}

// begin delays responses until each of the records has been removed.
func (b *roundBarrier) begin(records []*kgo.Record) {
	if len(records) == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.buffered = make(chan struct{})
	b.pending = make(map[*kgo.Record]struct{}, len(records))
	for _, r := range records {
		b.pending[r] = struct{}{}
	}
}

// remove stops waiting for r.
func (b *roundBarrier) remove(r *kgo.Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.pending, r)
	b.openIfEmpty()
}

// release stops waiting for all records.
func (b *roundBarrier) release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pending = nil
	b.openIfEmpty()
}

func (b *roundBarrier) openIfEmpty() {
	if len(b.pending) == 0 && b.buffered != nil {
		close(b.buffered)
		b.buffered = nil
	}
}

// OnProduceRecordPartitioned implements kgo.HookProduceRecordPartitioned.
func (b *roundBarrier) OnProduceRecordPartitioned(r *kgo.Record, _ int32) {
	b.remove(r)
}

// OnBrokerRead implements kgo.HookBrokerRead. The library calls it before it handles a response.
// Produce requests have a connection of their own, so waiting here does not delay metadata.
func (b *roundBarrier) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key != kmsg.Produce.Int16() {
		return
	}
	b.mu.Lock()
	buffered := b.buffered
	b.mu.Unlock()
	if buffered != nil {
		<-buffered
	}
}
