package queues

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/wire"
)

const ten = "queues.defaults.partitions=10"

func TestAckIncludesPartitionAndOffset(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		for i := range 3 {
			if p, o := place(e, put(c, e.topic("k"), "m")); p != 0 || o != i {
				e.Errorf("message %d is at %d of partition %d", i, o, p)
			}
		}
		// A client that sets Request Problem Information to 0 receives no properties
		// ([MQTT-3.1.2-29]).
		c = e.client(wire.Num(wire.RequestProblemInfo, 0))
		if a := put(c, e.topic("k"), "m"); len(a.Props) > 0 {
			e.Errorf("unwanted properties: %v", a)
		}
	})
}

func TestPartitionFollowsTheKey(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		byKey, seen := map[string]int{}, map[int]bool{}
		for i := range 60 {
			key := fmt.Sprint("key/", i%20)
			p, _ := place(e, put(c, e.topic(key), "m"))
			if had, again := byKey[key]; again && had != p {
				e.Errorf("key levels %s in partitions %d and %d", key, had, p)
			}
			byKey[key], seen[p] = p, true
			// The partition-key property takes precedence over the topic levels.
			if other, _ := place(e, put(c, e.topic(fmt.Sprint(i)), "m", wire.User("partition-key", key))); other != p {
				e.Errorf("partition-key %s in partition %d, the same key as levels in %d", key, other, p)
			}
		}
		if len(seen) < 5 {
			e.Errorf("20 keys are in %d of 10 partitions", len(seen))
		}
	}, ten)
}

func TestWithoutAKeyMessagesAreSpread(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		count := map[int]int{}
		for range 50 {
			p, _ := place(e, put(c, e.topic(""), "m"))
			count[p]++
		}
		for p := range 10 {
			if count[p] != 5 {
				e.Fatalf("50 messages over 10 partitions: %v", count)
			}
		}
	}, ten)
}

func TestDedupIDIsStoredOnce(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		first := put(c, e.topic(""), "m1", wire.User("dedup-id", "a"))
		put(c, e.topic(""), "m2", wire.User("dedup-id", "b"))
		again := put(c, e.topic(""), "m3", wire.User("dedup-id", "a"))
		p1, o1 := place(e, first)
		if p2, o2 := place(e, again); p1 != p2 || o1 != o2 {
			e.Errorf("the repeat is told to be at %d of partition %d, the first is at %d of %d", o2, p2, o1, p1)
		}
		s := e.client()
		s.Subscribe(e.topic("#"), 1)
		same(e, "stored", receivePayloads(s, 2), []string{"m1", "m2"}, true)
		quiet(s, 50*time.Millisecond)
	}, ten)
}

func TestDedupIDIsReusableAfterTheWindow(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		_, first := place(e, put(c, e.topic(""), "m", wire.User("dedup-id", "a")))
		time.Sleep(60 * time.Millisecond)
		if _, o := place(e, put(c, e.topic(""), "m", wire.User("dedup-id", "a"))); o == first {
			e.Error("the identifier still keeps others out")
		}
	}, "queues.defaults.dedup_window=50ms")
}

func TestDelayedMessagesAreDeliveredLater(t *testing.T) {
	only5(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "much later", wire.User("delay", "1h"))
		put(c, e.topic("k"), "now")
		begin := time.Now()
		put(c, e.topic("k"), "later", wire.User("delay", "300ms"))
		same(e, "order", receivePayloads(s, 2), []string{"now", "later"}, false)
		// The broker's clock has millisecond resolution.
		if took := time.Since(begin); took < 299*time.Millisecond {
			e.Errorf("a delay of 300ms took %v", took)
		}
		e.refuses(c, wire.Publish{Topic: e.topic("k"), Props: []wire.Prop{wire.User("delay", "soon")}}, 0x83)
	})
}

