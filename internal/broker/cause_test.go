package broker

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// A stopping broker closes a connecting client without a CONNACK. MQTT.js 5.16 would never retry
// after a refusal.
func TestStoppingBrokerSendsNoConnack(t *testing.T) {
	r := newRig(t, func(o *Options) { o.OutageReasonCodes = false })
	r.closing.Store(true)
	for _, v := range []mqtt.Version{mqtt.V311, mqtt.V5} {
		p := r.open(t, v)
		p.write((&mqtt.Connect{Version: v, CleanStart: true, ClientID: []byte("c")}).Append(nil, v))
		if last, _ := p.closed(); last.Type == mqtt.CONNACK {
			t.Errorf("version %v: the client received a CONNACK", v)
		}
	}
}

// logBuffer is a log buffer that can be read while it is being written.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// await waits for a log line that contains all the words, and returns it.
func (b *logBuffer) await(t *testing.T, words ...string) string {
	t.Helper()
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(time.Millisecond) {
	lines:
		for line := range strings.Lines(b.String()) {
			for _, word := range words {
				if !strings.Contains(line, word) {
					continue lines
				}
			}
			return line
		}
	}
	t.Errorf("the log has no line with %q", words)
	return ""
}

// logged starts a test broker and captures its log.
func logged(t *testing.T, change func(*Options)) (*rig, *logBuffer) {
	t.Helper()
	log := new(logBuffer)
	return newRig(t, func(o *Options) {
		o.Log = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		if change != nil {
			change(o)
		}
	}), log
}

// The log and the counters distinguish the causes of a disconnect.
func TestDisconnectCausesAreLoggedAndCounted(t *testing.T) {
	t.Parallel()
	for want, end := range map[session.DisconnectCause]func(r *rig, p *peer){
		session.ClientDisconnected: func(_ *rig, p *peer) { p.write((&mqtt.Disconnect{}).Append(nil, mqtt.V5)) },
		session.Lost:               func(_ *rig, p *peer) { p.c.Close() },
		session.KeepAliveExpired:   func(*rig, *peer) {},
		session.TakenOver:          func(r *rig, _ *peer) { r.dial(t, mqtt.V5, "x", nil) },
		session.ProtocolViolation:  func(_ *rig, p *peer) { p.write((&mqtt.Connect{Version: mqtt.V5}).Append(nil, mqtt.V5)) },
		session.OverLimit: func(_ *rig, p *peer) {
			p.write((&mqtt.Publish{Topic: []byte("a"), Payload: make([]byte, 2000)}).Append(nil, mqtt.V5))
		},
		session.ShuttingDown: func(r *rig, _ *peer) { r.postShutdownDisconnect(r.find("x")) },
	} {
		t.Run(want.String(), func(t *testing.T) {
			t.Parallel()
			r, log := logged(t, func(o *Options) { o.Session.MaxPacketSize = 1000 })
			p := r.dial(t, mqtt.V5, "x", func(c *mqtt.Connect) { c.KeepAlive = 1 })
			end(r, p)
			line := log.await(t, "msg=disconnected", "client=x")
			if name := want.String(); !strings.Contains(line, "cause="+name) && !strings.Contains(line, fmt.Sprintf("cause=%q", name)) {
				t.Errorf("want %s: %s", name, line)
			}
			for c := range session.Causes {
				if got := r.Count(Disconnects + Counter(c)); got != 0 != (c == want) {
					t.Errorf("%d connections ended as %q", got, c)
				}
			}
		})
	}
}

// The log names a client whose messages are dropped, but not once per message.
func TestDropsAreLogged(t *testing.T) {
	r, log := logged(t, func(o *Options) { o.Session.MaxQueued = 1 })
	away := r.dial(t, mqtt.V5, "away", func(c *mqtt.Connect) {
		c.Properties.SessionExpiry = 100
		c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry)
	})
	away.subscribe("a/#", 1)
	away.write((&mqtt.Disconnect{}).Append(nil, mqtt.V5))
	away.closed()
	p := r.dial(t, mqtt.V5, "p", nil)
	for range 50 {
		p.publish(mqtt.Publish{Topic: []byte("a/b"), QoS: 1, PacketID: 1})
	}
	line := log.await(t, "messages dropped", "client=away", `reason="queue full"`, "topic=a/b")
	if all := log.String(); strings.Count(all, "messages dropped") != 1 {
		t.Errorf("more than once: %s", line)
	}
	if n := r.drops.Count(drop.SessionQueueFull); n != 49 {
		t.Errorf("%d dropped, want 49", n)
	}
}

type acceptEverybody struct{}

func (acceptEverybody) Connect(context.Context, *ClientIdentity, []byte) (Rights, error) {
	return nil, nil
}

func TestDisconnectLogNamesTheUser(t *testing.T) {
	r, log := logged(t, func(o *Options) { o.Access = acceptEverybody{} })
	r.dial(t, mqtt.V5, "x", func(c *mqtt.Connect) { c.HasUsername, c.Username = true, []byte("anna") }).c.Close()
	if line := log.await(t, "msg=disconnected", "client=x"); strings.Count(line, "user=anna") != 1 {
		t.Errorf("the line must name the user once: %s", line)
	}
}
