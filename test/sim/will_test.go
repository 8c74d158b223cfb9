package sim

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// A node fails, and its clients reconnect to a node that is so far away that the others learn of
// them late. Some reconnect just before the successor publishes their wills. A retained will must
// not replace the status that its client has published since.
func TestLateWillDoesNotReplaceNewerStatus(t *testing.T) {
	if delegate(t) {
		return
	}
	const failed, far, devices, failsAt = 1, 2, 40, 15 * time.Second
	p := &Plan{Seed: 1, Nodes: 5, Length: 30 * time.Second, Faults: []Fault{{Kind: kill, At: failsAt, For: 20 * time.Second, From: failed}}}
	for _, other := range []int{0, 3, 4} { // raise the latency gradually, so that the links stay up
		p.Faults = append(p.Faults, every(200*time.Millisecond, 30, Fault{Kind: slow, For: 30 * time.Second, By: 50 * time.Millisecond, From: far, To: other})...)
	}
	p.script = func(w *World) {
		var running sync.WaitGroup
		for i := range devices {
			running.Go(func() {
				name := fmt.Sprint("device", i)
				announce(w.runCtx, t, w, name, failed)
				time.Sleep(time.Until(w.epoch.Add(failsAt + time.Duration(i)*150*time.Millisecond)))
				announce(w.runCtx, t, w, name, far)
			})
		}
		running.Wait()
	}
	p.plant = func(w *World) {
		for node, retained := range w.retained {
			for i := range devices {
				if status := retained[fmt.Sprint("is/device", i)]; status != "online" {
					t.Errorf("device%d is connected, but %s retains %q", i, nameOf(node), status)
				}
			}
		}
	}
	checkPlan(t, p)
}

// announce connects a device with a retained will to a node, and publishes its retained status. The
// connection stays open until the run ends.
func announce(ctx context.Context, t *testing.T, w *World, name string, node int) {
	topic := []byte("is/" + name)
	c, _ := w.dial(&PlannedClient{Name: name, Node: node}, ctx, client.Options{
		CleanStart: true, Will: &mqtt.Will{Topic: topic, QoS: 1, Retain: true, Payload: []byte("offline")},
	})
	if c == nil {
		t.Errorf("%s cannot connect", name)
		return
	}
	context.AfterFunc(ctx, func() { _ = c.Close() })
	if err := c.Publish(ctx, &mqtt.Publish{Topic: topic, QoS: 1, Retain: true, Payload: []byte("online")}); err != nil {
		t.Errorf("%s: %v", name, err)
	}
}

// Wills and events reach a queue whose partition leaders fail. Devices on the other nodes
// disconnect throughout the failover.
func TestWillsAndEventsReachQueue(t *testing.T) {
	if delegate(t) {
		return
	}
	const devices, failsAt = 60, 15 * time.Second
	for _, kind := range []faultKind{kill, cutNode} {
		const failed = 1
		p := &Plan{Seed: 1, Nodes: 3, Length: 40 * time.Second, Faults: []Fault{{Kind: kind, At: failsAt, For: 20 * time.Second, From: failed}},
			Settings: []string{"queues.declared.presence.capture=is/#,$events/clients/+/disconnected", "queues.declared.presence.partitions=6"}}
		missing := map[string]bool{}
		p.script = func(w *World) {
			var running sync.WaitGroup
			for i := range devices {
				name, node := fmt.Sprint("device", i), i%3
				if missing["is/"+name] = true; node != failed {
					missing["$events/clients/"+name+"/disconnected"] = true
				}
				running.Go(func() {
					will := &mqtt.Will{Topic: []byte("is/" + name), QoS: byte(1 + i%2), Payload: []byte("offline")}
					c, _ := w.dial(&PlannedClient{Name: name, Node: node}, w.runCtx, client.Options{CleanStart: true, Will: will})
					time.Sleep(time.Until(w.epoch.Add(failsAt + time.Duration(i-3)*5*time.Millisecond)))
					_ = c.Close()
				})
			}
			running.Wait()
			c, _ := w.dial(&PlannedClient{Name: "backend"}, w.runCtx, client.Options{CleanStart: true})
			defer c.Close()
			time.Sleep(willTimeout)
			_, err := c.Subscribe(w.runCtx, &mqtt.Subscribe{Subscriptions: []mqtt.Subscription{{Filter: []byte("$queue/presence/#"), QoS: 1}}})
			for err == nil && len(missing) > 0 {
				var m *mqtt.Publish
				if m, err = c.Receive(w.runCtx); err == nil {
					delete(missing, strings.TrimPrefix(string(m.Topic), "$queue/presence/"))
				}
			}
		}
		if checkPlan(t, p); len(missing) > 0 {
			t.Errorf("%v: the queue lacks %v", kind, slices.Sorted(maps.Keys(missing)))
		}
	}
}

