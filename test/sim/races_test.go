package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

func TestSubscriberGetsRacingRetainedMessage(t *testing.T) {
	if delegate(t) {
		return
	}
	p := &Plan{Seed: 1, Nodes: 3, Length: time.Second}
	for i := range 6 {
		p.Clients = append(p.Clients, PlannedClient{Name: fmt.Sprint("racer", i), Role: racer, Node: i, QoS: byte(1 + i%2), Topic: "race/", Persistent: i > 0, Interval: 500 * time.Millisecond})
	}
	checkPlan(t, p)
}

// outages returns a plan for each way in which the broker delays wills. The fault starts at 3 s.
func outages() map[string]*Plan {
	plan := func(nodes int, kind faultKind) *Plan {
		return &Plan{Seed: 1, Nodes: nodes, Standalone: nodes == 1, Length: 8 * time.Second, Faults: []Fault{{Kind: kind, At: 3 * time.Second, For: time.Second}}}
	}
	return map[string]*Plan{
		"a single node restarts":    plan(1, restart),
		"a single node loses power": plan(1, killAll),
		"a node restarts":           plan(3, restart),
		"a node loses power":        plan(3, kill),
		"all nodes lose power":      plan(3, killAll),
	}
}

func TestClientThatReturnsUnderNewIDStaysOnline(t *testing.T) {
	for name, p := range outages() {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			p.Clients = []PlannedClient{{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Persistent: true}}
			for i := range 12 {
				name := fmt.Sprint("device", i)
				p.Clients = append(p.Clients, PlannedClient{Name: name, Role: presenceClient, QoS: 1, Topic: "is/" + name, NewIDs: true, Persistent: i%2 == 0, OfflineFor: time.Duration(i/2) * time.Second})
			}
			checkPlan(t, p)
		})
	}
}

func (w *World) sleepUntil(at time.Duration) { time.Sleep(time.Until(w.epoch.Add(at))) }

// join connects a client until the run ends. will may be nil.
func (w *World) join(p PlannedClient, will *mqtt.Will) *client.Client {
	c, _ := w.dial(&p, w.runCtx, p.session(client.Options{Will: will}))
	context.AfterFunc(w.runCtx, func() { _ = c.Close() })
	return c
}

func retainedWill(topic, payload string) *mqtt.Will {
	return &mqtt.Will{Topic: []byte(topic), QoS: 1, Retain: true, Payload: []byte(payload)}
}

func (w *World) retain(t *testing.T, c *client.Client, topic, payload string) {
	if err := c.Publish(w.runCtx, &mqtt.Publish{Topic: []byte(topic), QoS: 1, Retain: true, Payload: []byte(payload)}); err != nil {
		t.Errorf("%s: %v", topic, err)
	}
}

// collect subscribes to filter unless it is "", and returns the payloads that arrive in the next
// two seconds, by the last level of their topic.
func (w *World) collect(t *testing.T, c *client.Client, filter string) map[string][]string {
	ctx, cancel := context.WithTimeout(w.runCtx, 2*time.Second)
	defer cancel()
	if filter != "" {
		if err := c.SubscribeTo(ctx, 1, filter); err != nil {
			t.Error(err)
		}
	}
	got := map[string][]string{}
	for {
		m, err := c.Receive(ctx)
		if err != nil {
			return got
		}
		name := string(m.Topic)
		name = name[strings.LastIndex(name, "/")+1:]
		got[name] = append(got[name], string(m.Payload))
	}
}

