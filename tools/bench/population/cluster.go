package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// patience limits each wait for a node, a command or a connection.
const patience = 15 * time.Minute

// cluster is a set of node processes. Unlike a chaos.Cluster, it has fixed ports and directories,
// so that a later run can reuse its data.
type cluster struct {
	o       *options
	nodes   []*node // the members, followed by the node for the step "add"
	members []*node
}

// node is one node of a cluster. Only the main goroutine starts and stops it.
type node struct {
	name, dir              string
	mqtt, admin, link, mux string // addresses
	process                *os.Process
	exited                 chan struct{}
}

func newCluster(o *options) *cluster {
	c := &cluster{o: o}
	for i := range o.nodes + 1 {
		address := func(offset int) string { return fmt.Sprint("127.0.0.1:", o.port+offset+i) }
		name := fmt.Sprint("n", i)
		c.nodes = append(c.nodes, &node{name: name, dir: filepath.Join(o.dir, name), mqtt: address(0), admin: address(10), link: address(20), mux: address(30)})
	}
	c.members = c.nodes[:o.nodes]
	return c
}

// victim returns the node that the steps kill and stop. No probe connects to it.
func (c *cluster) victim() *node { return c.nodes[1] }

func (c *cluster) serveArgs(n *node) []string {
	args := []string{"serve", "--data", n.dir, "--mqtt", n.mqtt, "--admin", n.admin}
	settings := []string{"admin.pprof=true", "log.format=text"}
	if len(c.members) > 1 {
		var links []string
		for _, m := range c.members {
			links = append(links, m.link)
		}
		args = append(args, "--cluster", n.link, "--join", strings.Join(links, ","))
		settings = append(settings, "node.name="+n.name)
	}
	if c.o.multiplexed > 0 {
		settings = append(settings, "listeners.benchmux.type=mqtt", "listeners.benchmux.address="+n.mux)
	}
	if c.o.hasLogins() {
		settings = append(settings, "access.users="+c.usersFile(), "access.rules="+c.rulesFile(), "access.anonymous=true")
	}
	for _, s := range append(settings, c.o.settings...) {
		args = append(args, "--set", s)
	}
	return args
}

func (c *cluster) usersFile() string { return filepath.Join(c.o.dir, "users") }

func (c *cluster) rulesFile() string { return filepath.Join(c.o.dir, "rules.yaml") }

// fleetRules confine each multiplexed device to its own topics, except that it may send commands to
// the others. The probes are anonymous.
const fleetRules = `rules:
  - anonymous: true
    allow: all
  - users: "*"
    allow: publish
    topics: ["telemetry/%u", "status/%u", "cmd/+"]
  - users: "*"
    allow: subscribe
    topics: ["cmd/%u"]
`

// writeAccessFiles writes the ACL rules, and a password file in which each multiplexed device's
// password is its name.
func (c *cluster) writeAccessFiles() error {
	if err := os.WriteFile(c.rulesFile(), []byte(fleetRules), 0o600); err != nil {
		return err
	}
	var text []byte
	for i := range c.o.multiplexed {
		text = fmt.Appendf(text, "%s:%s\n", muxID(i), users.HashSecret([]byte(muxID(i))))
	}
	return os.WriteFile(c.usersFile(), text, 0o600)
}

// launch starts the given nodes and waits until they are ready.
func (c *cluster) launch(ctx context.Context, nodes ...*node) error {
	for _, n := range nodes {
		if err := n.spawn(exec.Command(c.o.binary, c.serveArgs(n)...)); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for _, n := range nodes {
		for _, err := n.get(ctx, "/readyz"); err != nil; _, err = n.get(ctx, "/readyz") {
			if !n.running() || !clock.Sleep(ctx, 100*time.Millisecond) {
				return fmt.Errorf("node %s did not become ready (-dir keeps its log): %w", n.name, err)
			}
		}
	}
	return nil
}

func (c *cluster) killAll() {
	for _, n := range c.nodes {
		n.terminate(os.Kill)
	}
}

// command runs a millrace command against the first node, and returns its number of output lines.
func (c *cluster) command(ctx context.Context, args ...string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var lines lineCounter
	cmd := exec.CommandContext(ctx, c.o.binary, append(args, "-a", c.nodes[0].admin)...)
	cmd.Stdout, cmd.Stderr = &lines, os.Stderr
	err := cmd.Run()
	return int(lines), err
}

type lineCounter int

func (c *lineCounter) Write(b []byte) (int, error) {
	*c += lineCounter(bytes.Count(b, []byte{'\n'}))
	return len(b), nil
}

func (n *node) spawn(cmd *exec.Cmd) error {
	if n.running() {
		return fmt.Errorf("node %s is already running", n.name)
	}
	log, err := os.OpenFile(n.dir+".log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	n.process, n.exited = cmd.Process, exited
	go func() { // exits with the process
		_ = cmd.Wait() // the log has the reason
		close(exited)
	}()
	return nil
}

func (n *node) running() bool {
	select {
	case <-n.exited:
		return false
	default:
		return n.process != nil
	}
}

// terminate sends a signal to the process, and waits for it to exit.
func (n *node) terminate(s os.Signal) {
	if n.running() {
		_ = n.process.Signal(s) // the process may have just exited
		<-n.exited
	}
	n.process = nil
}

func (n *node) usage() *bench.ProcessUsage { return bench.UsageOf([]int{n.process.Pid}) }

// get returns the response to an admin request.
func (n *node) get(ctx context.Context, path string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.admin+path, nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s: %s", path, response.Status, body)
	}
	return body, err
}
