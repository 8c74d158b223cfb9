package broker

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// onLoop runs f on the event loop of a client's connection and waits for it to return.
func (r *rig) onLoop(id string, f func(connection *Connection, t *netpoll.Turn)) {
	connection := r.link(id)
	done := make(chan struct{})
	connection.conn.Loop().Post(mailFunc(func(t *netpoll.Turn) {
		f(connection, t)
		close(done)
	}))
	<-done
}

type mailFunc func(t *netpoll.Turn)

func (f mailFunc) RunTask(t *netpoll.Turn) { f(t) }

// A large packet arriving over a slow link counts as activity, because the client cannot send
// PINGREQ in the middle of a packet.
func TestPartialPacketCountsAsActivity(t *testing.T) {
	r := newRig(t, nil)
	p := r.dial(t, mqtt.V311, "camera", func(c *mqtt.Connect) { c.KeepAlive = 60 })
	picture := (&mqtt.Publish{Topic: []byte("picture"), QoS: 1, PacketID: 1, Payload: make([]byte, 30_000)}).Append(nil, p.v)
	for at := 0; at < len(picture); at += 10_000 {
		// Simulate an hour without activity.
		r.onLoop("camera", func(connection *Connection, _ *netpoll.Turn) { connection.lastSeen -= 3_600_000 })
		before := r.poller.Calls().Reads
		p.write(picture[at:min(len(picture), at+10_000)])
		for r.poller.Calls().Reads == before {
			r.onLoop("camera", func(*Connection, *netpoll.Turn) {})
		}
		r.onLoop("camera", (*Connection).Alarm)
	}
	ack := mqtt.NewPuback(0, 0)
	p.read(mqtt.PUBACK, ack.Decode)
	r.onLoop("camera", func(connection *Connection, t *netpoll.Turn) {
		connection.lastSeen -= 3_600_000
		connection.Alarm(t)
	})
	p.closed() // a silent client still times out
}

// An occasional byte of a packet that never completes does not count as activity.
func TestTrickledBytesDoNotExtendKeepAlive(t *testing.T) {
	r := newRig(t, nil)
	p := r.dial(t, mqtt.V311, "dribble", func(c *mqtt.Connect) { c.KeepAlive = 60 })
	p.write([]byte{byte(mqtt.PUBLISH) << 4, 0xff, 0x7f, 0, 1, 'a'})
	for range 5 {
		before := r.poller.Calls().Reads
		p.write([]byte{'x'})
		for r.poller.Calls().Reads == before {
			r.onLoop("dribble", func(*Connection, *netpoll.Turn) {})
		}
		r.onLoop("dribble", func(connection *Connection, _ *netpoll.Turn) { connection.lastSeen -= 20_000 })
	}
	r.onLoop("dribble", (*Connection).Alarm)
	p.closed()
}

// With a keep alive of 0, a very long silence must not overflow into a positive remaining time.
func TestZeroKeepAliveHasNoDeadline(t *testing.T) {
	r := newRig(t, nil)
	r.dial(t, mqtt.V5, "c", nil)
	connection, left := r.link("c"), make(chan int64)
	connection.do(func(turn *netpoll.Turn) {
		connection.lastSeen = uint32(turn.Awake() - 25*24*3600*1000)
		left <- connection.keepAliveRemaining(turn)
	})
	if ms := <-left; ms > 0 {
		t.Errorf("after 25 days of silence the next look is in %d hours", ms/3600_000)
	}
}

// A packet can arrive long after the turn that reads it has begun.
func TestKeepAliveCountsFromThePacket(t *testing.T) {
	r := newRig(t, nil)
	r.dial(t, mqtt.V5, "c", func(c *mqtt.Connect) { c.KeepAlive = 60 })
	r.onLoop("c", func(c *Connection, turn *netpoll.Turn) {
		time.Sleep(20 * time.Millisecond)
		_, err := c.Data(turn, []byte{byte(mqtt.PINGREQ) << 4, 0})
		if left := c.keepAliveRemaining(turn); err != nil || left < 90_020 {
			t.Errorf("the timeout is %d ms after the start of the turn, want at least 90020 (error: %v)", left, err)
		}
	})
}