// The devices never return. Every will is delivered, and replaces exactly the messages from before
// the disconnect.
func TestLateWillRanksByItsDisconnect(t *testing.T) {
	plans := outages()
	plans["a single node restarts twice"] = &Plan{Seed: 1, Nodes: 1, Standalone: true, Length: 8 * time.Second,
		Faults: []Fault{{Kind: restart, At: 3 * time.Second}, {Kind: killAll, At: 6 * time.Second}}}
	for name, p := range plans {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			p.Settings = []string{"queues.declared.status.capture=is/#", "queues.declared.status.partitions=1"}
			var queued map[string][]string
			p.script = func(w *World) {
				for i, topic := range []string{"before", "after", "cleared", "shared", "shared"} {
					w.join(PlannedClient{Name: fmt.Sprint("device", i), Persistent: true}, retainedWill("is/"+topic, fmt.Sprint("will", i)))
				}
				w.retain(t, w.join(PlannedClient{Name: "backend"}, nil), "is/before", "old")
				w.sleepUntil(5 * time.Second)
				backend := w.join(PlannedClient{Name: "backend"}, nil)
				w.retain(t, backend, "is/after", "new")
				w.retain(t, backend, "is/cleared", "")
				w.sleepUntil(20 * time.Second)
				queued = w.collect(t, w.join(PlannedClient{Name: "consumer"}, nil), "$queue/status/#")
			}
			p.plant = func(w *World) {
				for node, got := range w.retained {
					if got["is/before"] != "will0" || got["is/after"] != "new" || got["is/cleared"] != "" || got["is/shared"] == "" {
						t.Errorf("%s retains %v", nameOf(node), got)
					}
				}
			}
			checkPlan(t, p)
			slices.Sort(queued["shared"])
			const want = `map["after":["new" "will1" "new"] "before":["old" "will0"] "cleared":["" "will2" ""] "shared":["will3" "will4"]]`
			if got := fmt.Sprintf("%q", queued); got != want {
				t.Errorf("the queue has %s", got)
			}
		})
	}
}

// Devices move from node to node while one link, and so one path to the queue's leader, is slow.
func TestWillPrecedesNextConnectionInQueue(t *testing.T) {
	if delegate(t) {
		return
	}
	const devices, rounds = 12, 4
	const begins = 10 * time.Second // a takeover right after the first shard moves spares the will
	p := &Plan{Seed: 1, Nodes: 3, Length: 20 * time.Second, Settings: []string{"queues.declared.status.capture=is/#", "queues.declared.status.partitions=1"}}
	for node := range p.Nodes {
		p.Faults = append(p.Faults, Fault{Kind: slow, At: begins + time.Duration(2+3*node)*time.Second, For: 3 * time.Second, By: 40 * time.Millisecond, From: node, To: (node + 1) % 3})
	}
	var queued map[string][]string
	p.script = func(w *World) {
		var running sync.WaitGroup
		for i := range devices {
			running.Go(func() {
				name := fmt.Sprint("device", i)
				for round := range rounds {
					w.sleepUntil(begins + time.Duration(3*round)*time.Second + time.Duration(i)*3*time.Millisecond)
					c := w.join(PlannedClient{Name: name, Node: i + round, Persistent: i%4 > 0}, retainedWill("is/"+name, fmt.Sprint(2*round+1)))
					w.retain(t, c, "is/"+name, fmt.Sprint(2*round))
				}
			})
		}
		running.Wait()
		queued = w.collect(t, w.join(PlannedClient{Name: "consumer"}, nil), "$queue/status/#")
	}
	checkPlan(t, p)
	for i := range devices {
		if got := strings.Join(queued[fmt.Sprint("device", i)], ""); got != "0123456" {
			t.Errorf("the queue has the messages of device%d in the order %s", i, got)
		}
	}
}

func TestOnlySparkplugStateHasNoGracePeriod(t *testing.T) {
	for _, name := range []string{"a single node restarts", "a node restarts"} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			p := outages()[name]
			var retained map[string][]string
			p.script = func(w *World) {
				for _, topic := range []string{"spBv1.0/STATE/host3", "STATE/host2", "STATE/of/vehicle"} {
					w.retain(t, w.join(PlannedClient{Name: topic}, retainedWill(topic, "offline")), topic, "online")
				}
				w.sleepUntil(4 * time.Second)
				retained = w.collect(t, w.join(PlannedClient{Name: "edge"}, nil), "#")
			}
			checkPlan(t, p)
			if got := fmt.Sprint(retained); got != "map[host2:[offline] host3:[offline] vehicle:[online]]" {
				t.Errorf("an edge node receives %s", got)
			}
		})
	}
}

// expectLastOffline checks that some devices have a status, and that none ends as online.
func expectLastOffline(t *testing.T, receiver string, statuses map[string][]string) {
	t.Helper()
	devices := 0
	for name, list := range statuses {
		if !strings.HasPrefix(name, "device") {
			continue
		}
		devices++
		if presence.Summarize([]byte(list[len(list)-1])).Online {
			t.Errorf("%s ends with %s", receiver, list[len(list)-1])
		}
	}
	if devices == 0 {
		t.Errorf("%s has no status", receiver)
	}
}

