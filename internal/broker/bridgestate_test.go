package broker

import (
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

const stateOf7 = "$SYS/broker/connection/site7/state"

func withWill(topic, payload string) func(*mqtt.Connect) {
	return func(c *mqtt.Connect) {
		c.HasWill, c.Will = true, mqtt.Will{Topic: []byte(topic), Payload: []byte(payload), QoS: 1, Retain: true}
	}
}

// A bridge may publish its own connection state under $SYS. All other publishes to $SYS are
// rejected.
func TestOnlyBridgeStateMayBePublishedUnderSys(t *testing.T) {
	for _, v := range []mqtt.Version{mqtt.V31, mqtt.V311, mqtt.V5} {
		r := newRig(t, nil)
		w := r.dial(t, v, "watcher", nil)
		w.subscribe("$SYS/#", 0)
		say := func(p *peer, topic, payload string) {
			p.write((&mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), Retain: true}).Append(nil, v))
			p.quiet()
		}
		for topic, payload := range map[string]string{
			stateOf7:                                "0",      // another client's state topic
			"$SYS/broker/version":                   "none",   // one of the node's own topics
			"$SYS/broker/connection/stranger/state": "a text", // payload is not "0" or "1"
		} {
			s := r.dial(t, v, "stranger", withWill(topic, payload))
			say(s, stateOf7, "1")
			say(s, topic, payload)
			s.c.Close()
		}
		say(r.dial(t, v, "site7", nil), stateOf7, "1") // not a bridge: it has no will on this topic
		w.quiet()

		b := r.dial(t, v, "site7", withWill(stateOf7, "0"))
		say(b, stateOf7, "text")
		say(b, stateOf7, "1")
		if m := w.next(); string(m.Topic) != stateOf7 || string(m.Payload) != "1" {
			t.Errorf("%v: %s %s", v, m.Topic, m.Payload)
		}
		b.c.Close()
		if m := w.next(); string(m.Topic) != stateOf7 || string(m.Payload) != "0" {
			t.Errorf("%v: %s %s", v, m.Topic, m.Payload)
		}
	}
}

// The bridge flag in the protocol level enables No Local and Retain As Published. Both also apply
// while the bridge's session is offline.
func TestBridgeFlagEnablesNoLocalAndRetainAsPublished(t *testing.T) {
	for _, v := range []mqtt.Version{mqtt.V31, mqtt.V311} {
		r := newRig(t, nil)
		bridge := func(c *mqtt.Connect) { c.Bridge, c.CleanStart = true, false }
		b, other := r.dial(t, v, "bridge", bridge), r.dial(t, v, "other", nil)
		b.subscribe("#", 1)
		b.publish(mqtt.Publish{Topic: []byte("own"), QoS: 1, PacketID: 1})
		other.publish(mqtt.Publish{Topic: []byte("theirs"), QoS: 1, PacketID: 1, Retain: true})
		if m := b.next(); string(m.Topic) != "theirs" || !m.Retain {
			t.Errorf("%v: got %s, retain %v", v, m.Topic, m.Retain)
		}
		b.write((&mqtt.Disconnect{}).Append(nil, v))
		b.closed()
		other.publish(mqtt.Publish{Topic: []byte("later"), QoS: 1, PacketID: 2, Retain: true})
		if m := r.dial(t, v, "bridge", bridge).next(); string(m.Topic) != "later" || !m.Retain {
			t.Errorf("%v: while it was away came %s, retain %v", v, m.Topic, m.Retain)
		}
	}
}

// A CONNECT with an invalid will is refused with a code that exists in the client's protocol
// version.
func TestInvalidWillIsRefusedWithVersionSpecificCode(t *testing.T) {
	r := newRig(t, nil)
	for v, want := range map[mqtt.Version]mqtt.ReasonCode{mqtt.V311: mqtt.NotAuthorized, mqtt.V5: mqtt.TopicNameInvalid} {
		for _, topic := range []string{"$queue/orders", "$share/g/x"} {
			if ack, _ := r.connack(t, v, withWill(topic, "x")); ack.Code != want {
				t.Errorf("%v: a will on %s is answered with %v", v, topic, ack.Code)
			}
		}
	}
}
