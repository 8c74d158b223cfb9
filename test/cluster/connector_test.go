package cluster

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/process"
)

// A connector goes on when the node dies that sends: all that was acknowledged comes to the other
// side, in order.
func TestConnectorOutlivesItsNode(t *testing.T) {
	far := start(t, 1)
	c := start(t, 3, "connectors.far.url="+process.URL(far.addr(0)), "connectors.far.out=a")
	ctx := within(t)
	there, err := far.connect(ctx, 0, client.Options{ClientID: "there"})
	if err != nil {
		t.Fatal(err)
	}
	defer there.Close()
	if err := there.SubscribeTo(ctx, 1, "a"); err != nil {
		t.Fatal(err)
	}
	sends := -1
	for begin := 0; begin < 600; begin += 300 {
		from := 0
		if sends == 0 {
			from = 1
		}
		pub := c.client(t, ctx, from, "")
		for i := begin; i < begin+300; i++ {
			if err := pub.Publish(ctx, &mqtt.Publish{Topic: []byte("a"), QoS: 1, Payload: []byte(strconv.Itoa(i))}); err != nil {
				t.Fatal(err)
			}
		}
		if sends < 0 {
			sends = c.sender(from)
			c.kill(sends)
		}
		inOrder(t, ctx, there, begin, begin+300)
	}
}

// BenchmarkConnectorFailover tells how long the other side gets nothing when the node dies that
// sends, and how much of that the connector adds to what its queue takes.
func BenchmarkConnectorFailover(b *testing.B) {
	far := start(b, 1)
	c := start(b, 3, "connectors.far.url="+process.URL(far.addr(0)), "connectors.far.out=a")
	var queue, whole []time.Duration
	for b.Loop() {
		for range 10 {
			q, w := c.connectorFailover(far)
			queue, whole = append(queue, q), append(whole, w)
		}
	}
	slices.Sort(queue)
	slices.Sort(whole)
	for name, list := range map[string][]time.Duration{"queue": queue, "connector": whole} {
		b.ReportMetric(float64(list[len(list)/2].Microseconds())/1000, name+"-p50-ms")
		b.ReportMetric(float64(list[len(list)-1].Microseconds())/1000, name+"-max-ms")
	}
	b.ReportMetric(0, "ns/op")
}

// connectorFailover kills the node that sends and starts it again, and gives the time from its
// death until a message is acknowledged that was published after it, and until the other side has
// one.
func (c *nodes) connectorFailover(far *nodes) (queue, whole time.Duration) {
	c.t.Helper()
	ctx := within(c.t)
	victim := 0
	there := far.client(c.t, ctx, 0, "")
	if err := there.SubscribeTo(ctx, 1, "a"); err != nil {
		c.t.Fatal(err)
	}
	quit, stop := context.WithCancel(ctx)
	var publishing sync.WaitGroup
	var death, taken atomic.Int64 // in nanoseconds after began
	began, killed := time.Now(), time.Duration(0)
	publishing.Go(func() {
		for quit.Err() == nil {
			pub, err := c.dial(quit, 0)
			for ; err == nil; time.Sleep(time.Millisecond) {
				sent := time.Since(began)
				err = pub.Publish(quit, &mqtt.Publish{Topic: []byte("a"), QoS: 1, Payload: []byte(strconv.FormatInt(int64(sent), 10))})
				if died := death.Load(); err == nil && died > 0 && int64(sent) > died {
					taken.CompareAndSwap(0, int64(time.Since(began)))
				}
			}
			if pub != nil {
				_ = pub.Close()
			}
		}
	})
	for n := 0; whole == 0; n++ {
		m, err := there.Receive(ctx)
		if err != nil {
			c.t.Fatal(err)
		}
		sent, _ := strconv.ParseInt(string(m.Payload), 10, 64)
		switch died := death.Load(); {
		case died > 0 && sent > died:
			whole = time.Since(began) - killed
		case n == 1000: // by now a node that has led before knows that it does not
			victim = c.sender(0)
			killed = time.Since(began)
			c.kill(victim)
			death.Store(int64(time.Since(began)))
		}
	}
	for taken.Load() == 0 { // the answer is on its way
		time.Sleep(time.Millisecond)
	}
	stop()
	publishing.Wait()
	c.up(victim)
	c.moved(victim)
	return time.Duration(taken.Load()) - killed, whole
}

// The next node sends as soon as the queue takes messages again: it waits for nothing of its own.
func TestConnectorFailsOverWithItsQueue(t *testing.T) {
	far := start(t, 1)
	c := start(t, 3, "connectors.far.url="+process.URL(far.addr(0)), "connectors.far.out=a")
	for tries, good := 1, 0; good < 2; tries++ { // the machine may be busy now and then
		queue, whole := c.connectorFailover(far)
		t.Logf("the queue took messages after %v, and the other side had one after %v", queue, whole)
		if whole < 3*queue {
			good++
		} else if tries >= 5 {
			t.Fatal("the connector adds more each time than its queue takes")
		}
	}
}

