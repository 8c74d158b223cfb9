// Package brokers builds and starts the brokers used in benchmarks: Millrace, the baseline
// (tools/bench/floor), and the other brokers that Millrace is compared with. Each runs with its
// fastest settings: TCP_NODELAY on, unlimited queues and in-flight windows, and logging off.
// settings.go has one function per broker with these settings.
//
// Mosquitto and RabbitMQ are installed from packages by the deps script. NATS server and mochi are
// built from the subdirectories of this package, which are separate Go modules.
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
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
)

// Builder builds brokers into a temporary directory and starts them from there.
type Builder struct {
	root string // repository root
	dir  string
	// Binary, if set, is the Millrace binary to run instead of one built from the working tree.
	Binary string
	// Before is the path of an older Millrace binary to compare against. See Builder.Earlier.
	Before string
	// Args holds extra arguments for millrace serve. The next field, lines, holds extra text for
	// mosquitto.conf.
	Args   []string
	lines  string
	prefix []string // command that starts the broker, if any
}

// Process is a running broker.
type Process struct {
	Addr string
	// Other maps "tls" and "ws" to listener addresses. Only StartSecure sets it.
	Other map[string]string
	PID   int // ID of the broker process itself, not of a wrapper script
	cmd   *exec.Cmd
	ended chan struct{}
	name  string
	port  int
	dir   string

	builder *Builder
}

// brokerSpec describes how to build and start one broker.
type brokerSpec struct {
	build   string // package to build, relative to the repository root; empty if there is none
	client  string // package of the queue benchmark client; empty if millrace bench is the client
	command func(h *Builder, dir string, port int) (*exec.Cmd, error)
	version func(h *Builder) string
	// pid finds the broker's process ID if the command is a wrapper script.
	pid   func(r *Process) (int, error)
	after func(h *Builder)
}

var all = map[string]brokerSpec{
	"floor":     {build: "./tools/bench/floor", command: floor, version: treeVersion},
	"millrace":  {build: "./cmd/millrace", command: millrace, version: millraceVersion},
	"before":    {version: func(h *Builder) string { return millraceVersion(h.Earlier()) }},
	"mosquitto": {command: mosquitto, version: mosquittoVersion},
	"nats":      {build: "./tools/bench/brokers/nats", command: nats, version: moduleVersion("github.com/nats-io/nats-server/v2")},
	"mochi":     {build: "./tools/bench/brokers/mochi", command: mochi, version: moduleVersion("github.com/mochi-mqtt/server/v2")},
	"jetstream": {build: "./tools/bench/brokers/nats", client: "./tools/bench/brokers/nats/jetstream", command: jetstream, version: moduleVersion("github.com/nats-io/nats-server/v2")},
	"quorum":    {client: "./tools/bench/brokers/rabbitmq", command: quorum, version: rabbitmqVersion, pid: rabbitmqPID, after: stopEpmd},
	"rabbitmq":  {command: rabbitmq, version: rabbitmqVersion, pid: rabbitmqPID, after: stopEpmd},
}

// Root returns the root of the repository that contains the working directory.
func Root() (string, error) {
	out, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		return "", err
	}
	root := filepath.Dir(strings.TrimSpace(string(out)))
	if _, err := os.Stat(filepath.Join(root, "tools", "bench")); err != nil {
		return "", errors.New("this command must be run inside the Millrace repository")
	}
	return root, nil
}

// NewBuilder returns a Builder with a new temporary directory. Call Close to remove the directory.
func NewBuilder() (*Builder, error) {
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

// Close removes the temporary directory. All brokers must be stopped first.
func (b *Builder) Close() { _ = os.RemoveAll(b.dir) }

// Build compiles the named broker and its benchmark client, if they are built from source. Call it
// before Start.
func (b *Builder) Build(ctx context.Context, name string) error {
	p, ok := all[name]
	if !ok {
		return fmt.Errorf("unknown broker %q", name)
	}
	if name == "before" && b.Before == "" {
		return errors.New(`broker "before" is selected but has no binary; pass one with -before`)
	}
	for exe, source := range map[string]string{name: p.build, clientOf(name): p.client} {
		if source == "" || name == "millrace" && b.Binary != "" {
			continue
		}
		profile := "off"
		if name == "millrace" { // Use profile-guided optimization, as release builds do.
			profile = "release.pgo"
		}
		cmd := exec.CommandContext(ctx, "go", "build", "-pgo", profile, "-o", filepath.Join(b.dir, exe), ".")
		cmd.Dir = filepath.Join(b.root, source)
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("building %s: %w", exe, err)
		}
	}
	return nil
}

