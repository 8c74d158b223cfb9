package connectors

import (
	"bufio"
	"bytes"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// acceptConnector plays the remote broker until the connector has subscribed. The function that it
// returns sends a PUBLISH at QoS 1 without validating it, and waits for the PUBACK.
func acceptConnector(t *testing.T, l net.Listener) func(topic string, props []byte, payload string) {
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	r := bufio.NewReader(conn)
	exchange := func(packet []byte, want mqtt.Type) {
		if _, err := conn.Write(packet); err != nil {
			t.Fatal(err)
		}
		if head, _, err := mqtt.ReadPacket(r, 0); err != nil || head.Type != want {
			t.Fatalf("the connector sent %v (%v), want %v", head.Type, err, want)
		}
	}
	exchange(nil, mqtt.CONNECT)
	exchange(new(mqtt.Connack).Append(nil, mqtt.V5), mqtt.SUBSCRIBE)
	out := (&mqtt.Suback{PacketID: 1, Codes: []mqtt.ReasonCode{1}}).Append(nil, mqtt.V5)
	h := mqtt.PublishHead{QoS: 1, Expiry: -1}
	return func(topic string, props []byte, payload string) {
		h.PacketID++
		exchange(mqtt.AppendPublish(out, mqtt.V5, h, []byte(topic), props, []byte(payload)), mqtt.PUBACK)
		out = nil
	}
}

func TestInvalidInboundMessageIsRefused(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	n := startEditableNode(t, []string{"connectors.far.url=" + process.URL(l.Addr().String())}, "connectors.far.in=a/#")
	send := acceptConnector(t, l)
	near, operator := n.join("near"), n.join("operator")
	near.Subscribe("a/#", 1)
	own := string(mqtt.UserProperties(nil).Append("own", "kept"))
	for i, c := range []struct{ topic, props, reason string }{
		{"a/1", "\x08\x00\x07reply/#" + own, "Response Topic"},
		{"a/1", own + "\x01\x02", "must be 0 or 1"},
		{"a/1", own + "\x7freply/#", "not allowed"},
		{"a/+", own, `invalid topic "a/+"`},
		{"", "\x23\x00\x01" + own, "Topic Alias"},
	} {
		send(c.topic, []byte(c.props), "invalid")
		if i == 0 {
			operator.Subscribe("$queue/connector.far.refused/#", 1)
		}
		p := operator.Message()
		if reason := findUserProperty(p, "dlq-reason"); !strings.Contains(reason, c.reason) {
			t.Errorf("the reason is %q, want %q in it", reason, c.reason)
		}
		leaked := bytes.Contains(p.Raw, []byte("reply/#")) || strings.Contains(p.Topic, "+")
		if leaked || string(p.Payload) != "invalid" || findUserProperty(p, "own") != "kept" {
			t.Errorf("%s: unexpected refused message %v", c.reason, p)
		}
	}
	send("a/2", nil, "valid")
	near.Deliver("a/2", "valid")
}

// A route can map a valid topic to an empty one, which must not be sent to either broker.
func TestTopicThatMapsToNothingIsDeadLettered(t *testing.T) {
	far := process.New(t, "")
	far.Start()
	n := startEditableNode(t, []string{"connectors.far.url=" + process.URL(far.Addr)}, "connectors.far.out=a/+ -> +")
	remote, near := returned(t, far.Addr, "remote"), n.join("near")
	remote.Subscribe("valid", 1)
	near.Publish(wire.Publish{Topic: "a/", QoS: 1, ID: 1})
	near.Publish(wire.Publish{Topic: "a/valid", QoS: 1, ID: 2})
	remote.Deliver("valid", "")
	near.Subscribe("$queue/connector.far.dlq/#", 1)
	if reason := findUserProperty(near.Message(), "dlq-reason"); !strings.Contains(reason, "invalid remote topic") {
		t.Errorf("the reason is %q", reason)
	}
}

func TestKafkaKeyWithControlCharacterIsRefused(t *testing.T) {
	fake, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "commands"))
	if err != nil {
		t.Fatal(err)
	}
	defer fake.Close()
	producer, err := kgo.NewClient(kgo.SeedBrokers(fake.ListenAddrs()...), kgo.DefaultProduceTopic("commands"))
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	n := startEditableNode(t, []string{"connectors.lake.url=kafka://" + fake.ListenAddrs()[0]}, "connectors.lake.in=commands -> cmd/%{key}")
	near := n.join("near")
	near.Subscribe("cmd/+", 1)
	if err := producer.ProduceSync(t.Context(), kgo.KeyStringRecord("a\tb", ""), kgo.KeyStringRecord("valid", "")).FirstErr(); err != nil {
		t.Fatal(err)
	}
	near.Deliver("cmd/valid", "")
	near.Subscribe("$queue/connector.lake.refused", 1)
	if reason := findUserProperty(near.Message(), "dlq-reason"); !strings.Contains(reason, "not allowed in a topic name") {
		t.Errorf("the reason is %q", reason)
	}
}
