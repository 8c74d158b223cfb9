package queues

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestMessagesWaitForTheFirstGroup(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		e.fill(c, e.topic("k"), 0, 20)
		s := e.client()
		s.Subscribe(e.topic("#"), 1)
		for _, n := range numbers(0, 20) {
			s.Deliver(e.topic("k"), n)
		}
	})
}

func TestEveryGroupGetsEveryMessage(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		e.fill(c, e.topic("k"), 0, 10)
		var members []*wire.Conn
		for _, filter := range []string{e.topic(""), "$share/a/" + e.topic("#"), "$share/b/" + e.topic("")} {
			s := e.client()
			// Subscribe all groups before acknowledging anything, because a message is deleted once
			// every existing group has settled it.
			s.Subscribe(filter, 1)
			members = append(members, s)
		}
		for _, s := range members {
			same(e, s.Name, receivePayloads(s, 10), numbers(0, 10), false)
		}
	})
}

func TestGroupMembersShareMessages(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		var members []*wire.Conn
		for range 3 {
			s := e.client()
			s.Subscribe("$share/g/"+e.topic("#"), 1)
			members = append(members, s)
		}
		const n = 60
		e.fill(c, e.topic("k"), 0, n)
		var all []string
		for i, s := range members {
			s.Ping()
			mine := 0
			for {
				p, err := s.ReadWithin(50 * time.Millisecond)
				if err != nil {
					break
				}
				s.Acknowledge(p)
				all = append(all, string(p.Payload))
				mine++
			}
			if mine == 0 {
				e.Errorf("member %d got nothing of %d messages", i, n)
			}
		}
		same(e, "all members", all, numbers(0, n), true)
	})
}

func TestConsumerGroupProperty(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		put(c, e.topic("k"), "m")
		a, b := e.client(), e.client()
		a.Subscribe(e.topic("#"), 1, wire.User("consumer-group", "a"))
		b.Subscribe(e.topic("#"), 1, wire.User("consumer-group", "b"))
		a.Deliver(e.topic("k"), "m")
		b.Deliver(e.topic("k"), "m")
		s := e.client()
		s.Subscribe("$share/a/"+e.topic("#"), 1) // another filter for the same group
		quiet(s, 50*time.Millisecond)
		e.denied(e.client(), e.topic("#"), 0x83, wire.User("consumer-group", "a/b"))
	})
}

// denied expects the SUBACK to reject a subscription.
func (e *env) denied(c *wire.Conn, filter string, code byte, props ...wire.Prop) {
	e.Helper()
	id := c.ID()
	c.Write(wire.Subscribe(c.Version, id, []wire.Sub{{Filter: filter, Options: 1}}, props...))
	a := c.Await(wire.SUBACK)
	if c.Version != wire.V5 {
		code = 0x80
	} else if a.Props.Text(wire.ReasonString) == "" {
		e.Errorf("no reason in %v", a)
	}
	if a.ID != id || len(a.Codes) != 1 || a.Codes[0] != code {
		e.Errorf("subscription to %s: got %v, want code %#02x", filter, a, code)
	}
}

func TestAGroupHasOneFilter(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		s := e.client()
		s.Subscribe("$share/eu/"+e.topic("eu/#"), 1)
		put(c, e.topic("us/1"), "not for eu")
		put(c, e.topic("eu/1"), "m1")
		s.Deliver(e.topic("eu/1"), "m1")
		quiet(s, 50*time.Millisecond)
		e.denied(e.client(), "$share/eu/"+e.topic("us/#"), 0x8F)
		e.denied(e.client(), "$share/eu/"+e.topic(""), 0x8F)
		other := e.client()
		other.Subscribe("$share/eu/"+e.topic("eu/#"), 1)
	})
}

