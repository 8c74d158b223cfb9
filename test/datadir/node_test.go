package datadir

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
)

// testTimeout is the timeout for expected events.
const testTimeout = 30 * time.Second

// config returns the settings of a node with ephemeral ports and the data directory dir.
func config(dir string) *millrace.Config {
	cfg := millrace.Defaults()
	cfg.Node.DataDir = dir
	cfg.Admin.Address = "127.0.0.1:0"
	cfg.Limits.MaxQueuedMessages, cfg.Limits.MaxQueuedBytes = 1<<20, 1<<30
	cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	return cfg
}

// start runs a node until stop is called or the test ends.
func start(t *testing.T, cfg *millrace.Config) (node *millrace.Node, stop func()) {
	t.Helper()
	node, err := millrace.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	stopped := false
	stop = func() {
		if stopped {
			return
		}
		stopped = true
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		if err := node.Stop(ctx); err != nil {
			t.Error("stop:", err)
		}
	}
	t.Cleanup(stop)
	return node, stop
}

// connect returns a client with a persistent session.
func connect(t *testing.T, node *millrace.Node, id string, clean bool) *client.Client {
	t.Helper()
	o := client.Options{URL: process.URL(node.Addr("tcp").String()), ClientID: id, CleanStart: clean, Buffer: 1 << 16}
	o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	c, err := client.Dial(ctx, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// publish publishes a message and waits for the acknowledgement.
func publish(t *testing.T, c *client.Client, topic, payload string, qos byte, retain bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	m := &mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: qos, Retain: retain}
	if err := c.Publish(ctx, m); err != nil {
		t.Fatalf("publish to %s: %v", topic, err)
	}
}

func subscribe(t *testing.T, c *client.Client, qos byte, filters ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if err := c.SubscribeTo(ctx, qos, filters...); err != nil {
		t.Fatal(err)
	}
}

// receive returns the next message and acknowledges it.
func receive(t *testing.T, c *client.Client) *mqtt.Publish {
	t.Helper()
	m := within(t, c, testTimeout)
	if m == nil {
		t.Fatal("no message came")
	}
	return m
}

// within returns the next message, or nil if none arrives within d.
func within(t *testing.T, c *client.Client, d time.Duration) *mqtt.Publish {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	m, err := c.Receive(ctx)
	if err != nil && ctx.Err() == nil {
		t.Fatal("receive:", err)
	}
	if err != nil {
		return nil
	}
	return m
}

func TestMain(m *testing.M) { process.Main(m) }
