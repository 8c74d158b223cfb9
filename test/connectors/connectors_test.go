// Package connectors tests connectors against real brokers and servers, over unreliable
// connections.
package connectors

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const testTimeout = time.Minute

// mosquitto starts a Mosquitto broker and returns its address.
func mosquitto(t *testing.T, settings string) string {
	t.Helper()
	need.Program(t, "mosquitto")
	address := wire.FreeAddress(t)
	_, port, _ := net.SplitHostPort(address)
	conf := filepath.Join(t.TempDir(), "mosquitto.conf")
	text := fmt.Sprintf("listener %s 127.0.0.1\nallow_anonymous true\nuser root\nmax_queued_messages 0\n%s\n", port, settings)
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	runBroker(t, address, "mosquitto", "-c", conf)
	return address
}

// runBroker runs another broker until the test ends. It returns once the address accepts
// connections.
func runBroker(t *testing.T, address, program string, args ...string) {
	t.Helper()
	c := exec.Command(program, args...)
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Process.Kill()
		c.Wait()
	})
	for end := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
		if probe, err := net.Dial("tcp", address); err == nil {
			probe.Close()
			return
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}

// badLink is a TCP proxy that closes each connection after a short time, until hold is called.
type badLink struct {
	net.Listener
	to    string
	mu    sync.Mutex
	holds bool // guarded by mu
	cuts  int  // guarded by mu
}

func newBadLink(t *testing.T, to string) *badLink {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := &badLink{Listener: ln, to: to}
	t.Cleanup(func() { ln.Close() })
	go l.run(tier.NewRand(t)) // ends with the listener
	return l
}

func (l *badLink) run(rng *rand.Rand) {
	for last := (time.Time{}); ; last = time.Now() {
		a, err := l.Accept()
		if err != nil {
			return
		}
		if last.IsZero() {
			last = time.Now()
		}
		// The longer the client took to reconnect, the longer its connection lives. Otherwise, on a
		// busy machine, no connection would last long enough to make progress, and the connector
		// would correctly back off for up to a minute.
		life := time.Duration(5+rng.IntN(60))*time.Millisecond + min(time.Second, max(0, time.Since(last)-300*time.Millisecond))
		b, err := net.Dial("tcp", l.to)
		if err != nil {
			a.Close()
			continue
		}
		pass := func(from, to net.Conn) {
			_, _ = io.Copy(to, from)
			from.Close()
			to.Close()
		}
		go pass(a, b) // both end with the connection
		go pass(b, a)
		l.mu.Lock()
		if !l.holds {
			l.cuts++
			time.AfterFunc(life, func() { a.Close(); b.Close() })
		}
		l.mu.Unlock()
	}
}

// hold makes the link stable, once it has cut enough connections for a meaningful test.
func (l *badLink) hold() (cuts int) {
	for ; ; time.Sleep(time.Millisecond) { // the connector reconnects after each cut
		l.mu.Lock()
		l.holds = l.cuts >= 3
		cuts = l.cuts
		l.mu.Unlock()
		if cuts >= 3 {
			return cuts
		}
	}
}

// inOrder receives a topic's messages numbered from first up to total, and returns the number of
// duplicates.
func inOrder(t *testing.T, c *wire.Conn, topic string, first, total int) (again int) {
	t.Helper()
	for next := first; next < total; {
		p := c.Message()
		n, err := strconv.Atoi(string(p.Payload))
		if p.Topic != topic && n >= first || err != nil || n > next {
			t.Fatalf("after %d came %q of %s", next-1, p.Payload, p.Topic)
		}
		if n == next {
			next++
		} else {
			again++
		}
	}
	return again
}

// Every message reaches the remote broker in order, through a link that fails repeatedly.
func TestOutboundMessagesSurviveBadLink(t *testing.T) {
	for _, version := range []string{"5", "3.1.1"} {
		t.Run(version, func(t *testing.T) {
			far := mosquitto(t, "")
			link := newBadLink(t, far)
			here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(link.Addr().String()), "connectors.far.out=a/# -> site7/#", "connectors.far.version="+version)
			there := joined(t, far, "there")
			there.Subscribe("#", 1)
			near := joined(t, here.TCP, "near")
			const total = 1000
			for i := range total {
				near.Publish(wire.Publish{Topic: "a/x/y", Payload: strconv.Itoa(i), QoS: 1})
			}
			cuts := link.hold()
			t.Logf("%d cuts, %d messages came again", cuts, inOrder(t, there, "site7/x/y", 0, total))
		})
	}
}