// A group without connected members takes the filter of the next one. It keeps its backlog, and the
// part that the new filter excludes becomes dead letters if another group matches it.
func TestTheFilterOfAGroupCanChange(t *testing.T) {
	only5(t, func(e *env) {
		filter := func(levels string) string { return "$share/g/" + e.topic(levels) }
		c, s := e.client(), e.client()
		s.Subscribe(filter("+/created"), 1)
		s.Unsubscribe(filter("+/created"))
		e.client().Subscribe("$share/other/"+e.topic("us/#"), 1)
		put(c, e.topic("eu/created"), "kept")
		put(c, e.topic("asia/created"), "unmatched")
		put(c, e.topic("us/created"), "displaced")
		s.Subscribe(filter("eu/+"), 1)
		s.Deliver(e.topic("eu/created"), "kept")
		put(c, e.topic("eu/canceled"), "new")
		s.Deliver(e.topic("eu/canceled"), "new")
		e.denied(e.client(), filter("+/created"), 0x8F)

		letters := e.client()
		letters.Subscribe("$queue/"+e.queue+".dlq", 1)
		if m := letters.Message(); string(m.Payload) != "displaced" || user(m, "dlq-reason") != "filter_changed" {
			e.Errorf("the dead letter is %v", m)
		}
		settled()
		asia := e.client()
		asia.Subscribe("$share/asia/"+e.topic("asia/#"), 1)
		asia.Deliver(e.topic("asia/created"), "unmatched")
		s.Unsubscribe(filter("eu/+"))
		e.subscribeAll(s, []mixed{{text: filter("a"), qos: 1, code: 1}, {text: filter("b"), qos: 1, code: 0x8F}})
		put(c, e.topic("a"), "last")
		s.Deliver(e.topic("a"), "last")
	}, ten)
}

// Messages that do not match the filter of an offline group do not fill the queue.
func TestUnmatchedMessagesDoNotFillQueue(t *testing.T) {
	both(t, func(e *env) {
		away, us, c := e.client(), e.client(), e.client()
		away.Subscribe("$share/eu/"+e.topic("eu/#"), 1)
		away.Close()
		us.Subscribe("$share/us/"+e.topic("us/#"), 1)
		put(c, e.topic("eu/1"), "waits")
		for _, n := range numbers(0, 12) {
			put(c, e.topic("asia/1"), "for nobody")
			put(c, e.topic("us/1"), n)
			us.Deliver(e.topic("us/1"), n)
			us.Ping() // the broker has read the acknowledgement
		}
		back := e.client()
		back.Subscribe("$share/eu/"+e.topic("eu/#"), 1)
		back.Deliver(e.topic("eu/1"), "waits")
	}, "queues.defaults.max_depth=8")
}

func TestSubscriptionsThatAreRefused(t *testing.T) {
	both(t, func(e *env) {
		for _, filter := range []string{e.topic(""), "$share/g/" + e.topic("#"), "$stream/" + e.queue, "$queue/+", "$queue/#", "$queue/a b", "$queue/"} {
			e.denied(e.client(), filter, 0x8F)
		}
	}, "queues.auto_create=false")
}

// One SUBSCRIBE may contain queue filters and ordinary filters. Each gets its own code, in order.
func TestMixedSubscribe(t *testing.T) {
	both(t, func(e *env) {
		s, c := e.client(), e.client()
		s.Write(wire.Subscribe(e.version, 9, []wire.Sub{{Filter: "plain", Options: 0}, {Filter: e.topic("#"), Options: 1}, {Filter: "$queue/+", Options: 2}, {Filter: "plain/2", Options: 2}}))
		a := s.Expect(wire.SUBACK)
		refused := byte(0x8F)
		if !e.v5() {
			refused = 0x80
		}
		if got, want := fmt.Sprint(a.Codes), fmt.Sprint([]byte{0, 1, refused, 2}); got != want {
			e.Errorf("codes %v, want %v", got, want)
		}
		put(c, "plain/2", "m1")
		put(c, e.topic("k"), "m2")
		same(e, "both", receivePayloads(s, 2), []string{"m1", "m2"}, true)
	})
}

func TestStartOfANewGroup(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		e.fill(c, e.topic("k"), 0, 3)
		time.Sleep(20 * time.Millisecond)
		middle := time.Now()
		time.Sleep(20 * time.Millisecond)
		e.fill(c, e.topic("k"), 3, 6)
		for start, first := range map[string]int{
			"earliest": 0, "latest": 6, "offset:2": 2, "time:" + middle.Format(time.RFC3339Nano): 3, fmt.Sprint("time:", middle.UnixMilli()): 3,
		} {
			s := e.client()
			s.Subscribe("$share/g"+fmt.Sprint(first, len(start))+"/"+e.topic("#"), 1, wire.User("start", start))
			same(e, start, receivePayloads(s, 6-first), numbers(first, 6), false)
			quiet(s, 20*time.Millisecond)
		}
		for _, start := range []string{"", "now", "offset:x", "offset:-1", "time:yesterday"} {
			e.denied(e.client(), e.topic("#"), 0x83, wire.User("start", start))
		}
	}, "queues.defaults.retention=log")
}

