package insight

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

func TestRefusalsAreTrackedSeparately(t *testing.T) {
	r := NewRefusals(time.Second)
	here, there := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1)}, &net.TCPAddr{IP: net.IPv4(10, 0, 0, 2)}
	note := func(at net.Addr, client string, code mqtt.ReasonCode, now int64) (uint64, time.Duration) {
		return r.Record(at, RefusalKey{client, "refused", code}, "", "", true, Instant{Awake: now})
	}
	var times uint64
	var wait time.Duration
	for range clientRate.burst + 1 {
		times, wait = note(here, "a", mqtt.NotAuthorized, 0)
	}
	if times != 51 || wait != time.Second {
		t.Errorf("time %d: %v", times, wait)
	}
	for _, c := range []struct {
		what   string
		at     net.Addr
		client string
		code   mqtt.ReasonCode
		now    int64
	}{
		{"another client", here, "b", mqtt.NotAuthorized, 0},
		{"another reason", here, "a", mqtt.PacketTooLarge, 0},
		{"another address", there, "a", mqtt.NotAuthorized, 0},
		{"a unix socket", &net.UnixAddr{}, "a", mqtt.NotAuthorized, 0},
		{"after a long time", here, "a", mqtt.NotAuthorized, refusalResetAfter + 1},
	} {
		if times, wait := note(c.at, c.client, c.code, c.now); times != 1 || wait != 0 {
			t.Errorf("%s: time %d, waits %v", c.what, times, wait)
		}
	}
}

// Clients that vary their identifiers and addresses use bounded memory and are still delayed.
func TestRefusalsAreBounded(t *testing.T) {
	r := NewRefusals(time.Second)
	var wait time.Duration
	for i := range addressRate.burst + 2 {
		_, wait = r.Record(&net.TCPAddr{IP: net.ParseIP(fmt.Sprintf("2001:db8::%x", i+1))}, RefusalKey{Client: fmt.Sprint(i)}, "", "", true, Instant{Awake: 0})
	}
	if wait == 0 {
		t.Error("a network that is refused under many identifiers does not wait")
	}
	if o := r.mu.from[fairshare.Origin(&net.TCPAddr{IP: net.ParseIP("2001:db8::ffff")})]; o == nil || len(o.clients) > maxRefused+1 {
		t.Errorf("its entry is %v", o)
	}
	for i := range 2 * maxOrigins {
		r.Record(&net.TCPAddr{IP: net.IPv4(10, 0, byte(i>>8), byte(i))}, RefusalKey{}, "", "", true, Instant{Awake: int64(i)})
	}
	if len(r.mu.from) != maxOrigins || r.mu.from[fairshare.Origin(&net.TCPAddr{IP: net.IPv4(10, 0, 0, 0)})] != nil {
		t.Errorf("%d addresses, the first one among them", len(r.mu.from))
	}
}
