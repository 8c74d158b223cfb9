package broker

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// burstOf returns PUBLISH packets for two topics. The payload sizes cover the boundary at which
// Remaining Length needs a second byte, and some packets differ from their neighbors.
func burstOf(v mqtt.Version, qos byte) (packets [][]byte) {
	for i := range 3 * burstMessages {
		m := mqtt.Publish{Topic: []byte("area/1"), QoS: qos, PacketID: uint16(i + 1), Payload: bytes.Repeat([]byte{byte(i)}, i)}
		switch {
		case i == 7:
			m.Topic = []byte("area/2")
		case i == 9:
			m.Retain = true
		case i > 20 && i < 30:
			m.Properties.ContentType = []byte("text")
			m.Properties.Has = m.Properties.Has.With(mqtt.PropContentType)
		case i == 40 || i == 50: // at QoS 2, these are duplicates
			m.PacketID = 39
		case i == 60:
			m.QoS = (qos + 1) % 3
		}
		packets = append(packets, m.Append(nil, v))
	}
	return packets
}

// received reads and returns the packets pending for a client.
func (p *peer) received() []string { return p.converse(nil, nil) }

// converse sends packets, acknowledges incoming packets until none needs a response, and returns
// the packets received. batch groups packets into writes; if it is nil, no acknowledgements are
// sent.
func (p *peer) converse(packets [][]byte, batch func([][]byte) [][]byte) (got []string) {
	for first := true; first || len(packets) > 0; first = false {
		writes := [][]byte{nil}
		if len(packets) > 0 {
			writes, packets = batch(packets), nil
		}
		for _, b := range writes {
			p.write(b)
			p.untilPong(func(h mqtt.Header, body []byte) {
				if answer := answerTo(p.v, h, body); answer != nil && batch != nil {
					packets = append(packets, answer)
				}
				// Ignore the packet identifier, because any free one is valid.
				if h.Type == mqtt.PUBLISH && h.Flags&6 != 0 {
					clear(body[2+binary.BigEndian.Uint16(body):][:2])
				}
				got = append(got, fmt.Sprintf("%v %x", h, body))
			})
		}
	}
	return got
}

// answerTo returns a client's response to a packet, or nil if none is needed.
func answerTo(v mqtt.Version, h mqtt.Header, body []byte) []byte {
	var m mqtt.Publish
	switch {
	case h.Type == mqtt.PUBREC || h.Type == mqtt.PUBREL:
		return mqtt.AppendAck(nil, v, h.Type+1, binary.BigEndian.Uint16(body), mqtt.Success)
	case h.Type == mqtt.PUBLISH && m.Decode(v, h.Flags, body) == nil && m.QoS > 0:
		return mqtt.AppendAck(nil, v, mqtt.PUBLISH+mqtt.Type(m.QoS), m.PacketID, mqtt.Success)
	}
	return nil
}

// burstReceivers are subscribers that each need a different encoding of a message.
var burstReceivers = []struct {
	v       mqtt.Version
	qos     byte
	id      uint32 // subscription identifier
	connect mqtt.Properties
}{
	{v: mqtt.V5, qos: 2}, {v: mqtt.V311, qos: 1}, {v: mqtt.V5}, {v: mqtt.V5, qos: 2, id: 7}, {v: mqtt.V5, id: 7},
	{v: mqtt.V5, qos: 2, connect: mqtt.Properties{MaximumPacketSize: 100, Has: 1 << mqtt.PropMaximumPacketSize}},
	{v: mqtt.V5, qos: 2, connect: mqtt.Properties{TopicAliasMaximum: 1, Has: 1 << mqtt.PropTopicAliasMaximum}},
	{v: mqtt.V5, qos: 2, connect: mqtt.Properties{ReceiveMaximum: 15, Has: 1 << mqtt.PropReceiveMaximum}},
}

// playBurst publishes the packets of burstOf to burstReceivers[from:to]. It returns the packets
// that each client received, publisher first, followed by the broker's counters.
func playBurst(t *testing.T, v mqtt.Version, qos byte, filter string, from, to int, batch func([][]byte) [][]byte) (got [][]string) {
	r := newRig(t, func(o *Options) { o.Limits.Session.TopicAliasMaximumOut = 8 })
	var receivers []*peer
	for i, k := range burstReceivers[from:to] {
		p := r.dial(t, k.v, fmt.Sprint("r", i), func(c *mqtt.Connect) { c.Properties = k.connect })
		s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte(filter), QoS: k.qos}}}
		if k.id != 0 {
			s.Properties.SubscriptionIDs, s.Properties.Has = []uint32{k.id}, 1<<mqtt.PropSubscriptionID
		}
		p.write(s.Append(nil, k.v))
		p.read(mqtt.SUBACK, new(mqtt.Suback).Decode)
		receivers = append(receivers, p)
	}
	got = append(got, r.dial(t, v, "publisher", nil).converse(burstOf(v, qos), batch))
	for i, p := range receivers {
		// Ignore PUBRELs, because messages may overtake them.
		got = append(got, slices.DeleteFunc(p.converse(nil, batch), func(s string) bool { return strings.Contains(s, "PUBREL") }))
		if n := r.find(fmt.Sprint("r", i)).load(); n > 0 {
			t.Errorf("receiver %d has acknowledged all, and %d are in flight", i, n)
		}
	}
	counts := []uint64{r.Count(PacketsReceived) - r.Count(PacketsSent)} // pings cancel out
	for c := PublishReceived0; c < ConnectsAccepted; c++ {
		counts = append(counts, r.Count(c))
	}
	return append(got, []string{fmt.Sprint(counts)})
}

