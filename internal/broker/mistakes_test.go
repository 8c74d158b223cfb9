package broker_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestClusterKeepsItsRulesThroughMistakes(t *testing.T) {
	const strictText = "rules: [{allow: publish, topics: [a]}]\n"
	strict, open := filepath.Join(t.TempDir(), "strict.yaml"), filepath.Join(t.TempDir(), "open.yaml")
	write := func(path, text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(strict, strictText)
	write(open, "rules: [{allow: all}]\n")
	cfg := nodetest.NewAdminConfig(t)
	cfg.Cluster.Address, cfg.Access.Rules = "127.0.0.1:0", strict
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, n *millrace.Node) {
		for _, cfg.Access.Rules = range []string{open, strict} {
			if err := n.ApplyConfig(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
		}
		for _, cfg.Access.Rules = range []string{open, strict + ".mistyped"} {
			if err := n.Reload(cfg); (err == nil) != (cfg.Access.Rules == open) || nodetest.LoginOutcome(r, "", "") != "obeys" {
				t.Errorf("a reload of %s has changed the rules, or returned %v", cfg.Access.Rules, err)
			}
		}
		if text, _ := os.ReadFile(strict); string(text) != strictText {
			t.Errorf("the file has %q", text)
		}
	})
}

func TestSmallPartsOfAPacketAreLimited(t *testing.T) {
	nodetest.WithRunningNode(t, nodetest.NewAdminConfig(t), func(r *nodetest.Admin, _ *millrace.Node) {
		c := wire.Dial(t, "tcp", r.MQTT, 5, "hostile")
		c.Join(wire.Connect{ClientID: "hostile", Clean: true})
		many := make([]wire.Prop, 1001)
		for i := range many {
			many[i] = wire.User("", "")
		}
		deep := []wire.Prop{wire.Text(0x08, strings.Repeat("a/", 300)+"a")}
		for code, props := range map[byte][]wire.Prop{0x97: many, 0x90: deep} {
			c.Write(wire.Publish{Topic: "t", QoS: 1, ID: c.ID(), Props: props}.Bytes(5))
			if ack := c.Expect(wire.PUBACK); ack.Code != code {
				t.Errorf("got %v, want %#x", ack, code)
			} else if code == 0x97 && !strings.Contains(ack.String(), message.TooManyProperties) {
				t.Errorf("%v lacks the reason that keeps connectors from retrying", ack)
			}
		}
		filters := make([]wire.Sub, 100_001)
		for i := range filters {
			filters[i].Filter = "t"
		}
		c.Write(wire.Subscribe(5, c.ID(), filters[1:]))
		c.Expect(wire.SUBACK)
		c.Write(wire.Subscribe(5, c.ID(), filters))
		c.Refused(0x97)

		for _, kind := range []mqtt.Type{mqtt.SUBSCRIBE, mqtt.UNSUBSCRIBE, mqtt.PUBREL} {
			c = wire.Dial(t, "tcp", r.MQTT, 5, "hostile")
			c.Join(wire.Connect{ClientID: "hostile", Clean: true})
			const size = 1 << 20
			c.Write(binary.AppendUvarint([]byte{byte(kind)<<4 | 2}, size+5))
			if kind != mqtt.PUBREL { // its header is enough; the others get a body of properties
				c.Write(append(binary.AppendUvarint([]byte{0, 1}, size), make([]byte, size)...))
			}
			c.Refused(0x95)
		}
	})
}

