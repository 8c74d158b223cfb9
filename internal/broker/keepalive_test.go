package broker

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// onLoop has f called on the loop of a client's connection, and waits until it was.
func (r *rig) onLoop(id string, f func(l *Connection, t *netpoll.Turn)) {
	l := r.link(id)
	done := make(chan struct{})
	l.conn.Loop().Post(mailFunc(func(t *netpoll.Turn) {
		f(l, t)
		close(done)
	}))
	<-done
}

type mailFunc func(t *netpoll.Turn)

func (f mailFunc) Mail(t *netpoll.Turn) { f(t) }

// A picture on its way over a slow link is no silence: PINGREQ cannot be sent within a packet.
func TestPartsOfAPacketKeepAlive(t *testing.T) {
	r := newRig(t, nil)
	p := r.dial(t, mqtt.V311, "camera", func(c *mqtt.Connect) { c.KeepAlive = 60 })
	picture := (&mqtt.Publish{Topic: []byte("picture"), QoS: 1, PacketID: 1, Payload: make([]byte, 30_000)}).Append(nil, p.v)
	for at := 0; at < len(picture); at += 10_000 {
		// an hour passes
		r.onLoop("camera", func(l *Connection, _ *netpoll.Turn) { l.seen -= 3_600_000 })
		before := r.poller.Calls().Reads
		p.write(picture[at:min(len(picture), at+10_000)])
		for r.poller.Calls().Reads == before {
			r.onLoop("camera", func(*Connection, *netpoll.Turn) {})
		}
		r.onLoop("camera", (*Connection).Alarm)
	}
	ack := mqtt.NewPuback(0, 0)
	p.read(mqtt.PUBACK, ack.Decode)
	r.onLoop("camera", func(l *Connection, t *netpoll.Turn) {
		l.seen -= 3_600_000
		l.Alarm(t)
	})
	p.closed() // silence is still noticed
}

// Who sends a byte now and then of a packet that never ends is as good as silent.
func TestDribbleIsSilence(t *testing.T) {
	r := newRig(t, nil)
	p := r.dial(t, mqtt.V311, "dribble", func(c *mqtt.Connect) { c.KeepAlive = 60 })
	p.write([]byte{byte(mqtt.PUBLISH) << 4, 0xff, 0x7f, 0, 1, 'a'})
	for range 5 {
		before := r.poller.Calls().Reads
		p.write([]byte{'x'})
		for r.poller.Calls().Reads == before {
			r.onLoop("dribble", func(*Connection, *netpoll.Turn) {})
		}
		r.onLoop("dribble", func(l *Connection, _ *netpoll.Turn) { l.seen -= 20_000 })
	}
	r.onLoop("dribble", (*Connection).Alarm)
	p.closed()
}

func TestWithoutKeepAliveNoTimeIsLeftHoweverLongTheSilence(t *testing.T) {
	r := newRig(t, nil)
	r.dial(t, mqtt.V5, "c", nil)
	l, left := r.link("c"), make(chan int64)
	l.do(func(turn *netpoll.Turn) {
		l.seen = uint32(turn.Awake() - 25*24*3600*1000)
		left <- l.left(turn)
	})
	if ms := <-left; ms > 0 {
		t.Errorf("after 25 days of silence the next look is in %d hours", ms/3600_000)
	}
}
