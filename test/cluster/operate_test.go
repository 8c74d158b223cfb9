package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// command runs the CLI against a node, and returns the output and whether the exit status was 0.
func (no *nodes) command(ctx context.Context, node int, args ...string) (out string, ok bool) {
	no.t.Helper()
	program, err := process.Binary()
	if err != nil {
		no.t.Fatal(err)
	}
	text, err := exec.CommandContext(ctx, program, append(args, "--admin", no.admin[node])...).CombinedOutput()
	return string(text), err == nil
}

// awaitOutput repeats a command until its output contains all the texts.
func (no *nodes) awaitOutput(t *testing.T, node int, command string, texts ...string) {
	t.Helper()
	eventually(t, func(ctx context.Context) error {
		out, _ := no.command(ctx, node, strings.Fields(command)...)
		if i := slices.IndexFunc(texts, func(text string) bool { return !strings.Contains(out, text) }); i >= 0 {
			return fmt.Errorf("the output of millrace %s lacks %q:\n%s", command, texts[i], out)
		}
		return nil
	})
}

// eventually repeats check until it returns nil.
func eventually(t testing.TB, check func(context.Context) error) {
	t.Helper()
	for ctx, last := within(t), error(nil); ; time.Sleep(50 * time.Millisecond) {
		err := check(ctx)
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatal(errors.Join(last, err))
		}
		last = err
	}
}

// awaitConnack waits until a node responds to a client's CONNECT with the given code.
func (no *nodes) awaitConnack(t *testing.T, node int, id string, want mqtt.ReasonCode) {
	t.Helper()
	eventually(t, func(ctx context.Context) error {
		c, err := no.connect(ctx, node, client.Options{CleanStart: true, ClientID: id})
		if err == nil {
			_ = c.Close()
		}
		if err == nil && want == mqtt.Success || err != nil && strings.Contains(err.Error(), want.String()) {
			return nil
		}
		return fmt.Errorf("%s on node %d: got %v, want %v", id, node+1, err, want)
	})
}

func TestClusterIsOperatedFromAnyNode(t *testing.T) {
	c := start(t, 3, "limits.flapping_connects=25", "limits.refusal_delay=0", "limits.flapping_window=1h")
	t.Run("client list", c.checkClientList)
	t.Run("bans", c.checkBans)
	t.Run("flapping", c.checkFlappingBan)
	t.Run("API keys", c.checkAPIKeys)
	t.Run("queue changes", c.checkQueueChanges)
	t.Run("events", c.checkEvents)
	t.Run("trace", c.checkTrace)
	t.Run("node down", c.checkPartialResults)
}

