package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
)

// ClusterOptions configures a Cluster.
type ClusterOptions struct {
	Program  string   // path of the millrace binary
	Nodes    int      // number of nodes
	Settings []string // applied to every node, as section.key=value
	Links    bool     // route traffic between nodes through FaultyLinks
}

// Cluster is a set of local node processes with a temporary directory for their data and logs. The
// nodes are killed by Close, or when this process exits for any reason.
type Cluster struct {
	Nodes []*Node
	Links *FaultyLinks // nil unless ClusterOptions.Links

	o          ClusterOptions
	supervisor *cleanupProcess
}

// StartCluster starts a cluster and waits until all nodes are ready.
func StartCluster(ctx context.Context, o ClusterOptions) (*Cluster, error) {
	k, err := startCleanupProcess(o.Program)
	if err != nil {
		return nil, err
	}
	c := &Cluster{o: o, supervisor: k}
	if err := c.configureNodes(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	if err := c.Revive(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// configureNodes assigns each node its addresses, directory and settings, which stay the same
// across restarts.
func (c *Cluster) configureNodes() error {
	ports, err := FreePorts(4 * c.o.Nodes)
	if err != nil {
		return err
	}
	var join, own []string
	for i := range c.o.Nodes {
		at := func(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
		name := fmt.Sprint("n", i+1)
		n := &Node{
			Name: name, Addr: at(ports[4*i]), Admin: at(ports[4*i+1]), Link: at(ports[4*i+2]),
			Dir: filepath.Join(c.supervisor.dir, name), Log: filepath.Join(c.supervisor.dir, name+".log"),
			Program: c.o.Program, c: c, state: Down,
		}
		c.Nodes = append(c.Nodes, n)
		join = append(join, n.Link)
		if c.o.Links {
			own = append(own, at(ports[4*i+3]))
		}
	}
	if c.o.Links {
		if c.Links, err = newFaultyLinks(join, own); err != nil {
			return err
		}
	} else {
		own = join
	}
	for i, n := range c.Nodes {
		n.settings = append([]string{
			"node.name=" + n.Name, "node.data_dir=" + n.Dir, "log.format=text", "listeners.mqtt.address=" + n.Addr, "admin.address=" + n.Admin,
			"cluster.address=" + own[i], "cluster.advertise=" + n.Link, "cluster.join=" + strings.Join(join, ","),
		}, c.o.Settings...)
	}
	return nil
}

// Revive starts the nodes that are down and resumes the nodes that are paused.
func (c *Cluster) Revive(ctx context.Context) error {
	errs := make([]error, len(c.Nodes))
	var reviving sync.WaitGroup
	for i, n := range c.Nodes {
		reviving.Go(func() {
			switch n.State() {
			case Paused:
				errs[i] = n.Resume()
			case Down:
				errs[i] = n.Start(ctx)
			}
		})
	}
	reviving.Wait()
	return errors.Join(errs...)
}

// Close kills the nodes and removes their temporary directory.
func (c *Cluster) Close() error {
	for _, n := range c.Nodes {
		_ = n.Kill() // the node may already be down
	}
	if c.Links != nil {
		_ = c.Links.close() // errors do not matter during shutdown
	}
	return c.supervisor.close()
}

// Dial connects a client to the node with zero-based index i. It fails immediately if the node is
// not up, as a load balancer with health checks would.
func (c *Cluster) Dial(ctx context.Context, i int, as client.Options) (*client.Client, error) {
	n := c.Nodes[i]
	if s := n.State(); s != Up {
		return nil, fmt.Errorf("node %s is %s", n.Name, s)
	}
	as.URL, as.KeepAlive, as.Timeout = "mqtt://"+n.Addr, 5*time.Second, 5*time.Second
	return client.Dial(ctx, as)
}

// The kernel assigns ephemeral ports from 32768 upward. Nodes use lower ports, so that an outgoing
// connection cannot take a node's port while the node is down.
const firstPort, lastPort = 20000, 32767

// FreePorts returns n unused ports on 127.0.0.1. They are below the ephemeral range, so they stay
// available while a node is down.
func FreePorts(n int) (ports []int, err error) {
	taken := map[int]bool{}
	for range 1000 {
		p := firstPort + rand.IntN(lastPort-firstPort+1)
		if taken[p] {
			continue
		}
		l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(p)))
		if err != nil {
			continue
		}
		_ = l.Close()
		taken[p] = true
		ports = append(ports, p)
		if len(ports) == n {
			return ports, nil
		}
	}
	return nil, fmt.Errorf("could not find %d free ports between %d and %d on 127.0.0.1", n, firstPort, lastPort)
}
