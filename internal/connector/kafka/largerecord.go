package kafka

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/connector/driver"
)

// Kafka closes the connection at a request above socket.request.max.bytes, and Azure Event Hubs at
// one above 1,046,528 bytes. The library would send that request again without end.

// maxBrokenRequests is how often a large record may break a connection before the sink ends. The
// first time, the broker may have closed an idle connection.
const maxBrokenRequests = 2

// largeRecordWatch is a hook of the client library that notices when produce requests break their
// connections. The zero value is ready for use.
type largeRecordWatch struct {
	onBroken atomic.Pointer[func(error)] // nil unless a large record is being sent
}

var _ kgo.HookBrokerE2E = (*largeRecordWatch)(nil)

// watch calls produce for m alone, and returns a *driver.RefusalError if that breaks connections.
// The sender then finds out whether other messages do so too.
func (w *largeRecordWatch) watch(ctx context.Context, m *driver.Outgoing, produce func(context.Context) error) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	var broken atomic.Int32
	index, size := m.Index, m.Size()
	w.onBroken.Store(new(func(err error) {
		if broken.Add(1) >= maxBrokenRequests {
			abort(&driver.RefusalError{Index: index, Err: fmt.Errorf("the broker closes the connection at a record of %d bytes, which may exceed its request size limit: %w", size, err)})
		}
	}))
	defer w.onBroken.Store(nil)
	err := produce(ctx)
	if refusal, ok := errors.AsType[*driver.RefusalError](context.Cause(ctx)); ok && err != nil {
		return refusal
	}
	return err
}

// OnBrokerE2E implements kgo.HookBrokerE2E.
func (w *largeRecordWatch) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, e kgo.BrokerE2E) {
	onBroken, err := w.onBroken.Load(), e.Err()
	if onBroken != nil && key == kmsg.Produce.Int16() && (driver.IsClosedByPeer(err) || errors.Is(err, syscall.EPIPE)) {
		(*onBroken)(err)
	}
}
