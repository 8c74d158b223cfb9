package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// checkScript runs a script against an idle cluster, with a limit of five simulated minutes.
func checkScript(t *testing.T, p *Plan, script func(context.Context, *World) error) {
	t.Helper()
	p.plant = func(w *World) {
		ctx, cancel := context.WithTimeout(w.runCtx, 5*time.Minute)
		defer cancel()
		if err := script(ctx, w); err != nil {
			t.Error(err)
		}
	}
	checkPlan(t, p)
}

// findMachine returns the index of the running machine with the given node number.
func (w *World) findMachine(number uint64) int {
	return slices.IndexFunc(w.nodes, func(m *Machine) bool { return m.node != nil && m.node.Replicas().Peers().Node() == number })
}

// publishOnce publishes count QoS 2 messages from a persistent session, on a new connection.
func (w *World) publishOnce(ctx context.Context, by *PlannedClient, topic, payload string, count int) (err error) {
	c, _ := w.dial(by, ctx, client.Options{Version: mqtt.V311})
	if c == nil {
		return fmt.Errorf("%s cannot connect", by.Name)
	}
	defer c.Disconnect(nil)
	for i := 0; i < count && err == nil; i++ {
		err = c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: 2})
	}
	return err
}

// expectMessages receives count messages with the given payload.
func expectMessages(ctx context.Context, c *client.Client, payload string, count int) error {
	for i := range count {
		if m, err := c.Receive(ctx); err != nil || string(m.Payload) != payload {
			return fmt.Errorf("message %d with payload %.20q is missing: %v", i, payload, err)
		}
	}
	return nil
}

// Two replicas of the publisher's shard are lost, and the third has missed its latest messages. The
// lost nodes keep running behind a network partition, and also have the only replicas of a queue.
func TestRepairAfterLosingTwoOfFiveNodes(t *testing.T) {
	if delegate(t) {
		return
	}
	checkScript(t, &Plan{Seed: 1, Nodes: 5}, func(ctx context.Context, w *World) error {
		place := w.nodes[0].node.Replicas().Table().Sessions.Place(sessionstore.ShardOf("publisher")).Replicas()
		lost, stale := []uint64{place[0].Node, place[1].Node}, w.findMachine(place[2].Node)
		cut := &Fault{Kind: cutPair, From: w.findMachine(lost[0]), To: w.findMachine(lost[1])}
		at := slices.IndexFunc([]int{0, 1, 2, 3}, func(i int) bool { return i != stale && i != cut.From && i != cut.To })
		con, publisher := w.nodes[at].node.Replicas(), &PlannedClient{Name: "publisher", Node: at}
		settings := catalog.DefaultSettings()
		settings.Partitions, settings.ReplicationFactor = 5, 1
		err := con.Change(ctx, &catalog.Change{Create: &catalog.CreateQueue{Name: "solo", Settings: settings}})
		c, _ := w.dial(&PlannedClient{Name: "subscriber", Node: at}, ctx, client.Options{CleanStart: true})
		defer c.Close()
		w.sleep(recoveryTime)
		err = errors.Join(err, w.consumeJobs(ctx, at, "$share/late/$queue/solo", 0))
		w.stop(w.nodes[stale])
		w.sleep(recoveryTime)
		if err := errors.Join(err, c.SubscribeTo(ctx, 2, "t"), w.publishOnce(ctx, publisher, "t", "old", 3), expectMessages(ctx, c, "old", 3)); err != nil {
			return err
		}
		if _, err := con.Repair(ctx, lost); !errors.Is(err, replicas.ErrCannotRepair) {
			t.Errorf("repair of running nodes: %v", err)
		}
		w.setLinkFault(cut, true)
		w.start(w.nodes[stale])
		w.sleep(recoveryTime)
		checkCommandsWithoutQuorum(ctx, t, w.nodes[at], lost[0])

		plan, err := con.PlanRepair(ctx, lost)
		if err != nil || !slices.ContainsFunc(plan, func(g replicas.GroupRepair) bool { return g.Loss == replicas.LossAll }) {
			return fmt.Errorf("plan: %v, %v", plan, err)
		}
		if rebuilt, err := con.Repair(ctx, lost); err != nil || len(rebuilt) != len(plan) {
			return fmt.Errorf("planned %v, rebuilt %v: %v", plan, rebuilt, err)
		}
		w.setLinkFault(cut, false)
		w.sleep(settleTime)
		for _, i := range []int{cut.From, cut.To} {
			n := w.nodes[i].node
			if err := n.CheckReady(); !strings.Contains(fmt.Sprint(err), "was removed") || len(n.Replicas().RoundTrips()) > 0 {
				t.Errorf("%s is not fenced: %v", nameOf(i), err)
			}
		}
		w.stop(w.nodes[stale]) // the rebuilt groups tolerate a failure again
		w.sleep(recoveryTime)
		w.checkConnects(w.nodes[at])
		w.start(w.nodes[stale])
		w.sleep(recoveryTime)
		return errors.Join(
			w.publishOnce(ctx, publisher, "t", "new", 3), expectMessages(ctx, c, "new", 3),
			w.publishOnce(ctx, publisher, "$queue/solo", "job", 10), w.consumeJobs(ctx, at, "$share/early/$queue/solo", 10),
			w.consumeJobs(ctx, at, "$share/late/$queue/solo", 10),
		)
	})
}

