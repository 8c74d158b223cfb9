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

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/test/process"
	"github.com/millrace-mq/millrace/test/wire"
)

func TestMain(m *testing.M) { process.Main(m) }

// patience bounds what must happen; no test is judged by it otherwise.
const patience = 2 * time.Minute

// nodes are the nodes of a cluster.
type nodes struct {
	t        testing.TB
	list     []*process.Node
	join     string
	admin    []string
	settings []string // of all
	mu       sync.Mutex
	addrs    []string // guarded by mu: where clients connect; "": the node is down
}

// start forms a cluster of n nodes, all with the same list of addresses, and waits until all have
// their copies: before that the loss of one may stop it.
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

// add starts new nodes, one after the other, which join.
func (c *nodes) add(n int) {
	c.t.Helper()
	for range n {
		addresses, i := freeAddresses(c.t, 2), len(c.list)
		own := append([]string{"cluster.address=" + addresses[0], "cluster.join=" + c.join, fmt.Sprint("node.name=n", i+1), "admin.address=" + addresses[1]}, c.settings...)
		c.join += "," + addresses[0] // those of before may go
		c.admin, c.list = append(c.admin, addresses[1]), append(c.list, process.New(c.t, "", own...))
		c.mu.Lock()
		c.addrs = append(c.addrs, "")
		c.mu.Unlock()
		c.up(i)
	}
}

// moved waits until all replicas and leaderships are where they are to be, as one of the nodes sees
// it.
func (c *nodes) moved(by int) {
	c.t.Helper()
	ctx := within(c.t)
	for {
		m := replicas.PendingMoves{Replicas: 1}
		err := get(ctx, "http://"+c.admin[by]+"/api/v1/cluster/moves", &m)
		if err == nil && m == (replicas.PendingMoves{}) {
			return
		}
		if ctx.Err() != nil {
			c.t.Fatalf("left to move: %+v, %v", m, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (c *nodes) all() []int {
	list := make([]int, len(c.list))
	for i := range list {
		list[i] = i
	}
	return list
}

// up starts nodes, all at once.
func (c *nodes) up(which ...int) {
	c.t.Helper()
	errs := make([]error, len(c.list))
	var starting sync.WaitGroup
	for _, i := range which {
		starting.Go(func() { errs[i] = c.list[i].TryStart() })
	}
	starting.Wait()
	for _, i := range which {
		if errs[i] != nil {
			c.t.Fatalf("node %d: %v", i+1, errs[i])
		}
		c.t.Logf("node %d was ready after %v", i+1, c.list[i].Took.Round(time.Millisecond))
		c.set(i, c.list[i].Addr)
	}
}

// kill ends nodes as a power switch would.
func (c *nodes) kill(which ...int) {
	c.t.Helper()
	for _, i := range which {
		c.set(i, "")
		c.list[i].Kill()
	}
}

func (c *nodes) set(i int, addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.addrs[i] = addr
}

// addr is where clients of a node connect or, while it is down, those of the next one that is up.
func (c *nodes) addr(i int) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for range c.addrs {
		if a := c.addrs[i%len(c.addrs)]; a != "" {
			return a
		}
		i++
	}
	return ""
}

// url is addr as clients want it. There is none while all nodes are down.
func (c *nodes) url(i int) (string, error) {
	a := c.addr(i)
	if a == "" {
		return "", errors.New("no node is up")
	}
	return process.URL(a), nil
}

// connect connects a client to a node, or to the next one.
func (c *nodes) connect(ctx context.Context, i int, o client.Options) (*client.Client, error) {
	var err error
	if o.URL, err = c.url(i); err != nil {
		return nil, err
	}
	return client.Dial(ctx, o)
}

// dial connects one without a name.
func (c *nodes) dial(ctx context.Context, i int) (*client.Client, error) {
	return c.connect(ctx, i, client.Options{CleanStart: true, KeepAlive: 5 * time.Second})
}

// settle waits until each partition of a queue has so many replicas that count, all of them in
// sync.
func (c *nodes) settle(queue string, copies int) {
	c.t.Helper()
	began := time.Now()
	defer func() {
		c.t.Logf("the replicas of %s were in sync after %v", queue, time.Since(began).Round(time.Millisecond))
	}()
	ctx := within(c.t)
	for i := 0; ; i++ {
		var page admin.Page[admin.Partition]
		err := get(ctx, "http://"+c.admin[i%len(c.admin)]+"/api/v1/queues/"+queue+"/partitions", &page)
		wrong := slices.IndexFunc(page.Items, func(p admin.Partition) bool {
			return len(p.Replicas) != copies || slices.ContainsFunc(p.Replicas, func(r replicas.ReplicaStatus) bool { return !r.InSync })
		})
		if err == nil && len(page.Items) > 0 && wrong < 0 {
			return
		}
		if ctx.Err() != nil {
			c.t.Fatalf("the replicas of %s are not as they should be: %v, %+v", queue, err, page.Items)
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

// request asks an admin listener, with JSON unless body is empty.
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

// freeAddresses gives loopback addresses that nobody listens at.
func freeAddresses(t testing.TB, n int) (list []string) {
	t.Helper()
	for range n {
		list = append(list, wire.FreeAddress(t))
	}
	return list
}
