// Package process runs `millrace serve` as a separate process, for tests that kill it, fill its
// disk or check how it exits. The binary is built from the source tree once per test binary, with
// the race detector if the test uses it.
//
// A node's standard error is captured and printed if the test fails. If a node exits unexpectedly,
// the next call to Alive, Kill or Stop fails the test.
package process

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// timeout is how long a node may take to start or stop. Only a failing test waits this long.
const timeout = 2 * time.Minute

var binary struct {
	once sync.Once
	dir  string
	err  error
}

// Binary returns the path of the millrace binary, which it builds on the first call. If
// MILLRACE_TEST_BINARY is set, Binary returns that path instead, unless the test uses the race
// detector. scripts/test sets it so that all packages share one build.
func Binary() (string, error) {
	if path := os.Getenv("MILLRACE_TEST_BINARY"); path != "" && !race {
		return path, nil
	}
	b := &binary
	b.once.Do(func() {
		b.dir, b.err = os.MkdirTemp("", "millrace-process-")
		if b.err != nil {
			return
		}
		args := []string{"build", "-o", filepath.Join(b.dir, "millrace")}
		if race {
			// Use the same build tag as `make race`, so that the dependencies are already in the
			// build cache.
			args = append(args, "-race", "-tags", "pebblegozstd")
		}
		out, err := exec.Command("go", append(args, "github.com/millrace-mq/millrace/cmd/millrace")...).CombinedOutput()
		if err != nil {
			b.err = fmt.Errorf("go build: %w\n%s", err, out)
		}
	})
	return filepath.Join(b.dir, "millrace"), b.err
}

// Main runs the tests of a package and then removes the binary that was built for them. Call it
// from TestMain.
func Main(m *testing.M) {
	code := m.Run()
	RemoveBinary()
	os.Exit(code)
}

// RemoveBinary removes the binary that Binary has built, if any.
func RemoveBinary() {
	if binary.dir != "" {
		_ = os.RemoveAll(binary.dir) // a leftover temporary directory is harmless
	}
}

// Node is a node that runs in its own process, always on the same data directory. It is not safe
// for concurrent use, except that any goroutine may wait on Gone.
type Node struct {
	Dir  string        // value of node.data_dir
	Addr string        // address of the MQTT listener; changes with each start
	Took time.Duration // time from process start until the node was ready

	// Spawn, if not nil, replaces exec.Cmd.Start, for example to start the process in a network
	// namespace.
	Spawn func(*exec.Cmd) error

	tb       testing.TB
	settings []string
	log      *tail
	cmd      *exec.Cmd // nil if no process is running
	gone     chan struct{}
	ended    error // result of cmd.Wait; valid once gone is closed
	starts   int
}

// New returns a node without starting it. The settings have the form "section.key=value" and
// override the test defaults. dir is the data directory; "" selects a temporary directory that is
// removed after the test.
func New(tb testing.TB, dir string, settings ...string) *Node {
	tb.Helper()
	if dir == "" {
		dir = tb.TempDir()
	}
	n := &Node{Dir: dir, tb: tb, log: newTail()}
	n.settings = append([]string{
		"listeners.mqtt.address=127.0.0.1:0", "admin.address=", "node.data_dir=" + dir, "log.format=text",
	}, settings...)
	tb.Cleanup(func() {
		if n.cmd != nil {
			n.signalAndWait(syscall.SIGKILL)
		}
		if tb.Failed() {
			tb.Logf("log of the node in %s (%d starts):\n%s", dir, n.starts, n.log)
		}
	})
	return n
}

// URL returns the client URL for a node's address. It panics if the address is empty, because a
// bare "mqtt://" would connect to any local broker on port 1883 instead of the node.
func URL(address string) string {
	if address == "" {
		panic("cannot connect a client: the node has no address because it is not running")
	}
	return "mqtt://" + address
}

// Set adds a setting of the form "section.key=value". It takes effect at the next start.
func (n *Node) Set(setting string) { n.settings = append(n.settings, setting) }

// Start starts the process and waits until it accepts connections.
func (n *Node) Start() {
	n.tb.Helper()
	if err := n.TryStart(); err != nil {
		n.tb.Fatal(err)
	}
}

