package millrace

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

func testConfig(t *testing.T) *Config {
	cfg := Defaults()
	cfg.Node.DataDir, cfg.Node.Loops, cfg.Admin.Address, cfg.Limits.RefusalDelay = t.TempDir(), 2, "", 0
	cfg.Listeners = map[string]Listener{"tcp": {Type: MQTT, Address: "127.0.0.1:0"}}
	return cfg
}

func start(t *testing.T, cfg *Config, opts ...Option) *Node {
	t.Helper()
	n, err := Start(t.Context(), cfg, slog.New(slog.DiscardHandler), opts...)
	must(t, err)
	t.Cleanup(func() { _ = n.Stop(context.Background()) })
	return n
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// dial connects a client, in process unless o.URL is set.
func dial(t *testing.T, n *Node, o client.Options) (*client.Client, error) {
	if o.URL == "" {
		o.URL, o.Dial = "mqtt://in-process", func(context.Context, string, string) (net.Conn, error) { return n.InProcessConn() }
	}
	c, err := client.Dial(t.Context(), o)
	if err == nil {
		t.Cleanup(func() { c.Close() })
	}
	return c, err
}

func collect(t *testing.T, n *Node, filter string) (*Subscription, <-chan Message) {
	t.Helper()
	messages := make(chan Message, 1000)
	s, err := n.Subscribe(t.Context(), filter, 2, func(m Message) error { messages <- m; return nil })
	must(t, err)
	return s, messages
}

func TestPublishKeepsOrderAndProperties(t *testing.T) {
	for _, backend := range []NetworkBackend{"auto", "portable"} {
		cfg := testConfig(t)
		cfg.Network.Backend = backend
		n := start(t, cfg, InMemory())
		_, messages := collect(t, n, "a/#")
		for qos := range byte(3) {
			m := Message{
				Topic: "a/b", QoS: qos, ContentType: "text/plain", ResponseTopic: "r", CorrelationData: []byte{1},
				UserProperties: []UserProperty{{"k", "1"}, {"k", "2"}},
			}
			for i := range 20 {
				m.Payload = strconv.AppendInt(m.Payload[:0], int64(i), 10)
				must(t, n.Publish(t.Context(), m))
			}
			for i := range 20 {
				m.Payload = []byte(strconv.Itoa(i))
				if got := <-messages; !reflect.DeepEqual(got, m) {
					t.Fatalf("%s: got %+v, want %+v", backend, got, m)
				}
			}
		}
	}
}

func TestInvalidMessagesKeepTheConnection(t *testing.T) {
	cfg := testConfig(t)
	cfg.MQTT.MaxQoS, cfg.MQTT.RetainAvailable, cfg.Limits.MaxPacketSize = 1, false, KiB
	n := start(t, cfg, InMemory())
	must(t, n.Publish(t.Context(), Message{Topic: "a", QoS: 1}))
	first := n.publisher.client
	for i, m := range []Message{
		{}, {Topic: "a/#"}, {Topic: "a", QoS: 3}, {Topic: "a", QoS: 2}, {Topic: "a", Retain: true}, {Topic: "a", Expiry: -1},
		{Topic: "a", ResponseTopic: "#"}, {Topic: "a", ContentType: "\xff"}, {Topic: "a", Payload: make([]byte, 2000)},
		{Topic: strings.Repeat("a/", cfg.Limits.MaxTopicLevels), QoS: 1}, {Topic: strings.Repeat("a/", cfg.Limits.MaxTopicLevels)},
		{Topic: "a", UserProperties: []UserProperty{{"k", strings.Repeat("v", 1<<16)}}},
	} {
		if n.Publish(t.Context(), m) == nil {
			t.Errorf("message %d was accepted", i)
		}
	}
	err := n.Publish(t.Context(), Message{Topic: "$SYS/a", QoS: 1})
	if e, ok := errors.AsType[*mqtt.Error](err); !ok || e.Code != mqtt.NotAuthorized {
		t.Errorf("publish to $SYS: %v", err)
	}
	if n.publisher.client != first {
		t.Error("an invalid message closed the shared connection")
	}
	first.Close()
	must(t, n.Publish(t.Context(), Message{Topic: "a", QoS: 1})) // reconnects
}

func TestSubscriptionEnds(t *testing.T) {
	n := start(t, testConfig(t), InMemory())
	closed, _ := collect(t, n, "a")
	closed.Close()
	<-closed.Done()
	must(t, closed.Err())

	stopped, messages := collect(t, n, "a")
	must(t, n.Publish(t.Context(), Message{Topic: "a", QoS: 1}))
	<-messages
	must(t, n.Stop(t.Context()))
	_, subscribeErr := n.Subscribe(t.Context(), "a", 0, func(Message) error { return nil })
	_, connErr := n.InProcessConn()
	for i, err := range []error{stopped.Err(), n.Publish(t.Context(), Message{Topic: "a"}), subscribeErr, connErr} {
		if !errors.Is(err, ErrStopped) {
			t.Errorf("error %d is %v, want ErrStopped", i, err)
		}
	}
}

func TestStopOfIdleNodeNeedsNoTime(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := start(t, testConfig(t), InMemory()).Stop(ctx); strings.Contains(fmt.Sprint(err), "millrace: waiting") {
		t.Error(err)
	}
}

func TestStopGivesUpOnBlockedHandler(t *testing.T) {
	n := start(t, testConfig(t), InMemory())
	ctx, cancel := context.WithCancel(t.Context())
	s, err := n.Subscribe(ctx, "a", 1, func(Message) error { cancel(); <-t.Context().Done(); return nil })
	must(t, err)
	must(t, n.Publish(t.Context(), Message{Topic: "a", QoS: 1}))
	<-ctx.Done()
	if err := n.Stop(ctx); !errors.Is(err, context.Canceled) || s.Err() != nil {
		t.Errorf("Stop: %v; subscription: %v", err, s.Err())
	}
}

func TestBlockedCallbackDelaysNoClientAndLosesNoEvent(t *testing.T) {
	var got []string
	release := make(chan struct{})
	record := func(_ *Node, e ClientEvent) {
		<-release
		got = append(got, e.ClientID+" "+e.Listener+" "+e.Reason)
	}
	n := start(t, testConfig(t), InMemory(), OnConnect(record), OnDisconnect(record))
	must(t, n.Publish(t.Context(), Message{Topic: "a", QoS: 1})) // causes no event
	var want []string
	for range 3 {
		_, err := dial(t, n, client.Options{ClientID: "c"})
		must(t, err)
		want = append(want, "c embedded.conn ", "c embedded.conn taken over")
	}
	want[len(want)-1] = "c embedded.conn server shutting down"
	close(release)
	must(t, n.Stop(t.Context()))
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestDroppedEventsAreReported(t *testing.T) {
	var got []string
	var log strings.Builder
	q := newEventQueue(callbacks{
		connect: func(_ *Node, e ClientEvent) { got = append(got, e.ClientID) },
		dropped: func(_ *Node, count int) { got = append(got, fmt.Sprint("dropped ", count)) },
	}, 2)
	for i := range 5 {
		q.push(broker.ConnectionEvent{Connected: true, ClientID: strconv.Itoa(i)})
	}
	q.close()
	q.dispatch(&Node{log: slog.New(slog.NewTextHandler(&log, nil))})
	if !slices.Equal(got, []string{"0", "1", "dropped 3"}) || !strings.Contains(log.String(), "count=3") {
		t.Errorf("callbacks: %q; log: %s", got, &log)
	}
}

// dialScripted connects a client with the options o to a fake broker, which accepts it with a keep
// alive of one second and then runs script. Call it in a synctest bubble.
func dialScripted(t *testing.T, o client.Options, script func(net.Conn, *bufio.Reader)) *client.Client {
	near, far := net.Pipe()
	o.Dial = func(context.Context, string, string) (net.Conn, error) { return near, nil }
	go func() {
		r := bufio.NewReader(far)
		_, _, _ = mqtt.ReadPacket(r, 0)
		var ack mqtt.Connack
		ack.Properties.Has, ack.Properties.ServerKeepAlive = ack.Properties.Has.With(mqtt.PropServerKeepAlive), 1
		_, _ = far.Write(ack.Append(nil, mqtt.V5))
		script(far, r)
	}()
	c, err := client.Dial(t.Context(), o)
	must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func discardPackets(r *bufio.Reader) {
	for {
		if _, _, err := mqtt.ReadPacket(r, 0); err != nil {
			return
		}
	}
}

func TestMessagesBeforeSubackDoNotBlockSubscribe(t *testing.T) {
	const count = 3000
	synctest.Test(t, func(t *testing.T) {
		in := &receiver{client: dialScripted(t, new(Node).trustedOptions("subscribe"), func(conn net.Conn, r *bufio.Reader) {
			_, _, _ = mqtt.ReadPacket(r, 0)
			for i := range count {
				if i == count-10 {
					_, _ = conn.Write((&mqtt.Suback{PacketID: 1, Codes: []mqtt.ReasonCode{0}}).Append(nil, mqtt.V5))
				}
				_, _ = conn.Write((&mqtt.Publish{Topic: []byte(strconv.Itoa(i))}).Append(nil, mqtt.V5))
			}
		})}
		must(t, in.subscribe(t.Context(), "#", 0))
		for i := range count {
			if p, err := in.receive(t.Context()); err != nil || string(p.Topic) != strconv.Itoa(i) {
				t.Fatalf("message %d: got %v, %v", i, p, err)
			}
		}
	})
}

// A client whose handler is blocked stops reading, so it sees no PINGRESP.
func TestSubscriptionNeedsNoPingResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := dialScripted(t, new(Node).trustedOptions("subscribe"), func(_ net.Conn, r *bufio.Reader) { discardPackets(r) })
		time.Sleep(time.Minute)
		must(t, c.Err())
	})
}

