package cluster

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// Persistent sessions move repeatedly between running nodes while all nodes receive messages for
// them. Every acknowledged message is delivered in publish order, and exactly once at QoS 2. The
// QoS 2 guarantee also holds for a connected subscriber without a durable session.
func TestSessionsMoveUnderLoad(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "limits.max_queued_messages=1000000")
	subs := make([]*device, 8) // spread over shard owners
	for i := range subs {
		subs[i] = &device{c: c, id: fmt.Sprint("camera", i), node: i % 3}
		subs[i].subscribe("t/#")
		subs[i].close()
	}
	watcher, seen := &device{c: c, id: "watcher", clean: true}, make(chan map[string]int, 1)
	watcher.subscribe("t/#")
	go func() { seen <- watcher.receive("last") }() // ends with the last message
	l := publishAll(c)
	for i := range c.list {
		c.drain(i, http.MethodPut)
		l.more(30)
		c.drain(i, http.MethodDelete)
		l.more(30)
	}
	c.set(1, "")
	c.list[1].Stop()
	l.more(30)
	c.up(1)
	l.more(30)
	l.end()
	l.checkDelivery(subs)
	for i, got := 1, <-seen; i < len(l.sent); i += 2 {
		all, times := int(l.sent[i].Load()), map[int]int{}
		for n := 1; n <= all; n++ {
			times[got[fmt.Sprint(i, " ", n)]]++
		}
		if times[1] != all {
			t.Errorf("%s: of %d messages of publisher %d at QoS 2 %d are lost, and %d came twice", watcher.id, all, i, times[0], times[2])
		}
	}
}

// drain drains (PUT) or undrains (DELETE) a node, and waits until the leaderships have moved.
func (no *nodes) drain(i int, method string) {
	no.t.Helper()
	ctx := within(no.t)
	var s adminapi.Cluster
	if err := get(ctx, "http://"+no.admin[i]+"/api/v1/cluster", &s); err != nil {
		no.t.Fatal(err)
	}
	for _, n := range s.Nodes {
		if n.Name != fmt.Sprint("n", i+1) {
			continue
		}
		no.callAPI(ctx, i, method, fmt.Sprintf("/api/v1/cluster/nodes/%d/drain", n.Number), "")
	}
	began := time.Now()
	no.moved(i)
	no.t.Logf("%s of node %d took %v", method, i+1, time.Since(began).Round(time.Millisecond))
}

// stream is a set of publishers that each send numbered messages to their own topic until they are
// stopped.
type stream struct {
	c       *nodes
	pubs    []*device
	sent    []atomic.Int64 // number of acknowledged messages, by publisher
	stop    context.CancelFunc
	running sync.WaitGroup
}

// burst is the number of QoS 2 messages in flight at once.
const burst = 10

// publishAll starts two publishers on each node: one at QoS 1, and one at QoS 2 with a durable
// session.
func publishAll(c *nodes) *stream {
	ctx, stop := context.WithCancel(context.Background())
	l := &stream{c: c, stop: stop, sent: make([]atomic.Int64, 2*len(c.list))}
	for i := range l.sent {
		p := &device{c: c, id: fmt.Sprint("p", i), node: i / 2, clean: i%2 == 0}
		l.pubs = append(l.pubs, p)
		l.running.Go(func() {
			for n := 1; ctx.Err() == nil && !c.t.Failed(); n++ {
				if i%2 == 0 {
					p.publish(fmt.Sprint("t/", i), fmt.Sprint(i, " ", n), 1)
				} else {
					var payloads []string
					for ; len(payloads) < burst; n++ {
						payloads = append(payloads, fmt.Sprint(i, " ", n))
					}
					n--
					p.publishAtOnce(fmt.Sprint("t/", i), payloads)
				}
				l.sent[i].Store(int64(n))
			}
		})
	}
	c.t.Cleanup(l.end)
	return l
}

// more waits until each publisher has sent n more messages.
func (s *stream) more(n int64) {
	s.c.t.Helper()
	ctx, began := within(s.c.t), time.Now()
	defer func() {
		s.c.t.Logf("each publisher has sent %d more after %v", n, time.Since(began).Round(time.Millisecond))
	}()
	want := make([]int64, len(s.sent))
	for i := range want {
		want[i] = s.sent[i].Load() + n
	}
	for i := range want {
		for ; s.sent[i].Load() < want[i]; time.Sleep(time.Millisecond) {
			if ctx.Err() != nil {
				s.c.t.Fatalf("publisher %d stands still after %d messages", i, s.sent[i].Load())
			}
		}
	}
}

func (s *stream) end() {
	s.stop()
	s.running.Wait()
}

// checkDelivery checks that each subscriber receives every acknowledged message.
func (s *stream) checkDelivery(subs []*device) {
	s.c.t.Helper()
	last := &device{c: s.c, id: "last", clean: true}
	last.publish("t/last", "last", 1)
	for _, sub := range subs {
		newest := make([]int, len(s.sent))
		sub.heard = func(payload string) {
			var i, n int
			if _, err := fmt.Sscan(payload, &i, &n); err == nil && n > newest[i] {
				if n > newest[i]+1 {
					s.c.t.Errorf("%s: message %d of publisher %d came after %d", sub.id, n, i, newest[i])
				}
				newest[i] = n
			}
		}
		got := sub.receive("last")
		for i := range s.sent {
			all, twice, lost := int(s.sent[i].Load()), 0, 0
			for n := 1; n <= all; n++ {
				if got[fmt.Sprint(i, " ", n)] == 0 {
					lost++
				}
				if i%2 == 1 && got[fmt.Sprint(i, " ", n)] > 1 {
					twice++
				}
			}
			if lost > 0 || twice > 0 {
				s.c.t.Errorf("%s: of %d messages of publisher %d at QoS %d %d are lost, and %d came twice", sub.id, all, i, 1+i%2, lost, twice)
			}
		}
	}
}
