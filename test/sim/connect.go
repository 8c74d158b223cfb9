package sim

import (
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
)

// checkConnects checks ruleConnect for one node, with one new client for each session shard.
func (w *World) checkConnects(m *Machine) {
	ids := map[int]string{}
	for i := 0; len(ids) < sessionstore.Shards; i++ {
		id := fmt.Sprintf("probe-%s-%d", m.Name, i)
		ids[sessionstore.ShardOf(id)] = id
	}
	failures := make(chan error, len(ids))
	var probes sync.WaitGroup
	for shard, id := range ids {
		probes.Go(func() {
			c, err := client.Dial(w.runCtx, client.Options{
				URL: process.URL(m.at(clientPort)), ClientID: id, Version: mqtt.V311, Dial: w.clientProcess.DialContext, Timeout: 2 * time.Second,
			})
			if err != nil {
				failures <- fmt.Errorf("shard %d: %w", shard, err)
				return
			}
			c.Disconnect(nil)
		})
	}
	probes.Wait()
	if n := len(failures); n > 0 {
		w.reportViolation(ruleConnect, "", "clients of %d session shards cannot connect through %s; %v", n, m.Name, <-failures)
	}
}

// lostConnection records a connection that the broker closed.
type lostConnection struct {
	client *PlannedClient
	node   int
	at     time.Time
}

// recordLostConnection records and logs that a client has lost its connection.
func (w *World) recordLostConnection(p *PlannedClient, node int, err error) {
	w.logEvent(p.Name, "%s loses its connection to %s: %v", p.Name, nameOf(node), err)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lost = append(w.lost, lostConnection{p, node, time.Now()})
}

// checkStayConnected checks ruleStay. The caller holds mu.
func (w *World) checkStayConnected() {
	for _, l := range w.lost {
		// Two causes of a closed connection are not violations. First, in MQTT 3.1.1 the broker
		// rejects a publish by closing the connection. Second, a reload changes the limits that
		// nodes announce in CONNACK. A connection that was given the old limits can then no longer
		// move to another node, and is closed instead.
		rejected := l.client.Role == publisher && l.client.V311 && len(w.plan.Queues) > 0
		from := l.at.Add(-settleTime)
		if l.client.Role == subscriber && l.client.Interval > 0 {
			from = w.epoch // a slow reader notices the loss only after it has read its backlog
		}
		if !rejected && w.wasHealthy(l.node, from, l.at) && !w.hasFault(w.epoch, l.at, func(f *Fault) bool { return f.Kind == reload }) {
			w.report.addViolation(ruleStay, l.client.Name, fmt.Sprintf("%s loses its connection to the healthy node %s", l.client.Name, nameOf(l.node)))
		}
	}
}

// wasHealthy reports whether the given node was healthy throughout a period. That is true if the
// only faults in the period were stops of other nodes, and all Raft groups kept their quorum. The
// caller holds mu.
func (w *World) wasHealthy(node int, from, until time.Time) bool {
	down := map[int]bool{}
	other := w.hasFault(from, until, func(f *Fault) bool {
		switch f.Kind {
		case killPair:
			down[f.From], down[f.To] = true, true
		case kill, restart, move, offlineDamage:
			down[f.From] = true
		default:
			return f.Kind != setDate && f.Kind != logDamage
		}
		return false
	})
	return !other && !down[node] && 2*len(down) < min(len(w.nodes), max(3, w.plan.Replicas))
}