func (no *nodes) checkClientList(t *testing.T) {
	ctx := within(t)
	var want, got []string
	for i := range 30 {
		want = append(want, fmt.Sprintf("press-%02d", i))
		no.client(t, ctx, i%3, want[i])
	}
	for query := "limit=7"; query != "" && len(got) <= len(want); {
		var page adminapi.Page[adminapi.Client]
		if err := get(ctx, "http://"+no.admin[len(got)%3]+"/api/v1/clients?"+query, &page); err != nil {
			t.Fatal(err)
		}
		for _, c := range page.Items {
			got = append(got, c.ID)
		}
		if query = ""; page.Next != "" {
			query = "limit=7&after=" + page.Next
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the pages list %v, want %v", got, want)
	}
	var o adminapi.Overview
	if err := get(ctx, "http://"+no.admin[0]+"/api/v1/overview", &o); err != nil || o.Clients != 30 || len(o.Nodes) != 3 || o.Nodes[1].Clients != 10 {
		t.Errorf("the overview has %d clients on the nodes %+v, error %v; want 10 on each of 3", o.Clients, o.Nodes, err)
	}
}

func (no *nodes) checkBans(t *testing.T) {
	ctx := within(t)
	for _, target := range []string{"noisy", "--address 127.0.0.0/8"} {
		noisy := no.client(t, ctx, 1, "noisy")
		no.awaitOutput(t, 0, "client ban --reason floods "+target, "banned")
		select {
		case <-noisy.Done():
		case <-ctx.Done():
			t.Fatalf("the ban of %s did not disconnect the client", target)
		}
		for node := range 3 {
			no.awaitOutput(t, node, "client bans", "floods")
			no.awaitConnack(t, node, "noisy", mqtt.Banned)
		}
		no.awaitOutput(t, 2, "client unban "+target, "unbanned")
		for node := range 3 {
			no.awaitConnack(t, node, "noisy", mqtt.Success)
		}
	}
	no.awaitOutput(t, 0, "explain noisy", "on n1", "on n2", "on n3", "banned")
	no.awaitOutput(t, 1, "audit", "PUT /api/v1/bans/client/noisy", "DELETE /api/v1/bans/client/noisy")
	no.awaitOutput(t, 0, "client ban brief --for 1s", "banned")
	no.awaitConnack(t, 0, "brief", mqtt.Success)
}

func (no *nodes) checkFlappingBan(t *testing.T) {
	no.awaitConnack(t, 0, "flapper", mqtt.Banned)
	no.awaitOutput(t, 1, "client bans", "flapper", "limits.flapping_connects")
}

func (no *nodes) checkAPIKeys(t *testing.T) {
	ctx := within(t)
	out, _ := no.command(ctx, 0, "key", "create", "monitor", "-o", "json")
	var key adminapi.APIKey
	if err := json.Unmarshal([]byte(out), &key); err != nil {
		t.Fatal(out)
	}
	no.awaitOutput(t, 1, "key list", "monitor")
	no.checkToken(ctx, 1, key.Token, "GET", "/api/v1/clients", http.StatusOK)
	no.checkToken(ctx, 1, key.Token, "DELETE", "/api/v1/bans/client/flapper", http.StatusForbidden)
	if out, ok := no.command(ctx, 1, "key", "create", "monitor"); ok {
		t.Errorf("a second key with the same name was created: %s", out)
	}
	no.awaitOutput(t, 1, "key revoke monitor", "revoked")
	no.checkToken(ctx, 1, key.Token, "GET", "/api/v1/clients", http.StatusUnauthorized)
}

func (no *nodes) checkEvents(t *testing.T) {
	ctx := within(t)
	no.callAPI(ctx, 0, "POST", "/api/v1/queues", `{"name": "presence", "settings": {"partitions": 1, "capture": ["$events/clients/lamp/connected"]}}`)
	no.settle("presence", 3)
	watcher := no.client(t, ctx, 0, "watcher")
	if err := watcher.SubscribeTo(ctx, 1, "$events/clients/lamp/+", "$queue/presence"); err != nil {
		t.Fatal(err)
	}
	lamp := no.client(t, ctx, 1, "lamp")
	if err := lamp.SubscribeTo(ctx, 1, "light/on"); err != nil {
		t.Fatal(err)
	}
	if _, err := lamp.Unsubscribe(ctx, "light/on"); err != nil {
		t.Fatal(err)
	}
	if err := lamp.Publish(ctx, &mqtt.Publish{Topic: []byte("$events/clients/lamp/expired"), QoS: 1}); err == nil {
		t.Error("a client published an event")
	}
	_ = lamp.Close()
	want, got := map[string]int{"connected": 2, "subscribed": 1, "unsubscribed": 1, "disconnected": 1}, map[string]int{}
	for range 5 {
		m, err := watcher.Receive(ctx)
		var e clientEvent
		if err != nil || json.Unmarshal(m.Payload, &e) != nil || e.Node != "n2" {
			t.Fatalf("got %+v and the error %v after %v", e, err, got)
		}
		got[e.Event]++
	}
	if !maps.Equal(got, want) {
		t.Errorf("got the events %v, want %v", got, want)
	}
}

func (no *nodes) checkTrace(t *testing.T) {
	ctx := within(t)
	_, body, err := request(ctx, "POST", "http://"+no.admin[0]+"/api/v1/traces", `{"client": "traced"}`)
	var trace adminapi.Trace
	if err != nil || json.Unmarshal(body, &trace) != nil {
		t.Fatalf("%s: %v", body, err)
	}
	publish(t, ctx, no.client(t, ctx, 1, "traced"), "traced/topic", 1, "x")
	eventually(t, func(ctx context.Context) error {
		_, body, err := request(ctx, "GET", fmt.Sprintf("http://%s/api/v1/traces/%v/records", no.admin[2], trace.ID), "")
		if !strings.Contains(string(body), "traced/topic") {
			return fmt.Errorf("the trace lacks the publish: %s, %v", body, err)
		}
		return nil
	})
}

// checkPartialResults stops a node and restarts it with a different setting.
func (no *nodes) checkPartialResults(t *testing.T) {
	no.awaitOutput(t, 0, "client ban forever", "banned")
	no.kill(2)
	for _, command := range []string{"status", "client list", "audit", "explain noisy", "config show limits."} {
		no.awaitOutput(t, 0, command, "partial", "n3")
	}
	no.awaitOutput(t, 0, "timeline --kind node", "n1,n2", "became unreachable")
	no.awaitOutput(t, 0, "client show elsewhere", "partial", "n3")
	no.awaitOutput(t, 0, "explain elsewhere", "may be connected to another node")
	if status, body, err := request(within(t), "GET", "http://"+no.admin[0]+"/api/v1/clients/elsewhere", ""); status != http.StatusNotFound || !strings.Contains(string(body), `"missing":["n3"]`) {
		t.Errorf("an unknown client: got %d %s, %v", status, body, err)
	}
	no.list[2].Set("storage.scrub_rate=77MiB")
	no.up(2)
	no.awaitConnack(t, 2, "forever", mqtt.Banned)
	no.awaitOutput(t, 0, "timeline", "became unreachable", "became reachable", "after a crash", "n1,n2", "PUT bans/client/forever")
	no.awaitOutput(t, 1, "config show --differing", "storage.scrub_rate", "77")
}

type clientEvent struct{ Event, Client, Order, Node string }

// onlineTracker derives the online state of clients from events, as
// docs/messaging/presence.md describes. It is safe for concurrent use.
type onlineTracker struct {
	mu      sync.Mutex
	clients map[string]clientEvent
	nodes   map[string]string // highest order of each node's events
}

func (o *onlineTracker) apply(e clientEvent) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if e.Client == "" {
		o.nodes[e.Node] = max(o.nodes[e.Node], e.Order)
	} else if e.Order > o.clients[e.Client].Order {
		o.clients[e.Client] = e
	}
}

