package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// startProgress tracks the startup of a node. Progress is logged every progressLogInterval and
// reported by /readyz. Canceling ctx aborts the startup.
type startProgress struct {
	ctx context.Context
	log *slog.Logger
	mu  struct {
		sync.Mutex
		step        string // current step; "" once startup has finished
		done, total int64  // bytes of the write-ahead log read so far, and in total
		haltReason  string
	}
	began    time.Time
	finished chan struct{} // closed by end
	halted   chan struct{} // closed by halt
}

// progressLogInterval is the time between two startup progress log lines.
const progressLogInterval = 2 * time.Second

func newStartProgress(ctx context.Context, log *slog.Logger) *startProgress {
	s := &startProgress{ctx: ctx, log: log, began: time.Now(), finished: make(chan struct{}), halted: make(chan struct{})}
	// Set a step at once, because /readyz treats an empty step as a finished startup.
	s.setStep("opening the data directory")
	return s
}

// setStep records the current startup step and resets its progress.
func (s *startProgress) setStep(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.step = what
	s.mu.done = 0
	s.mu.total = 0
}

// halt records why the node cannot be ready until an operator intervenes, and logs the reason once.
func (s *startProgress) halt(why string) {
	s.mu.Lock()
	before := s.mu.haltReason
	s.mu.haltReason = why
	s.mu.Unlock()
	if before == "" {
		close(s.halted)
	}
	if before != why {
		s.log.Error("node is not ready and needs operator action", "reason", why)
	}
}

// haltReason returns the reason passed to halt, or "" if halt was not called.
func (s *startProgress) haltReason() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.haltReason
}

// progress records the progress of the current step. It is used as wal.Options.Progress, and
// returns an error once the startup is canceled.
func (s *startProgress) progress(done, total int64) error {
	s.mu.Lock()
	s.mu.done, s.mu.total = done, total
	s.mu.Unlock()
	return context.Cause(s.ctx)
}

// String describes the current step and its progress. It returns "" once startup has finished.
func (s *startProgress) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.total == 0 {
		return s.mu.step
	}
	return fmt.Sprintf("%s: %d %% of %s", s.mu.step, 100*s.mu.done/s.mu.total, config.Size(s.mu.total>>20<<20))
}

// logProgress logs the startup progress periodically. It returns when end is called.
func (s *startProgress) logProgress() {
	tick := time.NewTicker(progressLogInterval)
	defer tick.Stop()
	for {
		select {
		case <-s.finished:
			return
		case <-tick.C:
			if s.haltReason() != "" {
				continue
			}
			s.log.Info("starting", "at", s.String(), "took", time.Since(s.began).Round(time.Millisecond).String())
		}
	}
}

// end marks the startup as finished, whether it succeeded or failed.
func (s *startProgress) end() {
	s.setStep("")
	close(s.finished)
}

// CheckReady returns nil if the node is ready for clients, and otherwise the reason that /readyz
// reports.
func (n *Node) CheckReady() error {
	if n.stopping.Load() {
		return errors.New("the node is stopping")
	}
	if why := n.starting.haltReason(); why != "" {
		return errors.New(why)
	}
	if at := n.starting.String(); at != "" {
		return errors.New("the node is starting: " + at)
	}
	if why := n.notReadyReason.Load(); why != nil && *why != "" {
		return errors.New("the node is running but not ready yet: " + *why)
	}
	if errors.Is(n.Err(), feature.ErrUnsupported) {
		return errors.New("this version is too old for the cluster")
	}
	if n.Err() != nil {
		return errors.New("the disk failed") // details appear only in the log
	}
	if n.store.Degraded() != nil {
		return errors.New("failed to write session state to disk; retrying")
	}
	if n.access.HasOnlyUnavailableMethods() {
		return errors.New("no client can log in, because each authentication method lacks a secret or file")
	}
	if n.shedsClients() {
		return errors.New("the node is drained; run millrace cluster undrain to return it to service")
	}
	return n.store.Member.CheckLag()
}

// awaitClusterReadiness marks a cluster node as not ready. It starts a goroutine that marks the
// node as ready once its peers can rely on it. The goroutine exits after doing so, or when the node
// stops.
func (n *Node) awaitClusterReadiness() {
	n.notReadyReason.Store(new("it has just started"))
	n.watchers.Go(func() {
		for n.awaitsShardFilters() && n.watchCtx.Err() == nil {
			n.notReadyReason.Store(new("it is receiving the subscriptions of persistent sessions"))
			time.Sleep(10 * time.Millisecond)
		}
		n.store.Member.AwaitReady(n.watchCtx, func(why string) { n.notReadyReason.Store(&why) })
	})
}

// awaitsShardFilters reports whether the leader of a session shard has yet to send its filters.
// Until then, this node acknowledges no message.
func (n *Node) awaitsShardFilters() bool {
	owners := n.store.Owners()
	for shard := range sessionstore.Shards {
		if owners != nil && n.routing != nil && !n.routing.KnowsFilters(shard) && owners.HasLeader(shard) {
			return true
		}
	}
	return false
}