func TestStreamsReadEverything(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		e.fill(c, e.topic("k"), 0, 5)
		for range 2 {
			s := e.client()
			s.Subscribe("$stream/"+e.queue+"/#", 1)
			for _, n := range numbers(0, 5) {
				s.Deliver("$stream/"+e.queue+"/k", n)
			}
		}
		e.denied(c, "$share/g/$stream/"+e.queue, 0x8F) // a stream cannot have a consumer group
	}, "queues.defaults.retention=log")
}

func TestStreamOffsets(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		e.fill(c, e.topic("k"), 0, 3)
		time.Sleep(20 * time.Millisecond)
		middle := time.Now()
		time.Sleep(20 * time.Millisecond)
		e.fill(c, e.topic("k"), 3, 6)
		s := e.client()
		for _, o := range []struct {
			offset string
			first  int
		}{{"earliest", 0}, {"latest", 6}, {"4", 4}, {middle.Format(time.RFC3339Nano), 3}, {"earliest", 0}} {
			// Subscribing again moves the cursor.
			s.Subscribe("$stream/"+e.queue, 1, wire.User("stream-offset", o.offset))
			same(e, o.offset, receivePayloads(s, 6-o.first), numbers(o.first, 6), false)
			quiet(s, 20*time.Millisecond)
		}
		e.denied(s, "$stream/"+e.queue, 0x83, wire.User("stream-offset", "somewhere"))
	}, "queues.defaults.retention=log")
}

// A stream's cursor belongs to the session: it resumes with the session and is deleted with it.
func TestStreamCursorBelongsToSession(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		e.fill(c, e.topic("k"), 0, 4)
		s, _ := e.stay("reader")
		s.Subscribe("$stream/"+e.queue, 1)
		same(e, "first", receivePayloads(s, 4), numbers(0, 4), false)
		s.Ping()
		s.Close()
		e.fill(c, e.topic("k"), 4, 6)
		s, ack := e.stay("reader")
		if ack.Present != 1 {
			e.Fatalf("the session is gone: %v", ack)
		}
		same(e, "resumed", receivePayloads(s, 2), numbers(4, 6), false)
	}, "queues.defaults.retention=log")
}

func TestPrefetchIsReceiveMaximum(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		e.fill(c, e.topic(""), 0, 30)
		s := e.client(wire.Num(wire.ReceiveMaximum, 3))
		s.Subscribe(e.topic("#"), 1)
		var held []wire.Packet
		for range 3 {
			held = append(held, s.Expect(wire.PUBLISH))
		}
		quiet(s, 50*time.Millisecond)
		var got []string
		for len(held) > 0 {
			got = append(got, string(held[0].Payload))
			s.Acknowledge(held[0])
			held = held[1:]
			if len(got) <= 27 {
				held = append(held, s.Expect(wire.PUBLISH))
			}
		}
		same(e, "all", got, numbers(0, 30), true)
	}, ten)
}

// A consumer that sets no Receive Maximum has a limited number of messages in flight across all
// partitions. The queue or group sets the limit.
func TestPrefetch(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		e.fill(c, e.topic(""), 0, 40)
		for group, limit := range map[string]int{"default": 7, "careful": 2} {
			s := e.client()
			s.Subscribe("$share/"+group+"/"+e.topic("#"), 1)
			var held []wire.Packet
			for range limit {
				held = append(held, s.Expect(wire.PUBLISH))
			}
			quiet(s, 50*time.Millisecond)
			var got []string
			for len(held) > 0 {
				got = append(got, string(held[0].Payload))
				s.Acknowledge(held[0])
				if held = held[1:]; len(got)+len(held) < 40 {
					held = append(held, s.Expect(wire.PUBLISH))
				}
			}
			same(e, group, got, numbers(0, 40), true)
		}
	}, ten, "queues.defaults.retention=log", "queues.defaults.prefetch=7", "queues.defaults.group_prefetch=[careful=2]")
}

