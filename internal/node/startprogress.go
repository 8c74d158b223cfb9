package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
)

// startProgress tracks the start of a node. It is logged every sayEvery, shown by /readyz, and ends
// the start when its context ends.
type startProgress struct {
	ctx context.Context
	log *slog.Logger
	mu  struct {
		sync.Mutex
		step        string // "" once the node serves
		done, total int64  // bytes of the log
		halted      string // see halt
	}
	began time.Time
	over  chan struct{} // closed by end
}

// sayEvery is the time between two lines about a start.
const sayEvery = 2 * time.Second

func begin(ctx context.Context, log *slog.Logger) *startProgress {
	s := &startProgress{ctx: ctx, log: log, began: time.Now(), over: make(chan struct{})}
	s.step("opening the data folder") // from the first moment on that somebody may ask
	return s
}

// step says what the node is at now.
func (s *startProgress) step(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.step, s.mu.done, s.mu.total = what, 0, 0
}

// halt says why the node will not get ready, or is not any more, unless somebody does something.
// The log has it once.
func (s *startProgress) halt(why string) {
	s.mu.Lock()
	s.mu.halted = why
	s.mu.Unlock()
	s.log.Error("the node is not ready, and waits", "reason", why)
}

// halted gives that, "" if there is nothing.
func (s *startProgress) halted() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.halted
}

// progress is the wal.Options.Progress of a step.
func (s *startProgress) progress(done, total int64) error {
	s.mu.Lock()
	s.mu.done, s.mu.total = done, total
	s.mu.Unlock()
	return context.Cause(s.ctx)
}

// String says what the node is at, "" once it serves.
func (s *startProgress) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.total == 0 {
		return s.mu.step
	}
	return fmt.Sprintf("%s: %d %% of %s", s.mu.step, 100*s.mu.done/s.mu.total, config.Size(s.mu.total>>20<<20))
}

// say tells the log, until end.
func (s *startProgress) say() {
	tick := time.NewTicker(sayEvery)
	defer tick.Stop()
	for {
		select {
		case <-s.over:
			return
		case <-tick.C:
			if s.halted() != "" {
				continue
			}
			s.log.Info("starting", "at", s.String(), "took", time.Since(s.began).Round(time.Millisecond).String())
		}
	}
}

// end says that the node serves, or will not.
func (s *startProgress) end() {
	s.step("")
	close(s.over)
}

// ready says why clients should go elsewhere.
func (n *Node) ready() error {
	if n.leaving.Load() {
		return errors.New("the node is stopping")
	}
	if why := n.starting.halted(); why != "" {
		return errors.New(why)
	}
	if at := n.starting.String(); at != "" {
		return errors.New("the node is starting: " + at)
	}
	if why := n.unsettled.Load(); why != nil && *why != "" {
		return errors.New("the node serves, and is not ready yet: " + *why)
	}
	if n.Err() != nil {
		return errors.New("the disk failed") // what and where is for the log alone
	}
	if n.store.Trouble() != nil {
		return errors.New("the state of sessions cannot be written; it is tried again")
	}
	return nil
}

// settle has a node of a cluster get ready once the others can rely on it.
func (n *Node) settle() {
	n.unsettled.Store(new("it has just started"))
	n.watchers.Go(func() { n.store.Member.Settle(n.watching, func(why string) { n.unsettled.Store(&why) }) })
}
