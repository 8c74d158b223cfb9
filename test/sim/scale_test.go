package sim

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// dialDevice connects a client with a persistent session.
func (w *World) dialDevice(number, node int) *client.Client {
	c, _ := w.dial(&PlannedClient{Name: fmt.Sprint("device-", number), Node: node}, w.runCtx, client.Options{Version: mqtt.V311})
	return c
}

// publishWithin publishes a QoS 1 message, and returns an error if it is not acknowledged in time.
func (w *World) publishWithin(limit time.Duration, c *client.Client, topic string, retain bool) error {
	ctx, cancel := context.WithTimeout(w.runCtx, limit)
	defer cancel()
	return c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), Payload: []byte("x"), QoS: 1, Retain: retain})
}

// TestCostPerOperation limits the frames, log records and syncs of all nodes per operation. The
// operations are 2 ms apart, so they hardly share any of them.
func TestCostPerOperation(t *testing.T) {
	if delegate(t) {
		return
	}
	for nodes, limits := range map[int]map[string]cost{
		3: {"connect": {10, 3.5, 3.5}, "subscribe": {11, 3.5, 3.5}, "command": {9, 3.5, 3.5}, "status": {10, 3.5, 3.5}},
		5: {"connect": {13, 3.5, 3.5}, "subscribe": {15, 3.5, 3.5}, "command": {9, 3.5, 3.5}, "status": {17, 5.5, 5.5}},
	} {
		checkPlan(t, &Plan{Seed: 1, Nodes: nodes, plant: func(w *World) {
			var devices [400]*client.Client
			measure := func(name string, operation func(i int) error) {
				before := w.readCost()
				var all sync.WaitGroup
				for i := range devices {
					all.Go(func() {
						if err := operation(i); err != nil {
							t.Error(err)
						}
					})
					w.sleep(2 * time.Millisecond)
				}
				all.Wait()
				after := w.readCost()
				for i, unit := range []string{"frames", "log records", "syncs"} {
					report, got := t.Logf, (after[i]-before[i])/float64(len(devices))
					if got > limits[name][i] {
						report = t.Errorf
					}
					report("%d nodes: %.1f %s per %s, limit %v", nodes, got, unit, name, limits[name][i])
				}
			}
			measure("connect", func(i int) error { devices[i] = w.dialDevice(i, i); return nil })
			measure("subscribe", func(i int) error { return devices[i].SubscribeTo(w.runCtx, 1, fmt.Sprint("cmd/", i)) })
			measure("command", func(i int) error { return w.publishWithin(time.Second, devices[0], fmt.Sprint("cmd/", i), false) })
			measure("status", func(i int) error { return w.publishWithin(time.Second, devices[i], fmt.Sprint("status/", i), true) })
			for _, c := range devices {
				c.Close()
			}
		}})
	}
}

// A slow node delays only the sessions that it owns, and those that it must close first.
func TestConnectWaitsOnlyForInvolvedNodes(t *testing.T) {
	if delegate(t) {
		return
	}
	const devices, slowNode, delay = 20, 4, 50 * time.Millisecond
	checkPlan(t, &Plan{Seed: 1, Nodes: 5, plant: func(w *World) {
		dialClean := func(number int) *client.Client {
			c, _ := w.dial(&PlannedClient{Name: fmt.Sprint("device-", number), Node: slowNode}, w.runCtx, client.Options{CleanStart: true})
			return c
		}
		// The second node restarts, so it learns of half of the clean sessions from a new link.
		for i := range devices {
			if i == devices/2 {
				w.stop(w.nodes[1])
				w.start(w.nodes[1])
				w.sleep(20 * time.Second)
			}
			defer dialClean(i).Close()
		}
		for from := range slowNode {
			w.setLinkFault(&Fault{Kind: slow, From: from, To: slowNode, By: delay}, true)
		}
		countDelayed := func(first int) (delayed int) {
			for i := range devices {
				began := time.Now()
				if w.dialDevice(first+i, 0).Close(); time.Since(began) >= delay {
					delayed++
				}
			}
			return delayed
		}
		if n := countDelayed(0); n != devices {
			t.Errorf("only %d of %d takeovers waited for the node of the earlier connection", n, devices)
		}
		if n := countDelayed(devices); n > devices/2 {
			t.Errorf("%d of %d new clients waited for the slow node", n, devices)
		}
	}})
}

// With three replicas and two of five nodes down, some shards have no quorum. They block only the
// messages for their own sessions, even on a node that has restarted since.
func TestShardWithoutQuorumBlocksOnlyItsMessages(t *testing.T) {
	if delegate(t) {
		return
	}
	const devices = 30
	checkPlan(t, &Plan{Seed: 1, Nodes: 5, plant: func(w *World) {
		for i := range devices {
			c := w.dialDevice(i, 0)
			if err := c.SubscribeTo(w.runCtx, 1, fmt.Sprintf([]string{"cmd/%d", "+/%d/#", "$share/g/cmd/%d"}[i%3], i)); err != nil {
				t.Error(err)
			}
			c.Disconnect(nil)
		}
		w.forEachNode(func(m *Machine) { m.busy <- struct{}{} }) // prevents automatic restarts
		w.nodes[3].Kill()
		w.nodes[4].Kill()
		w.sleep(recoveryTime)
		// The last topic has no subscriber.
		publishAll := func() (acked [devices + 1]bool) {
			var all sync.WaitGroup
			for i := range acked {
				all.Go(func() {
					c, _ := w.dial(&PlannedClient{}, w.runCtx, client.Options{CleanStart: true})
					defer c.Close()
					acked[i] = w.publishWithin(4*time.Second, c, fmt.Sprint("cmd/", i), false) == nil
				})
			}
			all.Wait()
			return acked
		}
		before, blocked := publishAll(), map[int]bool{}
		for i, acked := range before {
			if !acked {
				blocked[i%3] = true
			}
		}
		if !before[devices] || len(blocked) != 3 {
			t.Errorf("want the last message acknowledged and each kind of filter blocked once, got %v", before)
		}
		w.stop(w.nodes[0])
		w.start(w.nodes[0])
		if after := publishAll(); after != before {
			t.Errorf("acknowledged before and after the restart:\n%v\n%v", before, after)
		}
	}})
}