// consumeJobs subscribes through a node, and acknowledges count messages with the payload "job".
func (w *World) consumeJobs(ctx context.Context, node int, filter string, count int) error {
	c, _ := w.dial(&PlannedClient{Name: "worker", Node: node}, ctx, client.Options{CleanStart: true})
	defer c.Close()
	err := c.SubscribeTo(ctx, 1, filter)
	if err == nil {
		err = expectMessages(ctx, c, "job", count)
	}
	w.sleep(time.Second) // for the acknowledgements to be committed
	return err
}

// checkCommandsWithoutQuorum checks the operator commands while two nodes are lost, given one.
func checkCommandsWithoutQuorum(ctx context.Context, t *testing.T, m *Machine, lost uint64) {
	con := m.node.Replicas()
	if _, err := con.Repair(ctx, []uint64{lost}); !errors.Is(err, replicas.ErrCannotRepair) {
		t.Errorf("repair that omits a lost node: %v", err)
	}
	if moves, err := con.Moves(); !strings.Contains(moves.Blocked, "cluster repair") {
		t.Errorf("moves: %+v, %v", moves, err)
	}
	if err := m.node.Backup(ctx, io.Discard, true); err != nil {
		t.Errorf("partial backup: %v", err)
	}
	if err := con.RemoveNode(ctx, lost, 0); ctx.Err() != nil || !strings.Contains(fmt.Sprint(err), "is down") {
		t.Errorf("removal: %v", err)
	}
}

// Two of five nodes are down, so some partitions have no quorum.
func TestConsumersJoinQueueWithLeaderlessPartitions(t *testing.T) {
	if delegate(t) {
		return
	}
	checkScript(t, &Plan{Seed: 1, Nodes: 5}, func(ctx context.Context, w *World) error {
		settings := catalog.DefaultSettings()
		settings.Partitions, settings.ReplicationFactor = 20, 3
		err := w.nodes[2].node.Replicas().Change(ctx, &catalog.Change{Create: &catalog.CreateQueue{Name: "jobs", Settings: settings}})
		w.sleep(recoveryTime)
		consume := func(node int, group string, count int) error {
			return w.consumeJobs(ctx, node, "$share/"+group+"/$queue/jobs", count)
		}
		err = errors.Join(err, consume(2, "on2", 0), consume(2, "on3", 0), consume(2, "on4", 0))
		err = errors.Join(err, w.publishOnce(ctx, &PlannedClient{Name: "publisher", Node: 2}, "$queue/jobs", "job", 40))
		w.setLinkFault(&Fault{Kind: cutNode, From: 0}, true)
		w.stop(w.nodes[1])
		w.sleep(recoveryTime)
		for node := 2; node < 5; node++ {
			err = errors.Join(err, consume(node, fmt.Sprint("on", node), 1))
			if consume(node, "new", 0) == nil {
				t.Errorf("%s has created a consumer group in only some partitions", nameOf(node))
			}
		}
		w.setLinkFault(&Fault{Kind: cutNode, From: 0}, false)
		w.start(w.nodes[1])
		return err
	})
}