// follow applies the events that c receives, until its connection ends or ctx is done.
func (o *onlineTracker) follow(ctx context.Context, c *client.Client) {
	for m, err := c.Receive(ctx); err == nil; m, err = c.Receive(ctx) {
		var e clientEvent
		_ = json.Unmarshal(m.Payload, &e) // a missing event fails the comparison
		o.apply(e)
	}
}

// online returns the sorted IDs of the online clients that start with prefix.
func (o *onlineTracker) online(prefix string) (ids []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for id, e := range o.clients {
		if strings.HasPrefix(id, prefix) && e.Event != "disconnected" && e.Event != "expired" && e.Order > o.nodes[e.Node] {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// compare returns an error unless the online clients that start with prefix are those in the client
// list of the admin API at the given address. The list must not be empty.
func (o *onlineTracker) compare(ctx context.Context, address, prefix string) error {
	var page adminapi.Page[adminapi.Client]
	err := get(ctx, "http://"+address+"/api/v1/clients?connected=true&limit=1000", &page)
	var listed []string
	for _, item := range page.Items {
		if strings.HasPrefix(item.ID, prefix) {
			listed = append(listed, item.ID)
		}
	}
	derived := o.online(prefix)
	if err == nil && len(listed) > 0 && slices.Equal(derived, listed) {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	problems := []error{fmt.Errorf("events yield %d clients, but the list has %d (error %v); node events: %v", len(derived), len(listed), err, o.nodes)}
	for _, id := range slices.Concat(derived, listed) {
		if isListed := slices.Contains(listed, id); isListed != slices.Contains(derived, id) {
			problems = append(problems, fmt.Errorf("%s: listed: %v, last event: %v", id, isListed, o.clients[id]))
		}
	}
	return errors.Join(problems...)
}

// After takeovers and node failures, the online state derived from events equals the client list.
func TestEventsYieldOnlineState(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c, ctx := start(t, 3), within(t)
	tracker := &onlineTracker{clients: map[string]clientEvent{}, nodes: map[string]string{}}
	watcher := c.client(t, ctx, 0, "watcher")
	if err := watcher.SubscribeTo(ctx, 1, "$events/#"); err != nil {
		t.Fatal(err)
	}
	go tracker.follow(t.Context(), watcher)
	compare := func(ctx context.Context) error { return tracker.compare(ctx, c.admin[0], "device") }
	for round := range 4 {
		for i := range 60 {
			// Half of the devices are persistent. A third stay as they are in each round.
			o := client.Options{ClientID: fmt.Sprintf("device-%02d", i), CleanStart: i%2 == 0, Version: mqtt.V311}
			if round > 0 && i/6%3 == round%3 {
				continue
			}
			eventually(t, func(ctx context.Context) error {
				device, err := c.connect(ctx, (i+round)%3, o)
				if err == nil {
					t.Cleanup(func() { _ = device.Close() })
				}
				return err
			})
		}
		victim := 1 + round%2
		c.kill(victim)
		if round < 2 { // in later rounds, the node returns before it is declared down
			eventually(t, compare)
		}
		c.up(victim)
		c.moved(0)
		eventually(t, compare)
	}
}

// After the workloads and node kills of millrace verify, the online state that a consumer derives
// from a queue of events equals the client list. Any node can be killed.
func TestEventsYieldOnlineStateAfterVerify(t *testing.T) {
	tier.SkipInGate(t, "kills real nodes under load for many seconds")
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*testTimeout)
	defer cancel()
	c, err := chaos.StartCluster(ctx, chaos.ClusterOptions{Program: program, Nodes: 3, Settings: []string{"queues.defaults.partitions=3"}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	queues := "http://" + c.Nodes[0].Admin + "/api/v1/queues"
	if status, answer, err := request(ctx, http.MethodPost, queues, `{"name": "events", "settings": {"capture": ["$events/#"]}}`); err != nil || status >= 300 {
		t.Fatalf("creating the queue: %d %s %v", status, answer, err)
	}
	for _, n := range c.Nodes {
		awaitQueue(ctx, t, "http://"+n.Admin+"/api/v1/queues/events", 0)
	}
	load := chaos.StartLoad(context.WithoutCancel(ctx), chaos.LoadOptions{
		Dial: c.Dial, Nodes: 3, Queue: "verify", Partitions: 3, Publishers: 6, Consumers: 3, Rate: 200, Topics: true, Connected: true, Shared: true,
	})
	defer load.Close()
	run := &chaos.Run{Cluster: c, Load: load, OnRecovery: func(string, time.Duration) {}, Seed: 1}
	kills, err := chaos.SelectFaults(3, "kill")
	if err == nil {
		err = errors.Join(run.Run(ctx, 5, kills...), run.End(ctx))
	}
	if err != nil {
		t.Fatal(err)
	}
	watcher, err := c.Dial(ctx, 0, client.Options{ClientID: "watcher", CleanStart: true})
	if err != nil {
		t.Fatal(err)
	}
	defer watcher.Close()
	if err := watcher.SubscribeTo(ctx, 1, "$queue/events"); err != nil {
		t.Fatal(err)
	}
	tracker := &onlineTracker{clients: map[string]clientEvent{}, nodes: map[string]string{}}
	go tracker.follow(ctx, watcher)
	compare := func(ctx context.Context) error { return tracker.compare(ctx, c.Nodes[1].Admin, "") }
	eventually(t, compare)
	t.Logf("%d clients are online under load", len(tracker.online("")))
	if err := run.Report(load.Drain(ctx)).Err(); err != nil {
		t.Error(err)
	}
	eventually(t, compare)
}