// Devices connect and leave at the moment of a power loss. The consumers return much later.
func TestStoredStatusesEndOfflineAfterCrash(t *testing.T) {
	for _, setting := range []string{"presence.expiry=1h", "presence.expiry=2s", "sessions.durable=false", "limits.max_retained_messages=3", "storage.sync_interval=1s"} {
		for _, nodes := range []int{1, 3} {
			// Only a single node accepts it.
			if nodes > 1 && (strings.HasPrefix(setting, "storage") || setting == "sessions.durable=false") {
				continue
			}
			t.Run(fmt.Sprint(setting, ",", nodes), func(t *testing.T) {
				if delegate(t) {
					return
				}
				checkStatusesAfterCrash(t, nodes, setting)
			})
		}
	}
}

func checkStatusesAfterCrash(t *testing.T, nodes int, setting string) {
	const devices, failsAt = 100, 4 * time.Second
	p := &Plan{Seed: 1, Nodes: nodes, Standalone: nodes == 1, Length: 10 * time.Second,
		Settings: []string{setting, "presence.enabled=true", "queues.declared.status.capture=$presence/+", "queues.declared.status.partitions=1"},
		Faults:   []Fault{{Kind: slowDisk, At: failsAt - time.Second, For: time.Second, By: 200 * time.Millisecond}, {Kind: killAll, At: failsAt, For: 3 * time.Second}}}
	p.script = func(w *World) {
		backend := PlannedClient{Name: "backend", Persistent: true}
		c := w.join(backend, nil)
		w.join(PlannedClient{Name: "device"}, nil)
		if err := c.SubscribeTo(w.runCtx, 1, "$presence/+"); err != nil {
			t.Error(err)
		}
		_ = c.Disconnect(nil)
		ctx, cancel := context.WithDeadline(w.runCtx, w.epoch.Add(failsAt))
		defer cancel()
		var running sync.WaitGroup
		for i := range devices {
			running.Go(func() {
				w.sleepUntil(failsAt - time.Duration(i)*400*time.Microsecond)
				c, _ := w.dial(&PlannedClient{Name: fmt.Sprint("device", i), Node: i}, ctx, client.Options{CleanStart: true})
				if c != nil {
					time.Sleep(20 * time.Millisecond)
					_ = c.Close()
				}
			})
		}
		running.Wait()
		w.sleepUntil(25 * time.Second)
		expectLastOffline(t, "the queue", w.collect(t, w.join(PlannedClient{Name: "consumer"}, nil), "$queue/status/#"))
		if setting != "sessions.durable=false" {
			expectLastOffline(t, "the session", w.collect(t, w.join(backend, nil), ""))
		}
	}
	checkPlan(t, p)
}

// Subscribers stay connected while the owner of some of their sessions fails. No topic leads the
// next owner to the session of a stream's subscriber.
func TestIdleSubscribersAreServedAfterFailover(t *testing.T) {
	if delegate(t) {
		return
	}
	const subscribers, failsAt = 9, 12 * time.Second
	p := &Plan{Seed: 1, Nodes: 3, Length: 20 * time.Second, SmallTurns: true, Faults: []Fault{{Kind: cutNode, At: failsAt, For: 10 * time.Second, From: 1}},
		Settings: []string{"presence.enabled=true", "queues.declared.log.capture=log/#", "queues.declared.log.partitions=1"}}
	p.script = func(w *World) {
		device := w.join(PlannedClient{Name: "device"}, nil)
		var dashboards, readers []*client.Client
		for i := range subscribers {
			dashboards = append(dashboards, w.join(PlannedClient{Name: fmt.Sprint("dashboard", i), Persistent: true}, nil))
			readers = append(readers, w.join(PlannedClient{Name: fmt.Sprint("reader", i), Persistent: true}, nil))
			if err := dashboards[i].SubscribeTo(w.runCtx, 0, "$presence/device"); err != nil {
				t.Error(err)
			}
			if err := readers[i].SubscribeTo(w.runCtx, 1, "$stream/log/#"); err != nil {
				t.Error(err)
			}
		}
		w.sleepUntil(failsAt + time.Millisecond)
		_ = device.Close()
		w.sleepUntil(failsAt + time.Second)
		w.retain(t, w.join(PlannedClient{Name: "writer"}, nil), "log/entry", "after")
		var running sync.WaitGroup
		for i := range subscribers {
			running.Go(func() { expectLastOffline(t, "a QoS 0 subscriber", w.collect(t, dashboards[i], "")) })
			running.Go(func() {
				if got := w.collect(t, readers[i], ""); len(got["entry"]) == 0 {
					t.Errorf("reader%d receives nothing from its stream", i)
				}
			})
		}
		running.Wait()
	}
	checkPlan(t, p)
}

