package broker

import (
	"net/netip"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A client that acknowledges nothing of a full window is an alarm after a while, and loses its
// connection after a longer one. One that acknowledges is not, however little.
func TestClientThatAcknowledgesNothing(t *testing.T) {
	r := newRig(t, func(o *Options) { o.AckTimeout = 2 * stuckFor })
	p := r.dial(t, mqtt.V5, "stuck", func(c *mqtt.Connect) {
		c.Properties.ReceiveMaximum, c.Properties.Has = 2, c.Properties.Has.With(mqtt.PropReceiveMaximum)
	})
	p.subscribe("t", 1)
	from := r.dial(t, mqtt.V5, "from", nil)
	for i := range 5 {
		from.publish(mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: uint16(i + 1)})
	}
	look := func(after time.Duration) (alarms int) {
		r.onLoop("stuck", func(l *Connection, t *netpoll.Turn) {
			l.rest().acks.first -= after.Milliseconds()
			l.Alarm(t)
		})
		for _, x := range r.Refusals("stuck", netip.Addr{}, 10) {
			if x.What == NotAcknowledged {
				alarms += int(x.Times)
			}
		}
		return alarms
	}
	look(0)
	time.Sleep(2 * time.Millisecond) // the time at which it was silent is another one
	p.next()
	for range 2 { // the one that took its place shows that the acknowledgement has come
		p.read(mqtt.PUBLISH, new(mqtt.Publish).Decode)
	}
	if n := look(2 * stuckFor); n != 0 {
		t.Fatalf("%d alarms about a client that has acknowledged a message", n)
	}
	if n := look(stuckFor); n != 1 {
		t.Fatalf("%d alarms", n)
	}
	p.quiet()
	if n := look(stuckFor); n != 2 {
		t.Fatalf("%d alarms", n)
	}
	if last, _ := p.closed(); last.Type != mqtt.DISCONNECT {
		t.Errorf("closed with %v", last.Type)
	}
}
