package broker

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

// sharedRig publishes to a group of three members on jobs/#. It returns the number of messages per
// member and the members that received each topic.
func sharedRig(t *testing.T, strategy ShareStrategy, publish func(p *peer, n int)) (counts [3]int, byTopic map[string]map[int]bool) {
	t.Helper()
	r := newRig(t, func(o *Options) { o.SharedStrategy = strategy })
	var members [3]*peer
	for i := range members {
		members[i] = r.dial(t, mqtt.V5, fmt.Sprint("member-", i), nil)
		members[i].subscribe("$share/workers/jobs/#", 0)
	}
	publisher := r.dial(t, mqtt.V5, "publisher", nil)
	const messages = 300
	for n := range messages {
		publish(publisher, n)
	}
	publisher.quiet()
	byTopic = map[string]map[int]bool{}
	for i, m := range members {
		m.write((*mqtt.Pingreq)(nil).Append(nil, m.v))
		for {
			h, body, err := mqtt.ReadPacket(m.r, 1<<20)
			if err != nil {
				t.Fatal(err)
			}
			if h.Type == mqtt.PINGRESP {
				break
			}
			var p mqtt.Publish
			if err := p.Decode(m.v, h.Flags, body); err != nil {
				t.Fatal(err)
			}
			counts[i]++
			if byTopic[string(p.Topic)] == nil {
				byTopic[string(p.Topic)] = map[int]bool{}
			}
			byTopic[string(p.Topic)][i] = true
		}
	}
	if n := counts[0] + counts[1] + counts[2]; n != messages {
		t.Fatalf("%d messages arrived, want each of %d once", n, messages)
	}
	return counts, byTopic
}

func job(p *peer, n int) {
	m := mqtt.Publish{Topic: fmt.Appendf(nil, "jobs/%d", n%20), Payload: []byte("x")}
	p.write(m.Append(nil, p.v))
}

func TestSharedRotatesAmongMembers(t *testing.T) {
	for _, s := range []ShareStrategy{RoundRobin, LeastInflight} {
		counts, _ := sharedRig(t, s, job)
		for i, n := range counts {
			if n != 100 {
				t.Errorf("strategy %d: member %d got %d of 300, want 100", s, i, n)
			}
		}
	}
}

func TestSharedStickyAndHashClientStayWithOneMember(t *testing.T) {
	for _, s := range []ShareStrategy{Sticky, HashClient} {
		counts, _ := sharedRig(t, s, job)
		if max(counts[0], counts[1], counts[2]) != 300 {
			t.Errorf("strategy %d: one publisher's messages went to %v", s, counts)
		}
	}
}

// A sticky group keeps its member when others join or leave, until that member leaves or has no
// capacity.
func TestSharedStickySurvivesMembershipChanges(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SharedStrategy = Sticky })
	const filter = "$share/workers/jobs"
	join := func(id string) *peer {
		p := r.dial(t, mqtt.V5, id, func(c *mqtt.Connect) {
			c.Properties.ReceiveMaximum = 2
			c.Properties.Has = c.Properties.Has.With(mqtt.PropReceiveMaximum)
		})
		p.subscribe(filter, 1)
		return p
	}
	publisher := r.dial(t, mqtt.V5, "publisher", nil)
	// receiver publishes a message and returns the client that received it.
	receiver := func() (who string) {
		before := map[string]int{}
		r.clients.each(func(c *Client) { before[c.id()] = c.load() })
		publisher.publish(mqtt.Publish{Topic: []byte("jobs"), QoS: 1, PacketID: 1, Payload: []byte("x")})
		r.clients.each(func(c *Client) {
			if c.load() > before[c.id()] {
				who = c.id()
			}
		})
		return who
	}
	settle := func(id string, p *peer) {
		for p.next(); r.find(id).load() > 0; {
			p.quiet()
		}
	}
	members := map[string]*peer{"m0": join("m0")}
	for i := range 8 {
		if who := receiver(); who != "m0" {
			t.Fatalf("with %d members the message went to %q", len(members), who)
		}
		settle("m0", members["m0"])
		id := fmt.Sprint("m", i+1)
		members[id] = join(id)
	}
	for _, id := range []string{"m1", "m5", "m8"} {
		members[id].c.Close()
		for r.find(id) != nil {
			publisher.quiet()
		}
		if who := receiver(); who != "m0" {
			t.Fatalf("after %s had left the message went to %q", id, who)
		}
		settle("m0", members["m0"])
	}
	if a, b := receiver(), receiver(); a != "m0" || b != "m0" {
		t.Fatalf("a member that may have two messages got them as %q and %q", a, b)
	}
	second := receiver() // the first member's window is now full
	if second == "m0" {
		t.Fatal("a member that can take no more got a message")
	}
	settle(second, members[second])
	members["m0"].next()
	members["m0"].next()
	if who := receiver(); who != second {
		t.Fatalf("the group had moved to %s, and went on to %q", second, who)
	}
	settle(second, members[second])
	members[second].write((&mqtt.Unsubscribe{PacketID: 9, Filters: [][]byte{[]byte(filter)}}).Append(nil, mqtt.V5))
	members[second].read(mqtt.UNSUBACK, new(mqtt.Unsuback).Decode)
	if who := receiver(); who == second || who == "" {
		t.Fatalf("after %s had unsubscribed the message went to %q", second, who)
	}
}