// Partitions share a consumer's window in round-robin order, so none occupies it until it is empty.
// Otherwise, messages that other partitions hold for a consumer on another node would be reassigned
// to a member that has already received later messages with the same key.
func TestPartitionsTakeTurns(t *testing.T) {
	only5(t, func(e *env) {
		s := e.client(wire.Num(wire.ReceiveMaximum, 3))
		s.Subscribe(e.topic("#"), 1)
		// A partition joins the rotation when it first offers a message. It offers a new message
		// from memory, on the only event loop, before the next publish is acknowledged. A backlog
		// from before the SUBSCRIBE would first be read from disk, which nothing waits for.
		e.fill(e.client(), e.topic(""), 0, 100)
		seen := map[int]int{}
		for range 35 { // a partition may fill all three window slots at a time
			p, _ := place(e, s.Message())
			seen[p]++
		}
		if len(seen) < 10 {
			e.Errorf("after 35 messages only some of ten partitions had a turn: %v", seen)
		}
	}, ten, "node.loops=1")
}

// Clients select a handler by subscription filter, so a delivered message has a topic that matches
// the filter. The original topic is in a user property.
func TestDeliveredTopicMatchesFilter(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		captured := e.queue + "/captured"
		published := []string{e.topic(""), e.topic("eu/paris"), captured}
		for _, below := range []struct {
			levels string
			topics []string
		}{
			{"", []string{"", "", ""}},
			{"/#", []string{"", "/eu/paris", "/" + captured}},
			{"/", []string{"/", "/", "/"}},
			{"/+/paris", []string{"/eu/paris"}},
			{"/eu/paris", []string{"/eu/paris"}},
		} {
			for i, prefix := range []string{"$queue/", "$share/g/$queue/", "$stream/"} {
				s := e.client()
				name := e.queue
				filter := prefix + name + below.levels
				if i < 2 { // use a separate group
					filter = fmt.Sprintf("$share/g%d%d/$queue/%s%s", i, len(below.levels), name, below.levels)
				}
				s.Subscribe(filter, 1)
				for _, topic := range published {
					put(c, topic, topic)
				}
				for _, topic := range below.topics {
					m := s.Message()
					if want := []string{"$queue/", "$queue/", "$stream/"}[i] + name + topic; m.Topic != want {
						e.Errorf("subscribed to %s: %s arrives on %s, want %s", filter, m.Payload, m.Topic, want)
					}
					if e.v5() && user(m, "source-topic") != string(m.Payload) && string(m.Payload) != e.topic("") {
						e.Errorf("subscribed to %s: %v", filter, m)
					}
				}
				s.Close()
			}
		}
	}, "queues.defaults.retention=log", "queues.defaults.capture=[+/captured]")
}

func TestDeliveryIncludesPartitionAndOffset(t *testing.T) {
	only5(t, func(e *env) {
		c := e.client()
		const clockError = 1000 // a node's clock ignores differences from the date below a second
		before := time.Now().UnixMilli() - clockError
		a := put(c, e.topic("eu/1"), "m", wire.User("color", "red"), wire.Text(wire.ContentType, "text/plain"))
		s := e.client()
		s.Subscribe(e.topic("#"), 1)
		m := s.Message()
		p1, o1 := place(e, a)
		p2, o2 := place(e, m)
		if p1 != p2 || o1 != o2 {
			e.Errorf("delivered from %d of partition %d, stored at %d of %d", o2, p2, o1, p1)
		}
		var at int64
		if _, err := fmt.Sscan(user(m, "timestamp"), &at); err != nil || at < before || at > time.Now().UnixMilli()+clockError {
			e.Errorf("timestamp of %v", m)
		}
		if user(m, "color") != "red" || m.Props.Text(wire.ContentType) != "text/plain" || m.Topic != e.topic("eu/1") {
			e.Errorf("the publisher's own are not all in %v", m)
		}
		if user(m, "delivery-count") != "" || user(m, "source-topic") != e.topic("eu/1") {
			e.Errorf("the first delivery: %v", m)
		}
	}, ten)
}

