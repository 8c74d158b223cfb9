package node_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// changeSetting sets a setting to a different valid value.
func changeSetting(v reflect.Value, tag reflect.StructTag) {
	switch x := v.Interface().(type) {
	case bool:
		v.SetBool(!x)
	case time.Duration:
		v.SetInt(int64(x + time.Second))
	case int, config.Size:
		if n := v.Int(); n > 1 {
			v.SetInt(n - 1)
		} else {
			v.SetInt(n + 1)
		}
	case []string: // only mqtt.retained_expiry
		v.Set(reflect.ValueOf([]string{"a/#=1h"}))
	default:
		for word := range strings.SplitSeq(tag.Get("one"), "|") {
			if word != v.String() {
				v.SetString(word)
				return
			}
		}
		v.SetString(v.String() + "x")
	}
}

// Exactly the settings with the reload tag are applied to a running node.
func TestReloadedSettingsReachTheNode(t *testing.T) {
	old := config.Default().Completed()
	seen := 0
	for _, section := range []string{"Limits", "MQTT", "Log", "Sys"} {
		fields := reflect.TypeOf(*old).Field(fieldIndex(section)).Type
		for i := range fields.NumField() {
			next := config.Default().Completed()
			changeSetting(reflect.ValueOf(next).Elem().FieldByName(section).Field(i), fields.Field(i).Tag)
			now, taken, restart := old.Reloaded(next)
			applied := !reflect.DeepEqual(node.BrokerLimits(old), node.BrokerLimits(now)) || node.ListenerLimits(old) != node.ListenerLimits(now) || old.Log.Level != now.Log.Level || node.FlappingPolicy(old) != node.FlappingPolicy(now) ||
				catalog.BacklogPolicyOf(old) != catalog.BacklogPolicyOf(now)
			could := !reflect.DeepEqual(node.BrokerLimits(old), node.BrokerLimits(next)) || node.ListenerLimits(old) != node.ListenerLimits(next)
			if len(taken)+len(restart) != 1 || (len(taken) == 1) != applied || could && !applied {
				t.Errorf("%s.%s: taken %v, need a restart %v, the node is told: %v", section, fields.Field(i).Name, taken, restart, applied)
			}
			seen += len(taken)
		}
	}
	if seen < 20 {
		t.Errorf("only %d settings can be reloaded", seen)
	}
}

func fieldIndex(section string) int {
	f, _ := reflect.TypeFor[config.Config]().FieldByName(section)
	return f.Index[0]
}

// Reloaded limits apply to new connections. Connected clients keep the limits that they received.
func TestReload(t *testing.T) {
	cfg := nodetest.NewConfig(t.TempDir())
	var log bytes.Buffer
	n, err := node.Start(t.Context(), cfg, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	dial := func() *client.Client {
		c, err := client.Dial(t.Context(), client.Options{URL: "mqtt://" + n.Addr("mqtt").String(), CleanStart: true, Timeout: 10 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	before := dial()
	next := *cfg
	next.Limits.MaxPacketSize, next.Limits.MaxInflight, next.Node.Loops = 1000, 0, 3
	if err := n.Reload(&next); err == nil {
		t.Error("an invalid setting was taken")
	}
	next.Limits.MaxInflight = 5
	if err := n.Reload(&next); err != nil {
		t.Fatal(err)
	}
	after := dial()
	large := &mqtt.Publish{Topic: []byte("t"), Payload: make([]byte, 2000), QoS: 1}
	if err := before.Publish(t.Context(), large); err != nil {
		t.Errorf("a client that was told the old limit: %v", err)
	}
	if applied := after.Connack().Properties.MaximumPacketSize; applied != 1000 {
		t.Errorf("a client that connects later is told %d", applied)
	}
	// The broker does not wait for the rest of a packet of 2,003 bytes.
	if err := after.WriteRaw([]byte{0x30, 0xd0, 0x0f, 0, 1, 't', 0}); err != nil {
		t.Error(err)
	}
	if <-after.Done(); !strings.Contains(after.Err().Error(), "acket too large") {
		t.Errorf("a packet beyond the new limit: %v", after.Err())
	}
	if err := n.Stop(t.Context()); err != nil {
		t.Error(err)
	}
	for _, want := range []string{`limits.max_packet_size limits.max_inflight]"`, "setting=node.loops"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("no %s in the log\n%s", want, log.String())
		}
	}
}

// A reload adds and changes connectors without losing messages, and reports changes that it cannot
// apply.
func TestConnectorsAreReloaded(t *testing.T) {
	calls := make(chan string, 100)
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.URL.Path == "/down" {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		calls <- r.URL.Path + " " + string(body)
	}))
	defer hook.Close()
	cfg := nodetest.NewConfig(t.TempDir())
	n, err := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = n.Stop(context.Background()) }()
	reload := func(path string, partitions int) error {
		next := *cfg
		next.Connectors = map[string]config.Connector{"hook": {
			URL: config.URL(hook.URL + path), Out: []string{"a"}, Version: "5", Partitions: partitions, MaxBytes: config.GiB, Overflow: "drop_oldest", Timeout: time.Minute,
		}}
		return n.Reload(&next)
	}
	if err := reload("/down", 1); err != nil {
		t.Fatal(err)
	}
	c, err := client.Dial(t.Context(), client.Options{URL: "mqtt://" + n.Addr("mqtt").String(), CleanStart: true, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("a"), Payload: []byte("waits"), QoS: 1}); err != nil {
		t.Fatal(err)
	}
	if err := reload("/other", 2); !errors.Is(err, catalog.ErrPartitions) {
		t.Errorf("with another number of partitions: %v", err)
	}
	if err := reload("/up", 1); err != nil {
		t.Fatal(err)
	}
	select {
	case got := <-calls:
		if got != "/up waits" {
			t.Errorf("%q came", got)
		}
	case <-time.After(time.Minute):
		t.Error("nothing has come")
	}
	if err := n.Reload(cfg); err != nil || len(n.Internals().Connectors.Status()) > 0 {
		t.Errorf("without the connector: %v, and %v run", err, n.Internals().Connectors.Status())
	}
}

// A reload is rejected if its settings conflict with a setting that stays in effect until a
// restart.
func TestReloadValidatesTheSettingsInEffect(t *testing.T) {
	n := nodetest.Start(t, "/data", func(c *config.Config) { c.Storage.SyncInterval = time.Minute }, node.InMemory())
	file := filepath.Join(t.TempDir(), "millrace.yaml")
	if err := os.WriteFile(file, []byte(`connectors: {e: {url: "mqtt://127.0.0.1:1", exactly_once: true, out: ["o/#"]}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	loaded, err := config.Load(config.Source{File: file})
	if err != nil {
		t.Fatal(err)
	}
	next := nodetest.NewConfig("/data")
	next.Connectors = loaded.Connectors
	if err := n.Reload(next); err == nil || !strings.Contains(err.Error(), "restart") || len(n.Internals().Connectors.Status()) != 0 {
		t.Errorf("the reload returned %v and started %d connectors", err, len(n.Internals().Connectors.Status()))
	}
}
