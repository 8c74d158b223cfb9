package sim

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Low nodes restart, and free their space when the backlog is consumed.
func TestBacklogIsConsumedOnLowDisks(t *testing.T) {
	for _, low := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(low, " of 3"), func(t *testing.T) {
			if delegate(t) {
				return
			}
			checkScript(t, &Plan{Seed: 1, Nodes: 3}, func(ctx context.Context, w *World) error {
				const messages = 130
				payload, user := strings.Repeat("x", 200<<10), &PlannedClient{Name: "user", Node: 2}
				c, _ := w.dial(user, ctx, client.Options{CleanStart: true})
				defer c.Close()
				publish := func() error {
					return c.Publish(ctx, &mqtt.Publish{Topic: []byte("$queue/jobs"), Payload: []byte(payload), QoS: 1})
				}
				for range messages {
					if err := publish(); err != nil {
						return err
					}
				}
				for _, m := range w.nodes[:low] {
					m.limitSpace(lowDisk, 1)
				}
				w.sleep(recoveryTime)
				w.stop(w.nodes[0])
				w.start(w.nodes[0])
				w.sleep(recoveryTime)
				if err := publish(); (err == nil) != (low == 1) {
					t.Errorf("publish: %v", err)
				}
				before, _ := w.nodes[0].logs.Space("/data")
				if err := errors.Join(c.SubscribeTo(ctx, 1, "$share/workers/$queue/jobs"), expectMessages(ctx, c, payload, messages)); err != nil {
					return err
				}
				w.sleep(settleTime)
				if after, _ := w.nodes[0].logs.Space("/data"); after.Free-before.Free < 8<<20 {
					t.Errorf("free space went from %d to %d bytes", before.Free, after.Free)
				}
				return w.nodes[2].node.Replicas().Change(ctx, &catalog.Change{Delete: &catalog.DeleteQueue{Name: "jobs"}})
			})
		})
	}
}

// A slow node gives up even its idle partitions, and a drained node does not keep them.
func TestSlowAndDrainedNodesGiveUpLeaderships(t *testing.T) {
	if delegate(t) {
		return
	}
	checkScript(t, &Plan{Seed: 1, Nodes: 3}, func(ctx context.Context, w *World) error {
		con, slow, drained := w.nodes[0].node.Replicas(), w.nodes[1], w.nodes[2]
		countLeads := func(m *Machine) int { return con.NodeLoads()[m.node.Replicas().Peers().Node()].Leads }
		settings := catalog.DefaultSettings()
		settings.Partitions = 12
		err := con.Change(ctx, &catalog.Change{Create: &catalog.CreateQueue{Name: "idle", Settings: settings}})
		c, _ := w.dial(&PlannedClient{Name: "writer"}, ctx, client.Options{CleanStart: true})
		defer c.Close()
		w.sleep(recoveryTime)
		slow.setDiskDelay(600 * time.Millisecond)
		for end := time.Now().Add(settleTime); err == nil && time.Now().Before(end); w.sleep(100 * time.Millisecond) {
			err = c.Publish(ctx, &mqtt.Publish{Topic: []byte("status"), Payload: []byte("x"), QoS: 1, Retain: true})
		}
		slow.setDiskDelay(0)
		err = errors.Join(err, con.Drain(ctx, drained.node.Replicas().Peers().Node()))
		if w.sleep(recoveryTime); countLeads(slow)+countLeads(drained) > 0 {
			t.Errorf("the slow node leads %d partitions, and the drained node %d", countLeads(slow), countLeads(drained))
		}
		if w.sleep(2 * settleTime); countLeads(slow) == 0 {
			t.Error("the recovered node leads no partition")
		}
		return err
	})
}
