package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// everyForm returns all six-level wildcard filters that match w/w/w/w/w/w.
func everyForm() (filters []string) {
	for plus := 1; plus < 1<<6; plus++ {
		l := strings.Split("w/w/w/w/w/w", "/")
		for i := range l {
			if plus>>i&1 == 1 {
				l[i] = "+"
			}
		}
		filters = append(filters, strings.Join(l, "/"))
	}
	return filters
}

// Expensive matches are cached, but subscribing, unsubscribing and changing options still take
// effect immediately.
func TestExpensiveMatchesAreCached(t *testing.T) {
	r := newRig(t, nil)
	greedy, other := r.dial(t, mqtt.V5, "greedy", nil), r.dial(t, mqtt.V5, "other", nil)
	for _, f := range everyForm() {
		greedy.subscribe(f, 0)
	}
	unsubscribe := func(p *peer, filter string) {
		u := mqtt.Unsubscribe{PacketID: 1, Filters: [][]byte{[]byte(filter)}}
		p.write(u.Append(nil, p.v))
		p.read(mqtt.UNSUBACK, new(mqtt.Unsuback).Decode)
	}
	r.poller.Turn(func(turn *netpoll.Turn) {
		w, m := r.worker(turn), &message.Message{Topic: []byte("w/w/w/w/w/w")}
		// look returns the receivers and the number of router nodes visited to find them.
		look := func() (receivers string, steps int) {
			p := w.Begin(m)
			p.match()
			steps = p.matches.Steps
			g := p.mergeMatches()
			var all []string
			g.each(func(s *subscription) bool {
				c := owner(s)
				c.mu.Lock()
				defer c.mu.Unlock()
				all = append(all, fmt.Sprint(c.id(), s.QoS))
				return true
			})
			g.reset()
			slices.Sort(all)
			return strings.Join(all, " "), steps + len(p.matches.Groups)
		}
		for _, c := range []struct {
			what   string
			change func()
			want   string
		}{
			{"at first", func() {}, "greedy0"},
			{"an exact filter", func() { other.subscribe("w/w/w/w/w/w", 0) }, "greedy0 other0"},
			{"another quality of service", func() { other.subscribe("w/w/w/w/w/w", 2) }, "greedy0 other2"},
			{"a wildcard", func() { other.subscribe("w/#", 1); unsubscribe(other, "w/w/w/w/w/w") }, "greedy0 other1"},
			{"of the first level", func() { other.subscribe("+/w/#", 2); unsubscribe(other, "w/#") }, "greedy0 other2"},
			{"all topics", func() { other.subscribe("#", 1); unsubscribe(other, "+/w/#") }, "greedy0 other1"},
			{"nobody else", func() { unsubscribe(other, "#") }, "greedy0"},
			{"another wish of the greedy one", func() { greedy.subscribe("w/+/w/w/w/w", 2) }, "greedy2"},
		} {
			c.change()
			steps := 0
			for i := range 4 {
				var got string
				if got, steps = look(); got != c.want {
					t.Errorf("%s: message %d is for %q, want %q", c.what, i, got, c.want)
				}
			}
			if steps > 0 {
				t.Errorf("%s: the fourth message still visits %d nodes", c.what, steps)
			}
		}
	})
}

// A client whose matching filters have different subscription identifiers gets one copy per filter,
// up to a limit.
func TestCopiesForIdentifiersAreBounded(t *testing.T) {
	r := newRig(t, nil)
	for _, n := range []int{maxOverlapCopies, maxOverlapCopies + 1} {
		p := r.dial(t, mqtt.V5, fmt.Sprint("client", n), nil)
		for i, f := range everyForm()[:n] {
			s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte(f), QoS: byte(i % 2)}}}
			s.Properties.SubscriptionIDs, s.Properties.Has = []uint32{uint32(i + 1)}, s.Properties.Has.With(mqtt.PropSubscriptionID)
			p.write(s.Append(nil, p.v))
			p.read(mqtt.SUBACK, new(mqtt.Suback).Decode)
		}
		publisher := r.dial(t, mqtt.V5, "publisher", nil)
		for range 5 { // the later publishes use the match cache
			publisher.publish(mqtt.Publish{Topic: []byte("w/w/w/w/w/w"), QoS: 1, PacketID: 1})
			copies, ids := 0, map[uint32]bool{}
			for ; len(ids) < n; copies++ {
				for _, id := range p.next().Properties.SubscriptionIDs {
					ids[id] = true
				}
			}
			p.quiet()
			if want := map[bool]int{true: n, false: 1}[n <= maxOverlapCopies]; copies != want {
				t.Errorf("%d copies for %d identifiers, want %d", copies, n, want)
			}
		}
	}
}
