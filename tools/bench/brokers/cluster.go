package brokers

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
)

// clusterSize is the number of nodes in a cluster, and also the number of replicas of each message.
const clusterSize = 3

// Cluster is a replicated broker cluster whose nodes run as separate processes on this machine.
type Cluster struct {
	Nodes   []*Process
	builder *Builder
	name    string
	at      clusterLayout
	admin   string // admin API address of the first node (Millrace only)
}

// clusterLayout holds the ports of all nodes in a cluster and the index of one node.
type clusterLayout struct {
	n      int   // index of this node, from 0
	ports  []int // client port of each node
	links  []int // inter-node port of each node
	admins []int
}

// clustered maps each broker that supports clustering to the function that builds the command for
// one node.
var clustered = map[string]func(h *Builder, dir string, p *clusterLayout) (*exec.Cmd, error){
	"millrace": millraceNode, "jetstream": jetstreamNode, "quorum": quorumNode,
}

// StartCluster starts a cluster of the named broker with empty data directories, and waits until
// every node accepts client connections.
func (b *Builder) StartCluster(ctx context.Context, name string) (*Cluster, error) {
	if clustered[name] == nil {
		return nil, fmt.Errorf("running broker %q as a cluster is not supported", name)
	}
	ports, err := chaos.FreePorts(3 * clusterSize)
	if err != nil {
		return nil, err
	}
	at := clusterLayout{ports: ports[:clusterSize], links: ports[clusterSize : 2*clusterSize], admins: ports[2*clusterSize:]}
	c := &Cluster{Nodes: make([]*Process, clusterSize), builder: b, name: name, at: at, admin: loopback(at.admins[0])}
	err = c.Start(ctx)
	if err == nil && name == "millrace" {
		err = c.waitReady(ctx)
		if err == nil {
			err = c.RunCLI(ctx, "cluster", "rebalance") // blocks until the cluster is balanced
		}
	}
	if err != nil {
		c.Stop()
		return nil, err
	}
	return c, nil
}

// Start starts all nodes and waits until they accept connections. After Kill, the nodes restart
// with their existing data.
func (c *Cluster) Start(ctx context.Context) error {
	errs := make([]error, clusterSize)
	var starting sync.WaitGroup
	for n := range clusterSize { // Start the nodes concurrently, because they wait for each other.
		starting.Go(func() {
			mine, p := c.at, all[c.name]
			mine.n = n
			p.command = func(h *Builder, dir string, _ int) (*exec.Cmd, error) { return clustered[c.name](h, dir, &mine) }
			dir := filepath.Join(c.builder.dir, c.name+strconv.Itoa(mine.ports[n]))
			errs[n] = os.MkdirAll(dir, 0o700)
			if errs[n] == nil {
				c.Nodes[n], errs[n] = c.builder.launch(ctx, c.name, p, dir, mine.ports[n])
			}
		})
	}
	starting.Wait()
	return errors.Join(errs...)
}

// Kill kills all nodes at the same time and keeps their data directories.
func (c *Cluster) Kill() {
	var killing sync.WaitGroup
	for _, n := range c.Nodes {
		killing.Go(n.Kill)
	}
	killing.Wait()
}

// waitReady waits until the admin API that RunCLI uses reports that its node is ready. A node can
// start to accept clients shortly before it is ready.
func (c *Cluster) waitReady(ctx context.Context) error {
	for ctx.Err() == nil {
		r, err := http.Get("http://" + c.admin + "/readyz")
		if err == nil {
			r.Body.Close()
			if r.StatusCode == http.StatusOK {
				return nil
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	return context.Cause(ctx)
}

// RunCLI runs the millrace command with the given arguments against the cluster's admin API.
func (c *Cluster) RunCLI(ctx context.Context, words ...string) error {
	cmd := exec.CommandContext(ctx, c.builder.program(), words...)
	cmd.Env = append(os.Environ(), "MILLRACE_ADMIN_URL="+c.admin)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("millrace %s: %w\n%s", strings.Join(words, " "), err, out)
	}
	return nil
}

// Addr returns the client addresses of all nodes, separated by commas.
func (c *Cluster) Addr() string {
	var list []string
	for _, n := range c.Nodes {
		list = append(list, n.Addr)
	}
	return strings.Join(list, ",")
}

// PIDs returns the process IDs of all nodes.
func (c *Cluster) PIDs() (all []int) {
	for _, n := range c.Nodes {
		all = append(all, n.PIDs()...)
	}
	return all
}

// Stop kills all nodes and removes their data directories.
func (c *Cluster) Stop() {
	for _, n := range c.Nodes {
		if n != nil {
			n.Stop()
		}
	}
}

func loopback(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

// joinAddrs returns a comma-separated list of loopback addresses, one per port, each with the given
// prefix.
func joinAddrs(before string, ports []int) string {
	var all []string
	for _, p := range ports {
		all = append(all, before+loopback(p))
	}
	return strings.Join(all, ",")
}

func millraceNode(h *Builder, dir string, p *clusterLayout) (*exec.Cmd, error) {
	c, err := millrace(h, dir, p.ports[p.n])
	if err == nil {
		c.Args = append(c.Args, "--admin", loopback(p.admins[p.n]), "--cluster", loopback(p.links[p.n]), "--join", joinAddrs("", p.links))
	}
	return c, err
}

func jetstreamNode(h *Builder, dir string, p *clusterLayout) (*exec.Cmd, error) {
	c, err := jetstream(h, dir, p.ports[p.n])
	if err == nil {
		c.Args = append(c.Args, "-name", "peer"+strconv.Itoa(p.n), "-cluster", strconv.Itoa(p.links[p.n]), "-routes", joinAddrs("nats://", p.links))
	}
	return c, err
}

// quorumNode returns the command for a RabbitMQ cluster node that discovers its peers from a static
// list of node names.
func quorumNode(h *Builder, dir string, p *clusterLayout) (*exec.Cmd, error) {
	c, err := quorum(h, dir, p.ports[p.n])
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, ".erlang.cookie"), []byte("PEERS"), 0o400); err != nil {
		return nil, err
	}
	conf, err := os.OpenFile(filepath.Join(dir, "rabbitmq.conf"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return nil, err
	}
	text := "cluster_formation.peer_discovery_backend = classic_config\nqueue_leader_locator = balanced\n"
	for i, port := range p.ports {
		text += fmt.Sprintf("cluster_formation.classic_config.nodes.%d = %s\n", i+1, erlangName(port))
	}
	_, err = conf.WriteString(text)
	return c, errors.Join(err, conf.Close())
}