func TestSharedHashTopicKeepsATopicTogether(t *testing.T) {
	counts, byTopic := sharedRig(t, HashTopic, job)
	for topic, members := range byTopic {
		if len(members) != 1 {
			t.Errorf("topic %s went to %d members", topic, len(members))
		}
	}
	if max(counts[0], counts[1], counts[2]) == 300 {
		t.Error("20 topics all went to one member")
	}
}

func TestSharedRandomReachesAll(t *testing.T) {
	counts, _ := sharedRig(t, Random, job)
	for i, n := range counts {
		if n == 0 {
			t.Errorf("member %d got none of 300", i)
		}
	}
}

// A member that does not acknowledge has more messages in flight, so the other members are
// preferred.
func TestSharedLeastInflightAvoidsSlowMember(t *testing.T) {
	r := newRig(t, nil)
	slow := r.dial(t, mqtt.V5, "slow", nil)
	slow.subscribe("$share/g/jobs", 1)
	quick := r.dial(t, mqtt.V5, "quick", nil)
	quick.subscribe("$share/g/jobs", 1)
	publisher := r.dial(t, mqtt.V5, "publisher", nil)
	got := 0
	for n := range 50 {
		publisher.publish(mqtt.Publish{Topic: []byte("jobs"), QoS: 1, PacketID: uint16(n + 1), Payload: []byte("x")})
		if r.find("quick").load() > 0 {
			quick.next()
			got++
			for r.find("quick").load() > 0 { // wait until the broker has handled the PUBACK
				quick.quiet()
			}
		}
	}
	if got < 48 { // the slow member may win the first message and one tie
		t.Errorf("the quick member got %d of 50", got)
	}
}

// Messages queued for a departing member are reassigned to another ([MQTT-4.8.2-6] leaves this to
// the server).
func TestSharedReassignsBacklogOfDepartedMember(t *testing.T) {
	r := newRig(t, nil)
	first := r.dial(t, mqtt.V5, "first", nil)
	first.subscribe("$share/g/jobs", 1)
	publisher := r.dial(t, mqtt.V5, "publisher", nil)
	for n := range 5 {
		publisher.publish(mqtt.Publish{Topic: []byte("jobs"), QoS: 1, PacketID: uint16(n + 1), Payload: fmt.Append(nil, n)})
	}
	second := r.dial(t, mqtt.V5, "second", nil)
	second.subscribe("$share/g/jobs", 1)
	first.c.Close() // five in flight, none acknowledged
	for n := range 5 {
		if m := second.next(); string(m.Payload) != fmt.Sprint(n) {
			t.Fatalf("message %d: %s", n, m.Payload)
		}
	}
	if n := r.Count(SharedMoved); n != 5 {
		t.Errorf("%d messages counted as moved, want 5", n)
	}
}