// A message that the remote broker always rejects is dead-lettered with the reason, and does not
// block later messages. An MQTT 3.1.1 broker rejects by closing the connection.
func TestRejectedMessageIsDeadLettered(t *testing.T) {
	tier.SkipInGate(t, "waits for servers, retries or restarts")
	for _, version := range []string{"5", "3.1.1"} {
		t.Run(version, func(t *testing.T) {
			far := mosquitto(t, "max_packet_size 1000")
			here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(far), "connectors.far.out=#", "connectors.far.version="+version)
			there := joined(t, far, "there")
			there.Subscribe("#", 1)
			near := joined(t, here.TCP, "near")
			for _, payload := range []string{"1", strings.Repeat("large", 1000), "2", "3"} {
				near.Publish(wire.Publish{Topic: "a", Payload: payload, QoS: 1})
			}
			for want := '1'; want <= '3'; {
				p := there.Message()
				if len(p.Payload) != 1 || rune(p.Payload[0]) > want {
					t.Fatalf("%q came, not %c", p.Payload, want)
				}
				if rune(p.Payload[0]) == want {
					want++
				}
			}
			near.Subscribe("$queue/connector.far.dlq", 1)
			if p := near.Message(); !strings.HasPrefix(string(p.Payload), "largelarge") {
				t.Errorf("%.20q is set aside", p.Payload)
			}
		})
	}
}

// A webhook receives signed messages one at a time, and each is retried with the same identifier
// until it is accepted. A redirect does not count as success.
func TestWebhook(t *testing.T) {
	key := []byte("a key of 24 bytes, or so")
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte("whsec_"+base64.StdEncoding.EncodeToString(key)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	answers := map[string][]int{"1": {500, 429, 301, 200}, "2": {400}, "3": {503, 204}, "4": {200}}
	type call struct{ payload, id string }
	calls := make(chan call, 100)
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		mac := hmac.New(sha256.New, key)
		fmt.Fprintf(mac, "%s.%s.%s", r.Header.Get("Webhook-Id"), r.Header.Get("Webhook-Timestamp"), b)
		if want := "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)); r.Method != "POST" || r.Header.Get("Webhook-Signature") != want || r.Header.Get("Mqtt-Topic") != "doors/1" {
			t.Errorf("%s %s with %v", r.Method, r.URL, r.Header)
		}
		list := answers[string(b)]
		if answers[string(b)] = list[1:]; list[0] == 429 {
			w.Header().Set("Retry-After", "1")
		}
		if list[0] == 301 {
			w.Header().Set("Location", "/elsewhere")
		}
		w.WriteHeader(list[0])
		calls <- call{string(b), r.Header.Get("Webhook-Id")}
	}))
	defer hook.Close()
	here := target.Start(t, target.Backends()[0], "connectors.hook.url="+hook.URL+"/path?token=x", "connectors.hook.out=+/1", "connectors.hook.secret_file="+file)
	near := joined(t, here.TCP, "near")
	for _, payload := range []string{"1", "2", "3", "4"} {
		near.Publish(wire.Publish{Topic: "doors/1", Payload: payload, QoS: 1})
	}
	ids := map[string]string{}
	for _, want := range []string{"1", "1", "1", "1", "2", "3", "3", "4"} {
		select {
		case c := <-calls:
			if c.payload != want || ids[want] != "" && ids[want] != c.id || c.id == "" {
				t.Fatalf("%v came, not %s with %q", c, want, ids[want])
			}
			ids[want] = c.id
		case <-time.After(testTimeout):
			t.Fatalf("%s does not come", want)
		}
	}
	near.Subscribe("$queue/connector.hook.dlq", 1)
	if p := near.Message(); string(p.Payload) != "2" {
		t.Errorf("%q is set aside", p.Payload)
	}
}

