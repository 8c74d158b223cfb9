package node

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func (r *reviewRig) restart() {
	r.t.Helper()
	if err := r.Stop(context.Background()); err != nil {
		r.t.Fatal(err)
	}
	r.Node = start(r.t, r.cfg.Node.DataDir, func(c *config.Config) { *c = *r.cfg })
}

// leaveMessage leaves an offline session of anna with one undelivered message.
func (r *reviewRig) leaveMessage(id string, isInFlight bool) {
	r.t.Helper()
	owner, shop := r.join(persistentLogin(id, "anna")), r.join(persistentLogin("shop", "ben"))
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
		r := newReviewRig(t, nil)
		r.leaveMessage("app", isInFlight)
		for range 2 {
			for _, user := range []string{"ben", ""} {
				for i := range 4 {
					p := persistentLogin("app", user)
					if p.Clean = i&1 != 0; i&2 != 0 {
						p.Props = nil
					}
					ack := r.sendConnect(p).Expect(wire.CONNACK)
					if ack.Code != byte(mqtt.ClientIdentifierNotValid) || strings.Contains(ack.Props.Text(wire.ReasonString), "anna") {
						t.Fatalf("user %q, variant %d: got %v, want a refusal that does not name the owner", user, i, ack)
					}
				}
			}
			if got := r.broker.Refusals().List("app", netip.Addr{}, 1); len(got) != 1 || !strings.Contains(got[0].Why, "anna") {
				t.Errorf("got the refusals %+v, want one that names the owner", got)
			}
			r.restart()
		}
		owner := r.join(persistentLogin("app", "anna"))
		owner.Deliver("orders", "1")
		owner.Leave()
		r.join(persistentLogin("app", "ben")) // nothing is lost now
	}
}

func TestHeldSessionYields(t *testing.T) {
	pattern := func(text string) func(*reviewRig) {
		return func(r *reviewRig) { r.cfg.Access.ClientIDPattern = text }
	}
	for name, c := range map[string]struct {
		id     string
		change func(r *reviewRig)
		want   mqtt.ReasonCode
	}{
		"removed user":       {"app", func(r *reviewRig) { r.writeUsers("ben") }, mqtt.Success},
		"banned user":        {"app", func(r *reviewRig) { r.callBans("PUT", "user/anna", "{}") }, mqtt.Success},
		"pattern":            {"ben", pattern("${username}"), mqtt.Success},
		"pattern and suffix": {"ben-1", pattern("${username}-*"), mqtt.Success},
		"pattern for all":    {"app", pattern("a*"), mqtt.ClientIdentifierNotValid},
		"same name only":     {"ben", func(*reviewRig) {}, mqtt.ClientIdentifierNotValid},
		"listener": {"ben", func(r *reviewRig) {
			l := r.cfg.Listeners["tls"]
			l.ClientID = "username"
			r.cfg.Listeners["tls"] = l
		}, mqtt.Success},
	} {
		t.Run(name, func(t *testing.T) {
			r := newReviewRig(t, nil)
			r.leaveMessage(c.id, false)
			c.change(r)
			r.restart()
			ack := r.sendConnect(persistentLogin(c.id, "ben")).Expect(wire.CONNACK)
			if ack.Code != byte(c.want) || ack.Present != 0 {
				t.Errorf("got %v, want %v without a session", ack, c.want)
			}
		})
	}
}

// A user that logs in with a certificate has not been removed, although the password file lacks it.
func TestSessionOfCertificateUserIsHeld(t *testing.T) {
	r := newReviewRig(t, nil)
	owner := r.join(persistentLogin("app", ""), r.issue("carl"))
	owner.Subscribe("orders", 1)
	owner.Leave()
	r.join(persistentLogin("shop", "ben")).Publish(wire.Publish{Topic: "orders", QoS: 1})
	for range 2 {
		if _, code := r.connect(persistentLogin("app", "ben")); code != mqtt.ClientIdentifierNotValid {
			t.Fatalf("got %v, want a refusal", code)
		}
		r.restart()
	}
}
