package broker

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// book is a log that can be read while it is written.
type book struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *book) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *book) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// await gives the first line that has all words.
func (b *book) await(t *testing.T, words ...string) string {
	t.Helper()
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(time.Millisecond) {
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

// logged starts a rig that writes down everything it logs.
func logged(t *testing.T, change func(*Options)) (*rig, *book) {
	t.Helper()
	log := new(book)
	return newRig(t, func(o *Options) {
		o.Log = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		if change != nil {
			change(o)
		}
	}), log
}

// Why a connection ended is told apart in the log and in what is counted.
func TestCauses(t *testing.T) {
	t.Parallel()
	for want, end := range map[session.DisconnectCause]func(r *rig, p *peer){
		session.Goodbye:          func(_ *rig, p *peer) { p.write((&mqtt.Disconnect{}).Append(nil, mqtt.V5)) },
		session.Lost:             func(_ *rig, p *peer) { p.c.Close() },
		session.KeepAliveExpired: func(*rig, *peer) {},
		session.TakenOver:        func(r *rig, _ *peer) { r.dial(t, mqtt.V5, "x", nil) },
		session.Misbehaved:       func(_ *rig, p *peer) { p.write((&mqtt.Connect{Version: mqtt.V5}).Append(nil, mqtt.V5)) },
		session.OverLimit: func(_ *rig, p *peer) {
			p.write((&mqtt.Publish{Topic: []byte("a"), Payload: make([]byte, 2000)}).Append(nil, mqtt.V5))
		},
		session.ShuttingDown: func(r *rig, _ *peer) { r.dismiss(r.find("x")) },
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

// The log names a client whose messages are dropped, and does not name it for each of them.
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
	line := log.await(t, "messages are dropped", "client=away", `reason="queue full"`, "topic=a/b")
	if all := log.String(); strings.Count(all, "messages are dropped") != 1 {
		t.Errorf("more than once: %s", line)
	}
	if n := r.Count(DroppedQueueFull); n != 49 {
		t.Errorf("%d dropped, want 49", n)
	}
}