func TestBurstEqualsIndividualPublishes(t *testing.T) {
	compare := func(filter string, from, to int) {
		for qos := range byte(3) {
			for _, v := range []mqtt.Version{mqtt.V311, mqtt.V5} {
				t.Run(fmt.Sprintf("%s, receivers %d to %d, QoS %d, %v", filter, from, to, qos, v), func(t *testing.T) {
					want := playBurst(t, v, qos, filter, from, to, func(b [][]byte) [][]byte { return b })
					got := playBurst(t, v, qos, filter, from, to, func(b [][]byte) [][]byte { return [][]byte{slices.Concat(b...)} })
					for i := range want {
						if !slices.Equal(got[i], want[i]) {
							t.Errorf("%d: got\n%s\nand one by one\n%s", i, strings.Join(got[i], "\n"), strings.Join(want[i], "\n"))
						}
					}
				})
			}
		}
	}
	for _, filter := range []string{"area/+", "$share/g/area/+", "nothing"} {
		compare(filter, 0, len(burstReceivers))
	}
	for i := range burstReceivers {
		compare("area/+", i, i+1)
	}
}

// Messages in a burst are acknowledged only once their durable subscriber has them on disk, even if
// the preceding message went to a non-durable group member. If the log rejects them, they are
// proposed again. If the disk reserve is exhausted, their outcome is unknown.
func TestBurstIsAcknowledgedOnceOnDisk(t *testing.T) {
	const messages = 8
	for filter, stored := range map[string]int{"a": messages, "$share/g/a": messages / 2} {
		for _, noReserve := range []bool{false, true} {
			var exhausted atomic.Bool
			r, logs := keptRig(t, exhaustedReserve(&exhausted))
			r.dial(t, mqtt.V5, "kept", keep).subscribe(filter, 1)
			if stored < messages {
				r.dial(t, mqtt.V5, "clean", nil).subscribe(filter, 1)
			}
			publisher, log := r.dial(t, mqtt.V5, "publisher", nil), &logs[sessionstore.ShardOf("kept")]
			exhausted.Store(noReserve)
			log.hold()
			publisher.write(burst(mqtt.V5, "a", messages))
			log.awaitProposal(t)
			early := len(publisher.received())
			if limit := min(1, messages-stored); early > limit {
				t.Fatalf("%s: %d messages were acknowledged before the disk had any, want at most %d", filter, early, limit)
			}
			log.release(sessionstore.ErrRefused)
			if noReserve {
				publisher.read(mqtt.DISCONNECT, new(mqtt.Disconnect).Decode)
				continue
			}
			for range messages - early {
				ack := mqtt.NewPuback(0, 0)
				if publisher.read(mqtt.PUBACK, ack.Decode); ack.Code.IsError() {
					t.Errorf("%s: message %d was rejected with %v after it was routed", filter, ack.PacketID, ack.Code)
				}
			}
		}
	}
}

// Receive Maximum is enforced within a burst, as it is for single messages.
func TestBurstRespectsReceiveMaximum(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.Session.ReceiveMaximum = 4 })
	receiver, publisher := r.dial(t, mqtt.V5, "receiver", nil), r.dial(t, mqtt.V5, "publisher", nil)
	receiver.subscribe("area/1", 0)
	publisher.write(slices.Concat(burstOf(mqtt.V5, 2)[:6]...))
	if h, body := publisher.closed(); h.Type != mqtt.DISCONNECT || mqtt.ReasonCode(body[0]) != mqtt.ReceiveMaximumExceeded {
		t.Errorf("the publisher got %v %x, want DISCONNECT with Receive Maximum exceeded", h.Type, body)
	}
	if got := receiver.received(); len(got) != 4 {
		t.Errorf("%d messages were delivered, want 4", len(got))
	}
}

func TestAckBatchStopsAtInvalidAck(t *testing.T) {
	for name, bad := range map[string][]byte{"another QoS": {0x50, 2, 0, 3}, "flags": {0x42, 2, 0, 3}, "no identifier": {0x40, 2, 0, 0}} {
		r := newRig(t, nil)
		receiver := r.dial(t, mqtt.V5, "receiver", keep)
		receiver.subscribe("a", 1)
		publisher := r.dial(t, mqtt.V5, "publisher", nil)
		publisher.write(burst(mqtt.V5, "a", 4))
		publisher.expectAcks(4)
		receiver.write(slices.Concat([]byte{0x40, 2, 0, 1, 0x40, 2, 0, 2}, bad, []byte{0x40, 2, 0, 4}))
		if h, _ := receiver.closed(); h.Type != mqtt.DISCONNECT || r.find("receiver").load() != 2 {
			t.Errorf("%s: %v, and %d messages are in flight; want DISCONNECT and 2", name, h.Type, r.find("receiver").load())
		}
	}
}