func TestPublishOutlastsBackPressure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := new(Node)
		c := dialScripted(t, n.publisherOptions(), func(_ net.Conn, r *bufio.Reader) {
			time.Sleep(time.Hour)
			discardPackets(r)
		})
		must(t, c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("a")}))
		must(t, c.Err())
	})
}

func TestOwnClientIDsAreReserved(t *testing.T) {
	n := start(t, testConfig(t), InMemory())
	must(t, n.Publish(t.Context(), Message{Topic: "a", QoS: 1}))
	for id, reserved := range map[string]bool{
		n.publisher.client.ClientID(): true, n.trustedOptions("subscribe").ClientID: true, "connector/cloud": true, "admin/local/abc234": true,
		"go/1": false, "connector": false, "connector/a/b": false, "admin/laptop": false, "admin/anna/tv": false,
	} {
		for _, url := range []string{"", n.Addr("tcp").String()} {
			_, err := dial(t, n, client.Options{URL: url, ClientID: id, CleanStart: true})
			if (err != nil) != reserved || reserved && !strings.Contains(err.Error(), "0x85") {
				t.Errorf("client ID %q, URL %q: got %v, want reserved = %v", id, url, err, reserved)
			}
		}
	}
	must(t, n.publisher.client.Err())
}

func TestNodeNeedsNoListener(t *testing.T) {
	cfg := testConfig(t)
	cfg.Listeners = nil
	n := start(t, cfg)
	_, messages := collect(t, n, "a")
	must(t, n.Reload(cfg))
	c, err := dial(t, n, client.Options{CleanStart: true})
	must(t, err)
	must(t, c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("a"), Payload: []byte("1"), QoS: 1}))
	if m := <-messages; string(m.Payload) != "1" {
		t.Errorf("got %q", m.Payload)
	}
}
