package broker

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/mqtt"
)

// lines captures log output for the test to inspect.
type lines struct {
	sync.Mutex
	strings.Builder
}

func (l *lines) Write(p []byte) (int, error) {
	l.Lock()
	defer l.Unlock()
	return l.Builder.Write(p)
}

func (l *lines) with(part string) (found []string) {
	l.Lock()
	defer l.Unlock()
	for line := range strings.Lines(l.String()) {
		if strings.Contains(line, part) {
			found = append(found, line)
		}
	}
	return found
}

// A camera ignores Maximum Packet Size and resends the same picture after every reconnect. The
// broker logs the first refusal and counts the rest. Eventually it delays closing the connection,
// but still ends the session immediately and keeps serving other clients.
func TestRepeatedRefusalsAreCountedAndDelayed(t *testing.T) {
	var log lines
	r := newRig(t, func(o *Options) {
		o.Session.MaxPacketSize = 1000
		o.RefusalDelay = time.Hour
		o.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	})
	picture := mqtt.Publish{Topic: []byte("camera/front"), Payload: make([]byte, 2000)}
	connect := func() *peer {
		c := r.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) {
			c.HasWill, c.Will = true, mqtt.Will{Topic: []byte("lost"), Payload: []byte("camera")}
		})
		c.write(picture.Append(nil, mqtt.V5))
		return c
	}
	for range 12 {
		if last, body := connect().closed(); last.Type != mqtt.DISCONNECT || mqtt.ReasonCode(body[0]) != mqtt.PacketTooLarge {
			t.Fatalf("the last packet is %v %x", last.Type, body)
		}
	}
	named := log.with("camera/front")
	if len(named) != 2 || !strings.Contains(named[1], "times=10") {
		t.Fatalf("12 refusals are in the log as %q", named)
	}
	for _, want := range []string{"client=camera", "topic=camera/front", "size=2018", "limits.max_packet_size is 1000", `reason="Packet too large"`} {
		if !strings.Contains(named[0], want) {
			t.Errorf("no %s in %q", want, named[0])
		}
	}
	for range 2 * insight.ClientBurst { // simulate many more refusals
		r.refusals.Record(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, insight.RefusalKey{Client: "camera", What: "connection refused", Code: mqtt.PacketTooLarge}, "", "", true, insight.Instant{Awake: r.awake()})
	}
	watcher := r.dial(t, mqtt.V5, "watcher", nil)
	watcher.subscribe("lost", 0)
	held := connect()
	watcher.next() // the session has ended
	held.c.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if _, err := held.r.ReadByte(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("who is refused again and again is answered at once: %v", err)
	}
	lost := log.with("cause=lost")
	if len(lost) > 0 {
		t.Errorf("a delayed refusal is logged as a lost connection: %q", lost)
	}
	// The client can reconnect while its refusal is delayed.
	r.dial(t, mqtt.V5, "camera", nil).quiet()
	p := r.open(t, mqtt.V311)
	p.write([]byte("GET / HTTP/1.1\r\n\r\n"))
	p.closed() // other connections are refused without delay
}

// A delayed refusal is sent with its reason code once the delay has passed.
func TestDelayedRefusalIsSent(t *testing.T) {
	r := newRig(t, func(o *Options) {
		o.Access = guard{}
		o.RefusalDelay = 100 * time.Millisecond
	})
	for range 2 * insight.ClientBurst {
		r.refusals.Record(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, insight.RefusalKey{Client: "somebody", What: "connect refused", Code: mqtt.BadUserNameOrPassword}, "", "", true, insight.Instant{Awake: r.awake()})
	}
	for _, v := range []mqtt.Version{mqtt.V31, mqtt.V311, mqtt.V5} {
		begin := time.Now()
		ack, p := r.connack(t, v, as("u", "wrong"))
		if ack.Code != mqtt.BadUserNameOrPassword || time.Since(begin) < 100*time.Millisecond {
			t.Errorf("%v: %v after %v", v, ack.Code, time.Since(begin))
		}
		p.closed()
	}
}

// Two clients with the same identifier take the session over from each other indefinitely.
// Eventually both are delayed.
func TestRepeatedTakeoversAreDelayed(t *testing.T) {
	const delay = 200 * time.Millisecond
	r := newRig(t, func(o *Options) { o.RefusalDelay = delay })
	for range insight.ClientBurst + 1 {
		r.dial(t, mqtt.V5, "collectd", nil)
	}
	begun := time.Now()
	for range 10 {
		r.dial(t, mqtt.V5, "collectd", nil)
	}
	if took := time.Since(begun); took < delay {
		t.Errorf("ten more connects took %v", took)
	}
}
