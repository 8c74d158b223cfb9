package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// retain stores the given number of retained messages under a topic prefix.
func (r *rig) retain(tb testing.TB, topic string, many int) {
	tb.Helper()
	for i := range many {
		m := &message.Message{Topic: fmt.Appendf(nil, "%s/%d", topic, i), Payload: []byte("old"), QoS: 1, Retain: true}
		if _, err := r.Publish(m); err != nil {
			tb.Fatal(err)
		}
	}
}

// persistentClient connects a client with a persistent session and the given Receive Maximum.
func (r *rig) persistentClient(tb testing.TB, id string, window uint16) *peer {
	return r.dial(tb, mqtt.V5, id, func(c *mqtt.Connect) {
		p := &c.Properties
		c.CleanStart, p.SessionExpiry, p.ReceiveMaximum = false, 100, window
		p.Has = p.Has.With(mqtt.PropSessionExpiry).With(mqtt.PropReceiveMaximum)
	})
}

// If the connection breaks, the remaining retained messages are sent on the next connection.
func TestRetainedDeliveryResumesAfterReconnect(t *testing.T) {
	const many = 1000
	r := newRig(t, nil)
	r.retain(t, "t", many)
	got := map[string]bool{}
	for present := false; len(got) < many; present = true {
		p := r.persistentClient(t, "device", 10)
		if p.ack.SessionPresent != present {
			t.Fatalf("session present: %v", !present)
		}
		if !present {
			p.subscribe("t/#", 1)
		}
		for n := 0; n < 300 && len(got) < many; n++ {
			m := p.next()
			if !m.Retain {
				t.Fatalf("%s without the retain flag", m.Topic)
			}
			got[string(m.Topic)] = true
		}
		p.c.Close()
	}
}

// Retained messages are sent while other messages are unacknowledged, and are interleaved with
// queued messages.
func TestRetainedMessagesInterleaveWithQueued(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Session.MaxQueued = 20 })
	r.retain(t, "config", 4)
	p, pub := r.persistentClient(t, "worker", 10), r.dial(t, mqtt.V5, "pub", nil)
	p.subscribe("jobs", 1)
	job := mqtt.Publish{Topic: []byte("jobs"), QoS: 1, PacketID: 1}
	var ids []uint16
	take := func() string {
		m := new(mqtt.Publish)
		p.read(mqtt.PUBLISH, m.Decode)
		ids = append(ids, m.PacketID)
		return string(m.Topic)
	}
	for range 9 {
		pub.publish(job)
		take()
	}
	p.subscribe("config/0", 1)
	if got := take(); got != "config/0" {
		t.Fatalf("got %s", got)
	}
	// The window is now full. Publish more jobs than the session can queue.
	for range 30 {
		pub.publish(job)
	}
	p.subscribe("config/+", 1)
	for range 30 {
		pub.publish(job)
	}
	configs := 0
	for range 24 { // 20 queued jobs and 4 retained messages
		p.write(mqtt.AppendAck(nil, p.v, mqtt.PUBACK, ids[0], mqtt.Success))
		ids = ids[1:]
		if take() != "jobs" {
			configs++
		}
	}
	if configs != 4 {
		t.Errorf("%d of 4 retained messages came with 20 jobs", configs)
	}
}

// turn adapts a function to a task that runs on an event loop.
type turn func(t *netpoll.Turn)

func (tu turn) RunTask(t *netpoll.Turn) { tu(t) }

// A retained message that is replaced after a walk has found it is not sent, because the client may
// already have the new one.
func TestReplacedRetainedMessageIsNotSent(t *testing.T) {
	// Whether other deliveries to the client are pending.
	for _, mailed := range []bool{false, true} {
		r := newRig(t, nil)
		r.retain(t, "t", 3)
		p := r.dial(t, mqtt.V5, "sub", nil)
		c := r.find("sub")
		loop := r.loops[c.loopIndex()]
		loop.Post(turn(func(turn *netpoll.Turn) {
			w, connection := r.worker(turn), c.activeConn
			wk := &retainedWalk{cursor: r.Retained.store.Walk("t/+"), opts: session.SubOptions{QoS: 1, Retained: true}}
			wk.pendingResults = make([]retained.WalkResult, 4)
			n, over := wk.cursor.Find(100, wk.pendingResults)
			wk.pendingResults, wk.over = wk.pendingResults[:n], over
			for i, text := range []string{"new", ""} { // t/0 is replaced, t/1 removed
				if err := r.Retained.store.Set(&message.Message{Topic: fmt.Appendf(nil, "t/%d", i), Payload: []byte(text), QoS: 1, Retain: true}); err != nil {
					t.Error(err)
				}
			}
			if mailed {
				w.retaining.Add(1)
			}
			again := wk.step(w, connection, 100)
			if left := len(wk.pendingResults); !again || mailed != (left > 0) {
				t.Errorf("%d are left, again %v, with mail on its way: %v", left, again, mailed)
			}
			if mailed {
				w.retaining.Add(1)
				wk.step(w, connection, 100)
			}
		}))
		got := map[string]string{}
		for range 2 {
			m := p.next()
			got[string(m.Topic)] = string(m.Payload)
		}
		p.quiet()
		if want := "map[t/0:new t/2:old]"; fmt.Sprint(got) != want {
			t.Errorf("got %v, want %s", got, want)
		}
	}
}

