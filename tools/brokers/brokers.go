// Package brokers starts Millrace, the floor and the brokers that Millrace is measured against,
// each at the settings that serve it best: small packets sent at once, queues and windows without
// bounds, logs off. One function per broker says what these are.
//
// Mosquitto and RabbitMQ are packages (the script deps installs them); NATS server and mochi
// are Go modules, built from the folders beside this file, which are modules of their own.
package brokers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/chaos"
)

// Builder builds brokers and starts them from a temporary folder.
type Builder struct {
	root string // of the repository
	dir  string
	// Binary, when set, is used for Millrace instead of one built from the tree.
	Binary string
	// Before is the binary of an earlier build of Millrace: see Earlier.
	Before string
	// Args are more arguments for millrace serve, and lines more of mosquitto.conf.
	Args  []string
	lines string
}

// Process is a broker's process.
type Process struct {
	Addr string
	// addresses of other transports, where the broker was started with them: tls, ws
	Other map[string]string
	PID   int // of the process that does the work
	cmd   *exec.Cmd
	ended chan struct{}
	name  string
	port  int
	dir   string

	builder *Builder
}

// brokerSpec says how to build and start one broker.
type brokerSpec struct {
	build   string // package to build, relative to the root; "" for none
	client  string // package of the client for its queues; "" where millrace bench is that
	command func(h *Builder, dir string, port int) (*exec.Cmd, error)
	version func(h *Builder) string
	pid     func(r *Process) (int, error) // where it is not the started process itself
	after   func(h *Builder)
}

var all = map[string]brokerSpec{
	"floor":     {build: "./tools/floor", command: floor, version: tree},
	"millrace":  {build: "./cmd/millrace", command: millrace, version: built},
	"before":    {version: func(h *Builder) string { return built(h.Earlier()) }},
	"mosquitto": {command: mosquitto, version: debian("mosquitto")},
	"nats":      {build: "./tools/brokers/nats", command: nats, version: module("github.com/nats-io/nats-server/v2")},
	"mochi":     {build: "./tools/brokers/mochi", command: mochi, version: module("github.com/mochi-mqtt/server/v2")},
	"jetstream": {build: "./tools/brokers/nats", client: "./tools/brokers/nats/jetstream", command: jetstream, version: module("github.com/nats-io/nats-server/v2")},
	"quorum":    {client: "./tools/brokers/rabbitmq", command: quorum, version: rabbitmqVersion, pid: rabbitmqPID, after: stopEpmd},
	"rabbitmq":  {command: rabbitmq, version: rabbitmqVersion, pid: rabbitmqPID, after: stopEpmd},
}

// Root finds the repository from the working directory.
func Root() (string, error) {
	out, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		return "", err
	}
	root := filepath.Dir(strings.TrimSpace(string(out)))
	if _, err := os.Stat(filepath.Join(root, "tools", "floor")); err != nil {
		return "", errors.New("run this within the repository")
	}
	return root, nil
}

// NewHouse makes the temporary folder; Close removes it.
func NewHouse() (*Builder, error) {
	root, err := Root()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "brokers")
	if err != nil {
		return nil, err
	}
	return &Builder{root: root, dir: dir}, nil
}

// Close removes what the house built. Brokers must have been stopped.
func (h *Builder) Close() { _ = os.RemoveAll(h.dir) }

// Build builds what Start(name) needs.
func (h *Builder) Build(ctx context.Context, name string) error {
	p, ok := all[name]
	if !ok {
		return fmt.Errorf("unknown broker %q", name)
	}
	if name == "before" && h.Before == "" {
		return errors.New(`"before" takes part, but no binary is named for it`)
	}
	for exe, source := range map[string]string{name: p.build, clientOf(name): p.client} {
		if source == "" || name == "millrace" && h.Binary != "" {
			continue
		}
		profile := "off"
		if name == "millrace" { // as a release is built
			profile = "release.pgo"
		}
		cmd := exec.CommandContext(ctx, "go", "build", "-pgo", profile, "-o", filepath.Join(h.dir, exe), ".")
		cmd.Dir = filepath.Join(h.root, source)
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("building %s: %w", exe, err)
		}
	}
	return nil
}

func clientOf(name string) string { return name + "-client" }

// Client is the program that takes a broker through queue scenarios in its own protocol; "" for
// those that millrace bench takes.
func (h *Builder) Client(name string) string {
	if all[name].client == "" {
		return ""
	}
	return filepath.Join(h.dir, clientOf(name))
}

// With is the same house with more arguments for millrace serve.
func (h *Builder) With(args ...string) *Builder {
	other := *h
	other.Args = append(slices.Clone(h.Args), args...)
	return &other
}

// Earlier is the same house whose Millrace is Before.
func (h *Builder) Earlier() *Builder {
	other := *h
	other.Binary = h.Before
	return &other
}

// Bridge is the same house whose Millrace and Mosquitto send all messages to another broker.
func (h *Builder) Bridge(to string) *Builder {
	other := h.With("--set", "connectors.far.url=mqtt://"+to, "--set", "connectors.far.out=#", "--set", "connectors.far.timeout=5m")
	other.lines = "connection far\naddress " + to + "\ntopic # out 1\n"
	return other
}

