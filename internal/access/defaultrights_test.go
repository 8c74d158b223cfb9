package access_test

import (
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestDefaultRights(t *testing.T) {
	t.Run("without rules", func(t *testing.T) { checkDefaultRights(t, nodetest.NewRigWithoutRules(t), "read history events") })
	t.Run("with the dashboard's first rules", func(t *testing.T) {
		source, err := os.ReadFile("../node/admin/web/src/access.tsx")
		if err != nil {
			t.Fatal(err)
		}
		text := regexp.MustCompile("const firstRules = `([^`]+)`").FindSubmatch(source)[1]
		checkDefaultRights(t, nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
			c.Presence.Enabled, c.History.Enabled, c.Limits.RefusalDelay = true, true, 0
			c.Access.Rules = r.Write("rules.yaml", string(text))
		}), "")
	})
}

func checkDefaultRights(t *testing.T, r *nodetest.Rig, ofViewer string) {
	operations := map[string][]string{
		"read":    {"subscribe #", "subscribe a/+", "subscribe $SYS/#", "subscribe $SYS/broker/clients/connected", "subscribe $aws/#"},
		"write":   {"publish a/b", "publish $aws/a", "publish $queue/jobs", "subscribe $queue/jobs", "subscribe $share/g/$queue/jobs", "subscribe $stream/jobs", "subscribe $share/g/a/#"},
		"history": {"subscribe $history/1d/#", "subscribe $history/1d/a/b"},
		"events":  {"subscribe $events/#", "subscribe $events/clients/+/connected", "subscribe $presence/#", "subscribe $SYS/broker/clients/+/connected"},
		"shared":  {"subscribe $share/g/$events/#"},
		"connectors": {
			"publish $queue/connector.a", "subscribe $queue/connector.a", "subscribe $share/g/$queue/connector.a/#",
			"subscribe $stream/connector.a", "subscribe $queue/connector.a.dlq", "subscribe $queue/connector.a.refused",
		},
	}
	const all = "read write history events shared connectors"
	for _, c := range []struct{ user, fields, allowed string }{
		{"", "", "read write"},
		{"device", `"groups": ["other"]`, "read write"},
		{"tenant", `"tenant": "a"`, "read write"},
		{"root", `"superuser": true`, all},
		{"admin", `"groups": ["millrace-admin"]`, all},
		{"operator", `"groups": ["millrace-viewer", "millrace-operator"]`, all},
		{"viewer", `"groups": ["millrace-viewer", "millrace-connectors"]`, ofViewer},
		{"archive", `"groups": ["millrace-history"]`, "read write history"},
		{"monitor", `"groups": ["millrace-events"]`, "read write events shared"},
		{"repair", `"groups": ["millrace-connectors"]`, "read write connectors"},
	} {
		if c.user != "" {
			r.PutUser(c.user, c.fields)
		}
		for kind, list := range operations {
			want := slices.Contains(strings.Fields(c.allowed), kind)
			for _, operation := range list {
				login := nodetest.PersistentLogin("", c.user)
				login.Clean, login.Props = true, nil
				client, try := r.Join(login), nodetest.TrySubscribe
				action, name, _ := strings.Cut(operation, " ")
				if action == "publish" {
					try = nodetest.TryPublish
				}
				if code := try(client, name); (code != mqtt.NotAuthorized) != want {
					t.Errorf("%q: %s gets %v", c.user, operation, code)
				}
				client.Close()
				query := url.Values{action: {name}}
				if c.user != "" {
					query.Set("user", c.user)
				}
				if body := r.ExpectStatus("", "GET access/test?"+query.Encode(), http.StatusOK); strings.Contains(body, `"allowed":true`) != want {
					t.Errorf("%q: the test of %s returns %s", c.user, operation, body)
				}
			}
		}
	}
}

func TestWildcardsDoNotRevealEvents(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	r.PutUser("ops", `"tenant": "*"`)
	r.PutUser("meter", `"tenant": "a"`)
	r.PutUser("monitor", `"tenant": "*", "groups": ["millrace-events"]`)
	ops, monitor := r.Join(nodetest.PersistentLogin("ops", "ops")), r.Join(nodetest.PersistentLogin("monitor", "monitor"))
	ops.Subscribe("$tenants-sys/#", 1)
	ops.Subscribe("$SYS/+/+/+/disconnected", 1)
	monitor.Subscribe("$tenants-sys/a/$events/clients/+/disconnected", 1)
	r.Join(nodetest.PersistentLogin("door", "anna")).Leave()
	r.Join(nodetest.PersistentLogin("meter", "meter")).Leave()
	monitor.Message()
	ops.Quiet()
}

func TestLeavingABuiltInGroupRevokesItsRights(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	r.PutUser("clara", `"groups": ["millrace-events"]`)
	clara := r.Join(nodetest.PersistentLogin("clara", "clara"))
	clara.Publish(wire.Publish{Topic: "state", Payload: "on", QoS: 1, Retain: true})
	clara.Subscribe("$events/clients/anna/subscribed", 1)
	clara.Subscribe("commands", 1)
	clara.Leave()

	r.PutUser("clara", `"groups": []`)
	anna := r.Join(nodetest.PersistentLogin("anna", "anna"))
	anna.Subscribe("first", 1)
	anna.Publish(wire.Publish{Topic: "commands", Payload: "open", QoS: 1})
	clara = r.Join(nodetest.PersistentLogin("clara", "clara"))
	clara.Deliver("commands", "open")
	anna.Subscribe("second", 1)
	clara.Quiet()

	r.PutUser("clara", `"groups": ["millrace-viewer"]`)
	if code := nodetest.TryPublish(clara, "state"); code != mqtt.NotAuthorized {
		t.Errorf("a connected client that has become a viewer gets %v", code)
	}
	r.ExpectStatus("", "DELETE users/clara", http.StatusOK)
	anna.Subscribe("state", 1)
	anna.Deliver("state", "on")
}

func TestDefaultRightsBeginWithTheFirstUser(t *testing.T) {
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.Access.Users, c.Access.CertificateUser = "", "none" })
	watcher := r.Join(nodetest.PersistentLogin("watcher", ""))
	watcher.Subscribe("$events/clients/door/connected", 1)
	r.Join(nodetest.PersistentLogin("door", "")).Leave()
	watcher.Acknowledge(watcher.Message())
	absent := r.Join(nodetest.PersistentLogin("absent", ""))
	absent.Subscribe("$events/clients/door/connected", 1)
	absent.Leave()
	r.Join(nodetest.PersistentLogin("door", "")).Leave()
	watcher.Acknowledge(watcher.Message())

	r.PutUser("anna", `"groups": []`)
	absent = r.Join(nodetest.PersistentLogin("absent", ""))
	absent.Message() // what is already queued stays
	r.Join(nodetest.PersistentLogin("door", "")).Leave()
	watcher.Quiet()
	absent.Quiet()
}
