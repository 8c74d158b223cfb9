package queues

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/wire"
)

const slow = "queues.defaults.lease=1h"

func TestSettledMessagesAreNotRedelivered(t *testing.T) {
	for _, qos := range []byte{1, 2} {
		both(t, func(e *env) {
			c, s := e.client(), e.client()
			s.Subscribe(e.topic("#"), qos)
			for _, n := range numbers(0, 3) {
				c.Publish(wire.Publish{Topic: e.topic("k"), Payload: n, QoS: qos})
			}
			var got []wire.Packet
			for range 3 {
				got = append(got, s.Expect(wire.PUBLISH))
			}
			s.Acknowledge(got[1]) // settling the second message does not affect the rest
			s.Ping()
			s.Close()
			other := e.client()
			other.Subscribe(e.topic("#"), qos)
			same(e, "not settled", receivePayloads(other, 2), []string{"m0", "m2"}, false)
			quiet(other, 50*time.Millisecond)
		})
	}
}

func TestNackRedeliversAfterBackoff(t *testing.T) {
	only5(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "m")
		p := s.Expect(wire.PUBLISH)
		begin := time.Now()
		s.Write(wire.AckCode(wire.PUBACK, p.ID, 0x80))
		p = s.Expect(wire.PUBLISH)
		// The broker's clock has millisecond resolution.
		if took := time.Since(begin); took < 199*time.Millisecond {
			e.Errorf("a backoff of 200ms took %v", took)
		}
		if user(p, "delivery-count") != "2" || p.Flags&8 != 0 {
			e.Errorf("the second delivery: %v", p)
		}
		s.Acknowledge(p)
		quiet(s, 300*time.Millisecond)
	}, slow, "queues.defaults.backoff=200ms")
}

func TestPubrecWithAnErrorIsANack(t *testing.T) {
	only5(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 2)
		c.Publish(wire.Publish{Topic: e.topic("k"), Payload: "m", QoS: 2})
		p := s.Expect(wire.PUBLISH)
		if p.QoS() != 2 {
			e.Fatalf("delivered %v", p)
		}
		s.Write(wire.AckCode(wire.PUBREC, p.ID, 0x83))
		s.Acknowledge(s.Expect(wire.PUBLISH))
		quiet(s, 100*time.Millisecond)
	}, slow, "queues.defaults.backoff=10ms")
}

func TestRejectedMessagesBecomeDeadLetters(t *testing.T) {
	for _, code := range []byte{0x99, 0x90} {
		only5(t, func(e *env) {
			c, s := e.client(), e.client()
			s.Subscribe(e.topic("#"), 1)
			put(c, e.topic("k"), "m0")
			_, offset := place(e, put(c, e.topic("k"), "m1", wire.User("color", "red")))
			s.Acknowledge(s.Expect(wire.PUBLISH))
			p := s.Expect(wire.PUBLISH)
			s.Write(wire.AckCode(wire.PUBACK, p.ID, code))
			d := e.client()
			d.Subscribe("$queue/"+e.queue+".dlq/#", 1)
			l := d.Deliver("$queue/"+e.queue+".dlq/k", "m1")
			if user(l, "dlq-reason") != "rejected" || user(l, "source-queue") != e.queue || user(l, "source-partition") != "0" ||
				user(l, "source-offset") != "1" || offset != 1 || user(l, "color") != "red" || user(l, "dlq-cause") != fmt.Sprintf("0x%X", code) {
				e.Errorf("dead letter %v", l)
			}
			quiet(s, 50*time.Millisecond)
		}, slow)
	}
}

// Reading a subset of the dead letters as a stream leaves the rest in place. A group with a filter
// would drop them.
func TestSomeDeadLettersAreReadAsAStream(t *testing.T) {
	only5(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		for _, levels := range []string{"eu/1", "us/1"} {
			put(c, e.topic(levels), levels)
			s.Write(wire.AckCode(wire.PUBACK, s.Expect(wire.PUBLISH).ID, 0x99))
		}
		letters := e.queue + ".dlq"
		reader := e.client()
		reader.Subscribe("$stream/"+letters+"/us/#", 1)
		reader.Deliver("$stream/"+letters+"/us/1", "us/1")
		e.denied(c, "$queue/"+letters+"/us/#", 0x8F)
		e.denied(c, "$share/g/$queue/"+letters+"/us/#", 0x8F)
		all := e.client()
		all.Subscribe("$queue/"+letters+"/#", 1)
		same(e, "all of them", receivePayloads(all, 2), []string{"eu/1", "us/1"}, false)
	}, slow)
}

func TestMaxDeliveries(t *testing.T) {
	only5(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "m")
		for range 3 {
			p := s.Expect(wire.PUBLISH)
			s.Write(wire.AckCode(wire.PUBACK, p.ID, 0x80))
		}
		d := e.client()
		d.Subscribe("$queue/"+e.queue+".dlq", 1)
		if l := d.Message(); user(l, "dlq-reason") != "max_deliveries" || user(l, "dlq-cause") != "0x80" || user(l, "dlq-consumer") == "" {
			e.Errorf("dead letter %v", l)
		}
		quiet(s, 50*time.Millisecond)
	}, slow, "queues.defaults.max_deliveries=3", "queues.defaults.backoff=1ms")
}

// An MQTT 3.1.1 client cannot nack. The message that it was processing when its connection broke
// counts as a failed delivery.
func TestLostConnectionsUseUpDeliveries(t *testing.T) {
	both(t, func(e *env) {
		put(e.client(), e.topic("k"), "m")
		for range 2 {
			s := e.client()
			s.Subscribe(e.topic("#"), 1)
			s.Expect(wire.PUBLISH)
			s.Close()
		}
		d := e.join(wire.V5)
		d.Subscribe("$queue/"+e.queue+".dlq", 1)
		if l := d.Message(); user(l, "dlq-reason") != "max_deliveries" || string(l.Payload) != "m" || user(l, "dlq-cause") != "disconnected" {
			e.Errorf("dead letter %v", l)
		}
	}, slow, "queues.defaults.max_deliveries=2")
}