func TestExpiredMessagesAreNotDelivered(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		put(c, e.topic("k"), "gone", wire.Num(wire.MessageExpiry, 1))
		put(c, e.topic("k"), "here", wire.Num(wire.MessageExpiry, 100))
		time.Sleep(1100 * time.Millisecond)
		s := e.client()
		s.Subscribe(e.topic("#"), 1)
		m := s.Message()
		if string(m.Payload) != "here" {
			e.Fatalf("delivered %v", m)
		}
		if left := m.Props.Int(wire.MessageExpiry, 0); left == 0 || left > 99 {
			e.Errorf("%d s are told to be left of 100 after more than one", left)
		}
	})
}

// A log is limited by message count and by bytes, and drops its oldest messages to store new ones.
func TestALogIsBounded(t *testing.T) {
	for _, bound := range []string{"queues.defaults.max_depth=2", "queues.defaults.max_bytes=1KiB"} {
		both(t, func(e *env) {
			c := e.client()
			fill := string(make([]byte, 400))
			for _, n := range numbers(0, 5) {
				put(c, e.topic("k"), n+fill)
			}
			s := e.client()
			s.Subscribe("$stream/"+e.queue, 1)
			same(e, bound, receivePayloads(s, 2), []string{"m3" + fill, "m4" + fill}, false)
		}, bound, "queues.defaults.retention=log")
	}
}

func TestMaxAgeIsEnforced(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		put(c, e.topic("k"), "old")
		time.Sleep(310 * time.Millisecond)
		s := e.client()
		s.Subscribe(e.topic("#"), 1)
		quiet(s, 50*time.Millisecond)
	}, "queues.defaults.max_age=300ms")
}

func TestCaptureStoresAndDelivers(t *testing.T) {
	both(t, func(e *env) {
		reader, s, c := e.client(), e.join(wire.V5), e.client()
		reader.Subscribe("sensors/+/t", 1)
		put(c, "sensors/a/t", "m1")
		put(c, "sensors/a/humidity", "not captured")
		c.Publish(wire.Publish{Topic: "sensors/b/t", Payload: "m2", QoS: 2})
		reader.Deliver("sensors/a/t", "m1")
		reader.Deliver("sensors/b/t", "m2")
		s.Subscribe("$queue/log/#", 1)
		for _, want := range [][2]string{{"sensors/a/t", "m1"}, {"sensors/b/t", "m2"}} {
			if m := s.Deliver("$queue/log/"+want[0], want[1]); user(m, "source-topic") != want[0] {
				e.Errorf("source-topic in %v, want %s", m, want[0])
			}
		}
		quiet(s, 50*time.Millisecond)
	}, "queues.declared.log.capture=sensors/+/t")
}

// A captured message is acknowledged only after the queue stores it. If the queue rejects it, the
// publish is rejected.
func TestCaptureIsPartOfTheAcknowledgement(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		if a := put(c, "s", "m1"); e.v5() {
			if p, o := place(e, a); p != 0 || o != 0 {
				e.Errorf("stored at %d of partition %d", o, p)
			}
		}
		e.refuses(c, wire.Publish{Topic: "s", Payload: "m2"}, 0x97)
	}, "queues.declared.log.capture=s", "queues.declared.log.max_depth=1")
}

// Queue options are not read from captured messages: each is accepted and stored once, in order,
// with its properties.
func TestCaptureIgnoresQueueOptions(t *testing.T) {
	only5(t, func(e *env) {
		options := [][2]string{
			{"delay", "120"}, {"delay", "1h"}, {"dedup-id", "same"}, {"dedup-id", "same"},
			{"partition-key", "a"}, {"partition-key", "b"}, {"partition-key", "c"},
		}
		clean := e.client()
		persistent := wire.Dial(e, wire.TCP, e.node.TCP, wire.V5, "persistent")
		persistent.Join(wire.Connect{ClientID: "persistent", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 60)}})
		s := e.client()
		s.Subscribe("$queue/log/#", 1)
		for qos, c := range []*wire.Conn{clean, clean, persistent} {
			partitions := map[string]bool{}
			for i, o := range options {
				c.Publish(wire.Publish{Topic: "train", Payload: fmt.Sprint(i), QoS: byte(qos), Props: []wire.Prop{wire.User(o[0], o[1])}})
				m := s.Deliver("$queue/log/train", fmt.Sprint(i))
				if partitions[user(m, "partition")] = true; user(m, o[0]) != o[1] || len(partitions) > 1 {
					e.Fatalf("QoS %d, %s=%s: got %v in partitions %v", qos, o[0], o[1], m, partitions)
				}
			}
		}
		put(clean, "train", "\xff", wire.Num(wire.PayloadFormat, 1))
		s.Deliver("$queue/log/train", "\xff")
	}, "queues.declared.log.capture=train", "queues.declared.log.partitions=10")
}

