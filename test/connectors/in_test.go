package connectors

import (
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == relayArgument {
		relayStandardStreams(os.Args[2])
	}
	process.Main(m)
}

// All messages of a remote broker arrive in order, even though the link fails repeatedly and the
// node is killed.
func TestInboundMessagesSurviveBadLink(t *testing.T) {
	for _, version := range []string{"5", "3.1.1"} {
		t.Run(version, func(t *testing.T) {
			far := mosquitto(t, "")
			link := newBadLink(t, far)
			here := process.New(t, "", "connectors.far.url="+process.URL(link.Addr().String()), "connectors.far.in=site7/# -> a/#", "connectors.far.version="+version, "limits.max_queued_messages=10000")
			there := joined(t, far, "there")
			there.Publish(wire.Publish{Topic: "site7/state", Payload: "0", QoS: 1, Retain: true})
			here.Start()
			near := returned(t, here.Addr, "near")
			near.Subscribe("a/#", 1)
			near.Deliver("a/state", "0") // shows that the connector has subscribed remotely
			const total = 1000
			for i := 1; i < total; i++ {
				there.Publish(wire.Publish{Topic: "site7/x/y", Payload: strconv.Itoa(i), QoS: 1})
				if i == total/2 {
					here.Kill()
					here.Start()
				}
			}
			near = returned(t, here.Addr, "near")
			cuts := link.hold()
			t.Logf("%d cuts, %d messages came again", cuts, inOrder(t, near, "a/x/y", 1, total))
		})
	}
}

// An inbound message that cannot be published locally is dead-lettered, and later messages still
// arrive.
func TestRejectedInboundMessageIsDeadLettered(t *testing.T) {
	far := mosquitto(t, "")
	here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(far), "connectors.far.in=a/# -> #", "limits.max_topic_levels=4")
	there := joined(t, far, "there")
	there.Publish(wire.Publish{Topic: "a/0", Payload: "0", QoS: 1, Retain: true})
	near := joined(t, here.TCP, "near")
	near.Subscribe("#", 1)
	near.Deliver("0", "0")
	bad := []string{"a/$queue/orders", "a/1/2/3/4/5", "a/1/2/3/4/6"}
	for _, topic := range append(bad, "a/7") {
		there.Publish(wire.Publish{Topic: topic, Payload: topic, QoS: 1})
	}
	for near.Message().Topic != "7" { // unacknowledged messages are redelivered after the reconnect
	}
	near.Subscribe("$queue/connector.far.refused", 1)
	var aside []string
	for range bad {
		aside = append(aside, string(near.Message().Payload))
	}
	if slices.Sort(aside); !slices.Equal(aside, bad) {
		t.Errorf("set aside are %q", aside)
	}
}

// A connector that sends and receives the same topics delivers each message once on both brokers.
func TestMessagesDoNotLoop(t *testing.T) {
	far := mosquitto(t, "")
	here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(far), "connectors.far.in=a/#", "connectors.far.out=a/#")
	there := joined(t, far, "there")
	there.Publish(wire.Publish{Topic: "a/0", Payload: "0", QoS: 1, Retain: true})
	near := joined(t, here.TCP, "near")
	near.Subscribe("a/#", 1)
	near.Deliver("a/0", "0")
	there.Subscribe("a/#", 1|2<<4)
	for i := range 50 {
		from, to := near, there
		if i%2 == 1 {
			from, to = there, near
		}
		text := strconv.Itoa(i)
		from.Publish(wire.Publish{Topic: "a/b", Payload: text, QoS: 1})
		from.Deliver("a/b", text)
		to.Deliver("a/b", text)
	}
	near.Quiet()
	there.Quiet()
}

// With exactly_once, connection and node failures cause no duplicates, in either direction, if the
// remote broker conforms to the specification.
func TestExactlyOnce(t *testing.T) {
	tier.SkipInGate(t, "waits for servers, retries or restarts")
	for way, topics := range map[string]string{"out": "out=a", "in": "in=a"} {
		t.Run(way, func(t *testing.T) {
			far := process.New(t, "", "limits.max_queued_messages=10000")
			far.Start()
			link := newBadLink(t, far.Addr)
			here := process.New(t, "", "connectors.far.url="+process.URL(link.Addr().String()), "connectors.far."+topics, "connectors.far.exactly_once=true", "limits.max_queued_messages=10000")
			here.Start()
			from, to := here, far
			if way == "in" {
				from, to = far, here
			}
			returned(t, to.Addr, "reader").Subscribe("a", 2)
			writer := returned(t, from.Addr, "writer")
			if way == "in" {
				// Publish until the connector has subscribed.
				for writer.Publish(wire.Publish{Topic: "a", Payload: "first", QoS: 2}).Code == 0x10 {
				}
			}
			const total = 1000
			for i := range total {
				writer.Publish(wire.Publish{Topic: "a", Payload: strconv.Itoa(i), QoS: 2})
				if i%300 == 299 {
					here.Kill()
					here.Start()
					if way == "out" {
						writer = returned(t, here.Addr, "writer")
					}
				}
			}
			link.hold()
			reader := returned(t, to.Addr, "reader")
			for next := 0; next < total; {
				p := reader.Message()
				if string(p.Payload) == "first" {
					continue
				}
				if string(p.Payload) != strconv.Itoa(next) {
					t.Fatalf("after %d came %q", next-1, p.Payload)
				}
				next++
			}
			reader.Quiet()
		})
	}
}
