package broker_test

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const marker = message.EndMarkerTopic

// The marker follows every retained message, whatever the version, QoS, window and filter order.
func TestEndMarkerFollowsRetainedMessages(t *testing.T) {
	const many = 30
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.Limits.MaxInflight = 4 })
	pub := r.Join(wire.Connect{ClientID: "pub", Clean: true})
	for i := range many {
		pub.Publish(wire.Publish{Topic: fmt.Sprint("state/", i%2, "/", i), Payload: "x", QoS: byte(i % 3), Retain: true})
	}
	for _, version := range []byte{wire.V311, wire.V5} {
		for i := range byte(12) {
			c := wire.Dial(t, wire.TCP, r.Addr("mqtt").String(), version, "sub")
			c.Join(wire.Connect{ClientID: fmt.Sprint("sub", version, i), Clean: i < 6})
			c.Write(wire.Subscribe(version, c.ID(), []wire.Sub{{Filter: "state/0/#", Options: i % 3}, {Filter: marker, Options: i % 2}, {Filter: "state/1/#", Options: i % 3}}))
			c.Await(wire.SUBACK)
			for range many {
				if p := c.Message(); p.Topic == marker {
					t.Fatalf("version %d, case %d: the marker is early", version, i)
				}
			}
			if p := c.Deliver(marker, ""); p.QoS() != i%2 {
				t.Errorf("%v", p)
			}
			c.Quiet()
		}
	}
}

// A live message makes the replay skip its topic, so the marker must wait for that message too.
func TestEndMarkerWaitsForAcknowledgements(t *testing.T) {
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.Limits.MaxInflight = 1 })
	pub, c := r.Join(wire.Connect{ClientID: "pub", Clean: true}), r.Join(nodetest.PersistentLogin("sub", ""))
	for _, topic := range []string{"s/1", "s/2", "s/3"} {
		pub.Publish(wire.Publish{Topic: topic, Payload: "old", QoS: 1, Retain: true})
	}
	c.Subscribe("s/#", 1)
	c.Subscribe(marker+"/7", 0)
	c.Expect(wire.PUBLISH)
	for _, topic := range []string{"s/1", "s/2", "s/3"} {
		pub.Publish(wire.Publish{Topic: topic, Payload: "new", QoS: 1, Retain: true})
	}
	c.Leave()
	c = r.Join(nodetest.PersistentLogin("sub", ""))
	for fresh := 0; fresh < 3; {
		p := c.Expect(wire.PUBLISH)
		if c.Quiet(); string(p.Payload) == "new" {
			fresh++
		} else if len(p.Payload) == 0 {
			t.Fatal("the marker is early")
		}
		c.Acknowledge(p)
	}
	c.Deliver(marker+"/7", "")
	c.Leave()
	r.Join(nodetest.PersistentLogin("sub", "")).Quiet()
}

// The marker needs no permission and no match, reaches only its subscriber, and cannot be forged.
func TestEndMarkerWithACLRulesAndTenants(t *testing.T) {
	for _, tenant := range []string{"", "acme"} {
		r := nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
			c.Access.Tenant, c.Access.Rules = tenant, r.Write("acl", "user anna\ntopic readwrite #\ntopic readwrite $SYS/#\nuser ben\ntopic read open/#\n")
		})
		anna, ben := r.Join(nodetest.PersistentLogin("anna", "anna")), r.Join(nodetest.PersistentLogin("ben", "ben"))
		anna.Publish(wire.Publish{Topic: "secret", Payload: "x", QoS: 1, Retain: true})
		anna.Subscribe("$SYS/retained/#", 1)
		ben.Subscribe("open/#", 1)
		ben.Subscribe(marker, 1)
		ben.Expect(wire.PUBLISH) // not acknowledged
		ben.Leave()
		ben = r.Join(nodetest.PersistentLogin("ben", "ben"))
		ben.Deliver(marker, "")
		for _, topic := range []string{marker, "$tenants-sys/acme/" + marker} {
			if code := nodetest.TryPublish(anna, topic); code != mqtt.NotAuthorized {
				t.Errorf("publishing to %s: %v", topic, code)
			}
		}
		ben.Quiet()
		anna.Quiet()
		ben.Subscribe(marker, 2<<4) // Retain Handling does not apply
		ben.Deliver(marker, "")
	}
}