func TestWillsAreCaptured(t *testing.T) {
	both(t, func(e *env) {
		c := wire.Dial(e, wire.TCP, e.node.TCP, e.version, "dies")
		c.Join(wire.Connect{ClientID: e.queue + "dies", Clean: true, Will: &wire.Will{Topic: "wills/x", Payload: "died"}})
		c.Close()
		s := e.client()
		s.Subscribe("$queue/log/#", 1)
		s.Deliver("$queue/log/wills/x", "died")
	}, "queues.declared.log.capture=wills/#")
}

func TestQoS2IsStoredOnce(t *testing.T) {
	both(t, func(e *env) {
		c, _ := e.stay("p")
		p := wire.Publish{Topic: e.topic("k"), Payload: "m", QoS: 2, ID: 7}
		c.Write(p.Bytes(e.version))
		c.Expect(wire.PUBREC)
		p.Dup = true
		c.Write(p.Bytes(e.version)) // retransmit on the same connection
		c.Expect(wire.PUBREC)
		c.Close()
		c, _ = e.stay("p") // retransmit on a new connection
		c.Write(p.Bytes(e.version))
		c.Expect(wire.PUBREC)
		taker, _ := e.stay("p") // retransmit after a session takeover
		taker.Write(p.Bytes(e.version))
		taker.Expect(wire.PUBREC)
		taker.Write(wire.Ack(wire.PUBREL, 7))
		taker.Expect(wire.PUBCOMP)
		p.Dup, p.Payload = false, "next" // the packet identifier can be reused
		taker.Publish(p)
		s := e.client()
		s.Subscribe(e.topic("#"), 1)
		same(e, "stored", receivePayloads(s, 2), []string{"m", "next"}, false)
		quiet(s, 50*time.Millisecond)
	})
}

// A persistent client's change to or from QoS 2 waits for its earlier acknowledgements. The packets
// that wait must still take effect if the client does not stay for those.
func TestLastPacketsAfterQoS2TakeEffect(t *testing.T) {
	only5(t, func(e *env) {
		s := e.client()
		s.Subscribe(e.queue+"/#", 0)
		for i, levels := range [][]byte{{2, 0}, {1, 2, 0}, {2, 1, 2, 0}, {2, 0}, {1, 2, 0}, {2, 1, 2, 0}} {
			c := wire.Dial(e, wire.TCP, e.node.TCP, e.version, "p")
			connect := wire.Connect{ClientID: e.queue + "-p", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 300)}}
			connect.Will = &wire.Will{Topic: e.queue + "/will", Payload: "will"}
			c.Join(connect)
			var packets []byte
			for n, qos := range levels {
				p := wire.Publish{Topic: e.queue + "/state", Payload: numbers(n, n+1)[0], QoS: qos, Retain: true, ID: uint16(10*i + n + 1)}
				packets = append(packets, p.Bytes(e.version)...)
			}
			c.Write(append(packets, wire.Disconnect(e.version, 0)...))
			c.Close()
			if i >= 3 {
				e.stay("p")
			}
			same(e, "delivered", receivePayloads(s, len(levels)), numbers(0, len(levels)), false)
		}
		quiet(s, 50*time.Millisecond)
	})
}

func TestQoS0IsStored(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		c.Publish(wire.Publish{Topic: e.topic("k"), Payload: "m0"})
		put(c, e.topic("k"), "m1")
		s := e.client()
		s.Subscribe(e.topic("#"), 1)
		same(e, "stored", []string{string(s.Message().Payload), string(s.Message().Payload)}, []string{"m0", "m1"}, false)
	})
}