func clientOf(name string) string { return name + "-client" }

// Client returns the path of the program that runs queue scenarios against the named broker in its
// native protocol. It returns "" if millrace bench drives the broker over MQTT.
func (b *Builder) Client(name string) string {
	if all[name].client == "" {
		return ""
	}
	return filepath.Join(b.dir, clientOf(name))
}

// With returns a copy of the Builder that passes additional arguments to millrace serve.
func (b *Builder) With(args ...string) *Builder {
	other := *b
	other.Args = append(slices.Clone(b.Args), args...)
	return &other
}

// Earlier returns a copy of the Builder that runs the older binary in b.Before as Millrace.
func (b *Builder) Earlier() *Builder {
	other := *b
	other.Binary = b.Before
	return &other
}

// Bridge returns a copy of the Builder that configures Millrace and Mosquitto to forward all
// messages to the broker at the given address.
func (b *Builder) Bridge(to string) *Builder {
	other := b.With("--set", "connectors.far.url=mqtt://"+to, "--set", "connectors.far.out=#", "--set", "connectors.far.timeout=5m")
	other.lines = "connection far\naddress " + to + "\ntopic # out 1\n"
	return other
}

// Dir returns the temporary directory. Each broker stores its data in a subdirectory of it.
func (b *Builder) Dir() string { return b.dir }

// Root returns the repository root.
func (b *Builder) Root() string { return b.root }

// Version returns the version of the named broker, for use in reports.
func (b *Builder) Version(name string) string { return all[name].version(b) }

// startTimeout limits how long a broker may take to start. The slowest is RabbitMQ, whose Erlang VM
// needs about ten seconds, or over a minute on a busy machine.
const startTimeout = 3 * time.Minute

// StartSecure starts Millrace with additional TLS and WebSocket listeners.
func (b *Builder) StartSecure(ctx context.Context) (*Process, error) {
	others := map[string]string{}
	p := all["millrace"]
	p.command = func(h *Builder, dir string, port int) (*exec.Cmd, error) { return secureMillrace(h, dir, port, others) }
	r, err := b.start(ctx, "millrace", p)
	if err == nil {
		r.Other = others
	}
	return r, err
}

// Start starts the named broker on a free loopback port with an empty data directory, and waits
// until it accepts connections.
func (b *Builder) Start(ctx context.Context, name string) (*Process, error) {
	return b.start(ctx, name, all[name])
}

func (b *Builder) start(ctx context.Context, name string, p brokerSpec) (*Process, error) {
	dir, err := os.MkdirTemp(b.dir, name)
	if err != nil {
		return nil, err
	}
	port, err := freePort()
	if err != nil {
		return nil, err
	}
	return b.launch(ctx, name, p, dir, port)
}

// Restart kills a broker abruptly and starts it again with the same data directory. It returns as
// soon as the broker accepts a connection.
func (b *Builder) Restart(ctx context.Context, r *Process) (*Process, error) {
	r.Kill()
	return b.Relaunch(ctx, r)
}

// Relaunch starts a broker that has exited, with the same data directory and port. It returns as
// soon as the broker accepts a connection.
func (b *Builder) Relaunch(ctx context.Context, r *Process) (*Process, error) {
	_ = os.Remove(filepath.Join(r.dir, pidFile)) // left by a killed process
	return b.launch(ctx, r.name, all[r.name], r.dir, r.port)
}