// watchWills subscribes a persistent session to all wills. It counts them by topic and payload.
func watchWills(t *testing.T, w *World, node int, counts map[string]int) {
	p := &PlannedClient{Name: fmt.Sprint("watcher", node), Node: node, Persistent: true}
	c, _ := w.dial(p, w.runCtx, p.session(client.Options{}))
	if err := c.SubscribeTo(w.runCtx, 2, "is/#"); err != nil {
		t.Error(err)
	}
	go func() { // exits when the run ends
		defer c.Close()
		for {
			m, err := c.Receive(w.runCtx)
			if err != nil {
				return
			}
			counts[fmt.Sprint(string(m.Topic), " ", string(m.Payload))]++
		}
	}()
}

// Devices drop their connections while the owner of their sessions fails, and return at once. The
// broker did not cause these disconnects, so the grace period does not apply.
func TestWillOfClientThatLeavesDuringFailover(t *testing.T) {
	if delegate(t) {
		return
	}
	const devices, failsAt = 60, 15 * time.Second
	p := &Plan{Seed: 1, Nodes: 3, Length: 30 * time.Second, Faults: []Fault{{Kind: cutNode, At: failsAt, For: 10 * time.Second, From: 1}}}
	counts := map[string]int{}
	p.script = func(w *World) {
		watchWills(t, w, 0, counts)
		var running sync.WaitGroup
		for i := range devices {
			running.Go(func() {
				device := &PlannedClient{Name: fmt.Sprint("device", i), Node: i % 2 * 2, Persistent: true}
				will := &mqtt.Will{Topic: []byte("is/" + device.Name), QoS: 2, Payload: []byte("offline")}
				c, _ := w.dial(device, w.runCtx, device.session(client.Options{Will: will}))
				time.Sleep(time.Until(w.epoch.Add(failsAt + time.Duration(i-3)*time.Millisecond)))
				_ = c.Close()
				time.Sleep(20 * time.Millisecond)
				c, _ = w.dial(device, w.runCtx, device.session(client.Options{}))
				_ = c.Disconnect(nil)
			})
		}
		running.Wait()
	}
	checkPlan(t, p)
	for i := range devices {
		if n := counts[fmt.Sprint("is/device", i, " offline")]; n != 1 {
			t.Errorf("the will of device%d arrived %d times", i, n)
		}
	}
}

// A node fails while it publishes wills that have the same topic and payload. Each of them arrives
// once, and none becomes a retained message.
func TestIdenticalWillsArriveOnceThroughFailure(t *testing.T) {
	if delegate(t) {
		return
	}
	const devices, failed, failsAt = 60, 1, 15 * time.Second
	p := &Plan{Seed: 1, Nodes: 3, Length: 30 * time.Second, Faults: []Fault{{Kind: kill, At: failsAt, For: 10 * time.Second, From: failed}}}
	counts := [2]map[string]int{{}, {}}
	p.script = func(w *World) {
		watchWills(t, w, 0, counts[0])
		watchWills(t, w, 2, counts[1])
		var running sync.WaitGroup
		for i := range devices {
			running.Go(func() {
				will := &mqtt.Will{Topic: []byte("is/any"), QoS: 2, Payload: []byte("offline")}
				c, _ := w.dial(&PlannedClient{Name: fmt.Sprint("device", i), Node: failed}, w.runCtx, client.Options{CleanStart: true, Will: will})
				time.Sleep(time.Until(w.epoch.Add(failsAt + time.Duration(i-devices/2)*200*time.Microsecond)))
				_ = c.Close()
			})
		}
		running.Wait()
	}
	p.plant = func(w *World) {
		for node, retained := range w.retained {
			if len(retained) > 0 {
				t.Errorf("%s retains %v", nameOf(node), retained)
			}
		}
	}
	checkPlan(t, p)
	for _, got := range counts {
		if n := got["is/any offline"]; n != devices {
			t.Errorf("%d wills arrived, want %d", n, devices)
		}
	}
}