// The buffer for a failed node holds up the completion of a stored will, but not its correction.
func TestNewerStatusIsRepeatedWhileNodeIsDown(t *testing.T) {
	if delegate(t) {
		return
	}
	const failsAt = 10 * time.Second
	p := &Plan{Seed: 1, Nodes: 3, Length: 20 * time.Second, Faults: []Fault{{Kind: kill, At: failsAt, For: 20 * time.Second}}}
	p.script = func(w *World) {
		w.join(PlannedClient{Name: "old", Persistent: true}, retainedWill("is/device", "offline"))
		w.sleepUntil(failsAt + time.Second)
		c := w.join(PlannedClient{Name: "new", Node: 1}, nil)
		w.retain(t, c, "is/device", "online")
		w.collect(t, c, "is/#")
		w.sleepUntil(failsAt + 10*time.Second)
		if got := fmt.Sprint(w.collect(t, c, "")); got != "map[device:[offline online]]" {
			t.Errorf("the subscriber receives %s", got)
		}
	}
	checkPlan(t, p)
}

// The connections between the nodes stay open in a partition, and these clients have no keep alive.
func TestWillsOfAnIsolatedProxyArePublished(t *testing.T) {
	if delegate(t) {
		return
	}
	const failsAt, devices = 20 * time.Second, 12
	p := &Plan{Seed: 1, Nodes: 3, Length: 40 * time.Second, Faults: []Fault{{Kind: cutNode, At: failsAt, For: 30 * time.Second}}}
	p.script = func(w *World) {
		for i := range devices {
			w.join(PlannedClient{Name: fmt.Sprint("old", i), Persistent: true}, retainedWill(fmt.Sprint("is/", i), "offline"))
		}
		w.sleepUntil(failsAt + time.Second)
		c := w.join(PlannedClient{Name: "new", Node: 1}, nil)
		want := map[string][]string{}
		for i := range devices {
			want[fmt.Sprint(i)] = []string{"offline"}
			if i%2 == 0 {
				w.retain(t, c, fmt.Sprint("is/", i), "online")
				want[fmt.Sprint(i)] = []string{"online"}
			}
		}
		w.sleepUntil(failsAt + 13*time.Second)
		if got := w.collect(t, c, "is/#"); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("the retained statuses are %v, want %v", got, want)
		}
	}
	checkPlan(t, p)
}

// The node restarts before it is declared dead. Its peers do not see the old connections close.
func TestWillsOfARestartedProxyKeepTheirRank(t *testing.T) {
	if delegate(t) {
		return
	}
	const failsAt, outage, devices = 20 * time.Second, 2500 * time.Millisecond, 12
	p := &Plan{Seed: 1, Nodes: 3, Length: 40 * time.Second, Faults: []Fault{
		{Kind: cutNode, At: failsAt, For: outage},
		{Kind: kill, At: failsAt + 100*time.Millisecond, For: outage},
	}}
	p.script = func(w *World) {
		for i := range devices {
			w.join(PlannedClient{Name: fmt.Sprint("old", i), Persistent: true}, retainedWill(fmt.Sprint("is/", i), "offline"))
		}
		c := w.join(PlannedClient{Name: "new", Node: 1}, nil)
		w.sleepUntil(failsAt + 200*time.Millisecond)
		want := map[string][]string{}
		for i := range devices {
			w.retain(t, c, fmt.Sprint("is/", i), "online")
			want[fmt.Sprint(i)] = []string{"online"}
		}
		w.sleepUntil(failsAt + 18*time.Second)
		got := w.collect(t, c, "is/#")
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("the retained statuses are %v, want %v", got, want)
		}
	}
	checkPlan(t, p)
}