// A connector goes on when the node dies that fetches: what the other side has comes in by the next
// one.
func TestConnectorFetchesOn(t *testing.T) {
	far := start(t, 1)
	c := start(t, 3, "connectors.far.url="+process.URL(far.addr(0)), "connectors.far.in=a")
	ctx := within(t)
	fetches := c.sender(0)
	here := c.client(t, ctx, (fetches+1)%3, "here")
	if err := here.SubscribeTo(ctx, 1, "a"); err != nil {
		t.Fatal(err)
	}
	pub := far.client(t, ctx, 0, "")
	for i := range 600 {
		if err := pub.Publish(ctx, &mqtt.Publish{Topic: []byte("a"), QoS: 1, Payload: []byte(strconv.Itoa(i))}); err != nil {
			t.Fatal(err)
		}
		if i == 300 {
			c.kill(fetches)
		}
	}
	inOrder(t, ctx, here, 0, 600)
}

// inOrder takes messages that are numbered from next up to total, of which some may come again.
func inOrder(t *testing.T, ctx context.Context, c *client.Client, next, total int) {
	t.Helper()
	for next < total {
		m, err := c.Receive(ctx)
		if err != nil {
			t.Fatalf("after %d: %v", next-1, err)
		}
		n, _ := strconv.Atoi(string(m.Payload))
		if n > next {
			t.Fatalf("%d came, not %d", n, next)
		}
		next = max(next, n+1)
	}
}

// sender waits until one of the nodes has a connection for the connector, and gives it.
func (c *nodes) sender(ask int) int {
	c.t.Helper()
	for ctx := within(c.t); ; time.Sleep(10 * time.Millisecond) {
		var page admin.Page[admin.ConnectorState]
		err := get(ctx, "http://"+c.admin[ask]+"/api/v1/connectors", &page)
		if err == nil && len(page.Items) == 1 && len(page.Items[0].Nodes) == 1 && (page.Items[0].State == "sending" || page.Items[0].State == "receiving") {
			i, _ := strconv.Atoi(page.Items[0].Nodes[0][len("n"):])
			return i - 1
		}
		if ctx.Err() != nil {
			c.t.Fatalf("nobody sends: %+v, %v", page, err)
		}
	}
}

// A node that has waited for the other side while another one led, and leads again, does not send
// what the other has settled.
func TestConnectorForgetsWhatItHadAsLeader(t *testing.T) {
	var asked atomic.Bool
	calls := make(chan string, 100)
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if !asked.Swap(true) {
			w.Header().Set("Retry-After", "4")
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		calls <- string(body)
	}))
	defer hook.Close()
	c := start(t, 3, "connectors.far.url="+hook.URL, "connectors.far.out=a")
	c.settle("connector.far", 3)
	ctx := within(t)
	until := func(what string, done func() bool) {
		t.Helper()
		for ; !done(); time.Sleep(10 * time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatal("waited in vain until ", what)
			}
		}
	}
	pass := func(payload string) (before []string) {
		t.Helper()
		until("it is published", func() bool {
			pub, err := c.dial(ctx, 0)
			if err == nil {
				defer pub.Close()
				err = pub.Publish(ctx, &mqtt.Publish{Topic: []byte("a"), QoS: 1, Payload: []byte(payload)})
			}
			return err == nil
		})
		until("it has come", func() bool {
			for len(calls) > 0 {
				before = append(before, <-calls)
			}
			return slices.Contains(before, payload)
		})
		return before
	}
	var partitions admin.Page[admin.Partition]
	known := func() bool {
		return get(ctx, "http://"+c.admin[0]+"/api/v1/queues/connector.far/partitions", &partitions) == nil && len(partitions.Items) > 0 && partitions.Items[0].Leader > 0
	}
	lead := func(node uint64) {
		until("it has another leader", func() bool {
			status, _, _ := request(ctx, "POST", "http://"+c.admin[0]+"/api/v1/cluster/transfer", fmt.Sprintf(`{"queue":"connector.far","node":%d}`, node))
			return status/100 == 2
		})
	}
	pass("old")
	until("it has a leader", known)
	first := partitions.Items[0].Leader
	lead(first%3 + 1)
	until("it is settled", func() bool { return known() && partitions.Items[0].Depth == 0 })
	pass("behind the settling in the log")
	lead(first)
	if came := pass("new"); slices.Contains(came, "old") {
		t.Errorf("%q came", came)
	}
}
