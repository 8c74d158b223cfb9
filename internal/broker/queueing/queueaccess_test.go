package queueing_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// gate denies every client except "owner" access to secret topics. Like a wildcard ACL rule, it
// also denies any filter that could match a secret topic.
type gate struct{ clientID string }

func (gate) Connect(_ context.Context, p *broker.ClientIdentity, _ []byte) (broker.Rights, error) {
	return gate{p.ClientID}, nil
}

func (g gate) Publish(topic []byte, _ byte, _ bool) error { return g.check(string(topic)) }

func (g gate) Consume(filter, _ string) error { return g.check(filter) }

func (g gate) Subscribe(filter string, _ byte) (bool, error) { return true, g.check(filter) }

func (gate) Receive([]byte) bool { return true }

func (g gate) check(filter string) error {
	if g.clientID != "owner" && (strings.Contains(filter, "secret") || strings.HasPrefix(filter, "#") || strings.HasPrefix(filter, "+")) {
		return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "secret"}
	}
	return nil
}

// Every path to a queue is authorized. A denied request has no effect: no message is stored or
// delivered, and no queue or group is created.
func TestAccessToQueues(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) {
		open := c.Queues.Defaults
		open.Capture = []string{"plans/#"}
		c.Queues.Declared["captures"] = open
	}, node.WithAccess(gate{}))
	owner := nodetest.Join(t, n, "owner", false)
	for _, topic := range []string{"$queue/secret/a", "$queue/open/secret", "plans/secret"} {
		if a := owner.Publish(wire.Publish{Topic: topic, Payload: "m", QoS: 1}); a.Code != 0 {
			t.Fatalf("%s: %#02x", topic, a.Code)
		}
	}
	for _, version := range []byte{wire.V311, wire.V5} {
		subscriptionsPastADeny(t, n, version)
		publishesPastADeny(t, n, version)
	}
	for _, q := range n.Internals().Store.Queues.Queues() {
		want := map[string]uint64{"secret": 1, "open": 1, "captures": 1}[q.Name]
		for _, p := range q.Status() {
			if p.End != want || len(p.Groups) > 0 {
				t.Errorf("queue %s: %d messages, groups %v; want %d and none", q.Name, p.End, p.Groups, want)
			}
		}
		if want == 0 {
			t.Errorf("queue %s was made", q.Name)
		}
	}
	// A client that may read the queue can read all captured messages, regardless of their topics.
	reader := nodetest.Join(t, n, "reader", false)
	reader.Subscribe("$queue/captures/#", 1)
	reader.Deliver("$queue/captures/plans/secret", "m")
}

func subscriptionsPastADeny(t *testing.T, n *node.Node, version byte) {
	t.Helper()
	c := stranger(t, n, version)
	want := byte(0x87)
	if version == wire.V311 {
		want = 0x80
	}
	filters := []string{
		"$queue/secret", "$queue/secret/#", "$queue/secret/a", // the queue itself
		"$share/g/$queue/secret", "$share/g/$queue/secret/a", // bypass through a group
		"$stream/secret", "$stream/secret/#", // bypass through a replay
		// a denied topic within an allowed queue
		"$queue/open/secret", "$share/g/$queue/open/secret", "$stream/open/secret",
		"$queue/secret.dlq", "$queue/secretly", // queues with similar names
		"#", "+/secret", "$share/g/#", // overlapping wildcards
	}
	for _, filter := range filters {
		id := c.ID()
		c.Write(wire.Subscribe(version, id, []wire.Sub{{Filter: filter, Options: 1}}))
		if a := c.Expect(wire.SUBACK); !slices.Equal(a.Codes, []byte{want}) {
			t.Errorf("version %d, %s: %#02x, want %#02x", version, filter, a.Codes, want)
		}
	}
	if version == wire.V5 {
		// Name the group explicitly: first an ordinary group, then one that is internal to the
		// node.
		for _, filter := range []string{"$queue/secret", "$queue/open"} {
			group := map[string]string{"$queue/secret": "g", "$queue/open": "$stream/5/owner/"}[filter]
			want := map[string]byte{"$queue/secret": 0x87, "$queue/open": 0x83}[filter]
			c.Write(wire.Subscribe(version, c.ID(), []wire.Sub{{Filter: filter, Options: 1}}, wire.User("consumer-group", group)))
			if a := c.Expect(wire.SUBACK); !slices.Equal(a.Codes, []byte{want}) {
				t.Errorf("%s in group %s: %#02x, want %#02x", filter, group, a.Codes, want)
			}
		}
	}
	time.Sleep(20 * time.Millisecond)
	c.Quiet()
	c.Close()
}

func publishesPastADeny(t *testing.T, n *node.Node, version byte) {
	t.Helper()
	for _, topic := range []string{
		"$queue/secret", "$queue/secret/a", "$queue/open/secret", "$queue/secret.dlq", "plans/secret", "$stream/open", "$share/g/$queue/open", "$SYS/x",
	} {
		for _, qos := range []byte{1, 2} {
			c := stranger(t, n, version)
			c.Write(wire.Publish{Topic: topic, Payload: "no", QoS: qos, ID: 1}.Bytes(version))
			kind := byte(wire.PUBACK)
			if qos == 2 {
				kind = wire.PUBREC
			}
			switch {
			case version == wire.V5:
				if a := c.Expect(kind); a.Code != 0x87 {
					t.Errorf("%s at QoS %d: %#02x, want 0x87", topic, qos, a.Code)
				}
			default: // MQTT 3.1.1 has no negative ack: the message is acknowledged and dropped
				c.Expect(kind)
			}
			c.Close()
		}
	}
}

func stranger(t *testing.T, n *node.Node, version byte) *wire.Conn {
	t.Helper()
	c := wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), version, "stranger")
	c.Join(wire.Connect{ClientID: "stranger", Clean: true})
	return c
}
