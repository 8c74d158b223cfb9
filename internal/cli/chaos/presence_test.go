package chaos

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
)

// The checker compares the wills received with the way each connection ended.
func TestCheckPresence(t *testing.T) {
	loseWithAllNodes := func(p *presenceLoad, one *presenceClient) {
		one.persistent = true
		p.Outage("kill all")
		p.setState(one, p.recordAttempt(one), connectionLost)
	}
	for _, c := range []struct {
		name string
		play func(p *presenceLoad, one *presenceClient)
		want string
	}{
		{"connected", func(p *presenceLoad, one *presenceClient) { p.setState(one, p.recordAttempt(one), online) }, ""},
		{"a will for the living", func(p *presenceLoad, one *presenceClient) {
			p.setState(one, p.recordAttempt(one), online)
			p.recordStatus("off 0 0", 1)
		}, "0 lost, 0 duplicated, 0 reordered, 1 received but never sent"},
		{"one for who left in order", func(p *presenceLoad, one *presenceClient) {
			p.setState(one, p.recordAttempt(one), disconnected)
			p.recordStatus("off 0 0", 0)
		}, "0 lost, 0 duplicated, 0 reordered, 1 received but never sent"},
		{"dead", func(p *presenceLoad, one *presenceClient) {
			p.setState(one, p.recordAttempt(one), connectionLost)
			p.recordStatus("off 0 0", 0)
			p.recordStatus("off 0 0", 1)
		}, ""},
		{"dead, and a watcher does not know", func(p *presenceLoad, one *presenceClient) {
			p.setState(one, p.recordAttempt(one), connectionLost)
			p.recordStatus("off 0 0", 0)
		}, "1 lost"},
		{"two wills", func(p *presenceLoad, one *presenceClient) {
			p.setState(one, p.recordAttempt(one), connectionLost)
			p.recordStatus("off 0 0", 0)
			p.recordStatus("off 0 0", 1)
			p.recordStatus("off 0 0", 1)
			p.recordStatus("off 0 0", 0)
		}, "0 lost, 1 duplicated"},
		{"a watcher whose session has moved", func(p *presenceLoad, one *presenceClient) {
			p.setState(one, p.recordAttempt(one), connectionLost)
			p.recordStatus("off 0 0", 0)
			p.recordStatus("off 0 0", 1)
			p.recordStatus("off 0 0", 1)
		}, ""},
		{"dead, and back at once", func(p *presenceLoad, one *presenceClient) {
			p.setState(one, p.recordAttempt(one), connectionLost)
			p.setState(one, p.recordAttempt(one), online)
		}, ""},
		{"vanished without an outage, and back at once", func(p *presenceLoad, one *presenceClient) {
			p.recordAbruptClose(one, p.recordAttempt(one))
			p.setState(one, p.recordAttempt(one), online)
		}, "1 lost"},
		{"the will of a persistent session twice", func(p *presenceLoad, one *presenceClient) {
			one.persistent = true
			p.setState(one, p.recordAttempt(one), connectionLost)
			p.recordStatus("off 0 0", 0)
			p.recordStatus("off 0 0", 1)
			p.recordStatus("off 0 0", 1)
		}, "0 lost, 1 duplicated"},
		{"a persistent session dead with all nodes", func(p *presenceLoad, one *presenceClient) {
			one.persistent = true
			p.setState(one, p.recordAttempt(one), connectionLost)
			p.Outage("kill all")
		}, "1 lost"},
		{"a persistent session back soon after a slow restart", func(p *presenceLoad, one *presenceClient) {
			loseWithAllNodes(p, one)
			p.began = p.began.Add(-willTimeout)
			p.markRestarted()
			p.setState(one, p.recordAttempt(one), online)
		}, ""},
		{"a persistent session back long after the restart", func(p *presenceLoad, one *presenceClient) {
			loseWithAllNodes(p, one)
			p.markRestarted()
			p.began = p.began.Add(-willTimeout)
			p.setState(one, p.recordAttempt(one), online)
		}, "1 lost"},
		{"dead with all nodes", func(p *presenceLoad, one *presenceClient) {
			p.setState(one, p.recordAttempt(one), connectionLost)
			time.Sleep(time.Millisecond)
			p.Outage("kill all")
		}, ""},
	} {
		one := new(presenceClient)
		p := &presenceLoad{Ledger: newLedger(statuses, 0, 2), clients: []*presenceClient{one}}
		c.play(p, one)
		err := p.Check().Err()
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.HasPrefix(err.Error(), c.want)) {
			t.Errorf("%s: %v, not %q", c.name, err, c.want)
		}
	}
}

// Each connection attempt has a distinct will, because a node may accept an attempt even though the
// client timed out and moved on to the next node.
func TestEachAttemptHasDistinctWill(t *testing.T) {
	var wills []string
	l := &Load{o: LoadOptions{Queue: "load", Nodes: 3, Dial: func(_ context.Context, _ int, as client.Options) (*client.Client, error) {
		wills = append(wills, string(as.Will.Payload))
		return nil, context.DeadlineExceeded
	}}}
	one := &presenceClient{c: &reconnectingClient{load: l}}
	p := &presenceLoad{Ledger: newLedger(statuses, 0, 1), load: l, clients: []*presenceClient{one}}
	one.c.beforeDial = func() { p.beginAttempt(0) }
	if _, err := one.c.get(t.Context()); err == nil || !slices.Equal(wills, []string{"off 0 0", "off 0 1", "off 0 2"}) {
		t.Errorf("%v: %q", err, wills)
	}
}

// Each message must reach one member of a shared subscription group. At QoS 2 it must reach exactly
// one member, exactly once.
func TestCheckSharedSubscriptions(t *testing.T) {
	for i, owed := range []deliveryGuarantee{sharedAtLeastOnce, sharedExactlyOnce} {
		r := newLedger(owed, 1, 3)
		lane := r.newLane()
		for range 4 {
			r.recordAck(lane, r.next(lane), 0, 0, time.Now())
		}
		// deliveries by message and member; order across members is not checked
		for _, came := range [][2]int{{1, 0}, {0, 1}, {2, 1}, {2, 2}, {2, 2}} {
			r.recordDelivery(nameOf(lane, came[0]), came[1])
		}
		if got := r.Check(); got.Lost != 1 || got.Reordered != 0 || got.Delivered != 3 || got.Duplicated != 2*i {
			t.Errorf("QoS %d: %+v", i+1, got)
		}
	}
}