// Dir is where the brokers store what they store, each in a folder below.
func (h *Builder) Dir() string { return h.dir }

// Root of the repository.
func (h *Builder) Root() string { return h.root }

// Version of a broker, for the records.
func (h *Builder) Version(name string) string { return all[name].version(h) }

// startTimeout is for the slowest of them, which boots an Erlang machine: ten seconds, and a minute
// and more where much else runs.
const startTimeout = 3 * time.Minute

// StartSecure starts Millrace with listeners for TLS and WebSocket as well.
func (h *Builder) StartSecure(ctx context.Context) (*Process, error) {
	others := map[string]string{}
	p := all["millrace"]
	p.command = func(h *Builder, dir string, port int) (*exec.Cmd, error) { return secureMillrace(h, dir, port, others) }
	r, err := h.start(ctx, "millrace", p)
	if err == nil {
		r.Other = others
	}
	return r, err
}

// Start starts a broker on a free port of loopback, with empty stores, and waits until it accepts
// connections.
func (h *Builder) Start(ctx context.Context, name string) (*Process, error) {
	return h.start(ctx, name, all[name])
}

func (h *Builder) start(ctx context.Context, name string, p brokerSpec) (*Process, error) {
	dir, err := os.MkdirTemp(h.dir, name)
	if err != nil {
		return nil, err
	}
	port, err := freePort()
	if err != nil {
		return nil, err
	}
	return h.launch(ctx, name, p, dir, port)
}

// Restart kills a broker without a warning and starts it again on what it stored. It returns as
// soon as the broker accepts a connection.
func (h *Builder) Restart(ctx context.Context, r *Process) (*Process, error) {
	r.kill()
	_ = os.Remove(filepath.Join(r.dir, pidFile)) // of the one that ended
	return h.launch(ctx, r.name, all[r.name], r.dir, r.port)
}

func (h *Builder) launch(ctx context.Context, name string, p brokerSpec, dir string, port int) (*Process, error) {
	r := &Process{Addr: fmt.Sprintf("127.0.0.1:%d", port), name: name, port: port, dir: dir, ended: make(chan struct{}), builder: h}
	var err error
	if r.cmd, err = p.command(h, dir, port); err != nil {
		return nil, err
	}
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	r.cmd.Stdout, r.cmd.Stderr = log, log
	ownGroup(r.cmd)
	if err := r.cmd.Start(); err != nil {
		return nil, err
	}
	go func() { // ends with the process
		_ = r.cmd.Wait()
		close(r.ended)
	}()
	if err := r.ready(ctx, p); err != nil {
		text, _ := os.ReadFile(log.Name())
		r.Stop()
		return nil, fmt.Errorf("%s: %w\n%s", name, err, text)
	}
	return r, nil
}

// ready waits until the broker listens and its process is known.
func (r *Process) ready(ctx context.Context, p brokerSpec) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		c, err := net.Dial("tcp", r.Addr)
		if err == nil {
			_ = c.Close()
			// nobody listens, and the kernel chose this very port: connected to itself
			if c.LocalAddr().String() == r.Addr {
				continue
			}
			r.PID = r.cmd.Process.Pid
			if p.pid != nil {
				r.PID, err = p.pid(r)
			}
			return err
		}
		select {
		case <-r.ended:
			return errors.New("ended at once")
		case <-ctx.Done():
			return fmt.Errorf("does not listen: %w", err)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// Stop kills the broker and removes what it stored.
func (r *Process) Stop() {
	r.kill()
	_ = os.RemoveAll(r.dir)
}

// kill ends the broker at once.
func (r *Process) kill() {
	if r.PID != 0 && r.PID != r.cmd.Process.Pid {
		if p, err := os.FindProcess(r.PID); err == nil {
			_ = p.Kill()
		}
	}
	killGroup(r.cmd)
	<-r.ended
	if after := all[r.name].after; after != nil {
		after(r.builder)
	}
}

// PIDs are the processes of the broker: the one that does the work and those that it started.
func (r *Process) PIDs() []int {
	all := []int{r.PID}
	for i := 0; i < len(all); i++ {
		tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", all[i]))
		for _, t := range tasks {
			b, _ := os.ReadFile(t) // a task may have ended
			for f := range strings.FieldsSeq(string(b)) {
				if pid, err := strconv.Atoi(f); err == nil {
					all = append(all, pid)
				}
			}
		}
	}
	return all
}

// Processor is the time that a process has used of it, on Linux; 0 for one that is gone.
func Processor(pid int) time.Duration {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, rest, _ := strings.Cut(string(text), ") ")
	f := strings.Fields(rest)
	var user, system time.Duration
	if len(f) > 12 {
		_, _ = fmt.Sscan(f[11]+" "+f[12], (*int64)(&user), (*int64)(&system))
	}
	return (user + system) * 10 * time.Millisecond // the unit of /proc is a hundredth of a second
}

// freePort returns one that nobody listens on, and that no connection takes during a restart.
func freePort() (int, error) {
	ports, err := chaos.FreePorts(1)
	if err != nil {
		return 0, err
	}
	return ports[0], nil
}
