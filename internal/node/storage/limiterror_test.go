package storage_test

import (
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// When a client exceeds a limit, the log names that setting with its value, and no other limit.
func TestLimitErrorNamesItsSetting(t *testing.T) {
	publish := func(all ...wire.Publish) (b []byte) {
		for _, p := range all {
			b = append(b, p.Bytes(wire.V5)...)
		}
		return b
	}
	subscribe := func(filters ...string) (b []byte) {
		for i, f := range filters {
			b = append(b, wire.Subscribe(wire.V5, uint16(i+1), []wire.Sub{{Filter: f}})...)
		}
		return b
	}
	var forms []string // filters with wildcards at different levels
	for i := range 100 {
		forms = append(forms, strings.Repeat("a/", i%20)+"+"+strings.Repeat("/b", i/20))
	}
	for _, c := range []struct {
		setting, value string
		clientID       string
		packets        []byte
	}{
		{"limits.max_packet_size", "2048", "d", publish(wire.Publish{Topic: "a", Payload: strings.Repeat("x", 3000)})},
		{"limits.max_connect_size", "1024", strings.Repeat("d", 2000), nil},
		{"limits.max_client_id", "30", strings.Repeat("d", 31), nil},
		{"limits.max_topic_levels", "3", "d", publish(wire.Publish{Topic: "a/b/c/d"})},
		{"limits.max_topic_levels", "3", "d", subscribe("a/b/c/d")},
		{"limits.receive_maximum", "1", "d", nil},
		{"limits.topic_alias_maximum", "2", "d", publish(wire.Publish{Topic: "a", Props: []wire.Prop{wire.Num(wire.TopicAlias, 3)}})},
		{"limits.max_subscriptions", "1", "d", subscribe("a", "b")},
		{"limits.max_subscriptions", "1", "d", subscribe("a", "$queue/b")},
		{"limits.max_subscription_bytes", "1024", "d", subscribe(strings.Repeat("a", 1025))},
		{"limits.max_groups_per_filter", "1", "d", subscribe("$share/g/a", "$share/h/a")},
		{"limits.max_filter_forms", "8", "d", subscribe(forms...)},
		{"mqtt.max_qos", "0", "d", publish(wire.Publish{Topic: "a", QoS: 1, ID: 1})},
		{"mqtt.retain_available", "false", "d", publish(wire.Publish{Topic: "a", Retain: true})},
		{"mqtt.shared_subscriptions", "false", "d", subscribe("$share/g/a")},
		{"mqtt.wildcard_subscriptions", "false", "d", subscribe("a/#")},
		{"mqtt.subscription_identifiers", "false", "d", wire.Subscribe(wire.V5, 1, []wire.Sub{{Filter: "a"}}, wire.Num(wire.SubscriptionID, 1))},
	} {
		t.Run(c.setting, func(t *testing.T) {
			var flags []config.Flag
			for key, value := range map[string]string{c.setting: c.value, "node.data_dir": t.TempDir(), "listeners.mqtt.address": "127.0.0.1:0", "admin.address": ""} {
				flags = append(flags, config.Flag{Name: key, Key: key, Value: value})
			}
			cfg, err := config.Load(config.Source{Flags: flags})
			if err != nil {
				t.Fatal(err)
			}
			n := &nodetest.DiskRig{T: t}
			if n.Node, err = node.Start(t.Context(), cfg, slog.New(slog.NewTextHandler(&n.Logged, nil)), node.InMemory()); err != nil {
				t.Fatal(err)
			}
			defer n.Stop()
			conn := wire.Dial(t, wire.TCP, n.Node.Addr("mqtt").String(), wire.V5, "d")
			conn.Write(wire.Connect{Version: wire.V5, ClientID: c.clientID, Clean: true}.Bytes(), c.packets)
			if c.setting == "limits.receive_maximum" {
				conn.Expect(wire.CONNACK)
				conn.Write(publish(wire.Publish{Topic: "$queue/a", QoS: 2, ID: 1}))
				conn.Expect(wire.PUBREC)
				conn.Write(publish(wire.Publish{Topic: "$queue/a", QoS: 2, ID: 2}))
			}
			var refusal string
			n.WaitUntil("a refusal is logged", func() bool {
				refusal = regexp.MustCompile(`.*refused.*`).FindString(n.Logged.String())
				return refusal != ""
			})
			named := regexp.MustCompile(`(limits|mqtt)\.\w+( is \w+)?|limit=\w+`).FindAllString(refusal, -1)
			if want := fmt.Sprintf("%s is %s", c.setting, c.value); !slices.Equal(named, []string{want}) {
				t.Errorf("log line names %q, want %q:\n%s", named, want, refusal)
			}
		})
	}
}
