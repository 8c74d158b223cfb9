package broker_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func enablePresence(c *config.Config) { c.Presence.Enabled = true }

// expectStatus reads the next message, which must be the given status. reason is "" for online.
func expectStatus(t *testing.T, c *wire.Conn, topic, reason string) (presence.Status, wire.Packet) {
	t.Helper()
	p := c.Message()
	s, err := presence.Decode(p.Payload)
	if err != nil || p.Topic != topic || s.Reason != reason || (s.State == presence.Online) != (reason == "") {
		t.Fatalf("received %s %s, want %s with the reason %q", p.Topic, p.Payload, topic, reason)
	}
	return s, p
}

func joinPlain(t *testing.T, n *node.Node, id string) *wire.Conn {
	c := wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), wire.V5, id)
	c.Join(wire.Connect{ClientID: id, Clean: true})
	return c
}

// newPresenceRig returns a node whose anonymous clients may read the statuses.
func newPresenceRig(t *testing.T) *nodetest.Rig {
	return nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
		enablePresence(c)
		c.Access.Rules = r.Write("rules.yaml", `rules: [{allow: all, topics: ["#", "$presence/#"]}]`)
	})
}

func TestStatusFollowsTheConnection(t *testing.T) {
	r := newPresenceRig(t)
	const topic = "$presence/a%2Fb"
	watcher := joinPlain(t, r.Node, "watcher")
	watcher.Subscribe(topic, 1)
	first := r.Join(nodetest.PersistentLogin("a/b", "anna"))
	online, _ := expectStatus(t, watcher, topic, "")
	if online.Client != "a/b" || online.User != "anna" || online.Address != first.Net().LocalAddr().String() || online.Node != r.Internals().Name {
		t.Errorf("the status is %+v", online)
	}
	second := r.Join(nodetest.PersistentLogin("a/b", "anna"))
	again, _ := expectStatus(t, watcher, topic, "") // a takeover is no disconnect
	second.Close()
	offline, _ := expectStatus(t, watcher, topic, "lost")
	if online.Order >= again.Order || again.Order >= offline.Order || offline.Address != second.Net().LocalAddr().String() {
		t.Errorf("the statuses are %+v, %+v and %+v", online, again, offline)
	}
	late := joinPlain(t, r.Node, "")
	late.Subscribe("$presence/+", 1)
	for range 2 { // the client without an ID has no status
		if p := late.Message(); !p.Retain() || (p.Topic == topic) != (p.Props.Int(wire.MessageExpiry, 0) > 29*24*3600) {
			t.Errorf("only the offline status must expire: %v", p)
		}
	}
	late.Quiet()
}

func TestOnlyTheBrokerPublishesStatuses(t *testing.T) {
	r := nodetest.NewTenantRig(t, enablePresence)
	ops, hostile := r.Join(nodetest.PersistentLogin("ops", "ops")), r.Join(nodetest.PersistentLogin("door", "ben"))
	r.Join(nodetest.PersistentLogin("door", "anna"))
	for _, topic := range []string{"$presence/door", "$presence", "$queue/q/$presence/door"} {
		for _, c := range []*wire.Conn{ops, hostile} {
			if code := nodetest.TryPublish(c, topic); code != mqtt.NotAuthorized {
				t.Errorf("a publish to %s gets %v", topic, code)
			}
		}
	}
	for _, topic := range []string{"$tenants-sys/a/$presence/door", "$queue/q/$tenants-sys/a/$presence/door"} {
		if code := nodetest.TryPublish(ops, topic); code != mqtt.NotAuthorized {
			t.Errorf("a publish to %s gets %v", topic, code)
		}
	}
	hostile.Subscribe("$presence/#", 1)
	if s, _ := expectStatus(t, hostile, "$presence/door", ""); s.User != "ben" || s.Client != "door" {
		t.Errorf("the tenant sees %+v", s)
	}
	hostile.Quiet()
	ops.Subscribe("$tenants-sys/a/$presence/+", 1)
	expectStatus(t, ops, "$tenants-sys/a/$presence/door", "")
}

