package cluster

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func (no *nodes) joinClean(node int, id string) *wire.Conn {
	c := wire.Dial(no.t, "tcp", no.addr(node), 5, id)
	c.Join(wire.Connect{ClientID: id, Clean: true})
	return c
}

func TestNodeWithDataRefusesToFormASecondCluster(t *testing.T) {
	addresses := freeAddresses(t, 2)
	process.New(t, "", "cluster.address="+addresses[0]).Start()
	second := process.New(t, "")
	second.Start()
	device := wire.Dial(t, wire.TCP, second.Addr, wire.V5, "device")
	device.Join(wire.Connect{ClientID: "device", Clean: true})
	device.Publish(wire.Publish{Topic: "status", Payload: "on", QoS: 1, Retain: true})
	second.Stop()
	second.Set("cluster.address=" + addresses[1])
	second.Set("cluster.join=" + strings.Join(addresses, ","))
	if err := second.TryStart(); err == nil || !strings.Contains(err.Error(), "belongs to another cluster") {
		t.Errorf("got %v", err)
	}
}

func TestRestrictedMemberTakesNoMessagesOfOthers(t *testing.T) {
	rules := filepath.Join(t.TempDir(), "rules.yaml")
	text := `rules: [{allow: publish}, {allow: subscribe, clients: backend}, {allow: subscribe, topics: ["d/%c"]}]`
	if err := os.WriteFile(rules, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	c := start(t, 3, "access.rules="+rules)
	var backend *wire.Conn
	for node, id := range []string{"door", "gate", "backend"} {
		backend = c.joinClean(node, id)
		backend.Subscribe("$share/g/d/+", 0)
	}
	meter := c.joinClean(0, "meter")
	for i := range 6 {
		meter.Publish(wire.Publish{Topic: "d/meter", Payload: fmt.Sprint(i)})
		backend.Deliver("d/meter", fmt.Sprint(i))
	}
}

func TestQueueChangesOverSlowLinks(t *testing.T) {
	tier.SkipInGate(t, "waits for slow links")
	c := startWithLatency(t, 3, 50*time.Millisecond, func() []string { return nil })
	ctx := within(t)
	var groups []*wire.Conn
	for node := range 3 {
		groups = append(groups, c.joinClean(node, fmt.Sprint("consumer", node)))
		groups[node].Subscribe(fmt.Sprintf("$share/g%d/$queue/jobs", node), 1)
	}
	c.callAPI(ctx, 0, http.MethodDelete, "/api/v1/queues/jobs", "")
	c.joinClean(0, "producer").Publish(wire.Publish{Topic: "$queue/jobs", Payload: "first", QoS: 1})
	for _, consumer := range groups {
		consumer.Deliver("$queue/jobs", "first")
	}

	mixed, sensor := c.joinClean(0, "mixed"), c.joinClean(2, "sensor")
	mixed.Write(wire.Subscribe(5, mixed.ID(), []wire.Sub{{Filter: "t", Options: 1}, {Filter: "$share/g0/$queue/jobs", Options: 1}}))
	mixed.Expect(wire.SUBACK)
	sensor.Publish(wire.Publish{Topic: "t", Payload: "after the SUBACK", QoS: 1})
	mixed.Deliver("t", "after the SUBACK")

	var racing sync.WaitGroup
	racing.Go(func() { c.callAPI(ctx, 1, http.MethodPatch, "/api/v1/queues/jobs", `{"capture":["orders"]}`) })
	racing.Go(func() { c.callAPI(ctx, 2, http.MethodPost, "/api/v1/queues/jobs/pause", "") })
	racing.Wait()
	var queue struct {
		Settings struct {
			Capture []string
			Paused  bool
		}
	}
	if err := get(ctx, "http://"+c.admin[0]+"/api/v1/queues/jobs", &queue); err != nil || len(queue.Settings.Capture) != 1 || !queue.Settings.Paused {
		t.Errorf("one change has undone the other: %+v, %v", queue, err)
	}
}

func TestClusterNodeNeedsDurableSessions(t *testing.T) {
	err := process.New(t, "", "cluster.address=127.0.0.1:0", "sessions.durable=false").TryStart()
	if err == nil || !strings.Contains(err.Error(), "sessions.durable") {
		t.Errorf("the start returns %v", err)
	}
}

func (no *nodes) joinPersistent(node int, id string, expiry uint32) *wire.Conn {
	c := wire.Dial(no.t, "tcp", no.addr(node), 5, id)
	c.Join(wire.Connect{ClientID: id, Props: []wire.Prop{wire.Num(wire.SessionExpiry, expiry)}})
	return c
}

func TestSharedSubscriptionPrefersConnectedMembersOnAnyNode(t *testing.T) {
	c := start(t, 3)
	for i := range 8 { // their sessions are on all nodes
		away := c.joinPersistent(i%3, fmt.Sprint("away", i), 3600)
		away.Subscribe("$share/g/work", 1)
		away.Subscribe("$share/g/work", 1)
		away.Leave()
	}
	worker := c.joinClean(0, "worker")
	worker.Subscribe("$share/g/work", 1)
	for node := range 3 { // after a SUBACK, the peers know the node's members
		c.joinClean(node, "sync").Subscribe(fmt.Sprint("sync", node), 0)
	}
	for node := range 3 {
		producer := c.joinClean(node, "producer")
		for i := range 6 {
			producer.Publish(wire.Publish{Topic: "work", Payload: fmt.Sprint(i), QoS: 1})
			worker.Deliver("work", fmt.Sprint(i))
		}
	}
}

func TestSessionThatStopsBeingPersistentMissesNothing(t *testing.T) {
	tier.SkipInGate(t, "waits for slow links")
	c := startWithLatency(t, 3, 50*time.Millisecond, func() []string { return nil })
	const count = 100
	device := c.joinPersistent(0, "device", 3600)
	device.Subscribe("t/+", 1)
	device.Leave()
	var publishing sync.WaitGroup
	for node := range 3 {
		sensor := c.joinClean(node, fmt.Sprint("sensor", node))
		publishing.Go(func() {
			for i := range count {
				sensor.Write(wire.Publish{Topic: fmt.Sprint("t/", node), Payload: fmt.Sprint(i), QoS: 1, ID: sensor.ID()}.Bytes(5))
				time.Sleep(10 * time.Millisecond)
			}
		})
	}
	defer publishing.Wait()
	device = c.joinPersistent(0, "device", 0)
	next := map[string]int{}
	for range 3 * count {
		m := device.Message()
		if string(m.Payload) != fmt.Sprint(next[m.Topic]) {
			t.Fatalf("got %v, want message %d", m, next[m.Topic])
		}
		next[m.Topic]++
	}
}

func TestCrashLeavesNoStreamCursor(t *testing.T) {
	tier.SkipInGate(t, "waits for two sweeps")
	c, ctx := start(t, 3), within(t)
	c.callAPI(ctx, 0, http.MethodPost, "/api/v1/queues", `{"name":"log","settings":{"retention":"log"}}`)
	away := c.joinPersistent(1, "away", 3600)
	away.Subscribe("$stream/log", 1)
	away.Leave()
	c.joinClean(0, "staying").Subscribe("$stream/log", 1)
	c.joinClean(1, "crashing").Subscribe("$stream/log", 1)
	c.kill(1)
	c.up(1)
	var groups struct{ Items []struct{ Name string } }
	for end := time.Now().Add(time.Minute); len(groups.Items) != 2 && time.Now().Before(end); time.Sleep(time.Second) {
		_ = get(t.Context(), "http://"+c.admin[0]+"/api/v1/queues/log/groups", &groups)
	}
	if names := fmt.Sprint(groups.Items); len(groups.Items) != 2 || strings.Contains(names, "crashing") {
		t.Errorf("the cursors are %s", names)
	}
}

func TestOutdatedNodeKeepsNewerQueueSettings(t *testing.T) {
	tier.SkipInGate(t, "restarts real nodes")
	c := start(t, 3, "queues.declared.audit.capture=old", "queues.declared.audit.max_depth=1",
		"connectors.cloud.url=mqtt://127.0.0.1:1", "connectors.cloud.out=old")
	restart := func(node int, settings ...string) {
		c.list[node].Stop()
		for _, setting := range settings {
			c.list[node].Set(setting)
		}
		c.up(node)
	}
	expect := func(node int, name, want string) {
		t.Helper()
		var queue struct {
			Settings struct {
				Capture  []string
				MaxDepth int `json:"max_depth"`
			}
		}
		err := get(within(t), "http://"+c.admin[node]+"/api/v1/queues/"+name, &queue)
		if got := fmt.Sprint(queue.Settings); err != nil || got != want {
			t.Errorf("%s on node %d: got %s, %v; want %s", name, node+1, got, err, want)
		}
	}
	newer := []string{"queues.declared.audit.capture=new", "queues.declared.audit.max_depth=100", "connectors.cloud.out=new"}
	restart(0, newer...)
	expect(0, "audit", "{[old] 1}") // a start does not change the cluster settings
	c.callAPI(within(t), 0, http.MethodPost, "/api/v1/config", `{"own": true, "confirm_risks": true}`)
	restart(1)
	expect(1, "audit", "{[new] 100}")
	expect(1, "connector.cloud", "{[new] 0}")

	c.add(1) // with the first settings
	expect(3, "connector.cloud", "{[new] 0}")
}
