package access_test

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func restart(r *nodetest.Rig) {
	r.T.Helper()
	if err := r.Stop(context.Background()); err != nil {
		r.T.Fatal(err)
	}
	r.Node = nodetest.Start(r.T, r.Settings.Node.DataDir, func(c *config.Config) { *c = *r.Settings })
}

// leaveMessage leaves an offline session of anna with one undelivered message.
func leaveMessage(r *nodetest.Rig, id string, isInFlight bool) {
	r.T.Helper()
	owner, shop := r.Join(nodetest.PersistentLogin(id, "anna")), r.Join(nodetest.PersistentLogin("shop", "ben"))
	if owner.Subscribe("orders", 1); !isInFlight {
		owner.Leave()
	}
	if shop.Publish(wire.Publish{Topic: "orders", Payload: "1", QoS: 1}); isInFlight {
		owner.Expect(wire.PUBLISH)
		owner.Leave()
	}
}

func TestUndeliveredMessagesKeepOtherUsersOut(t *testing.T) {
	for _, isInFlight := range []bool{false, true} {
		r := nodetest.NewRig(t, nil)
		leaveMessage(r, "app", isInFlight)
		for range 2 {
			for _, user := range []string{"ben", ""} {
				for i := range 4 {
					p := nodetest.PersistentLogin("app", user)
					if p.Clean = i&1 != 0; i&2 != 0 {
						p.Props = nil
					}
					ack := r.SendConnect(p).Expect(wire.CONNACK)
					if ack.Code != byte(mqtt.ClientIdentifierNotValid) || strings.Contains(ack.Props.Text(wire.ReasonString), "anna") {
						t.Fatalf("user %q, variant %d: got %v, want a refusal that does not name the owner", user, i, ack)
					}
				}
			}
			if got := r.Internals().Broker.Refusals().List("app", netip.Addr{}, 1); len(got) != 1 || !strings.Contains(got[0].Why, "anna") {
				t.Errorf("got the refusals %+v, want one that names the owner", got)
			}
			restart(r)
		}
		owner := r.Join(nodetest.PersistentLogin("app", "anna"))
		owner.Deliver("orders", "1")
		owner.Leave()
		r.Join(nodetest.PersistentLogin("app", "ben")) // nothing is lost now
	}
}

func TestHeldSessionYields(t *testing.T) {
	pattern := func(text string) func(*nodetest.Rig) {
		return func(r *nodetest.Rig) { r.Settings.Access.ClientIDPattern = text }
	}
	for name, c := range map[string]struct {
		id     string
		change func(r *nodetest.Rig)
		want   mqtt.ReasonCode
	}{
		"removed user":       {"app", func(r *nodetest.Rig) { r.WriteUsers("ben") }, mqtt.Success},
		"banned user":        {"app", func(r *nodetest.Rig) { r.CallBans("PUT", "user/anna", "{}") }, mqtt.Success},
		"pattern":            {"ben", pattern("${username}"), mqtt.Success},
		"pattern and suffix": {"ben-1", pattern("${username}-*"), mqtt.Success},
		"pattern for all":    {"app", pattern("a*"), mqtt.ClientIdentifierNotValid},
		"same name only":     {"ben", func(*nodetest.Rig) {}, mqtt.ClientIdentifierNotValid},
		"listener": {"ben", func(r *nodetest.Rig) {
			l := r.Settings.Listeners["tls"]
			l.ClientID = "username"
			r.Settings.Listeners["tls"] = l
		}, mqtt.Success},
	} {
		t.Run(name, func(t *testing.T) {
			r := nodetest.NewRig(t, nil)
			leaveMessage(r, c.id, false)
			c.change(r)
			restart(r)
			ack := r.SendConnect(nodetest.PersistentLogin(c.id, "ben")).Expect(wire.CONNACK)
			if ack.Code != byte(c.want) || ack.Present != 0 {
				t.Errorf("got %v, want %v without a session", ack, c.want)
			}
		})
	}
}

// A user that logs in with a certificate has not been removed, although the password file lacks it.
func TestSessionOfCertificateUserIsHeld(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	owner := r.Join(nodetest.PersistentLogin("app", ""), issue(r, "carl"))
	owner.Subscribe("orders", 1)
	owner.Leave()
	r.Join(nodetest.PersistentLogin("shop", "ben")).Publish(wire.Publish{Topic: "orders", QoS: 1})
	for range 2 {
		if _, code := r.Connect(nodetest.PersistentLogin("app", "ben")); code != mqtt.ClientIdentifierNotValid {
			t.Fatalf("got %v, want a refusal", code)
		}
		restart(r)
	}
}
