package connectors

import (
	"bufio"
	"bytes"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// firstPacket is the start of a connection to a scripted broker.
type firstPacket struct {
	conn    net.Conn
	version mqtt.Version
	bridge  bool
	probe   bool // the client ID is that of a test connection
}

// listenForConnects calls answer, in order, for the CONNECT of each connection, and returns the
// address. The tests script only the CONNACKs that were observed from other brokers.
func listenForConnects(t *testing.T, answer func(firstPacket)) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(func() { l.Close(); running.Wait() })
	running.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			defer conn.Close()
			if _, body, err := mqtt.ReadPacket(bufio.NewReader(conn), 0); err == nil && len(body) > 6 {
				answer(firstPacket{conn, mqtt.Version(body[6] & 0x7F), body[6]&0x80 != 0, bytes.Contains(body, []byte("-try"))})
			}
		}
	})
	return l.Addr().String()
}

// logBuffer collects a node's log.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logBuffer) waitFor(t *testing.T, want string) {
	t.Helper()
	for end := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
		l.mu.Lock()
		text := l.text.String()
		if l.mu.Unlock(); strings.Contains(text, want) {
			return
		} else if time.Now().After(end) {
			t.Fatalf("the log lacks %q:\n%s", want, text)
		}
	}
}

// startLoggedNode starts a node with a connector to the given address.
func startLoggedNode(t *testing.T, remote string, settings ...string) (*editableNode, *logBuffer) {
	n := &editableNode{t: t, base: []string{"connectors.far.url=" + process.URL(remote), "node.data_dir=" + t.TempDir(), "listeners.mqtt.address=127.0.0.1:0", "admin.address="}}
	log := new(logBuffer)
	var err error
	if n.node, err = millrace.Start(t.Context(), n.loadConfig(settings), slog.New(slog.NewTextHandler(log, nil))); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.stop)
	return n, log
}

func TestProtocolVersionFallback(t *testing.T) {
	accept := func(p firstPacket) { _, _ = p.conn.Write(new(mqtt.Connack).Append(nil, p.version)) }
	for name, c := range map[string]struct {
		answer func(attempt int, p firstPacket)
		want   mqtt.Version
	}{
		"refused like Mosquitto 1.4": {func(_ int, p firstPacket) { _, _ = p.conn.Write([]byte("\x20\x02\x00\x01")) }, mqtt.V311},
		"closed like ActiveMQ 5.17":  {func(_ int, p firstPacket) { p.conn.Close() }, mqtt.V311},
		"closed twice while starting": {func(attempt int, p firstPacket) {
			if attempt > 2 {
				accept(p)
			} else {
				p.conn.Close()
			}
		}, mqtt.V5},
	} {
		t.Run(name, func(t *testing.T) {
			connected, attempts := make(chan mqtt.Version, 100), 0
			startLoggedNode(t, listenForConnects(t, func(p firstPacket) {
				switch {
				case p.bridge:
					p.conn.Close()
				case p.version == mqtt.V5:
					if attempts++; attempts > 2 && c.want == mqtt.V5 {
						connected <- mqtt.V5
					}
					c.answer(attempts, p)
				default:
					if accept(p); !p.probe {
						connected <- p.version
					}
				}
			}), "connectors.far.in=a")
			select {
			case got := <-connected:
				if got != c.want {
					t.Errorf("connected with version %v, want %v", got, c.want)
				}
			case <-time.After(testTimeout):
				t.Error("the connector never connected")
			}
		})
	}
}

// The connector warns about a broker that shortens its session, like ejabberd 23.01, and about one
// that does not resume it, like ActiveMQ 5.17.2.
func TestLostRemoteSessionIsReported(t *testing.T) {
	for consequence, settings := range map[string][]string{
		"may be lost":       {"connectors.far.in=a"},
		"may be duplicated": {"connectors.far.out=a", "connectors.far.exactly_once=true"},
	} {
		t.Run(consequence, func(t *testing.T) {
			var latest atomic.Value
			_, log := startLoggedNode(t, listenForConnects(t, func(p firstPacket) {
				var ack mqtt.Connack
				ack.Properties.SessionExpiry, ack.Properties.Has = 300, ack.Properties.Has.With(mqtt.PropSessionExpiry)
				latest.Store(p.conn)
				_, _ = p.conn.Write(ack.Append(nil, mqtt.V5))
			}), settings...)
			log.waitFor(t, "granted=5m0s")
			latest.Load().(net.Conn).Close()
			log.waitFor(t, consequence)
		})
	}
}

// Over MQTT 3.1.1, changing or clearing a retained message on the remote broker does the same here.
func TestRetainedStateConvergesOverMQTT311(t *testing.T) {
	far := mosquitto(t, "")
	remote := joined(t, far, "remote")
	remote.Publish(wire.Publish{Topic: "a/x", Payload: "first", QoS: 1, Retain: true})
	n, _ := startLoggedNode(t, far, "connectors.far.in=a/#", "connectors.far.version=3.1.1")
	live := n.join("live")
	live.Subscribe("a/#", 1)
	live.Deliver("a/x", "first")
	for _, payload := range []string{"second", ""} {
		remote.Publish(wire.Publish{Topic: "a/x", Payload: payload, QoS: 1, Retain: true})
		live.Deliver("a/x", payload)
		late := n.join("late")
		if late.Subscribe("a/#", 1); payload != "" {
			late.Deliver("a/x", payload)
		}
		late.Quiet()
	}
}
