package storage

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// A running node fails when a command that it cannot decode is committed.
func TestUnknownCommandFailsTheNode(t *testing.T) {
	cfg := config.Default()
	cfg.Node.DataDir, cfg.Sessions.Durable, cfg.History.Enabled, cfg.Storage.MinFree = "/d", false, false, 0
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	s, err := Open(ctx, &Options{
		Options: membership.Options{Config: cfg, Log: slog.New(slog.DiscardHandler), Clock: clock.New(clock.System()), Step: func(string) {}},
		Disk:    MemoryDisk(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if !s.Replicas.Allows(feature.Supported()) {
		t.Errorf("a single node started at feature level %d", s.Replicas.Level())
	}
	outcome := make(replicas.OutcomeChannel, 1)
	if err := s.logs.Group(catalog.Group).Propose(replog.Proposal{Data: []byte("\x01" + `{"later":{}}`), Proposer: outcome}); err != nil {
		t.Fatal(err)
	}
	if err := outcome.Wait(ctx); !errors.Is(err, replog.ErrUnknown) {
		t.Fatalf("the proposal ended with %v", err)
	}
	select {
	case <-s.Failed():
	case <-ctx.Done():
		t.Fatal("the node is still running")
	}
	if err := s.Err(); !errors.Is(err, feature.ErrUnsupported) {
		t.Error(err)
	}
}
