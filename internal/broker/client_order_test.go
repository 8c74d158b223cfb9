package broker

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// addNumbered registers the clients with every step-th number in the range [first, end).
func (r *clientRegistry) addNumbered(first, end, step int) {
	limits := new(session.Limits)
	for i := first; i < end; i += step {
		id := fmt.Sprintf("c%05d", i)
		r.findOrCreate(id, func() *Client { return &Client{sess: session.New(limits, id)} })
	}
}

// A page examines its own clients and at most one more per registry shard, and sorts nothing again.
func TestPageExaminesFewClients(t *testing.T) {
	r := newClientRegistry()
	r.addNumbered(0, 30_000, 1)
	for _, c := range []struct {
		from, prefix string
		first, want  int
	}{{"", "", 0, 100}, {"c15000", "", 15_000, 100}, {"c29990", "", 29_990, 10}, {"", "c2001", 20_010, 10}, {"c3", "c2", 0, 0}} {
		examined, got := 0, 0
		for client := range r.ascend(c.from, c.prefix, func(*Client) bool { examined++; return true }) {
			if want := fmt.Sprintf("c%05d", c.first+got); client.id() != want {
				t.Fatalf("%+v: got %s, want %s", c, client.id(), want)
			}
			if got++; got == 100 {
				break
			}
		}
		if got != c.want || examined > got+registryShards {
			t.Errorf("%+v: examined %d clients to return %d", c, examined, got)
		}
	}
	r.addNumbered(30_000, 30_010, 1)
	for i := range r.shards {
		if _, sorted := r.shards[i].appendSorted(nil, "", 1); sorted > 0 {
			t.Fatalf("shard %d sorted %d clients again", i, sorted)
		}
	}
}

// The order follows additions and removals, and is dropped after many of them.
func TestClientOrderFollowsChanges(t *testing.T) {
	r := newClientRegistry()
	always := func(*Client) bool { return true }
	check := func() (want []*Client) {
		t.Helper()
		r.each(func(c *Client) { want = append(want, c) })
		slices.SortFunc(want, compareClients)
		if got := slices.Collect(r.ascend("", "", always)); !slices.Equal(got, want) {
			t.Fatalf("the %d listed clients differ from the %d registered ones", len(got), len(want))
		}
		return want
	}
	r.addNumbered(0, 40_000, 8)
	for _, c := range check()[1000:1500] {
		r.remove(c, always)
	}
	r.addNumbered(1, 40_000, 80)
	check()
	if r.addNumbered(0, 40_000, 1); r.shards[0].mu.order != nil {
		t.Error("an unused order is still maintained")
	}
	check()
}

// Preparation must not outlast a peer's request, and must finish over several requests.
func TestListPreparationResumes(t *testing.T) {
	const clients = 8
	r := newRig(t, nil)
	for i := range clients {
		r.dial(t, mqtt.V5, fmt.Sprint(i), nil)
	}
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	interruptions := 0
	for interruptions <= clients && r.Directory.PrepareList(expired, new(ClientQuery)) != nil {
		interruptions++
	}
	if interruptions == 0 || interruptions > clients {
		t.Errorf("%d interruptions, want 1 to %d", interruptions, clients)
	}
}
