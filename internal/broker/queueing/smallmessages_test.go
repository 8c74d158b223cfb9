package queueing_test

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// All messages are stored even if one read contains more small messages than fit in a batch.
func TestManySmallMessagesAtOnce(t *testing.T) {
	n, err := node.Start(t.Context(), nodetest.NewConfig(t.TempDir()), slog.New(slog.DiscardHandler), node.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := n.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	}()
	c, err := net.Dial("tcp", n.Addr("mqtt").String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	const many = 4 * partition.MaxBatch
	packets := []byte("\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01x") // CONNECT
	first := "\x30\x0a\x00\x08$queue/q"
	if _, err := c.Write(append(packets, first...)); err != nil {
		t.Fatal(err)
	}
	stored := func(want uint64) bool {
		q := n.Internals().Store.Queues.Find([]byte("q"))
		return q != nil && q.Status()[0].Depth == want
	}
	for tries := 0; !stored(1); tries++ {
		if tries > 20_000 {
			t.Fatal("the first message is not stored")
		}
		time.Sleep(time.Millisecond)
	}
	packets = packets[:0]
	for range many {
		packets = append(packets, first...)
	}
	if _, err := c.Write(packets); err != nil {
		t.Fatal(err)
	}
	for tries := 0; !stored(many + 1); tries++ {
		if tries > 20_000 {
			t.Fatalf("%d messages are stored, want %d", n.Internals().Store.Queues.Find([]byte("q")).Status()[0].Depth, many+1)
		}
		time.Sleep(time.Millisecond)
	}
}