func (b *Builder) launch(ctx context.Context, name string, p brokerSpec, dir string, port int) (*Process, error) {
	r := &Process{Addr: fmt.Sprintf("127.0.0.1:%d", port), name: name, port: port, dir: dir, ended: make(chan struct{}), builder: b}
	var err error
	if r.cmd, err = p.command(b, dir, port); err != nil {
		return nil, err
	}
	if b.prefix != nil {
		wrapper := exec.Command(b.prefix[0], slices.Concat(b.prefix[1:], []string{r.cmd.Path}, r.cmd.Args[1:])...)
		r.cmd.Path, r.cmd.Args, r.cmd.Err = wrapper.Path, wrapper.Args, errors.Join(r.cmd.Err, wrapper.Err)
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
	go func() { // exits when the process exits
		_ = r.cmd.Wait()
		close(r.ended)
	}()
	if err := r.waitReady(ctx, p); err != nil {
		text, _ := os.ReadFile(log.Name())
		r.Stop()
		return nil, fmt.Errorf("%s: %w\n%s", name, err, text)
	}
	return r, nil
}

// waitReady waits until the broker accepts connections, then sets the PID field.
func (process *Process) waitReady(ctx context.Context, p brokerSpec) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		c, err := net.Dial("tcp", process.Addr)
		if err == nil {
			_ = c.Close()
			// If the broker is not listening yet, the kernel can pick the broker's port as the
			// source port of this connection. The socket then connects to itself. Retry in that
			// case.
			if c.LocalAddr().String() == process.Addr {
				continue
			}
			process.PID = process.cmd.Process.Pid
			if p.pid != nil {
				process.PID, err = p.pid(process)
			}
			return err
		}
		select {
		case <-process.ended:
			return errors.New("broker exited during startup")
		case <-ctx.Done():
			return fmt.Errorf("broker is not accepting connections: %w", err)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// Stop kills the broker and removes its data directory.
func (process *Process) Stop() {
	process.Kill()
	_ = os.RemoveAll(process.dir)
}

// Shutdown sends SIGTERM to the broker and waits for it to exit. It keeps the data directory, and
// returns an error unless the exit status is 0.
func (process *Process) Shutdown(ctx context.Context) error {
	if err := process.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		return fmt.Errorf("stopping %s: %w", process.name, err)
	}
	select {
	case <-process.ended:
	case <-ctx.Done():
		return ctx.Err()
	}
	if state := process.cmd.ProcessState; !state.Success() {
		text, _ := os.ReadFile(filepath.Join(process.dir, "log"))
		return fmt.Errorf("%s did not shut down cleanly: %s\n%s", process.name, state, text)
	}
	return nil
}

// Kill kills the broker's process group and waits for the broker to exit. It keeps the data
// directory.
func (process *Process) Kill() {
	if process.PID != 0 && process.PID != process.cmd.Process.Pid {
		if p, err := os.FindProcess(process.PID); err == nil {
			_ = p.Kill()
		}
	}
	killGroup(process.cmd)
	<-process.ended
	if after := all[process.name].after; after != nil {
		after(process.builder)
	}
}

// PIDs returns the process IDs of the broker and all its descendants.
func (process *Process) PIDs() []int {
	all := []int{process.PID}
	for i := 0; i < len(all); i++ {
		tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", all[i]))
		for _, t := range tasks {
			b, _ := os.ReadFile(t) // the thread may have exited
			for f := range strings.FieldsSeq(string(b)) {
				if pid, err := strconv.Atoi(f); err == nil {
					all = append(all, pid)
				}
			}
		}
	}
	return all
}

// CPUTime returns the user and system CPU time that a process has used. It works only on Linux, and
// returns 0 if the process does not exist.
func CPUTime(pid int) time.Duration {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, rest, _ := strings.Cut(string(text), ") ")
	f := strings.Fields(rest)
	var user, system time.Duration
	if len(f) > 12 {
		_, _ = fmt.Sscan(f[11]+" "+f[12], (*int64)(&user), (*int64)(&system))
	}
	return (user + system) * 10 * time.Millisecond // /proc counts in ticks of 10 ms
}

// PeakMemory returns the highest resident memory of a process so far, in bytes. It works only on
// Linux, and returns 0 if the process does not exist.
func PeakMemory(pid int) int64 {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(text), "\nVmHWM:")
	var kib int64
	_, _ = fmt.Sscan(rest, &kib)
	return kib << 10
}

// freePort returns an unused port that the kernel will not assign to an outgoing connection while a
// broker restarts.
func freePort() (int, error) {
	ports, err := chaos.FreePorts(1)
	if err != nil {
		return 0, err
	}
	return ports[0], nil
}
