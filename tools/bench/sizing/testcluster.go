package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// testCluster is a cluster under measurement and the clients connected to it.
type testCluster struct {
	*chaos.Cluster
	o       *options
	conns   []net.Conn
	clients []*client.Client
}

// subscribe creates the subscriptions whose numbers are in the range [first, end) on a node. Their
// topics receive no messages.
func (tc *testCluster) subscribe(ctx context.Context, node, first, end int) error {
	const packet, limit = 500, 50_000 // filters per SUBSCRIBE packet, and per client
	var c *client.Client
	for from := first; from < end; from += packet {
		if (from-first)%limit == 0 {
			var err error
			if c, err = tc.Dial(ctx, node, client.Options{CleanStart: true}); err != nil {
				return err
			}
			tc.clients = append(tc.clients, c)
		}
		var filters []string
		for i := from; i < min(from+packet, end); i++ {
			filters = append(filters, fmt.Sprintf("sites/%d-%d/alarms/+", node, i))
		}
		if err := c.SubscribeTo(ctx, 1, filters...); err != nil {
			return err
		}
	}
	return nil
}

// connectClients connects n clients to a node, each with a distinct subscription.
func (tc *testCluster) connectClients(node, n int) error {
	const at = 16 // concurrent connection attempts
	var joining sync.WaitGroup
	var mu sync.Mutex
	var first error
	for part := range at {
		joining.Go(func() {
			for i := part; i < n; i += at {
				conn, err := subscriber(tc.Nodes[node].Addr, fmt.Sprintf("site-%d-%d", node, i))
				mu.Lock()
				if err != nil {
					first = err
				} else {
					tc.conns = append(tc.conns, conn)
				}
				mu.Unlock()
				if err != nil {
					return
				}
			}
		})
	}
	joining.Wait()
	return first
}

// subscriber connects and subscribes over a raw socket, which uses almost no memory in this
// process.
func subscriber(addr, id string) (net.Conn, error) {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	c := mqtt.Connect{Version: mqtt.V5, ClientID: []byte(id), CleanStart: true}
	s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte("sites/" + id + "/commands/+"), QoS: 1}}}
	_, err = conn.Write(s.Append(c.Append(nil, mqtt.V5), mqtt.V5))
	if err == nil {
		_, err = io.ReadAtLeast(conn, make([]byte, 256), 12) // CONNACK and SUBACK
	}
	return conn, err
}

func (tc *testCluster) closeClients() {
	for _, c := range tc.conns {
		_ = c.Close()
	}
	for _, c := range tc.clients {
		_ = c.Close()
	}
}

// send publishes n messages spread over conns, with up to 64 in flight per connection, and waits
// for all acknowledgements.
func send(ctx context.Context, conns []*client.Client, n int, message func(conn, i int) *mqtt.Publish) error {
	const window = 64
	errs := make(chan error, len(conns))
	for at, c := range conns {
		go func() { // exits after its last message is acknowledged, or on error
			var waiting []*client.Token
			for i := at; i < n; i += len(conns) {
				token, err := c.Start(ctx, message(at, i))
				if err != nil {
					errs <- err
					return
				}
				waiting = append(waiting, token)
				if len(waiting) == window {
					if err := waiting[0].Wait(ctx); err != nil {
						errs <- err
						return
					}
					waiting = waiting[1:]
				}
			}
			for _, token := range waiting {
				if err := token.Wait(ctx); err != nil {
					errs <- err
					return
				}
			}
			errs <- nil
		}()
	}
	var first error
	for range conns {
		if err := <-errs; err != nil {
			first = err
		}
	}
	return first
}

func (tc *testCluster) retain(ctx context.Context, n int) error {
	c, err := tc.Dial(ctx, 0, client.Options{CleanStart: true})
	if err != nil {
		return err
	}
	defer c.Close()
	return send(ctx, []*client.Client{c}, n, func(_, i int) *mqtt.Publish {
		return &mqtt.Publish{Topic: fmt.Appendf(nil, "sites/%d/state", i), Payload: make([]byte, 64), QoS: 1, Retain: true}
	})
}