// Devices take over their own connections. A queue stores each will before the device's next
// status.
func TestWillPrecedesNextStatusInQueue(t *testing.T) {
	if delegate(t) {
		return
	}
	const devices, returnsAt = 20, 12 * time.Second
	p := &Plan{Seed: 1, Nodes: 3, Length: 20 * time.Second, Settings: []string{"queues.declared.presence.capture=is/#", "queues.declared.presence.partitions=1"}}
	for node := range p.Nodes {
		p.Faults = append(p.Faults, Fault{Kind: slowDisk, At: returnsAt - time.Second, For: 3 * time.Second, By: 50 * time.Millisecond, From: node})
	}
	last := map[string]string{}
	p.script = func(w *World) {
		var running sync.WaitGroup
		for i := range devices {
			running.Go(func() {
				announce(w.runCtx, t, w, fmt.Sprint("device", i), 0)
				time.Sleep(time.Until(w.epoch.Add(returnsAt + time.Duration(i)*time.Millisecond)))
				announce(w.runCtx, t, w, fmt.Sprint("device", i), 0)
			})
		}
		running.Wait()
		c, _ := w.dial(&PlannedClient{Name: "backend"}, w.runCtx, client.Options{CleanStart: true})
		defer c.Close()
		err := c.SubscribeTo(w.runCtx, 1, "$queue/presence/#")
		for n := 0; err == nil && n < 3*devices; n++ {
			var m *mqtt.Publish
			if m, err = c.Receive(w.runCtx); err == nil {
				last[string(m.Topic)] = string(m.Payload)
			}
		}
	}
	checkPlan(t, p)
	for i := range devices {
		if status := last[fmt.Sprint("$queue/presence/is/device", i)]; status != "online" {
			t.Errorf("the last status of device%d is %q", i, status)
		}
	}
}

// A client disconnects while the disk is low, and the node stops before there is space again.
func TestEventSurvivesStopOnLowDisk(t *testing.T) {
	if delegate(t) {
		return
	}
	const s = time.Second
	checkPlan(t, &Plan{
		Seed: 1, Nodes: 1,
		Queues: []PlannedQueue{{Name: presenceQueue, Capture: []string{"is/#", "$events/clients/friend/disconnected"}}},
		Clients: []PlannedClient{
			{Name: "friend", Role: presenceClient, QoS: 1, Topic: "is/friend", Persistent: true, OnlineFor: 7 * s, OfflineFor: 15 * s},
			{Name: "consumer", Role: consumer, QoS: 1, Topic: "$queue/" + presenceQueue},
		},
		Faults: []Fault{{Kind: lowDisk, At: 2 * s, For: 14 * s}, {Kind: restart, At: 13 * s, For: s}},
	})
}

// A node fails, and its devices return under new client IDs. The next owner of their old sessions
// fails before it has loaded them. The wills must still rank before the new statuses.
func TestWillRanksAtTheLossOfItsSocket(t *testing.T) {
	if delegate(t) {
		return
	}
	const devices, s = 100, time.Second
	p := &Plan{Seed: 1, Nodes: 3, SmallTurns: true, Length: 30 * s, Faults: []Fault{{Kind: kill, At: 10 * s, For: s / 10}, {Kind: kill, At: 11*s + s*6/10, For: 10 * s, From: 1}}}
	p.script = func(w *World) {
		var running sync.WaitGroup
		for i := range devices {
			running.Go(func() {
				topic := []byte(fmt.Sprint("is/device", i))
				for attempt, node := range []int{0, 2} {
					device := &PlannedClient{Name: fmt.Sprint("device", i, "-", attempt), Node: node, Persistent: true}
					will := []*mqtt.Will{{Topic: topic, QoS: 1, Retain: true, Payload: []byte("offline")}, nil}[attempt]
					c, _ := w.dial(device, w.runCtx, device.session(client.Options{Will: will}))
					context.AfterFunc(w.runCtx, func() { _ = c.Close() })
					if err := c.Publish(w.runCtx, &mqtt.Publish{Topic: topic, QoS: 1, Retain: true, Payload: []byte("online")}); err != nil {
						t.Errorf("%s: %v", device.Name, err)
					}
					time.Sleep(time.Until(w.epoch.Add(10*s + s/10)))
				}
			})
		}
		running.Wait()
	}
	p.plant = func(w *World) {
		for topic, status := range w.retained[2] {
			if status != "online" {
				t.Errorf("the device is connected, but %s retains %q", topic, status)
			}
		}
	}
	checkPlan(t, p)
}