// If a client disconnects normally with unacknowledged messages, they do not count as failed
// deliveries.
func TestCleanDisconnectUsesUpNoDeliveries(t *testing.T) {
	both(t, func(e *env) {
		e.fill(e.client(), e.topic("k"), 0, 20)
		for _, n := range numbers(0, 20) {
			s := e.client()
			s.Subscribe(e.topic("#"), 1)
			s.Deliver(e.topic("k"), n)
			s.Write(wire.Disconnect(e.version, 0))
			s.Closed()
		}
	}, slow, "queues.defaults.max_deliveries=2")
}

// A poison message precedes 50 good messages in several partitions. Whether it makes workers crash
// or hang, it becomes the only dead letter, and all other messages are processed. The window of a
// hanging worker fits little more than its three deliveries, each with nine other messages.
func TestPoisonBeforeGoodMessages(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		both(t, func(e *env) {
			c, letters := e.client(), e.client()
			letters.Subscribe("$queue/"+e.queue+".dlq/#", 1)
			put(c, e.topic("poison"), "poison")
			e.fill(c, e.topic(""), 0, 50)
			var done []string
			for workers := 1; len(done) < 50; workers++ {
				if workers > 4 {
					e.Fatalf("%d of 50 good messages are done after 4 workers", len(done))
				}
				s := e.client()
				s.Subscribe(e.topic("#"), 1)
				for len(done) < 50 {
					p := s.Expect(wire.PUBLISH)
					if string(p.Payload) == "poison" {
						break
					}
					done = append(done, string(p.Payload))
					s.Acknowledge(p)
				}
				if hangs && workers == 1 {
					// The message is dead-lettered while the worker still holds it.
					letters.Deliver("$queue/"+e.queue+".dlq/poison", "poison")
				}
				s.Close()
			}
			same(e, "good messages", done, numbers(0, 50), true)
			if !hangs {
				letters.Deliver("$queue/"+e.queue+".dlq/poison", "poison")
			}
			quiet(letters, 50*time.Millisecond)
		}, ten, "limits.max_inflight=40", "queues.defaults.max_deliveries=3", map[bool]string{false: slow, true: "queues.defaults.lease=300ms"}[hangs])
	}
}

func TestDisconnectReleasesAtOnce(t *testing.T) {
	both(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		e.fill(c, e.topic("k"), 0, 5)
		for range 5 {
			s.Expect(wire.PUBLISH)
		}
		other := e.join(wire.V5)
		other.Subscribe(e.topic("#"), 1)
		quiet(other, 30*time.Millisecond)
		s.Close()
		for _, n := range numbers(0, 5) {
			count := ""
			if n == "m0" { // the only message that the client can have been processing
				count = "2"
			}
			if p := other.Message(); string(p.Payload) != n || user(p, "delivery-count") != count {
				e.Errorf("got %v, want %s with the delivery count %q", p, n, count)
			}
		}
	}, slow)
}

// A persistent session releases its QoS 1 leases when it goes offline, and rejoins the group when
// it reconnects.
func TestPersistentConsumerRejoinsGroup(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		s, _ := e.stay("worker")
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "m1")
		s.Expect(wire.PUBLISH)
		s.Close()
		other := e.client()
		other.Subscribe(e.topic("#"), 1)
		same(e, "released", receivePayloads(other, 1), []string{"m1"}, false)
		other.Leave()
		s, ack := e.stay("worker")
		if ack.Present != 1 {
			e.Fatalf("the session is gone: %v", ack)
		}
		put(c, e.topic("k"), "m2")
		same(e, "without subscribing again", receivePayloads(s, 1), []string{"m2"}, false)
	}, slow)
}

// A QoS 2 message in flight stays with an offline persistent session. Otherwise the client would
// mistake another message with the same packet identifier for a duplicate.
func TestQoS2InFlightWaitsForItsSession(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		s, _ := e.stay("worker")
		s.Subscribe(e.topic("#"), 2)
		c.Publish(wire.Publish{Topic: e.topic("k"), Payload: "m", QoS: 2})
		p := s.Expect(wire.PUBLISH)
		s.Write(wire.Ack(wire.PUBREC, p.ID))
		s.Expect(wire.PUBREL)
		s.Close()
		other := e.client()
		other.Subscribe(e.topic("#"), 2)
		quiet(other, 50*time.Millisecond)
		s, _ = e.stay("worker")
		s.Expect(wire.PUBREL)
		s.Write(wire.Ack(wire.PUBCOMP, p.ID))
		s.Ping()
		s.Leave()
		quiet(other, 50*time.Millisecond)
	}, slow)
}

func TestLeaseEndsAlsoForTheOnlyMember(t *testing.T) {
	both(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "m")
		first := s.Expect(wire.PUBLISH)
		second := s.Expect(wire.PUBLISH)
		if second.ID == first.ID || string(second.Payload) != "m" || second.Flags&8 != 0 {
			e.Errorf("the second delivery %v, the first %v", second, first)
		}
		s.Acknowledge(first) // the lease of this delivery has already ended
		third := s.Expect(wire.PUBLISH)
		s.Acknowledge(third)
		quiet(s, 300*time.Millisecond)
	}, "queues.defaults.lease=100ms", "queues.defaults.max_deliveries=0")
}

func TestPausedQueueDeliversNothing(t *testing.T) {
	both(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "m")
		quiet(s, 50*time.Millisecond)
	}, "queues.defaults.paused=true")
}