// The IDs look like those that the broker assigns, which does not hide the clients.
func TestOperatorDeletesOnlyOfflineStatuses(t *testing.T) {
	r := newPresenceRig(t)
	watcher := joinPlain(t, r.Node, "")
	watcher.Subscribe("$presence/+", 1)
	joinPlain(t, r.Node, "auto-stays")
	expectStatus(t, watcher, "$presence/auto-stays", "")
	joinPlain(t, r.Node, "auto-leaves").Leave()
	expectStatus(t, watcher, "$presence/auto-leaves", "")
	expectStatus(t, watcher, "$presence/auto-leaves", "disconnect")
	r.Request("", "DELETE retained?filter=%24presence/%2B")
	watcher.Deliver("$presence/auto-leaves", "")
	watcher.Subscribe("$presence/#", 1)
	expectStatus(t, watcher, "$presence/auto-stays", "")
	watcher.Quiet()
}

// A full store must not leave a client online. The offline status is the longer one.
func TestStatusIsReplacedInAFullStore(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Presence.Enabled, c.Limits.MaxRetainedBytes = true, 1024 })
	device, watcher := joinPlain(t, n, "device"), joinPlain(t, n, "")
	free := 1024 - n.Internals().Broker.Retained.Store().Bytes() - int64(len("fill"))
	watcher.Publish(wire.Publish{Topic: "fill", Payload: strings.Repeat("x", int(free)), QoS: 1, Retain: true})
	watcher.Subscribe("$presence/device", 1)
	expectStatus(t, watcher, "$presence/device", "")
	device.Leave()
	expectStatus(t, watcher, "$presence/device", "disconnect")
	watcher.Subscribe("$presence/+", 1)
	expectStatus(t, watcher, "$presence/device", "disconnect")
}

func TestStatusesSurviveARestartUntilPresenceIsDisabled(t *testing.T) {
	dir := t.TempDir()
	n := nodetest.Start(t, dir, enablePresence)
	joinPlain(t, n, "device").Ping()
	n.Stop(t.Context())
	n = nodetest.Start(t, dir, enablePresence)
	watcher := joinPlain(t, n, "")
	watcher.Subscribe("$presence/#", 1)
	expectStatus(t, watcher, "$presence/device", "server shutting down")
	n.Stop(t.Context())
	n = nodetest.Start(t, dir, func(*config.Config) {})
	for limit := time.Now().Add(time.Minute); n.Internals().Broker.Retained.Store().Has("$presence/device"); time.Sleep(time.Millisecond) {
		if time.Now().After(limit) {
			t.Fatal("the status was not deleted")
		}
	}
}

func TestPresenceListsClientsWithoutASession(t *testing.T) {
	r := nodetest.NewTenantRig(t, enablePresence)
	watcher := r.Join(nodetest.PersistentLogin("b", "ops"))
	watcher.Subscribe("$presence/c%2F1", 1)
	watcher.Subscribe("$tenants-sys/a/$presence/a", 1)
	for topic, login := range map[string]wire.Connect{
		"$presence/c%2F1":            {ClientID: "c/1", Clean: true, Username: new("ops"), Password: new("ops")},
		"$tenants-sys/a/$presence/a": {ClientID: "a", Clean: true, Username: new("anna"), Password: new("anna")},
	} {
		r.Join(login).Close()
		expectStatus(t, watcher, topic, "")
		expectStatus(t, watcher, topic, "lost")
	}
	for query, want := range map[string]string{
		"":                   "$tenants/a/a b c/1",
		"limit=2":            "$tenants/a/a b",
		"after=b":            "c/1",
		"id=c":               "c/1",
		"user=anna":          "$tenants/a/a",
		"offline_within=10m": "$tenants/a/a c/1",
		"offline_for=10m":    "",
		"connected=true":     "b",
	} {
		var got []string
		// The client leaves the registry just after its status is published.
		for limit := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
			var page adminapi.Page[adminapi.Client]
			_, body := r.Request("", "GET clients?"+query)
			if got = nil; json.Unmarshal([]byte(body), &page) != nil || time.Now().After(limit) {
				t.Fatalf("%q lists %s, want %s", query, body, want)
			}
			for _, c := range page.Items {
				if c.Connected || c.Reason == "lost" && c.Address != "" {
					got = append(got, c.ID)
				}
			}
			if strings.Join(got, " ") == want {
				break
			}
		}
	}
	if status, body := r.Request("", "GET clients/c%2F1"); status != http.StatusOK || !strings.Contains(body, "lost") {
		t.Errorf("the client is %d %s", status, body)
	}
}
