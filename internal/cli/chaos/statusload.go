package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/transport/client"
)

// statusLoad tests the statuses that the broker keeps with presence.enabled. Each of its clients
// connects once and never returns, so a status that any fault leaves wrong is still wrong at the
// end of the run.
type statusLoad struct {
	*Ledger
	load     *Load
	visitors map[string]*client.Client // by client ID; nil if it was not accepted; guarded by mu
}

const (
	visitInterval = 250 * time.Millisecond
	// statusTimeout is the time within which each status must be right once all faults have healed.
	statusTimeout = 10 * time.Second
)

func startStatusLoad(l *Load) *statusLoad {
	s := &statusLoad{Ledger: newLedger(statuses, 0, 1), load: l, visitors: map[string]*client.Client{}}
	s.name = "status"
	l.publishers.Go(func() {
		for i := 0; l.publishing.Err() == nil; i++ {
			s.visit(i)
			l.pause(visitInterval)
		}
	})
	return s
}

// visit connects client i, which leaves after a random time unless publishing has ended by then.
func (s *statusLoad) visit(i int) {
	l := s.load
	as := client.Options{ClientID: fmt.Sprintf("%s-visitor-%d", l.o.Queue, i), CleanStart: true}
	if i%2 == 0 {
		as = l.durableOptions(as.ClientID)
	}
	conn, err := l.o.Dial(l.consuming, i%l.o.Nodes, as)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.visitors[as.ClientID] = nil
	if err != nil {
		return
	}
	s.visitors[as.ClientID] = conn
	s.counts.Sent, s.counts.Acknowledged = s.counts.Sent+1, s.counts.Acknowledged+1
	l.consumers.Go(func() {
		defer conn.Close()
		select {
		case <-time.After(rand.N(2 * statusTimeout)):
		case <-l.publishing.Done():
			<-l.consuming.Done()
		}
	})
}

// Outage implements workload. Connects are too infrequent to measure recovery.
func (s *statusLoad) Outage(cause string) *Outage {
	o := s.Ledger.Outage(cause)
	close(o.over)
	return o
}

// finish records the statuses that are still wrong on any node after statusTimeout as lost.
func (s *statusLoad) finish(ctx context.Context) {
	var wrong map[string]string
	for limit := time.Now().Add(statusTimeout); ; s.load.pause(visitInterval) {
		wrong = map[string]string{}
		for node := range s.load.o.Nodes {
			s.compare(ctx, node, wrong)
		}
		if len(wrong) == 0 || time.Now().After(limit) || ctx.Err() != nil {
			break
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.Delivered = s.counts.Acknowledged - min(len(wrong), s.counts.Acknowledged)
	for _, what := range wrong {
		s.violations.record(&s.violations.Lost, "%s", what)
	}
}

// compare adds a description of each wrong status on a node to wrong, by client ID.
func (s *statusLoad) compare(ctx context.Context, node int, wrong map[string]string) {
	has, err := s.load.fetchRetained(ctx, node, presence.Prefix+"+")
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		wrong[""] = fmt.Sprintf("cannot read the statuses on node %d: %v", node+1, err)
		return
	}
	for id, conn := range s.visitors {
		payload := has[presence.Prefix+id]
		if connected := conn != nil && conn.Err() == nil; connected != presence.Summarize([]byte(payload)).Online {
			wrong[id] = fmt.Sprintf("client %s (connected: %t) has the status %q on node %d", id, connected, payload, node+1)
		}
	}
}
