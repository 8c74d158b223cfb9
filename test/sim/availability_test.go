package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// checkPlan runs a plan and fails the test if it violates an invariant.
func checkPlan(t *testing.T, p *Plan) {
	t.Helper()
	if s := run(t, p); len(s.Violations) > 0 {
		t.Errorf("%v%v", p, s)
	}
}

// expectService returns a Plan.plant that checks a period of the run: every publisher and retained
// writer must have published in it, and all of these messages must have been acknowledged in it.
func expectService(t *testing.T, from, until time.Duration) func(*World) {
	return func(w *World) {
		w.mu.Lock()
		defer w.mu.Unlock()
		served, failed := map[string]int{}, map[string]int{}
		count := func(by *PlannedClient, sent, ended time.Time, acked bool) {
			switch at := sent.Sub(w.epoch); {
			case at < from || at > until-time.Second:
			case acked && ended.Sub(w.epoch) < until:
				served[by.Name]++
			default:
				failed[by.Name]++
			}
		}
		for _, m := range w.messages {
			count(m.by, m.sent, m.ended, m.acked)
		}
		for _, m := range w.writes {
			count(m.by, m.ended, m.ended, m.acked)
		}
		for _, c := range w.plan.Clients {
			if (c.Role == publisher || c.Role == retainedWriter) && (served[c.Name] == 0 || failed[c.Name] > 0) {
				t.Errorf("%s: %d messages were acknowledged during the fault, and %d were not", c.Name, served[c.Name], failed[c.Name])
			}
		}
	}
}

// newStoragePlan returns a plan whose messages are stored in many session shards, several queues
// and the retained store. All clients connect to the second node.
func newStoragePlan(nodes int, faults ...Fault) *Plan {
	p := &Plan{Seed: 1, Nodes: nodes, Faults: faults, Clients: append(
		several("device", 12, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", Persistent: true}),
		PlannedClient{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Interval: 500 * time.Millisecond},
		PlannedClient{Name: "writer", Role: retainedWriter, QoS: 1, Topic: "kept/writer", Interval: 500 * time.Millisecond},
	)}
	for i := range nodes {
		p.Queues = append(p.Queues, PlannedQueue{Name: fmt.Sprint("q", i), Capture: []string{"t/#"}})
	}
	for i := range p.Clients {
		p.Clients[i].Node = 1
	}
	return p
}

func TestFiveReplicasTolerateTwoFailures(t *testing.T) {
	tier.SkipInGate(t, "runs many or long plans")
	for name, kind := range map[string]faultKind{"power loss": killPair, "network partition": cutPair} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			p := newStoragePlan(5, Fault{Kind: kind, At: 8 * time.Second, For: 12 * time.Second, To: 3})
			p.Replicas, p.plant = 5, expectService(t, 14*time.Second, 20*time.Second)
			checkPlan(t, p)
		})
	}
}

// A node takes back its leaderships while two nodes are isolated, so they miss the announcements.
func TestLeadersAreKnownAfterPartition(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 5, Faults: []Fault{
		{Kind: restart, At: 8 * time.Second, For: 3 * time.Second},
		{Kind: cutPair, At: 10 * time.Second, For: 12 * time.Second, From: 3, To: 4},
	}})
}

func TestLowDiskDoesNotBlockOtherNodes(t *testing.T) {
	if delegate(t) {
		return
	}
	p := newStoragePlan(3, Fault{Kind: lowDisk, At: 8 * time.Second, For: 12 * time.Second})
	p.plant = expectService(t, 13*time.Second, 20*time.Second)
	checkPlan(t, p)
}

// Retained messages that arrive on a low disk are written once there is space. The node then loses
// power, and is the only running node that has ever received them.
func TestRetainedMessagesAreSavedAfterLowDisk(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) {
		low, source, absent := w.nodes[0], w.nodes[1], w.nodes[2]
		w.forEachNode(func(m *Machine) { m.busy <- struct{}{} }) // prevents automatic restarts
		absent.Kill()
		w.sleep(recoveryTime)
		low.limitSpace(lowDisk, 1)
		w.sleep(detectionTime)
		c, _ := w.dial(&PlannedClient{Name: "writer", Node: 1}, w.runCtx, client.Options{CleanStart: true})
		if err := c.Publish(w.runCtx, &mqtt.Publish{Topic: []byte("is/valve"), Payload: []byte("open"), QoS: 1, Retain: true}); err != nil {
			t.Error(err)
		}
		c.Close()
		low.limitSpace(lowDisk, -1)
		w.sleep(recoveryTime)
		source.Kill()
		low.Kill()
		w.forEachNode(func(m *Machine) {
			if m != source {
				w.start(m)
			}
		})
		w.retained = nil
		if w.readRetained(); w.retained[0]["is/valve"] != "open" {
			t.Errorf("retained messages: %v", w.retained)
		}
	}})
}

// A node on a slow link is far behind. As soon as it reports ready, another node can stop without
// stalling the queue.
func TestReadyNodeHasCaughtUp(t *testing.T) {
	tier.SkipInGate(t, "runs many or long plans")
	for name, restarts := range map[string]bool{"after a restart": true, "while running": false} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			const messages, size = 400, 200 << 10
			checkPlan(t, &Plan{Seed: 1, Nodes: 3, leftBytes: messages * size, plant: func(w *World) {
				c, _ := w.dial(&PlannedClient{Name: "publisher"}, w.runCtx, client.Options{CleanStart: true})
				defer c.Close()
				publish := func(messages, size int) {
					for range messages {
						if err := c.Publish(w.runCtx, &mqtt.Publish{Topic: []byte("$queue/jobs"), Payload: make([]byte, size), QoS: 1}); err != nil {
							t.Error(err)
						}
					}
				}
				const behind, next = 1, 2 // with this seed, n3 leads the queue
				publish(1, 1)
				for _, from := range []int{0, next} {
					w.setLinkFault(&Fault{Kind: slow, From: from, To: behind, By: 80 * time.Millisecond}, true)
				}
				if restarts {
					w.stop(w.nodes[behind])
				}
				publish(messages, size)
				if restarts {
					w.start(w.nodes[behind])
				} else {
					w.sleep(5 * time.Second) // time to detect the lag
				}
				for limit := time.Now().Add(startTime); w.nodes[behind].node.CheckReady() != nil; w.sleep(10 * time.Millisecond) {
					if time.Now().After(limit) {
						t.Error("the node never reports ready")
						return
					}
				}
				began := time.Now()
				w.stop(w.nodes[next])
				if publish(1, 1); time.Since(began) > 4*time.Second {
					t.Errorf("the queue stalled for %v", time.Since(began))
				}
			}})
		})
	}
}
