package node

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// newRigWithoutRules returns a node that has users, and all features that the default rules cover.
func newRigWithoutRules(t *testing.T) *reviewRig {
	return newReviewRig(t, func(_ *reviewRig, c *config.Config) {
		c.Presence.Enabled, c.History.Enabled, c.Limits.RefusalDelay = true, true, 0
	})
}

// putUser creates or changes a user whose password is its name.
func (r *reviewRig) putUser(name, fields string) {
	r.t.Helper()
	r.expectStatus("", fmt.Sprintf(`PUT users/%s {"password": %[1]q, %s}`, name, fields), http.StatusOK)
}

func TestDefaultRights(t *testing.T) {
	r := newRigWithoutRules(t)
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
		{"viewer", `"groups": ["millrace-viewer", "millrace-connectors"]`, "read history events"},
		{"archive", `"groups": ["millrace-history"]`, "read write history"},
		{"monitor", `"groups": ["millrace-events"]`, "read write events shared"},
		{"repair", `"groups": ["millrace-connectors"]`, "read write connectors"},
	} {
		if c.user != "" {
			r.putUser(c.user, c.fields)
		}
		for kind, list := range operations {
			want := slices.Contains(strings.Fields(c.allowed), kind)
			for _, operation := range list {
				login := persistentLogin("", c.user)
				login.Clean, login.Props = true, nil
				client, try := r.join(login), trySubscribe
				action, name, _ := strings.Cut(operation, " ")
				if action == "publish" {
					try = tryPublish
				}
				if code := try(client, name); (code != mqtt.NotAuthorized) != want {
					t.Errorf("%q: %s gets %v", c.user, operation, code)
				}
				client.Close()
				query := url.Values{action: {name}}
				if c.user != "" {
					query.Set("user", c.user)
				}
				if body := r.expectStatus("", "GET access/test?"+query.Encode(), http.StatusOK); strings.Contains(body, `"allowed":true`) != want {
					t.Errorf("%q: the test of %s returns %s", c.user, operation, body)
				}
			}
		}
	}
}

func TestWildcardsDoNotRevealEvents(t *testing.T) {
	r := newRigWithoutRules(t)
	r.putUser("ops", `"tenant": "*"`)
	r.putUser("meter", `"tenant": "a"`)
	r.putUser("monitor", `"tenant": "*", "groups": ["millrace-events"]`)
	ops, monitor := r.join(persistentLogin("ops", "ops")), r.join(persistentLogin("monitor", "monitor"))
	ops.Subscribe("$tenants-sys/#", 1)
	ops.Subscribe("$SYS/+/+/+/disconnected", 1)
	monitor.Subscribe("$tenants-sys/a/$events/clients/+/disconnected", 1)
	r.join(persistentLogin("door", "anna")).Leave()
	r.join(persistentLogin("meter", "meter")).Leave()
	monitor.Message()
	ops.Quiet()
}

func TestLeavingABuiltInGroupRevokesItsRights(t *testing.T) {
	r := newRigWithoutRules(t)
	r.putUser("clara", `"groups": ["millrace-events"]`)
	clara := r.join(persistentLogin("clara", "clara"))
	clara.Publish(wire.Publish{Topic: "state", Payload: "on", QoS: 1, Retain: true})
	clara.Subscribe("$events/clients/anna/subscribed", 1)
	clara.Subscribe("commands", 1)
	clara.Leave()

	r.putUser("clara", `"groups": []`)
	anna := r.join(persistentLogin("anna", "anna"))
	anna.Subscribe("first", 1)
	anna.Publish(wire.Publish{Topic: "commands", Payload: "open", QoS: 1})
	clara = r.join(persistentLogin("clara", "clara"))
	clara.Deliver("commands", "open")
	anna.Subscribe("second", 1)
	clara.Quiet()

	r.putUser("clara", `"groups": ["millrace-viewer"]`)
	if code := tryPublish(clara, "state"); code != mqtt.NotAuthorized {
		t.Errorf("a connected client that has become a viewer gets %v", code)
	}
	r.expectStatus("", "DELETE users/clara", http.StatusOK)
	anna.Subscribe("state", 1)
	anna.Deliver("state", "on")
}

func TestDefaultRightsBeginWithTheFirstUser(t *testing.T) {
	r := newReviewRig(t, func(_ *reviewRig, c *config.Config) { c.Access.Users, c.Access.CertificateUser = "", "none" })
	watcher := r.join(persistentLogin("watcher", ""))
	watcher.Subscribe("$events/clients/door/connected", 1)
	r.join(persistentLogin("door", "")).Leave()
	watcher.Acknowledge(watcher.Message())
	absent := r.join(persistentLogin("absent", ""))
	absent.Subscribe("$events/clients/door/connected", 1)
	absent.Leave()
	r.join(persistentLogin("door", "")).Leave()
	watcher.Acknowledge(watcher.Message())

	r.putUser("anna", `"groups": []`)
	absent = r.join(persistentLogin("absent", ""))
	absent.Message() // what is already queued stays
	r.join(persistentLogin("door", "")).Leave()
	watcher.Quiet()
	absent.Quiet()
}
