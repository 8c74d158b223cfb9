package scenario

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/process"
)

func TestMain(m *testing.M) { process.Main(m) }

// testTimeout is the timeout for expected events.
const testTimeout = 2 * time.Minute

// partitions is the number of partitions of the test queue.
const partitions = 3

// hosts is a cluster with one node per host. Clients on each host publish and consume continuously.
type hosts struct {
	t       testing.TB
	network *Network
	nodes   []*process.Node
	load    *chaos.Load
}

// start forms a cluster of n nodes and starts the load.
func start(t testing.TB, n int, settings ...string) *hosts {
	t.Helper()
	h := prepare(t, n, settings...)
	h.begin()
	return h
}

// prepare creates the nodes without starting them.
func prepare(t testing.TB, n int, settings ...string) *hosts {
	t.Helper()
	h := &hosts{t: t, network: network(t, n)}
	certs := filepath.Join(t.TempDir(), "certs")
	if err := mesh.MakeCertificates(certs, time.Now()); err != nil {
		t.Fatal(err)
	}
	var join []string
	for i := range n {
		join = append(join, h.address(i))
	}
	for i := range n {
		node := process.New(t, "", append([]string{
			"listeners.mqtt.address=" + mqttAddress, "admin.address=127.0.0.1:18083", fmt.Sprint("node.name=n", i+1),
			"cluster.address=" + h.address(i), "cluster.join=" + strings.Join(join, ","),
			"cluster.tls.cert=" + filepath.Join(certs, mesh.FileCert), "cluster.tls.key=" + filepath.Join(certs, mesh.FileKey),
			"cluster.tls.ca=" + filepath.Join(certs, mesh.FileCA), fmt.Sprint("queues.defaults.partitions=", partitions),
		}, settings...)...)
		node.Spawn = func(c *exec.Cmd) error { return h.network.Host(i).Do(c.Start) }
		h.nodes = append(h.nodes, node)
	}
	return h
}

// begin starts all nodes and the clients on each host.
func (h *hosts) begin() {
	h.t.Helper()
	h.up(h.all()...)
	n := len(h.nodes)
	h.load = chaos.StartLoad(h.t.Context(), chaos.LoadOptions{
		Dial: h.dial, Nodes: n, Queue: "orders", Partitions: partitions, Publishers: 2 * n, Consumers: n, Rate: 3000,
	})
	h.t.Cleanup(h.load.Close)
	h.more(1000)
}

const mqttAddress = "127.0.0.1:1883" // on each host

func (h *hosts) address(i int) string { return h.network.Host(i).Addr.String() + ":7946" }

// dial connects to a node from its own host.
func (h *hosts) dial(ctx context.Context, node int, as client.Options) (c *client.Client, err error) {
	err = h.network.Host(node).Do(func() (err error) {
		as.URL, as.KeepAlive, as.Timeout = mqttAddress, 2*time.Second, time.Second
		c, err = client.Dial(ctx, as)
		return err
	})
	return c, err
}

func (h *hosts) all() []int {
	list := make([]int, len(h.nodes))
	for i := range list {
		list[i] = i
	}
	return list
}

// up starts nodes concurrently.
func (h *hosts) up(which ...int) {
	h.t.Helper()
	errs := make([]error, len(which))
	var starting sync.WaitGroup
	for at, i := range which {
		starting.Go(func() { errs[at] = h.nodes[i].TryStart() })
	}
	starting.Wait()
	for at, i := range which {
		if errs[at] != nil {
			h.t.Fatalf("node %d: %v", i+1, errs[at])
		}
	}
}

// kill terminates nodes with SIGKILL.
func (h *hosts) kill(which ...int) *chaos.Outage {
	h.t.Helper()
	o := h.load.Outage(fmt.Sprint("kill ", which))
	for _, i := range which {
		h.nodes[i].Kill()
	}
	return o
}

// split partitions the network until shortly after every queue partition accepts messages again.
func (h *hosts) split(cause string, parts ...[]int) {
	h.t.Helper()
	o := h.load.Outage(cause)
	h.network.Split(parts...)
	h.recovered(o)
	time.Sleep(300 * time.Millisecond)
	h.network.Heal()
	h.more(1000)
}

// recovered waits until every partition accepts messages again.
func (h *hosts) recovered(o *chaos.Outage) {
	h.t.Helper()
	select {
	case <-o.Over():
	case <-time.After(testTimeout):
		h.t.Fatalf("%s: not all partitions took messages again: %+v", o.Cause, h.load.Check().Failovers)
	}
}

// more waits until n more messages are acknowledged and the earlier ones are delivered.
func (h *hosts) more(n int) {
	h.t.Helper()
	c := h.load.Counts()
	ctx, cancel := context.WithTimeout(h.t.Context(), testTimeout)
	defer cancel()
	if err := h.load.WaitUntil(ctx, func(now chaos.MessageCounts) bool {
		return now.Acknowledged >= c.Acknowledged+n && now.Delivered >= c.Acknowledged
	}); err != nil {
		h.t.Fatalf("%d more messages: %v", n, err)
	}
}

// end stops the load and checks the result.
func (h *hosts) end() *chaos.Result {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), testTimeout)
	defer cancel()
	r := h.load.Drain(ctx)
	h.t.Logf("%d sent, %d acknowledged, %d refused at first, %d delivered, %d of them again, %d without a reason that is known here", r.Sent, r.Acknowledged, r.Refused, r.Delivered, r.Redelivered, r.Unexplained)
	for why, n := range r.Refusals {
		h.t.Logf("refused %d times: %s", n, why)
	}
	for _, f := range r.Failovers {
		h.t.Logf("%6.1f s: %-20s %7.1f ms", f.After, f.Cause, f.Took)
	}
	if err := r.Err(); err != nil {
		h.t.Error(err)
	}
	return r
}
