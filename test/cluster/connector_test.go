package cluster

import (
	"context"
	"errors"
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

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// A connector fails over when its sending node dies. Every acknowledged message reaches the remote
// broker in order.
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
		for i := begin; i < begin+300; { // bounded by the deadline of ctx
			err := pub.Publish(ctx, &mqtt.Publish{Topic: []byte("a"), QoS: 1, Payload: []byte(strconv.Itoa(i))})
			if _, rejected := errors.AsType[*client.PublishError](err); rejected || ctx.Err() != nil {
				t.Fatalf("message %d: %v", i, err)
			} else if err == nil {
				i++
			} else { // a leader change made the outcome unknown, so the publisher must resend
				pub = c.client(t, ctx, from, "")
			}
		}
		if sends < 0 {
			sends = c.sender(from)
			c.kill(sends)
		}
		inOrder(t, ctx, there, begin, begin+300)
	}
}

// BenchmarkConnectorFailover measures how long the remote broker receives nothing after the sending
// node dies, and how much the connector adds to the failover time of its queue.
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

// connectorFailover kills and restarts the sending node. It returns the time from the kill until a
// new message is acknowledged, and until the remote broker receives one.
func (no *nodes) connectorFailover(far *nodes) (queue, whole time.Duration) {
	no.t.Helper()
	ctx := within(no.t)
	victim := 0
	there := far.client(no.t, ctx, 0, "")
	if err := there.SubscribeTo(ctx, 1, "a"); err != nil {
		no.t.Fatal(err)
	}
	quit, stop := context.WithCancel(ctx)
	var publishing sync.WaitGroup
	// Times of the kill and of the first publish acknowledged after it, in nanoseconds since began.
	var death, taken atomic.Int64
	began, killed := time.Now(), time.Duration(0)
	publishing.Go(func() {
		for quit.Err() == nil {
			pub, err := no.dial(quit, 0)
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
			no.t.Fatal(err)
		}
		sent, _ := strconv.ParseInt(string(m.Payload), 10, 64)
		switch died := death.Load(); {
		case died > 0 && sent > died:
			whole = time.Since(began) - killed
		case n == 1000: // by now any former leader has stepped down
			victim = no.sender(0)
			killed = time.Since(began)
			no.kill(victim)
			death.Store(int64(time.Since(began)))
		}
	}
	for taken.Load() == 0 { // the PUBACK is still in flight
		time.Sleep(time.Millisecond)
	}
	stop()
	publishing.Wait()
	no.up(victim)
	no.moved(victim)
	return time.Duration(taken.Load()) - killed, whole
}

// The new leader starts sending as soon as the queue accepts messages again. The connector adds no
// delay of its own.
func TestConnectorFailsOverWithItsQueue(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	far := start(t, 1)
	c := start(t, 3, "connectors.far.url="+process.URL(far.addr(0)), "connectors.far.out=a")
	for tries, good := 1, 0; good < 2; tries++ { // retry, because the machine may be busy
		queue, whole := c.connectorFailover(far)
		t.Logf("the queue took messages after %v, and the other side had one after %v", queue, whole)
		if whole < 3*queue {
			good++
		} else if tries >= 5 {
			t.Fatal("the connector adds more each time than its queue takes")
		}
	}
}

// An inbound connector fails over when its node dies. The next node receives the remote broker's
// messages.
func TestInboundConnectorFailsOver(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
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

// inOrder receives the messages numbered from next up to total, allowing duplicates.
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

// sender waits until a node has a connection for the connector, and returns that node.
func (no *nodes) sender(ask int) int {
	no.t.Helper()
	for ctx := within(no.t); ; time.Sleep(10 * time.Millisecond) {
		var page adminapi.Page[adminapi.ConnectorState]
		err := get(ctx, "http://"+no.admin[ask]+"/api/v1/connectors", &page)
		if err == nil && len(page.Items) == 1 && len(page.Items[0].Nodes) == 1 && (page.Items[0].State == "sending" || page.Items[0].State == "receiving") {
			i, _ := strconv.Atoi(page.Items[0].Nodes[0][len("n"):])
			return i - 1
		}
		if ctx.Err() != nil {
			no.t.Fatalf("nobody sends: %+v, %v", page, err)
		}
	}
}

// A node that was waiting for the remote broker loses its leadership and later regains it. It must
// not send the messages that the interim leader settled.
func TestFormerLeaderSkipsSettledMessages(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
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
	var partitions adminapi.Page[adminapi.Partition]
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

// A successful test ends the backoff of a connector, whichever node gets the request.
func TestConnectorTestEndsBackoffOnOtherNodes(t *testing.T) {
	tier.SkipInGate(t, "waits for a long backoff")
	var lastAttempt atomic.Int64
	recovered := make(chan struct{})
	recoverEndpoint := sync.OnceFunc(func() { close(recovered) })
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		select {
		case <-recovered:
		default:
			w.WriteHeader(http.StatusServiceUnavailable)
			// The next backoff is then longer than the test waits for the connector.
			if last := lastAttempt.Swap(time.Now().UnixMilli()); last != 0 && time.Since(time.UnixMilli(last)) > 4*time.Second {
				recoverEndpoint()
			}
		}
	}))
	t.Cleanup(endpoint.Close)
	no := start(t, 3, "connectors.hook.url="+endpoint.URL, "connectors.hook.out=data")
	sender := no.sender(0)
	no.publishNumbered(t, 0, "data", 1)
	select {
	case <-recovered:
	case <-within(t).Done():
		t.Fatal("the connector never backed off for long")
	}
	no.mustRun(t, (sender+1)%3, true, "connector test hook")
}
