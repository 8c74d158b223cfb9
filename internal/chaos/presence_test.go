package chaos

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
)

// Whose will comes, and whose does not, is held against what became of him.
func TestJudgePresence(t *testing.T) {
	for _, c := range []struct {
		name string
		play func(p *presenceLoad, one *presenceClient)
		want string
	}{
		{"connected", func(p *presenceLoad, one *presenceClient) { p.become(one, p.born(one), living) }, ""},
		{"a will for the living", func(p *presenceLoad, one *presenceClient) { p.become(one, p.born(one), living); p.told("off 0 0", 1) }, "0 lost, 0 doubled, 0 reordered, 1 never sent"},
		{"one for who left in order", func(p *presenceLoad, one *presenceClient) { p.become(one, p.born(one), left); p.told("off 0 0", 0) }, "0 lost, 0 doubled, 0 reordered, 1 never sent"},
		{"dead", func(p *presenceLoad, one *presenceClient) {
			p.become(one, p.born(one), dead)
			p.told("off 0 0", 0)
			p.told("off 0 0", 1)
		}, ""},
		{"dead, and a watcher does not know", func(p *presenceLoad, one *presenceClient) { p.become(one, p.born(one), dead); p.told("off 0 0", 0) }, "1 lost"},
		{"two wills", func(p *presenceLoad, one *presenceClient) {
			p.become(one, p.born(one), dead)
			p.told("off 0 0", 0)
			p.told("off 0 0", 1)
			p.told("off 0 0", 1)
			p.told("off 0 0", 0)
		}, "0 lost, 1 doubled"},
		{"a watcher whose session has moved", func(p *presenceLoad, one *presenceClient) {
			p.become(one, p.born(one), dead)
			p.told("off 0 0", 0)
			p.told("off 0 0", 1)
			p.told("off 0 0", 1)
		}, ""},
		{"dead, and back at once", func(p *presenceLoad, one *presenceClient) {
			p.become(one, p.born(one), dead)
			p.become(one, p.born(one), living)
		}, ""},
		{"dead with all nodes", func(p *presenceLoad, one *presenceClient) {
			p.become(one, p.born(one), dead)
			time.Sleep(time.Millisecond)
			p.Outage("kill all")
		}, ""},
	} {
		one := new(presenceClient)
		p := &presenceLoad{Ledger: newLedger(statuses, 0, 2), clients: []*presenceClient{one}}
		c.play(p, one)
		err := p.Judge().Err()
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.HasPrefix(err.Error(), c.want)) {
			t.Errorf("%s: %v, not %q", c.name, err, c.want)
		}
	}
}

// A node that does not answer in time may have taken the client all the same: his will there is
// another one than at the next node.
func TestWillOfEachAttempt(t *testing.T) {
	var wills []string
	l := &Load{o: LoadOptions{Queue: "load", Nodes: 3, Dial: func(_ context.Context, _ int, as client.Options) (*client.Client, error) {
		wills = append(wills, string(as.Will.Payload))
		return nil, context.DeadlineExceeded
	}}}
	one := &presenceClient{c: &reconnectingClient{load: l}}
	p := &presenceLoad{Ledger: newLedger(statuses, 0, 1), load: l, clients: []*presenceClient{one}}
	one.c.each = func() { p.begin(0) }
	if _, err := one.c.get(t.Context()); err == nil || !slices.Equal(wills, []string{"off 0 0", "off 0 1", "off 0 2"}) {
		t.Errorf("%v: %q", err, wills)
	}
}

// Of a group one member has to get each message; at QoS 2 he alone, and once.
func TestJudgeShared(t *testing.T) {
	for i, owed := range []deliveryGuarantee{anyone, oneAlone} {
		r := newLedger(owed, 1, 3)
		lane := r.newLane()
		for range 4 {
			r.acknowledged(lane, r.next(lane), 0, 0, time.Now())
		}
		// which message, to whom; members do not wait for each other
		for _, came := range [][2]int{{1, 0}, {0, 1}, {2, 1}, {2, 2}, {2, 2}} {
			r.received(nameOf(lane, came[0]), came[1])
		}
		if got := r.Judge(); got.Lost != 1 || got.Reordered != 0 || got.Delivered != 3 || got.Doubled != 2*i {
			t.Errorf("QoS %d: %+v", i+1, got)
		}
	}
}