func TestQoS0DeliveryIsSettledWhenSent(t *testing.T) {
	both(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 0)
		e.fill(c, e.topic("k"), 0, 5)
		for _, n := range numbers(0, 5) {
			p := s.Expect(wire.PUBLISH)
			if p.QoS() != 0 || string(p.Payload) != n {
				e.Fatalf("got %v, want %s at QoS 0", p, n)
			}
		}
		s.Close()
		other := e.client()
		other.Subscribe(e.topic("#"), 1)
		quiet(other, 50*time.Millisecond)
	})
}

func TestKeyOrderKeepsAKeyWithOneMember(t *testing.T) {
	both(t, func(e *env) {
		c := e.client()
		var members []*wire.Conn
		for range 2 {
			s := e.client()
			s.Subscribe(e.topic("#"), 1)
			members = append(members, s)
		}
		for round := range 3 {
			for k := range 8 {
				put(c, e.topic(fmt.Sprint("k", k)), fmt.Sprint(round))
			}
		}
		where, round := map[string]int{}, map[string]int{}
		for left := 24; left > 0; {
			for i, s := range members {
				p, err := s.ReadWithin(20 * time.Millisecond)
				if err != nil || p.Type != wire.PUBLISH {
					continue
				}
				if had, known := where[p.Topic]; known && had != i {
					e.Errorf("%s at members %d and %d", p.Topic, had, i)
				}
				if want := fmt.Sprint(round[p.Topic]); string(p.Payload) != want {
					e.Fatalf("%s: message %s, want %s", p.Topic, p.Payload, want)
				}
				where[p.Topic] = i
				round[p.Topic]++
				// The next message with this key is not delivered until this one is acknowledged.
				s.Acknowledge(p)
				left--
			}
		}
		seen := map[int]bool{}
		for _, i := range where {
			seen[i] = true
		}
		if len(seen) != 2 {
			e.Errorf("all keys at one member: %v", where)
		}
	}, "queues.defaults.dispatch=key_ordered")
}

func TestUnsubscribeStopsDeliveries(t *testing.T) {
	both(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "m1")
		first := s.Expect(wire.PUBLISH) // left unacknowledged
		s.Unsubscribe(e.topic("#"))
		put(c, e.topic("k"), "m2")
		quiet(s, 50*time.Millisecond)
		other := e.client()
		other.Subscribe(e.topic("#"), 1)
		same(e, "released at once", receivePayloads(other, 2), []string{"m1", "m2"}, false)
		s.Acknowledge(first) // too late, so it has no effect
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "m3")
	})
}

// Subscribing again with the same filter updates the options and keeps the messages in flight.
func TestResubscribeKeepsMessagesInFlight(t *testing.T) {
	both(t, func(e *env) {
		c, s := e.client(), e.client()
		s.Subscribe(e.topic("#"), 1)
		put(c, e.topic("k"), "m1")
		first := s.Expect(wire.PUBLISH)
		s.Subscribe(e.topic("#"), 0)
		quiet(s, 30*time.Millisecond)
		s.Acknowledge(first)
		put(c, e.topic("k"), "m2")
		if p := s.Expect(wire.PUBLISH); p.QoS() != 0 || string(p.Payload) != "m2" {
			e.Errorf("after the change: %v", p)
		}
	})
}

// A stream subscription to a queue that does not exist, such as a mistyped name, is rejected and
// creates no queue.
func TestStreamDoesNotCreateQueue(t *testing.T) {
	both(t, func(e *env) {
		s := e.client()
		e.denied(s, "$stream/"+e.queue, 0x8F)
		e.denied(s, "$stream/"+e.queue, 0x8F)
		put(s, e.topic(""), "m")
		s.Subscribe("$stream/"+e.queue, 1)
		s.Deliver("$stream/"+e.queue, "m")
	})
}

// A client that reconnects immediately restarts its stream. Deleting the old cursor must not delete
// the new one.
func TestStreamRestartsAfterQuickReconnect(t *testing.T) {
	both(t, func(e *env) {
		e.fill(e.client(), e.topic("k"), 0, 3)
		for range 20 {
			id := e.queue + "-again"
			c := wire.Dial(e, wire.TCP, e.node.TCP, e.version, id)
			c.Join(wire.Connect{ClientID: id, Clean: true})
			c.Subscribe("$stream/"+e.queue+"/#", 1)
			same(e, "the stream", receivePayloads(c, 3), numbers(0, 3), false)
			c.Close()
		}
	})
}
