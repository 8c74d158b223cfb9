package broker

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/mqtt"
)

// A client that exceeds Receive Maximum stays connected if a slow disk is the cause. Its excess
// messages are delayed, but its pings are answered.
func TestBurstBeyondReceiveMaximumWaits(t *testing.T) {
	r, logs := keptRig(t)
	few := *r.limits.Load()
	few.Session.ReceiveMaximum = 4
	r.limits.Store(&few)
	away := r.dial(t, mqtt.V5, "away", func(c *mqtt.Connect) {
		c.Properties.SessionExpiry, c.Properties.Has = 100, c.Properties.Has.With(mqtt.PropSessionExpiry)
	})
	away.subscribe("t", 1)
	pub := r.dial(t, mqtt.V5, "pub", func(c *mqtt.Connect) { c.KeepAlive = 1 })
	for i := range logs {
		logs[i].hold()
	}
	const many = 100
	var burst []byte
	for i := range many {
		burst = (&mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: uint16(i + 1)}).Append(burst, mqtt.V5)
	}
	pub.write(burst)
	for r.Count(PublishReceived1) < 4 { // the fifth message arrived in the same read
		time.Sleep(time.Millisecond)
	}
	pub.quiet()
	pub.quiet()
	for i := range logs {
		logs[i].release(nil)
	}
	for i := range many {
		ack := mqtt.NewPuback(0, 0)
		if pub.read(mqtt.PUBACK, ack.Decode); ack.PacketID != uint16(i+1) || ack.Code != mqtt.Success {
			t.Fatalf("PUBACK %d %v, want %d", ack.PacketID, ack.Code, i+1)
		}
	}
	if n := r.Count(PublishReceived1); n != many {
		t.Errorf("%d messages counted, want %d", n, many)
	}
	pub.quiet() // earlier pings are not answered twice, and this new one is answered
}

// slowed returns a publisher that is limited to ten messages per second, and a subscriber to all
// its messages.
func slowed(t *testing.T, keepAlive uint16) (r *rig, from, to *peer) {
	t.Helper()
	slow := &quota.Quota{Name: "slow", ClientMatch: rules.ClientMatch{Clients: []string{"fast"}}}
	slow.Client.Rates[quota.Messages] = 10
	r = newRig(t, func(o *Options) { o.Quotas = quota.New([]*quota.Quota{slow}) })
	to = r.dial(t, mqtt.V5, "to", nil)
	to.subscribe("#", 0)
	return r, r.dial(t, mqtt.V5, "fast", func(c *mqtt.Connect) { c.KeepAlive = keepAlive }), to
}

// backlog returns the given number of encoded QoS 0 messages. Each payload starts with its sequence
// number.
func backlog(many, size int) (b []byte) {
	for i := range many {
		payload := append(fmt.Appendf(nil, "%d ", i), make([]byte, size)...)
		b = (&mqtt.Publish{Topic: []byte("t"), Payload: payload}).Append(b, mqtt.V5)
	}
	return b
}

// A ping behind rate-limited messages is answered exactly once, and none of the messages is lost
// when the client disconnects.
func TestPingBehindAQuotaIsAnswered(t *testing.T) {
	const many = 500 // 49 seconds' worth at the rate limit
	for _, goes := range []bool{false, true} {
		r, from, to := slowed(t, 60)
		from.write(backlog(many, 300)) // more than fits in one read
		from.quiet()
		if n := r.Count(PublishReceived0); n >= many {
			t.Fatalf("%d messages were taken before the ping was answered", n)
		}
		if goes {
			from.c.Close()
		}
		r.Access.SetQuotas(nil)
		for i := range many {
			if m := to.next(); !bytes.HasPrefix(m.Payload, fmt.Append(nil, i, " ")) {
				t.Fatalf("message %.5s came in place of %d", m.Payload, i)
			}
		}
		if !goes {
			// A duplicate PINGRESP would arrive before this message's PUBACK.
			from.publish(mqtt.Publish{Topic: []byte("end"), QoS: 1, PacketID: 1})
		}
	}
}

// When the delayed input exceeds the lookahead limit, QoS 0 messages are rejected and counted so
// that the ping behind them is reached. QoS 1 and 2 messages are never rejected.
func TestPingBeyondLookaheadLimitIsAnswered(t *testing.T) {
	const many = 60
	r, from, _ := slowed(t, 1)
	from.write(append(backlog(many, maxLookahead/16), (&mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: 1}).Append(nil, from.v)...))
	from.write((*mqtt.Pingreq)(nil).Append(nil, from.v))
	var seen []mqtt.Type
	for len(seen) < 2 {
		from.c.SetReadDeadline(time.Now().Add(testTimeout))
		h, _, err := mqtt.ReadPacket(from.r, 1<<20)
		if err != nil {
			t.Fatal(err, seen)
		}
		seen = append(seen, h.Type)
	}
	taken, refused := r.Count(PublishSent0), r.Count(PublishRefused)
	if refused == 0 || taken+refused != many+1 {
		t.Errorf("%d messages were delivered and %d refused, of %d", taken, refused, many+1)
	}
}
