package node

import (
	"context"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/queues"
)

// testConfig returns the default configuration with data in dir, a free loopback port and no admin
// listener.
func testConfig(dir string) *config.Config {
	cfg := config.Default()
	cfg.Node.DataDir, cfg.Admin.Address = dir, ""
	l := cfg.Listeners["mqtt"]
	l.Address = "127.0.0.1:0"
	cfg.Listeners["mqtt"] = l
	return cfg
}

// openStore opens a node's storage without starting the node.
func openStore(ctx context.Context, cfg *config.Config, runner queues.PumpScheduler) (*storage.Storage, error) {
	return storage.Open(ctx, &storage.Options{
		Options: membership.Options{Config: cfg, Log: slog.New(slog.DiscardHandler), Clock: clock.New(clock.System()), Step: func(string) {}},
		Disk:    storage.SystemDisk(), Runner: runner,
	})
}
