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

	"github.com/millrace-mq/millrace/internal/chaos"
)

// clusterSize is how many nodes a cluster has, and how many keep each message.
const clusterSize = 3

// Cluster is nodes of a broker, each a process of its own on this machine, that keep what is stored
// together.
type Cluster struct {
	Nodes []*Process
	house *Builder
	name  string
	at    clusterPlace
	admin string // of a node of Millrace
}

// clusterPlace is what a node knows of its cluster.
type clusterPlace struct {
	n      int   // which node it is, from 0
	ports  []int // where clients connect
	links  []int // where nodes connect
	admins []int
}

// clustered are the brokers that can be a cluster, and the command of a node.
var clustered = map[string]func(h *Builder, dir string, p *clusterPlace) (*exec.Cmd, error){
	"millrace": millraceNode, "jetstream": jetstreamNode, "quorum": quorumNode,
}

// StartCluster starts the nodes of a cluster, with empty stores, and waits until clients can
// connect to all.
func (h *Builder) StartCluster(ctx context.Context, name string) (*Cluster, error) {
	if clustered[name] == nil {
		return nil, fmt.Errorf("no cluster of %q is known here", name)
	}
	ports, err := chaos.FreePorts(3 * clusterSize)
	if err != nil {
		return nil, err
	}
	at := clusterPlace{ports: ports[:clusterSize], links: ports[clusterSize : 2*clusterSize], admins: ports[2*clusterSize:]}
	c := &Cluster{Nodes: make([]*Process, clusterSize), house: h, name: name, at: at, admin: loopback(at.admins[0])}
	err = c.Start(ctx)
	if err == nil && name == "millrace" {
		if err = c.ready(ctx); err == nil {
			err = c.Ask(ctx, "cluster", "rebalance") // it returns when all is where it is to be
		}
	}
	if err != nil {
		c.Stop()
		return nil, err
	}
	return c, nil
}

// Start starts all nodes, after Kill on what they stored, and waits until they accept connections.
func (c *Cluster) Start(ctx context.Context) error {
	errs := make([]error, clusterSize)
	var starting sync.WaitGroup
	for n := range clusterSize { // side by side, since they wait for each other
		starting.Go(func() {
			mine, p := c.at, all[c.name]
			mine.n = n
			p.command = func(h *Builder, dir string, _ int) (*exec.Cmd, error) { return clustered[c.name](h, dir, &mine) }
			dir := filepath.Join(c.house.dir, c.name+strconv.Itoa(mine.ports[n]))
			if errs[n] = os.MkdirAll(dir, 0o700); errs[n] == nil {
				c.Nodes[n], errs[n] = c.house.launch(ctx, c.name, p, dir, mine.ports[n])
			}
		})
	}
	starting.Wait()
	return errors.Join(errs...)
}

// Kill ends all nodes at the same moment, without a warning, and keeps what they stored.
func (c *Cluster) Kill() {
	var killing sync.WaitGroup
	for _, n := range c.Nodes {
		killing.Go(n.kill)
	}
	killing.Wait()
}

// ready waits until the node of Millrace that Ask asks answers operators, which it may do a moment
// later than clients.
func (c *Cluster) ready(ctx context.Context) error {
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

// Ask has Millrace's command do something with its cluster.
func (c *Cluster) Ask(ctx context.Context, words ...string) error {
	cmd := exec.CommandContext(ctx, c.house.program(), words...)
	cmd.Env = append(os.Environ(), "MILLRACE_ADMIN_URL="+c.admin)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("millrace %s: %w\n%s", strings.Join(words, " "), err, out)
	}
	return nil
}

// Addr names all nodes, with commas between.
func (c *Cluster) Addr() string {
	var list []string
	for _, n := range c.Nodes {
		list = append(list, n.Addr)
	}
	return strings.Join(list, ",")
}

// PIDs are the processes of all nodes.
func (c *Cluster) PIDs() (all []int) {
	for _, n := range c.Nodes {
		all = append(all, n.PIDs()...)
	}
	return all
}

// Stop kills all nodes and removes what they stored.
func (c *Cluster) Stop() {
	for _, n := range c.Nodes {
		if n != nil {
			n.Stop()
		}
	}
}

func loopback(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

// list names ports of loopback.
func list(before string, ports []int) string {
	var all []string
	for _, p := range ports {
		all = append(all, before+loopback(p))
	}
	return strings.Join(all, ",")
}

func millraceNode(h *Builder, dir string, p *clusterPlace) (*exec.Cmd, error) {
	c, err := millrace(h, dir, p.ports[p.n])
	if err == nil {
		c.Args = append(c.Args, "--admin", loopback(p.admins[p.n]), "--cluster", loopback(p.links[p.n]), "--join", list("", p.links))
	}
	return c, err
}

func jetstreamNode(h *Builder, dir string, p *clusterPlace) (*exec.Cmd, error) {
	c, err := jetstream(h, dir, p.ports[p.n])
	if err == nil {
		c.Args = append(c.Args, "-name", "peer"+strconv.Itoa(p.n), "-cluster", strconv.Itoa(p.links[p.n]), "-routes", list("nats://", p.links))
	}
	return c, err
}

// quorumNode is a node that looks for the others by their names.
func quorumNode(h *Builder, dir string, p *clusterPlace) (*exec.Cmd, error) {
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
