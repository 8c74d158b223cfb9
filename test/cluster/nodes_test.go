package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestMain(m *testing.M) { process.Main(m) }

// testTimeout is the timeout for expected events. Only a failing test waits this long.
const testTimeout = 2 * time.Minute

// nodes is a test cluster.
type nodes struct {
	t        testing.TB
	list     []*process.Node
	join     string
	admin    []string
	settings []string // settings common to all nodes
	mu       sync.Mutex
	addrs    []string // MQTT address of each node, "" while it is down; guarded by mu
}

// start forms a cluster of n nodes with the same join list. It waits until all replicas exist,
// because until then the loss of one node may stop the cluster.
func start(t testing.TB, n int, settings ...string) *nodes {
	t.Helper()
	c := &nodes{t: t, addrs: make([]string, n), settings: settings}
	addresses := freeAddresses(t, 2*n)
	c.join, c.admin = strings.Join(addresses[:n], ","), addresses[n:]
	for i, a := range addresses[:n] {
		own := append([]string{"cluster.address=" + a, "cluster.join=" + c.join, fmt.Sprint("node.name=n", i+1), "admin.address=" + c.admin[i]}, settings...)
		c.list = append(c.list, process.New(t, "", own...))
	}
	c.up(c.all()...)
	c.moved(0)
	return c
}

// startWith is like start, but one node is standalone, and prepare is called for each node first.
func startWith(t *testing.T, n int, prepare func(*process.Node), settings ...string) *nodes {
	c := &nodes{t: t, addrs: make([]string, n), settings: settings}
	addresses := freeAddresses(t, 2*n)
	c.join, c.admin = strings.Join(addresses[:n], ","), addresses[n:]
	for i, a := range addresses[:n] {
		own := append([]string{"admin.address=" + c.admin[i]}, settings...)
		if n > 1 {
			own = append(own, "cluster.address="+a, "cluster.join="+c.join, fmt.Sprint("node.name=n", i+1))
		}
		c.list = append(c.list, process.New(t, "", own...))
		prepare(c.list[i])
	}
	if c.up(c.all()...); n > 1 {
		c.moved(0)
	}
	return c
}

// add starts n new nodes, which join the cluster one at a time.
func (no *nodes) add(n int) {
	no.t.Helper()
	for range n {
		addresses, i := freeAddresses(no.t, 2), len(no.list)
		own := append([]string{"cluster.address=" + addresses[0], "cluster.join=" + no.join, fmt.Sprint("node.name=n", i+1), "admin.address=" + addresses[1]}, no.settings...)
		no.join += "," + addresses[0] // the earlier nodes may be removed later
		no.admin, no.list = append(no.admin, addresses[1]), append(no.list, process.New(no.t, "", own...))
		no.mu.Lock()
		no.addrs = append(no.addrs, "")
		no.mu.Unlock()
		no.up(i)
	}
}

// moved waits until node by reports that all replicas and leaderships are in their assigned places.
func (no *nodes) moved(by int) {
	no.t.Helper()
	ctx := within(no.t)
	for {
		m := replicas.PendingMoves{Replicas: 1}
		err := get(ctx, "http://"+no.admin[by]+"/api/v1/cluster/moves", &m)
		if err == nil && m == (replicas.PendingMoves{}) {
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("left to move: %+v, %v", m, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (no *nodes) all() []int {
	list := make([]int, len(no.list))
	for i := range list {
		list[i] = i
	}
	return list
}

// up starts nodes concurrently.
func (no *nodes) up(which ...int) {
	no.t.Helper()
	errs := make([]error, len(no.list))
	var starting sync.WaitGroup
	for _, i := range which {
		starting.Go(func() { errs[i] = no.list[i].TryStart() })
	}
	starting.Wait()
	for _, i := range which {
		if errs[i] != nil {
			no.t.Fatalf("node %d: %v", i+1, errs[i])
		}
		no.t.Logf("node %d was ready after %v", i+1, no.list[i].Took.Round(time.Millisecond))
		no.set(i, no.list[i].Addr)
	}
}

// kill terminates nodes with SIGKILL.
func (no *nodes) kill(which ...int) {
	no.t.Helper()
	for _, i := range which {
		no.set(i, "")
		no.list[i].Kill()
	}
}

func (no *nodes) set(i int, addr string) {
	no.mu.Lock()
	defer no.mu.Unlock()
	no.addrs[i] = addr
}

// addr returns the client address of node i or, while it is down, that of the next running node.
func (no *nodes) addr(i int) string {
	no.mu.Lock()
	defer no.mu.Unlock()
	for range no.addrs {
		if a := no.addrs[i%len(no.addrs)]; a != "" {
			return a
		}
		i++
	}
	return ""
}

// url returns addr as a client URL. It returns an error if all nodes are down.
func (no *nodes) url(i int) (string, error) {
	a := no.addr(i)
	if a == "" {
		return "", errors.New("no node is up")
	}
	return process.URL(a), nil
}

// connect connects a client to node i, or to the next running node.
func (no *nodes) connect(ctx context.Context, i int, o client.Options) (*client.Client, error) {
	var err error
	if o.URL, err = no.url(i); err != nil {
		return nil, err
	}
	return client.Dial(ctx, o)
}

// dial connects an anonymous client.
func (no *nodes) dial(ctx context.Context, i int) (*client.Client, error) {
	return no.connect(ctx, i, client.Options{CleanStart: true, KeepAlive: 5 * time.Second})
}

// settle waits until each partition of a queue has the given number of voting replicas, all in
// sync.
func (no *nodes) settle(queue string, copies int) {
	no.t.Helper()
	began := time.Now()
	defer func() {
		no.t.Logf("the replicas of %s were in sync after %v", queue, time.Since(began).Round(time.Millisecond))
	}()
	ctx := within(no.t)
	for i := 0; ; i++ {
		var page adminapi.Page[adminapi.Partition]
		err := get(ctx, "http://"+no.admin[i%len(no.admin)]+"/api/v1/queues/"+queue+"/partitions", &page)
		misplaced := slices.IndexFunc(page.Items, func(p adminapi.Partition) bool {
			return len(p.Replicas) != copies || slices.ContainsFunc(p.Replicas, func(r adminapi.Replica) bool { return !r.InSync })
		})
		if err == nil && len(page.Items) > 0 && misplaced < 0 {
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("the replicas of %s are not as they should be: %v, %+v", queue, err, page.Items)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func get(ctx context.Context, url string, into any) error {
	_, answer, err := request(ctx, http.MethodGet, url, "")
	if err != nil {
		return err
	}
	return json.Unmarshal(answer, into)
}

// request sends a request to an admin listener. A non-empty body is sent as JSON.
func request(ctx context.Context, method, url, body string) (status int, answer []byte, err error) {
	r, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	if body != "" {
		r.Header.Set("Content-Type", "application/json")
	}
	a, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0, nil, err
	}
	defer a.Body.Close()
	answer, err = io.ReadAll(a.Body)
	return a.StatusCode, answer, err
}

// freeAddresses returns n unused loopback addresses.
func freeAddresses(t testing.TB, n int) (list []string) {
	t.Helper()
	for range n {
		list = append(list, wire.FreeAddress(t))
	}
	return list
}
