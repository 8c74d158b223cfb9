package broker

import (
	"fmt"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/mqtt"
)

// withSmallWindow makes a session persistent, with one message in flight at a time.
func withSmallWindow(c *mqtt.Connect) {
	c.CleanStart = false
	c.Properties.SessionExpiry, c.Properties.ReceiveMaximum = 100, 1
	c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry).With(mqtt.PropReceiveMaximum)
}

func (p *peer) disconnectAndWait() {
	p.write((&mqtt.Disconnect{}).Append(nil, p.v))
	p.closed()
}

// Each kind of drop must appear in the counter, a trace and the drop table, under its own reason
// only. The subscriber starts with one message in flight and two queued.
func TestDropsAreReported(t *testing.T) {
	type losses = map[drop.Reason]uint64
	cleanStart := func(t *testing.T, r *rig, _, _ *peer) { r.dial(t, mqtt.V5, "s", nil) }
	for _, c := range []struct {
		name, filter, to string
		lose             func(t *testing.T, r *rig, subscriber, publisher *peer)
		want             losses
	}{
		{"clean start", "t", "s", cleanStart, losses{drop.Unacknowledged: 1, drop.SessionEnded: 2}},
		{"last member", "$share/g/t", "$share/g", cleanStart, losses{drop.NoGroupMember: 3}},
		{"overflow", "t", "s", func(_ *testing.T, _ *rig, _, p *peer) {
			p.publish(mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: 1})
		}, losses{drop.SessionQueueFull: 1}},
		{"rejected", "t", "s", func(_ *testing.T, _ *rig, s, _ *peer) {
			var m mqtt.Publish
			s.read(mqtt.PUBLISH, m.Decode)
			s.write(mqtt.AppendAck(nil, s.v, mqtt.PUBACK, m.PacketID, mqtt.UnspecifiedError))
		}, losses{drop.Rejected: 1}},
		{"offline", "t", "s", func(_ *testing.T, _ *rig, s, p *peer) {
			s.disconnectAndWait()
			p.publish(mqtt.Publish{Topic: []byte("t")})
		}, losses{drop.Offline: 1}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.Session.MaxQueued = 2 })
			trace, _ := r.Traces().Start(insight.TraceQuery{Client: "p"}, r.Now(), time.Hour)
			defer r.Traces().End(trace.Number)
			s, p := r.dial(t, mqtt.V5, "s", withSmallWindow), r.dial(t, mqtt.V5, "p", nil)
			s.subscribe(c.filter, 1)
			for range 3 {
				p.publish(mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: 1})
			}
			c.lose(t, r, s, p)
			var got string
			want := describeDrops(func(reason drop.Reason) [3]uint64 {
				if n := c.want[reason]; reason != drop.Offline {
					return [3]uint64{n, n, n}
				}
				return [3]uint64{c.want[reason], c.want[reason]}
			})
			for limit := time.Now().Add(testTimeout); got != want && time.Now().Before(limit); time.Sleep(time.Millisecond) {
				got = describeDrops(func(reason drop.Reason) [3]uint64 { return r.observed(trace, c.to, reason) })
			}
			if got != want {
				t.Errorf("[counter trace table]: got %s, want %s", got, want)
			}
		})
	}
}

// observed returns the drops for a reason according to the counter, a trace and the drop table.
func (r *rig) observed(trace *insight.Trace, to string, reason drop.Reason) (n [3]uint64) {
	n[0] = r.drops.Count(reason)
	events, _, _ := trace.Events(0, math.MaxInt)
	for _, e := range events {
		if e.What == "dropped" && e.Client == to && e.Topic == "t" && e.Detail == reason.String() {
			n[1]++
		}
	}
	for _, x := range r.Refusals().List(to, netip.Addr{}, 100) {
		if x.What == insight.MessagesDropped && x.Drop == reason {
			n[2] += x.Times
		}
	}
	return n
}

func describeDrops(of func(drop.Reason) [3]uint64) string {
	var text strings.Builder
	for reason := range drop.Reasons {
		if n := of(reason); n != [3]uint64{} {
			fmt.Fprint(&text, reason.Label(), n)
		}
	}
	return text.String()
}

func TestOnlyMemberKeepsItsBacklogWhileOffline(t *testing.T) {
	r := newRig(t, nil)
	s, p := r.dial(t, mqtt.V5, "s", withSmallWindow), r.dial(t, mqtt.V5, "p", nil)
	s.subscribe("$share/g/t", 1)
	for n := range 3 {
		p.publish(mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: 1, Payload: fmt.Append(nil, n)})
	}
	s.disconnectAndWait()
	s = r.dial(t, mqtt.V5, "s", withSmallWindow)
	for n := range 3 {
		if m := s.next(); string(m.Payload) != fmt.Sprint(n) {
			t.Fatalf("message %d is %s", n, m.Payload)
		}
	}
}
