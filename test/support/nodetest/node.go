package nodetest

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// NewConfig returns the default configuration with data in dir, a free loopback port and no admin
// listener.
func NewConfig(dir string) *config.Config {
	cfg := config.Default()
	cfg.Node.DataDir, cfg.Admin.Address = dir, ""
	l := cfg.Listeners["mqtt"]
	l.Address = "127.0.0.1:0"
	cfg.Listeners["mqtt"] = l
	return cfg
}

// OpenStore opens a node's storage without starting the node.
func OpenStore(ctx context.Context, cfg *config.Config, runner queues.PumpScheduler) (*storage.Storage, error) {
	return storage.Open(ctx, &storage.Options{
		Options: membership.Options{Config: cfg, Log: slog.New(slog.DiscardHandler), Clock: clock.New(clock.System()), Step: func(string) {}},
		Disk:    storage.SystemDisk(), Runner: runner,
	})
}

func Discard() *slog.Logger { return slog.New(slog.DiscardHandler) }

// NewAdminConfig returns a configuration with free ports and a temporary data directory.
func NewAdminConfig(t *testing.T) *millrace.Config {
	t.Helper()
	cfg := millrace.Defaults()
	cfg.Node.DataDir = t.TempDir()
	cfg.Admin.Address = "127.0.0.1:0"
	cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	return cfg
}

// Start starts a node on a free port. dir is its data directory.
func Start(t *testing.T, dir string, change func(*config.Config), opts ...node.Option) *node.Node {
	t.Helper()
	cfg := NewConfig(dir)
	if change != nil {
		change(cfg)
	}
	n, err := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler), opts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return n
}

// Join connects a client, with a durable session if kept is true.
func Join(t *testing.T, n *node.Node, id string, kept bool) *wire.Conn {
	t.Helper()
	c := wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), wire.V5, id)
	connect := wire.Connect{ClientID: id, Clean: !kept}
	if kept {
		connect.Props = []wire.Prop{wire.Num(wire.SessionExpiry, 300)}
	}
	c.Join(connect)
	return c
}

// DeleteQueue deletes a queue and waits until the node has removed it.
func DeleteQueue(t *testing.T, n *node.Node, name string) {
	t.Helper()
	if err := n.Internals().Store.Queues.Delete(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	WaitQueueDeleted(t, n, name)
}

// WaitQueueDeleted waits until the node no longer has the named queue.
func WaitQueueDeleted(t *testing.T, n *node.Node, name string) {
	t.Helper()
	for began := time.Now(); n.Internals().Store.Queues.Find([]byte(name)) != nil; time.Sleep(time.Millisecond) {
		if time.Since(began) > 20*time.Second {
			t.Fatal("the queue is still there")
		}
	}
}