// A publisher's messages are acknowledged in order, regardless of their destinations and outcomes.
func TestAcknowledgementsAreSentInOrder(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		var packets [][]byte
		for i := range 100 {
			topic := e.topic(fmt.Sprint("k", i))
			if i%3 == 0 {
				topic = "ordinary"
			}
			packets = append(packets, wire.Publish{Topic: topic, QoS: 1, ID: uint16(i + 1)}.Bytes(e.version))
			if len(packets) == 50 {
				c.Write(packets...)
				packets = nil
				for k := range 50 {
					if a := c.Expect(wire.PUBACK); int(a.ID) != i-49+k+1 {
						e.Fatalf("acknowledgement %v, want that of %d", a, i-49+k+1)
					}
				}
			}
		}
	}, ten)
}

func TestRefusals(t *testing.T) {
	t.Run("unknown queue", func(t *testing.T) {
		both(t, func(e *env) {
			for _, qos := range []byte{1, 2} {
				e.refuses(e.client(), wire.Publish{Topic: e.topic("k"), QoS: qos}, 0x90)
			}
			e.client().Publish(wire.Publish{Topic: e.topic("k")}) // QoS 0 gets no response
		}, "queues.auto_create=false")
	})
	t.Run("bad name", func(t *testing.T) {
		both(t, func(e *env) {
			long := make([]byte, 129)
			for i := range long {
				long[i] = 'a'
			}
			for _, name := range []string{"", "a b", "ä", "..\\x", string(long)} {
				e.refuses(e.client(), wire.Publish{Topic: "$queue/" + name + "/k"}, 0x90)
			}
		})
	})
	t.Run("full", func(t *testing.T) {
		both(t, func(e *env) {
			c := e.client()
			e.fill(c, e.topic("k"), 0, 3)
			e.refuses(c, wire.Publish{Topic: e.topic("k"), Payload: "refused"}, 0x97)
			s := e.client()
			s.Subscribe(e.topic("#"), 1)
			same(e, "stored", receivePayloads(s, 3), numbers(0, 3), false)
			quiet(s, 50*time.Millisecond)
			// Once the queue has space, it accepts messages again.
			put(e.client(), e.topic("k"), "after")
			same(e, "after", receivePayloads(s, 1), []string{"after"}, false)
		}, "queues.defaults.max_depth=3")
	})
	t.Run("full by its size", func(t *testing.T) {
		both(t, func(e *env) {
			c := e.client()
			put(c, e.topic("k"), string(make([]byte, 600)))
			e.refuses(c, wire.Publish{Topic: e.topic("k"), Payload: string(make([]byte, 600))}, 0x97)
		}, "queues.defaults.max_bytes=1KiB")
	})
	t.Run("drop oldest", func(t *testing.T) {
		both(t, func(e *env) {
			c := e.client()
			e.fill(c, e.topic("k"), 0, 5)
			s := e.client()
			s.Subscribe(e.topic("#"), 1)
			same(e, "kept", receivePayloads(s, 3), numbers(2, 5), false)
		}, "queues.defaults.max_depth=3", "queues.defaults.overflow=drop_oldest")
	})
	t.Run("too large", func(t *testing.T) {
		both(t, func(e *env) {
			c := e.client()
			put(c, e.topic("k"), "fits")
			e.refuses(c, wire.Publish{Topic: e.topic("k"), Payload: string(make([]byte, 200))}, 0x97)
		}, "queues.defaults.max_message_size=100")
	})
	t.Run("not UTF-8", func(t *testing.T) {
		only5(t, func(e *env) {
			c := e.client()
			put(c, e.topic("k"), "größer", wire.Num(wire.PayloadFormat, 1))
			e.refuses(c, wire.Publish{Topic: e.topic("k"), Payload: "\xff", Props: []wire.Prop{wire.Num(wire.PayloadFormat, 1)}}, 0x99)
		})
	})
	t.Run("too many queues", func(t *testing.T) {
		both(t, func(e *env) {
			c := e.client()
			put(c, "$queue/a", "m")
			put(c, "$queue/b", "m")
			e.refuses(c, wire.Publish{Topic: "$queue/c"}, 0x97)
		}, "queues.max_queues=2")
	})
}