// TryStart is like Start, but returns an error with the exit status if the node fails to start. Log
// returns the node's output.
func (n *Node) TryStart() error {
	began := time.Now()
	ready, err := n.launch()
	if err != nil {
		return err
	}
	select {
	case n.Addr = <-ready:
		n.Took = time.Since(began)
		return nil
	case <-n.gone:
		n.cmd = nil
		return fmt.Errorf("the node did not start: %w\n%s", n.exitError(), n.log)
	case <-time.After(timeout):
		n.signalAndWait(syscall.SIGQUIT) // SIGQUIT writes the goroutine stacks to the log
		return fmt.Errorf("the node was not ready within %v\n%s", timeout, n.log)
	}
}

// Launch starts the process without waiting. Use it for a node that is not expected to become
// ready.
func (n *Node) Launch() {
	n.tb.Helper()
	if _, err := n.launch(); err != nil {
		n.tb.Fatal(err)
	}
}

// launch starts the process. The returned channel receives the MQTT address once the node accepts
// connections.
func (n *Node) launch() (ready chan string, err error) {
	program, err := Binary()
	if err != nil {
		return nil, err
	}
	args := []string{"serve"}
	for _, s := range n.settings {
		args = append(args, "--set", s)
	}
	n.cmd = exec.Command(program, args...)
	out, err := n.cmd.StderrPipe()
	if err != nil {
		return nil, err
	}
	n.starts++
	n.log.addLine(fmt.Sprintf("--- start %d", n.starts))
	spawn := n.Spawn
	if spawn == nil {
		spawn = (*exec.Cmd).Start
	}
	if err := spawn(n.cmd); err != nil {
		n.cmd = nil
		return nil, err
	}
	ready = make(chan string, 1)
	n.gone = make(chan struct{})
	go n.readLog(n.cmd, out, ready, n.gone) // exits when the process does
	return ready, nil
}

// readLog captures the output of the process until the process exits.
func (n *Node) readLog(cmd *exec.Cmd, out interface{ Read([]byte) (int, error) }, ready chan string, gone chan struct{}) {
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 1<<20)
	addr := ""
	for lines.Scan() {
		line := lines.Text()
		n.log.addLine(line)
		if words := strings.Fields(line); len(words) >= 4 && words[0] == "listener" && words[1] == "mqtt" {
			addr = words[3]
		}
		if strings.Contains(line, "msg=ready") && (addr != "" || strings.Contains(line, "role=standby")) {
			ready <- addr
			addr = ""
		}
	}
	n.ended = cmd.Wait()
	close(gone)
}

// exitError returns the exit status of the process as a non-nil error. It must be called only after
// the channel n.gone has been closed.
func (n *Node) exitError() error {
	if n.ended == nil {
		return errors.New("exit status 0")
	}
	return n.ended
}

// Gone returns a channel that is closed when the process has exited for any reason.
func (n *Node) Gone() <-chan struct{} { return n.gone }

// Alive fails the test if the process has exited unexpectedly.
func (n *Node) Alive() {
	n.tb.Helper()
	select {
	case <-n.gone:
		n.tb.Fatalf("the node exited unexpectedly: %v", n.exitError())
	default:
	}
}

// Kill terminates the process with SIGKILL. Unlike a power loss, this preserves unsynced writes. It
// fails the test if the process has already exited.
func (n *Node) Kill() {
	n.tb.Helper()
	n.Alive()
	n.signalAndWait(syscall.SIGKILL)
}

// Stop shuts the node down gracefully with SIGTERM and waits for it to exit.
func (n *Node) Stop() {
	n.tb.Helper()
	n.Alive()
	if err := n.signalAndWait(syscall.SIGTERM); err != nil {
		n.tb.Fatalf("stop: %v", err)
	}
}

// Exit waits for the process to exit on its own. It returns the exit code, or -1 if a signal
// terminated the process.
func (n *Node) Exit() int {
	n.tb.Helper()
	select {
	case <-n.gone:
	case <-time.After(timeout):
		n.signalAndWait(syscall.SIGQUIT)
		n.tb.Fatalf("the node did not exit within %v", timeout)
	}
	code := n.cmd.ProcessState.ExitCode()
	n.cmd = nil
	return code
}

// signalAndWait sends a signal and waits for the process to exit. It kills the process after the
// timeout.
func (n *Node) signalAndWait(s syscall.Signal) error {
	_ = n.cmd.Process.Signal(s) // the process may have exited already
	select {
	case <-n.gone:
	case <-time.After(timeout):
		_ = n.cmd.Process.Kill()
		<-n.gone
	}
	n.cmd = nil
	return n.ended
}

// PID returns the process ID.
func (n *Node) PID() int { return n.cmd.Process.Pid }

// Log returns the most recent lines of the node's output.
func (n *Node) Log() string { return n.log.String() }