// planOutage returns a plan for a single node with a device that returns after the given time, and
// a persistent session that watches it.
func planOutage(device PlannedClient, faults ...Fault) *Plan {
	device.Name, device.Role, device.Topic, device.QoS = "device", presenceClient, "is/device", 2
	watcher := PlannedClient{Name: "watcher", Role: subscriber, Topic: "is/#", QoS: 2, Persistent: true}
	return &Plan{Seed: 1, Nodes: 1, Standalone: true, Length: 25 * time.Second, Clients: []PlannedClient{device, watcher}, Faults: faults}
}

// A second crash restarts the grace period, so a client that returns soon after it has no will
// published. The checker must still notice a missing will if the client returns later.
func TestGracePeriodRestartsAfterSecondCrash(t *testing.T) {
	if delegate(t) {
		return
	}
	crashes := []Fault{{Kind: kill, At: 3 * time.Second, For: 4 * time.Second}, {Kind: kill, At: 11500 * time.Millisecond, For: time.Second}}
	checkPlan(t, planOutage(PlannedClient{Persistent: true, OfflineFor: 11 * time.Second}, crashes...))
	p := planOutage(PlannedClient{Persistent: true, OfflineFor: 15 * time.Second}, crashes...)
	p.plant = func(w *World) {
		for _, v := range w.connections {
			v.status = nil
		}
	}
	if s := run(t, p); !s.Violates(ruleWill) {
		t.Errorf("a missing will is not found: %v", s)
	}
}

// A single node publishes the retained will of a clean session once after a crash or a restart,
// unless the client returns within the grace period.
func TestSingleNodeKeepsWillOfCleanSession(t *testing.T) {
	if delegate(t) {
		return
	}
	for _, kind := range []faultKind{kill, restart} {
		for _, offline := range []time.Duration{willTimeout, 20 * time.Second} {
			checkPlan(t, planOutage(PlannedClient{OfflineFor: offline}, Fault{Kind: kind, At: time.Second, For: 4 * time.Second}))
		}
	}
}

// After a crash, only the devices that were still connected become offline, and no stored will
// remains for a second crash.
func TestCrashPublishesOnlyPendingWills(t *testing.T) {
	if delegate(t) {
		return
	}
	p := &Plan{Seed: 1, Nodes: 1, Standalone: true, Length: 30 * time.Second, Faults: []Fault{
		{Kind: lowDisk, At: 2 * time.Second, For: 4 * time.Second},
		{Kind: kill, At: 10 * time.Second, For: time.Second},
		{Kind: kill, At: 20 * time.Second, For: time.Second},
	}}
	want := map[string]string{
		"is/connected": "offline", "is/low-disk": "offline", "is/disconnected": "online", "is/dropped": "replaced", "is/taken-over": "online",
		"is/reset": "replaced",
	}
	p.script = func(w *World) {
		sleepUntil := func(at time.Duration) { time.Sleep(time.Until(w.epoch.Add(at))) }
		connect := func(name string, hasWill bool) *client.Client {
			o := client.Options{CleanStart: true}
			if hasWill {
				o.Will = &mqtt.Will{Topic: []byte("is/" + name), QoS: 1, Retain: true, Payload: []byte("offline")}
			}
			c, _ := w.dial(&PlannedClient{Name: name}, w.runCtx, o)
			context.AfterFunc(w.runCtx, func() { _ = c.Close() })
			return c
		}
		retain := func(name, status string) {
			m := &mqtt.Publish{Topic: []byte("is/" + name), QoS: 1, Retain: true, Payload: []byte(status)}
			if err := connect("backend", false).Publish(w.runCtx, m); err != nil {
				t.Error(err)
			}
		}
		devices := map[string]*client.Client{}
		for _, name := range []string{"connected", "disconnected", "dropped", "taken-over", "reset"} {
			devices[name] = connect(name, true)
		}
		sleepUntil(5 * time.Second)
		connect("low-disk", true)
		sleepUntil(9 * time.Second)
		devices["disconnected"].Disconnect(nil)
		_ = devices["dropped"].Close()
		connect("taken-over", false)
		time.Sleep(willStoreTime)
		for _, name := range []string{"connected", "low-disk", "disconnected", "taken-over"} {
			retain(name, "online")
		}
		retain("dropped", "replaced")
		sleepUntil(19 * time.Second)
		retain("reset", "replaced")
	}
	p.plant = func(w *World) {
		if !maps.Equal(w.retained[0], want) {
			t.Errorf("the node retains %v, want %v", w.retained[0], want)
		}
	}
	checkPlan(t, p)
}