func TestBurstStopsAtInvalidPacket(t *testing.T) {
	packet := func(n int) []byte {
		return (&mqtt.Publish{Topic: []byte("a"), Payload: make([]byte, n)}).Append(nil, mqtt.V5)
	}
	for want, bad := range map[mqtt.ReasonCode][]byte{
		mqtt.PacketTooLarge: packet(1000),
		// Remaining length is not minimally encoded.
		mqtt.MalformedPacket: append([]byte{0x30, 0x85, 0}, packet(1)[2:]...),
	} {
		r := newRig(t, func(o *Options) { o.Limits.Session.MaxPacketSize = 1000 })
		receiver, publisher := r.dial(t, mqtt.V5, "receiver", nil), r.dial(t, mqtt.V5, "publisher", nil)
		receiver.subscribe("a", 0)
		publisher.write(slices.Concat(packet(1), packet(1), bad, packet(1)))
		if h, body := publisher.closed(); h.Type != mqtt.DISCONNECT || mqtt.ReasonCode(body[0]) != want {
			t.Errorf("the publisher got %v %x, want DISCONNECT with %v", h.Type, body, want)
		}
		if got := receiver.received(); len(got) != 2 {
			t.Errorf("%d messages were delivered, want the two before the one with %v", len(got), want)
		}
	}
}

// The router is queried only for the message that precedes a burst.
func TestBurstIsRoutedOnce(t *testing.T) {
	r := newRig(t, nil)
	receiver := r.dial(t, mqtt.V311, "receiver", nil)
	receiver.subscribe("area/+", 0)
	r.dial(t, mqtt.V311, "publisher", nil)
	connection, work := r.link("publisher"), make(chan int)
	for qos := range byte(3) {
		take := func(packets [][]byte) int {
			connection.do(func(turn *netpoll.Turn) {
				connection.Data(turn, slices.Concat(packets...))
				work <- r.worker(turn).work.work
			})
			return <-work
		}
		packets := burstOf(mqtt.V311, qos)[100:]
		if first, all := take(packets[:1]), take(packets[1:18]); all != first+16 {
			t.Errorf("QoS %d: work for 17 messages is %d, want the %d of one and a delivery for each other", qos, all, first)
		}
	}
}

// A receiver gets a burst in one send. On a slow link, a PINGRESP can wait behind two of them and
// about 40 KiB of other output, which must add up to less than 64 KiB.
func TestBurstIsSmallEnoughToBeOvertaken(t *testing.T) {
	r := newRig(t, nil)
	r.dial(t, mqtt.V311, "publisher", nil)
	m := mqtt.Publish{Topic: []byte("t"), Payload: make([]byte, 1000)}
	packet, connection, used := m.Append(nil, mqtt.V311), r.link("publisher"), make(chan int)
	connection.do(func(turn *netpoll.Turn) {
		connection.Data(turn, packet)
		used <- connection.publishBurst(r.worker(turn), packet[3:], bytes.Repeat(packet, burstMessages))
	})
	if n := <-used; n == 0 || n > 12<<10 {
		t.Errorf("a burst has %d bytes, want 1 to %d", n, 12<<10)
	}
}

// With a topic alias, tiny incoming packets expand into large outgoing ones. The outbound buffer
// limit must still apply.
func TestAliasedBurstRespectsOutboundBuffer(t *testing.T) {
	const limit, receivers = 16 << 10, 16
	r := newRig(t, func(o *Options) { o.Limits.MaxOutboundBuffer = limit })
	for i := range receivers {
		p := r.dial(t, mqtt.V5, fmt.Sprint("r", i), nil)
		s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte("#")}}}
		s.Properties.SubscriptionIDs, s.Properties.Has = []uint32{7}, s.Properties.Has.With(mqtt.PropSubscriptionID)
		p.write(s.Append(nil, mqtt.V5))
		p.read(mqtt.SUBACK, new(mqtt.Suback).Decode)
		defer p.c.Close()
	}
	publisher := r.dial(t, mqtt.V5, "publisher", nil)
	m := mqtt.Publish{Topic: bytes.Repeat([]byte("t"), 60_000)}
	m.Properties.TopicAlias, m.Properties.Has = 1, m.Properties.Has.With(mqtt.PropTopicAlias)
	publisher.write(m.Append(nil, mqtt.V5))
	publisher.quiet()
	m.Topic = nil
	in, connection, made := bytes.Repeat(m.Append(nil, mqtt.V5), 1+burstMessages), r.link("publisher"), make(chan int64)
	connection.do(func(turn *netpoll.Turn) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		connection.Data(turn, in)
		runtime.ReadMemStats(&after)
		made <- int64(after.HeapSys) - int64(before.HeapSys) // signed, because the heap may shrink
	})
	grown := <-made
	t.Logf("%d bytes of input have grown the heap by %d KiB", len(in), grown>>10)
	if grown > 32<<20 {
		t.Error("that is more than a few messages for each receiver")
	}
}