// No Local ([MQTT-3.8.3-3]) still applies to a client's own retained message after the client
// reconnects, even with a new session.
func TestNoLocalAppliesAfterReconnect(t *testing.T) {
	r := newRig(t, nil)
	device := r.dial(t, mqtt.V5, "device", nil)
	device.publish(mqtt.Publish{Topic: []byte("state"), Payload: []byte("mine"), QoS: 1, PacketID: 1, Retain: true})
	for range 2 {
		device = r.dial(t, mqtt.V5, "device", nil)
		s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte("state"), QoS: 1, NoLocal: true}}}
		device.write(s.Append(nil, mqtt.V5))
		device.read(mqtt.SUBACK, new(mqtt.Suback).Decode)
		device.quiet()
	}
	r.dial(t, mqtt.V5, "other", nil).publish(mqtt.Publish{Topic: []byte("state"), Payload: []byte("theirs"), QoS: 1, PacketID: 1, Retain: true})
	if m := device.next(); string(m.Payload) != "theirs" {
		t.Errorf("got %s", m.Payload)
	}
}

// A client that subscribes while a retained message is stored but not fully routed receives it
// exactly once, either live or from the retained store.
func TestSubscribeDuringRetainedPublishDeliversOnce(t *testing.T) {
	// Whether the publish has yet to look up its subscribers.
	for _, inTime := range []bool{true, false} {
		r := newRig(t, nil)
		m := &message.Message{Topic: []byte("state"), Payload: []byte("1"), QoS: 1, Retain: true}
		publisher := r.newWorker(noLoop)
		publisher.retaining.Add(1)
		if err := r.Retained.store.Set(m); err != nil {
			t.Fatal(err)
		}
		p := r.dial(t, mqtt.V5, "sub", nil)
		p.subscribe("state", 1)
		p.quiet()
		if inTime {
			r.poller.Turn(func(turn *netpoll.Turn) { r.worker(turn).Begin(m).route() })
		}
		publisher.retaining.Add(1)
		if got := p.next(); got.Retain == inTime {
			t.Errorf("published before the subscriber was looked for: %v; it came with the retain flag: %v", !inTime, got.Retain)
		}
		p.quiet()
	}
}

// Each subscriber to a constantly changing retained topic receives every value after its first,
// exactly once.
func TestSubscribeWhileRetainedMessageChanges(t *testing.T) {
	r := newRig(t, nil)
	pub := r.dial(t, mqtt.V5, "pub", nil)
	ended := make(chan struct{})
	stop := make(chan struct{})
	go func() { // exits when the test ends
		defer close(ended)
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default:
				pub.publish(mqtt.Publish{Topic: []byte("state"), Payload: fmt.Append(nil, i), QoS: 1, PacketID: 1, Retain: true})
			}
		}
	}()
	for i := range 200 {
		p := r.dial(t, mqtt.V5, fmt.Sprint("sub", i), nil)
		ask := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte("state")}}}
		p.write(ask.Append(nil, p.v))
		for first, n := -1, 0; n < 4; {
			p.c.SetReadDeadline(time.Now().Add(testTimeout))
			h, body, err := mqtt.ReadPacket(p.r, 1<<20)
			if err != nil {
				t.Fatal(err)
			}
			if h.Type == mqtt.SUBACK {
				continue // messages may precede the SUBACK (MQTT 5.0, section 3.8.4)
			}
			var m mqtt.Publish
			v := -1
			if err = m.Decode(p.v, h.Flags, body); err == nil {
				_, err = fmt.Sscan(string(m.Payload), &v)
			}
			if err != nil {
				t.Fatal(err)
			}
			if first < 0 {
				first = v
			}
			if v != first+n {
				t.Fatalf("subscriber %d: value %d came in place of %d", i, v, first+n)
			}
			n++
		}
		p.c.Close()
	}
	close(stop)
	<-ended
}
