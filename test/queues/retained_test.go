package queues

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/wire"
)

// If the retained store is full, a retained message is rejected where the protocol allows it, and
// is not delivered. An MQTT 5.0 client receives Quota exceeded (0x97); an MQTT 3.1.1 connection
// closes without an acknowledgement.
func TestRetainedStoreFull(t *testing.T) {
	both(t, func(e *env) {
		s := e.client()
		s.Subscribe("r/#", 1)
		retained := func(topic, payload string) wire.Publish {
			return wire.Publish{Topic: topic, Payload: payload, QoS: 1, Retain: true}
		}
		c := e.client()
		c.Publish(retained("r/1", "one"))
		c.Publish(retained("r/2", "two"))
		same(e, "with room", receivePayloads(s, 2), []string{"one", "two"}, false)

		for _, qos := range []byte{1, 2} {
			p := retained("r/3", "refused")
			p.QoS = qos
			e.refuses(e.client(), p, 0x97)
			kept, _ := e.stay("kept")
			e.refuses(kept, p, 0x97)
			// The rejected message's packet identifier, the first on the connection, can be reused.
			again, _ := e.stay("kept")
			again.Publish(wire.Publish{Topic: "r/other", Payload: "other", QoS: qos})
			same(e, "only the other", receivePayloads(s, 1), []string{"other"}, false)
			again.Leave()
		}

		// A QoS 0 message cannot be rejected, so it is delivered but not retained. A topic that
		// already has a retained message can still be updated.
		c = e.client()
		c.Publish(wire.Publish{Topic: "r/3", Payload: "zero", Retain: true})
		c.Publish(retained("r/2", "changed"))
		same(e, "QoS 0 and a change", receivePayloads(s, 2), []string{"zero", "changed"}, false)
		c.Publish(retained("r/1", ""))
		c.Publish(retained("r/3", "three"))
		same(e, "room again", receivePayloads(s, 2), []string{"", "three"}, false)
		quiet(s, 50*time.Millisecond)

		late := e.client()
		late.Subscribe("r/#", 1)
		same(e, "retained", receivePayloads(late, 2), []string{"changed", "three"}, true)
	}, "limits.max_retained_messages=2", "sys.enabled=false")
}

// The packet identifier of a rejected QoS 2 message is also released on disk, so a new message that
// reuses it after a restart is not treated as a duplicate.
func TestRefusedIdentifierIsFreeAfterARestart(t *testing.T) {
	both(t, func(e *env) {
		dir := e.TempDir()
		e.node = nil
		full := []string{"limits.max_retained_messages=1", "sys.enabled=false"}
		e.restart(dir, full...)
		e.client().Publish(wire.Publish{Topic: "r/1", Payload: "one", QoS: 1, Retain: true})
		c, _ := e.stay("kept")
		e.refuses(c, wire.Publish{Topic: "r/2", Payload: "refused", QoS: 2, Retain: true}, 0x97)
		e.restart(dir, full...)
		s := e.client()
		s.Subscribe("r/#", 1)
		same(e, "retained", receivePayloads(s, 1), []string{"one"}, false)
		c, _ = e.stay("kept")
		c.Publish(wire.Publish{Topic: "r/3", Payload: "other", QoS: 2})
		same(e, "the other", receivePayloads(s, 1), []string{"other"}, false)
	})
}
