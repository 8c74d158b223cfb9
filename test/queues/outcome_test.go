package queues

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// expectOnly checks that the next message on each connection is a marker published now: the
// connection has received nothing else. The marker has QoS 0, so no limit rejects it.
func (e *env) expectOnly(topic string, subscribers ...*wire.Conn) {
	e.Helper()
	e.client().Publish(wire.Publish{Topic: topic, Payload: "marker"})
	for _, s := range subscribers {
		if m := s.Message(); string(m.Payload) != "marker" {
			e.Fatalf("received a rejected message: %.60s", m.String())
		}
	}
}

// A rejected publish reaches no subscriber, retained store, queue or history, however often the
// client retries it.
func TestRejectedPublishHasNoEffect(t *testing.T) {
	const other = "queues.declared.other.capture=t/data"
	for _, c := range []struct {
		name     string
		size     int
		retain   []bool
		prepare  wire.Publish
		settings []string
	}{
		{"full queue", 1, []bool{false, true}, wire.Publish{Topic: "$queue/q", QoS: 1},
			[]string{other, "queues.declared.q.capture=t/data", "queues.declared.q.max_depth=1"}},
		{"too large for a queue", 2000, []bool{false, true}, wire.Publish{Topic: "x"},
			[]string{other, "queues.declared.q.capture=t/data", "queues.declared.q.max_message_size=1KiB"}},
		{"full retained store", 1, []bool{true}, wire.Publish{Topic: "x", Payload: "x", QoS: 1, Retain: true},
			[]string{other, "limits.max_retained_messages=1"}},
		{"low disk", 1, []bool{false, true}, wire.Publish{Topic: "x"}, []string{"storage.min_free=1000TiB"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			both(t, func(e *env) {
				clean := e.client()
				persistent, _ := e.stay("subscriber")
				subscribers := []*wire.Conn{clean, persistent}
				clean.Subscribe("t/#", 2)
				persistent.Subscribe("t/#", 2)
				e.client().Publish(c.prepare)
				for _, retain := range c.retain {
					for _, qos := range []byte{1, 2, 1, 2} {
						p := wire.Publish{Topic: "t/data", Payload: strings.Repeat("x", c.size), QoS: qos, Retain: retain}
						e.refuses(e.client(), p, 0x97)
						publisher, _ := e.stay("publisher")
						e.refuses(publisher, p, 0x97)
					}
				}
				late := e.client()
				late.Subscribe("t/#", 1)
				e.expectOnly("t/marker", append(subscribers, late)...)
				if c.settings[0] != other {
					return // with low disk space no history is recorded, and there is no queue
				}
				replay, consumer := e.client(), e.client()
				replay.Subscribe("$history/1h/t/#", 1)
				consumer.Subscribe("$queue/other/#", 1)
				e.expectOnly("$queue/other/x", replay, consumer)
			}, append(c.settings, "sys.enabled=false")...)
		})
	}
}

// A message that exceeds only the size limit of the session log is rejected before it is delivered.
func TestOversizedRetainedMessageHasNoEffect(t *testing.T) {
	only5(t, func(e *env) {
		s := e.client()
		s.Subscribe("t/#", 1)
		e.refuses(e.client(), wire.Publish{Topic: "t/file", Payload: strings.Repeat("x", 17<<20), Retain: true}, 0x97)
		late := e.client()
		late.Subscribe("t/#", 1)
		e.expectOnly("t/marker", s, late)
	}, "limits.max_packet_size=32MiB")
}

// Messages in flight count against a capturing queue's limit. A burst that crosses the limit is
// split into accepted messages, which reach every destination, and rejected messages, which reach
// none.
func TestBurstAcrossAQueueLimit(t *testing.T) {
	for _, qos := range []byte{1, 2} {
		only5(t, func(e *env) {
			s, consumer := e.client(), e.client()
			s.Subscribe("t/#", 1)
			c, _ := e.stay("publisher")
			var burst []byte
			for _, n := range numbers(0, 20) {
				burst = append(burst, wire.Publish{Topic: "t/data", Payload: n, QoS: qos, ID: c.ID()}.Bytes(c.Version)...)
			}
			c.Write(burst)
			for i := range 20 {
				if a := c.Read(); (a.Code == 0) != (i < 5) || a.Code != 0 && a.Code != 0x97 {
					e.Fatalf("QoS %d: message %d of a queue for 5: %v", qos, i, a)
				}
			}
			same(e, "subscriber", receivePayloads(s, 5), numbers(0, 5), false)
			e.expectOnly("t/marker", s)
			consumer.Subscribe("$queue/q/#", 1)
			same(e, "queue", receivePayloads(consumer, 5), numbers(0, 5), false)
		}, "queues.declared.q.capture=t/data", "queues.declared.q.max_depth=5")
	}
}

// MQTT 3.1.1 rejects by closing the connection. Earlier messages are acknowledged first and later
// ones are not read, or the client would resend and duplicate them after every reconnect.
func TestRejectionAcknowledgesEarlierMessagesFirst(t *testing.T) {
	e := newEnv(t, wire.V311, "queues.declared.q.capture=t/data", "queues.declared.q.max_message_size=1KiB")
	s, c := e.client(), e.client()
	s.Subscribe("t/#", 1)
	var burst []byte
	for i, payload := range []string{"m0", "m1", strings.Repeat("x", 2000), "m3"} {
		burst = append(burst, wire.Publish{Topic: "t/data", Payload: payload, QoS: 1, ID: uint16(i + 1)}.Bytes(c.Version)...)
	}
	c.Write(burst)
	var acknowledged []string
	for _, a := range c.Closed() {
		acknowledged = append(acknowledged, fmt.Sprint("m", a.ID-1))
	}
	same(e, "acknowledged", acknowledged, numbers(0, 2), false)
	same(e, "delivered", receivePayloads(s, 2), numbers(0, 2), false)
	e.expectOnly("t/marker", s)
}

// A will cannot be rejected, so a persistent subscriber receives it on a low disk too.
func TestWillIsDeliveredOnALowDisk(t *testing.T) {
	for _, expiry := range []uint32{0, 60} {
		only5(t, func(e *env) {
			watcher, _ := e.stay("watcher")
			watcher.Subscribe("gone", 2)
			c := wire.Dial(e, wire.TCP, e.node.TCP, wire.V5, "device")
			c.Join(wire.Connect{
				ClientID: "device", Props: []wire.Prop{wire.Num(wire.SessionExpiry, expiry)},
				Will: &wire.Will{Topic: "gone", Payload: "will", QoS: 2},
			})
			c.Close()
			watcher.Deliver("gone", "will")
		}, "storage.min_free=1000TiB")
	}
}

// A retained will that is published on a low disk is still retained after a restart.
func TestRetainedWillIsStoredOnALowDisk(t *testing.T) {
	n := process.New(t, "", "storage.min_free=1000TiB")
	n.Start()
	join := func(id string, will *wire.Will) *wire.Conn {
		c := wire.Dial(t, wire.TCP, n.Addr, wire.V5, id)
		c.Join(wire.Connect{ClientID: id, Clean: true, Will: will})
		c.Subscribe("status", 1)
		return c
	}
	watcher := join("watcher", nil)
	join("device", &wire.Will{Topic: "status", Payload: "offline", QoS: 1, Retain: true}).Close()
	watcher.Deliver("status", "offline")
	n.Stop()
	n.Start()
	join("later", nil).Deliver("status", "offline")
}
