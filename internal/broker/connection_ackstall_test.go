package broker

import (
	"net/netip"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A client with a full in-flight window that sends no acknowledgements is first reported and later
// disconnected. A client that acknowledges slowly is not affected.
func TestStalledAcksAreReportedThenDisconnected(t *testing.T) {
	r := newRig(t, func(o *Options) { o.AckTimeout = 2 * ackStallWarnAfter })
	p := r.dial(t, mqtt.V5, "stuck", func(c *mqtt.Connect) {
		c.Properties.ReceiveMaximum, c.Properties.Has = 2, c.Properties.Has.With(mqtt.PropReceiveMaximum)
	})
	p.subscribe("t", 1)
	from := r.dial(t, mqtt.V5, "from", nil)
	for i := range 5 {
		from.publish(mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: uint16(i + 1)})
	}
	look := func(after time.Duration) (alarms int) {
		r.onLoop("stuck", func(connection *Connection, t *netpoll.Turn) {
			connection.ensureRare().acks.first -= after.Milliseconds()
			connection.Alarm(t)
		})
		for _, x := range r.Refusals().List("stuck", netip.Addr{}, 10) {
			if x.What == insight.NotAcknowledged {
				alarms += int(x.Times)
			}
		}
		return alarms
	}
	look(0)
	time.Sleep(2 * time.Millisecond) // so that the next stall has a different start time
	p.next()
	for range 2 { // the second PUBLISH shows that the broker has handled the acknowledgement
		p.read(mqtt.PUBLISH, new(mqtt.Publish).Decode)
	}
	if n := look(2 * ackStallWarnAfter); n != 0 {
		t.Fatalf("%d alarms about a client that has acknowledged a message", n)
	}
	if n := look(ackStallWarnAfter); n != 1 {
		t.Fatalf("%d alarms", n)
	}
	p.quiet()
	if n := look(ackStallWarnAfter); n != 2 {
		t.Fatalf("%d alarms", n)
	}
	if last, _ := p.closed(); last.Type != mqtt.DISCONNECT {
		t.Errorf("closed with %v", last.Type)
	}
}

func TestBacklogsCountAcknowledgements(t *testing.T) {
	r := newRig(t, nil)
	p := r.dial(t, mqtt.V5, "slow", func(c *mqtt.Connect) {
		c.Properties.ReceiveMaximum, c.Properties.Has = 2, c.Properties.Has.With(mqtt.PropReceiveMaximum)
	})
	p.subscribe("t", 1)
	from := r.dial(t, mqtt.V5, "from", nil)
	for i := range 5 {
		from.publish(mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: uint16(i + 1)})
	}
	p.next()
	for range 2 { // the second PUBLISH shows that the broker has handled the acknowledgement
		p.read(mqtt.PUBLISH, new(mqtt.Publish).Decode)
	}
	if got := r.Directory.Backlogs(4, 10); len(got) != 1 || got["slow"] != (Backlog{Messages: 4, Settled: 1}) {
		t.Errorf("the backlogs are %v", got)
	}
	if got := r.Directory.Backlogs(5, 10); len(got) != 0 {
		t.Errorf("the backlogs of at least 5 messages are %v", got)
	}
}