func (tc *testCluster) queue(partitions int) error {
	out, err := exec.Command(tc.o.binary, "queue", "create", "sizing", "--partitions", strconv.Itoa(partitions), "-a", tc.Nodes[0].Admin).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// pairs is the number of publisher and subscriber pairs used to measure message costs.
const pairs = 8

// receiver describes a subscriber for a message measurement: its node and its connection options.
type receiver struct {
	node int
	as   client.Options
}

// receivers returns clean-session subscribers. The given percentage of them connect to the second
// node, and the rest to the publishers' node.
func receivers(share int) (list []receiver) {
	for i := range pairs {
		to := 0
		if i*100 < share*pairs {
			to = 1
		}
		list = append(list, receiver{to, client.Options{CleanStart: true}})
	}
	return list
}

// receiversOnNode returns one subscriber per session, all connecting to the given node.
func receiversOnNode(sessions []client.Options, node int) (list []receiver) {
	for _, as := range sessions {
		list = append(list, receiver{node, as})
	}
	return list
}

// createDurableSessions creates durable sessions whose shard owner is the first node, and returns
// their connection options.
func (tc *testCluster) createDurableSessions(ctx context.Context) (list []client.Options, err error) {
	as := client.Options{}
	as.Properties.Has, as.Properties.SessionExpiry = as.Properties.Has.With(mqtt.PropSessionExpiry), 3600
	before, err := metric(ctx, tc.Nodes[0], "millrace_sessions")
	for i := 0; err == nil && len(list) < pairs; i++ {
		as.ClientID = fmt.Sprint("kept-", i)
		var c *client.Client
		if c, err = tc.Dial(ctx, len(tc.Nodes)-1, as); err != nil {
			break
		}
		_ = c.Close()
		var now float64
		now, err = metric(ctx, tc.Nodes[0], "millrace_sessions")
		if now > before {
			list = append(list, as)
		}
		before = now
	}
	return list, err
}

// measureMessageCost returns the CPU microseconds per message, summed over all nodes. Each message
// is 64 bytes at QoS 1 and goes from a publisher on the first node to one receiver.
func (tc *testCluster) measureMessageCost(ctx context.Context, to []receiver) (micros float64, err error) {
	// Measure only the first two nodes, because no other node handles messages to clean sessions.
	n, topic, nodes := tc.o.messages, "pairs/", tc.Nodes[:min(2, len(tc.Nodes))]
	if to[0].as.ClientID != "" {
		// Messages to durable sessions cost more and are written to disk on other nodes too, so
		// send fewer and measure all nodes. These sessions outlive the measurement, so they use
		// separate topics.
		n = n / 4
		topic = "kept/"
		nodes = tc.Nodes
	}
	var from []*client.Client
	var got atomic.Int64
	for i, t := range to {
		sub, err := tc.Dial(ctx, t.node, t.as)
		if err != nil {
			return 0, err
		}
		defer sub.Close()
		if err := sub.SubscribeTo(ctx, 1, fmt.Sprint(topic, i)); err != nil {
			return 0, err
		}
		go func() { // exits when the connection is closed
			for err := error(nil); err == nil; {
				_, err = sub.Receive(ctx)
				got.Add(1)
			}
		}()
		pub, err := tc.Dial(ctx, 0, client.Options{CleanStart: true})
		if err != nil {
			return 0, err
		}
		defer pub.Close()
		from = append(from, pub)
	}
	idle, err := cpuSeconds(ctx, nodes)
	if err != nil {
		return 0, err
	}
	const pause = time.Second
	time.Sleep(pause) // measure idle CPU use, to subtract it from the result
	before, err := cpuSeconds(ctx, nodes)
	if err != nil {
		return 0, err
	}
	idle = (before - idle) / pause.Seconds()
	began := time.Now()
	if err := send(ctx, from, n, func(conn, _ int) *mqtt.Publish {
		return &mqtt.Publish{Topic: fmt.Append(nil, topic, conn), Payload: make([]byte, 64), QoS: 1}
	}); err != nil {
		return 0, err
	}
	for got.Load() < int64(n) && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	after, err := cpuSeconds(ctx, nodes)
	return (after - before - idle*time.Since(began).Seconds()) / float64(n) * 1e6, err
}

// memory returns the resident bytes of each node, once they change by less than 1% in three
// seconds.
func (tc *testCluster) memory(ctx context.Context) ([]float64, error) {
	var last []float64
	for {
		now := make([]float64, len(tc.Nodes))
		calm := last != nil
		for i, n := range tc.Nodes {
			var err error
			if now[i], err = metric(ctx, n, "process_resident_memory_bytes"); err != nil {
				return nil, err
			}
			calm = calm && math.Abs(now[i]-last[i]) < 0.01*now[i]
		}
		if calm {
			return now, nil
		}
		last = now
		time.Sleep(3 * time.Second)
	}
}

// cpuSeconds returns the total CPU time that the nodes have used, in seconds.
func cpuSeconds(ctx context.Context, nodes []*chaos.Node) (sum float64, err error) {
	for _, n := range nodes {
		one, err := metric(ctx, n, "process_cpu_seconds_total")
		if err != nil {
			return 0, err
		}
		sum += one
	}
	return sum, nil
}

func metric(ctx context.Context, n *chaos.Node, name string) (float64, error) {
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.Admin+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	a, err := http.DefaultClient.Do(q)
	if err != nil {
		return 0, err
	}
	defer a.Body.Close()
	text, err := io.ReadAll(a.Body)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, fmt.Errorf("%s has no metric %s", n.Name, name)
}