// MQTT.js repeats all its subscriptions in one packet after a reconnect.
func TestOnePacketCarriesAllFiltersOfAClient(t *testing.T) {
	nodetest.WithRunningNode(t, nodetest.NewAdminConfig(t), func(r *nodetest.Admin, _ *millrace.Node) {
		c := wire.Dial(t, "tcp", r.MQTT, 5, "scada")
		c.Join(wire.Connect{ClientID: "scada", Props: []wire.Prop{wire.Num(0x11, 3600)}})
		const count, refused = 12_000, 7000
		filters, names, want := make([]wire.Sub, count), make([]string, count), make([]byte, count)
		for i := range names {
			names[i], want[i] = fmt.Sprintf("plant/%0100d", i), byte(i%2)
		}
		names[1], names[3001], names[count-1] = "$queue/first", "$share/g/middle", "$queue/last"
		names[refused], want[refused] = "$queue/not a name", 0x8F
		for i := range filters {
			filters[i] = wire.Sub{Filter: names[i], Options: byte(i % 2)}
		}
		c.Write(wire.Subscribe(5, c.ID(), filters))
		if got := c.Await(wire.SUBACK).Codes; !bytes.Equal(got, want) {
			t.Fatalf("the %d reason codes differ", len(got))
		}
		sender := wire.Dial(t, "tcp", r.MQTT, 5, "sender")
		sender.Join(wire.Connect{ClientID: "sender", Clean: true})
		for _, topic := range []string{"$queue/first", "middle", names[11_001], "$queue/last"} {
			sender.Publish(wire.Publish{Topic: topic, Payload: topic, QoS: 1})
			if m := c.Await(wire.PUBLISH); m.Topic != topic {
				t.Fatalf("got %v, want %s", m, topic)
			} else {
				c.Acknowledge(m)
			}
		}
		c.Write(wire.Unsubscribe(5, c.ID(), names))
		clear(want)
		want[refused] = 0x11
		if got := c.Await(wire.UNSUBACK).Codes; !bytes.Equal(got, want) {
			t.Fatalf("the %d reason codes of the UNSUBACK differ", len(got))
		}
	})
}

func TestEmptiedRulesFileIsRefused(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WriteRulesFile(t, cfg, "rules: [{allow: all}]")
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, n *millrace.Node) {
		nodetest.WriteRulesFile(t, cfg, "")
		if err := n.Reload(cfg); err == nil || nodetest.LoginOutcome(r, "", "") != "may all" {
			t.Errorf("the reload has taken effect, or reported no error: %v", err)
		}
	})
}

func TestReloadKeepsAccessThroughMistakes(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WriteRulesFile(t, cfg, "rules: [{allow: publish, topics: [a]}]")
	cfg.Access.Users = filepath.Join(t.TempDir(), "users")
	writeUsers := func(text string) {
		if err := os.WriteFile(cfg.Access.Users, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	both := fmt.Sprintf("anna:%[1]s\nben:%[1]s\n", users.HashSecret([]byte("sesame")))
	writeUsers(both)
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, n *millrace.Node) {
		expectRefusal := func(reason string) {
			t.Helper()
			if err := n.Reload(cfg); err == nil || !strings.Contains(err.Error(), reason) {
				t.Errorf("got the error %v, want %q", err, reason)
			}
			if got := nodetest.LoginOutcome(r, "anna", "sesame"); got != "obeys" {
				t.Errorf("after %q: %s", reason, got)
			}
		}
		writeUsers("")
		expectRefusal("had content before")
		writeUsers(both)
		nodetest.WriteRulesFile(t, cfg, "rules: [{allow: all}]\n---\nrules: [{deny: all}]")
		expectRefusal("second YAML document")
		cfg.Access.Rules = ""
		expectRefusal("is missing")
	})
}

func TestMessageThatFailsAgainAfterASeekIsDeadLetteredAgain(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	r.Want(201, "POST", "/api/v1/queues", `{"name":"q","settings":{"retention":"log","partitions":1}}`)
	worker, letters := r.JoinAs("worker", ""), r.JoinAs("letters", "")
	worker.Subscribe("$share/g/$queue/q", 1)
	letters.Publish(wire.Publish{Topic: "$queue/q", Payload: "bad", QoS: 1})
	for round := range 2 {
		worker.Write(wire.AckCode(wire.PUBACK, worker.Expect(wire.PUBLISH).ID, 0x99))
		if round == 0 {
			letters.Subscribe("$queue/q.dlq", 1)
		}
		letters.Deliver("$queue/q.dlq", "bad")
		r.Do("POST", "/api/v1/queues/q/groups/g/seek", `{"to":"earliest"}`)
	}
}