// Two brokers that bridge the same topics to each other deliver each message once, including
// retained messages.
func TestBidirectionalBridgeDeliversOnce(t *testing.T) {
	east, west := wire.FreeAddress(t), wire.FreeAddress(t)
	begin := func(name, at, other string) *wire.Conn {
		target.Start(t, target.Backends()[0], "listeners.mqtt.address="+at, "connectors.other.url="+process.URL(other), "connectors.other.out=a/#")
		c := wire.Dial(t, wire.TCP, at, wire.V5, name)
		c.Join(wire.Connect{ClientID: name, Clean: true})
		c.Subscribe("a/#", 1)
		return c
	}
	e := begin("east", east, west)
	w := begin("west", west, east)
	for i := range 50 {
		from, to := e, w
		if i%2 == 1 {
			from, to = w, e
		}
		text := strconv.Itoa(i)
		from.Publish(wire.Publish{Topic: "a/b", Payload: text, QoS: 1, Retain: i >= 48})
		from.Deliver("a/b", text)
		to.Deliver("a/b", text)
	}
	e.Quiet()
	w.Quiet()
	for name, at := range map[string]string{"east": east, "west": west} {
		c := wire.Dial(t, wire.TCP, at, wire.V5, "later in the "+name)
		c.Join(wire.Connect{ClientID: "later", Clean: true})
		c.Subscribe("#", 1)
		if p := c.Message(); !p.Retain() || string(p.Payload) != "49" {
			t.Errorf("%s retains %q", name, p.Payload)
		}
	}
}

// joined connects a client with a clean session.
func joined(t *testing.T, address, id string) *wire.Conn {
	t.Helper()
	c := wire.Dial(t, wire.TCP, address, wire.V5, id)
	c.Join(wire.Connect{ClientID: id, Clean: true})
	return c
}

// returned connects a client with a persistent session.
func returned(t *testing.T, address, id string) *wire.Conn {
	t.Helper()
	c := wire.Dial(t, wire.TCP, address, wire.V5, id)
	c.Join(wire.Connect{ClientID: id, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 1000)}})
	return c
}

// Kafka receives every message, in order for each device, despite intermittent failures. A record
// that is too large does not block the rest of its batch.
func TestKafka(t *testing.T) {
	rng := tier.NewRand(t)
	fake, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(2, "telemetry"), kfake.BrokerConfigs(map[string]string{"message.max.bytes": "20000"}))
	if err != nil {
		t.Fatal(err)
	}
	defer fake.Close()
	var asked atomic.Int32
	fake.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		return nil, errors.New("the connection ends"), asked.Add(1)%7 == 3
	})
	large := make([]byte, 45000) // filled with incompressible data
	for i := range large {
		large[i] = byte(32 + rng.IntN(90))
	}
	here := target.Start(t, target.Backends()[0], "connectors.lake.url=kafka://"+fake.ListenAddrs()[0], "connectors.lake.out=# -> telemetry",
		"connectors.lake.partition_key=level:2", "connectors.lake.partitions=4")
	near := joined(t, here.TCP, "near")
	const total = 300
	for i := range total {
		text := strconv.Itoa(i)
		if i == 100 {
			text = string(large)
		}
		near.Publish(wire.Publish{Topic: fmt.Sprintf("devices/%d/%d", i%3, i%7), Payload: text, QoS: 1})
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(fake.ListenAddrs()...), kgo.ConsumeTopics("telemetry"))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	had, next := 0, map[string]int{"0": 0, "1": 1, "2": 2}
	for had < total-1 { // the large message is dead-lettered
		all := client.PollFetches(ctx)
		if err := all.Err0(); err != nil {
			t.Fatalf("after %d: %v", had, err)
		}
		all.EachRecord(func(r *kgo.Record) {
			n, err := strconv.Atoi(string(r.Value))
			want := next[string(r.Key)]
			if want == 100 {
				want += 3
			}
			if err != nil || n > want {
				t.Fatalf("%s: %q came, not %d", r.Key, r.Value, want)
			}
			if n == want {
				had++
				next[string(r.Key)] = want + 3
			}
		})
	}
	near.Subscribe("$queue/connector.lake.dlq", 1)
	if p := near.Message(); len(p.Payload) != len(large) {
		t.Errorf("%.20q is set aside", p.Payload)
	}
}
