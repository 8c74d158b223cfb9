package broker

import (
	"bytes"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// burstOf gives packets to two topics, with payloads of all lengths about those at which a packet's
// length takes a second byte, and some that are not as their neighbours.
func burstOf(v mqtt.Version) (packets [][]byte) {
	for i := range 3 * burstMessages {
		m := mqtt.Publish{Topic: []byte("a/1"), Payload: bytes.Repeat([]byte{byte(i)}, i)}
		switch {
		case i == 7:
			m.Topic = []byte("a/2")
		case i == 9:
			m.Retain = true
		case i > 20 && i < 30:
			m.Properties.ContentType = []byte("text")
			m.Properties.Has = m.Properties.Has.With(mqtt.PropContentType)
		}
		packets = append(packets, m.Append(nil, v))
	}
	return packets
}

// received gives the packets that are on their way to a client.
func (p *peer) received() (packets []string) {
	p.untilPong(func(h mqtt.Header, body []byte) { packets = append(packets, fmt.Sprintf("%v %x", h, body)) })
	return packets
}

// burstReceivers connects clients that each want something else of a message.
func burstReceivers(t *testing.T, r *rig, filter string) (all []*peer) {
	for i, change := range []func(*mqtt.Properties){
		func(*mqtt.Properties) {},
		func(p *mqtt.Properties) { p.MaximumPacketSize, p.Has = 100, p.Has.With(mqtt.PropMaximumPacketSize) },
		func(p *mqtt.Properties) { p.TopicAliasMaximum, p.Has = 1, p.Has.With(mqtt.PropTopicAliasMaximum) },
	} {
		all = append(all, r.dial(t, mqtt.V5, fmt.Sprint("r", i), func(c *mqtt.Connect) { change(&c.Properties) }))
	}
	all = append(all, r.dial(t, mqtt.V311, "old", nil))
	for _, p := range all {
		p.subscribe(filter, 1)
	}
	numbered := r.dial(t, mqtt.V5, "numbered", nil)
	s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte(filter)}}}
	s.Properties.SubscriptionIDs, s.Properties.Has = []uint32{7}, s.Properties.Has.With(mqtt.PropSubscriptionID)
	numbered.write(s.Append(nil, mqtt.V5))
	numbered.read(mqtt.SUBACK, new(mqtt.Suback).Decode)
	return append(all, numbered)
}

func TestABurstIsAsItsMessagesOneByOne(t *testing.T) {
	for _, filter := range []string{"a/+", "$share/g/a/+", "nothing"} {
		for _, v := range []mqtt.Version{mqtt.V311, mqtt.V5} {
			play := func(writes [][]byte) (got [][]string, counts []uint64) {
				r := newRig(t, func(o *Options) { o.Limits.Session.TopicAliasMaximumOut = 8 })
				receivers, publisher := burstReceivers(t, r, filter), r.dial(t, v, "publisher", nil)
				for _, b := range writes {
					publisher.write(b)
					publisher.quiet()
				}
				for _, p := range receivers {
					got = append(got, p.received())
				}
				for c := PublishReceived0; c < ConnectsAccepted; c++ {
					counts = append(counts, r.Count(c))
				}
				return got, append(counts, r.Count(PacketsReceived)-uint64(len(writes)), r.Count(PacketsSent)-uint64(len(writes)))
			}
			want, wantCounts := play(burstOf(v))
			got, counts := play([][]byte{bytes.Join(burstOf(v), nil)})
			for i := range want {
				if !slices.Equal(got[i], want[i]) {
					t.Errorf("%s, %v: client %d got\n%s\nand one by one\n%s", filter, v, i, strings.Join(got[i], "\n"), strings.Join(want[i], "\n"))
				}
			}
			if !reflect.DeepEqual(counts, wantCounts) {
				t.Errorf("%s, %v: counts %v, one by one %v", filter, v, counts, wantCounts)
			}
		}
	}
}

func TestABurstEndsAtAPacketThatIsRefused(t *testing.T) {
	packet := func(n int) []byte {
		return (&mqtt.Publish{Topic: []byte("a"), Payload: make([]byte, n)}).Append(nil, mqtt.V5)
	}
	for want, bad := range map[mqtt.ReasonCode][]byte{
		mqtt.PacketTooLarge:  packet(1000),
		mqtt.MalformedPacket: append([]byte{0x30, 0x85, 0}, packet(1)[2:]...), // a padded length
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

// The router is walked for the message before a burst, and for none of it.
func TestABurstIsRoutedOnce(t *testing.T) {
	r := newRig(t, nil)
	receiver := r.dial(t, mqtt.V311, "receiver", nil)
	receiver.subscribe("a/+", 0)
	r.dial(t, mqtt.V311, "publisher", nil)
	l, work := r.link("publisher"), make(chan int)
	one := (&mqtt.Publish{Topic: []byte("a/1"), Payload: []byte("x")}).Append(nil, mqtt.V311)
	take := func(n int) int {
		l.do(func(turn *netpoll.Turn) {
			l.Data(turn, bytes.Repeat(one, n))
			work <- r.worker(turn).work.work
		})
		return <-work
	}
	if first, all := take(1), take(17); all != first+16 {
		t.Errorf("work for 17 messages is %d, want the %d of one and a delivery for each other", all, first)
	}
}

// An alias makes packets of a few bytes long ones for those who get them.
func TestABurstByAliasKeepsToTheOutboundBuffer(t *testing.T) {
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
	in, l, made := bytes.Repeat(m.Append(nil, mqtt.V5), 1+burstMessages), r.link("publisher"), make(chan int64)
	l.do(func(turn *netpoll.Turn) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		l.Data(turn, in)
		runtime.ReadMemStats(&after)
		made <- int64(after.HeapSys) - int64(before.HeapSys) // it may shrink too
	})
	grown := <-made
	t.Logf("%d bytes of input have grown the heap by %d KiB", len(in), grown>>10)
	if grown > 32<<20 {
		t.Error("that is more than a few messages for each receiver")
	}
}
