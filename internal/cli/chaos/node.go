package chaos

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
)

// NodeState is the state of a node's process.
type NodeState string

// Values of NodeState.
const (
	Down     NodeState = "down"     // not running
	Starting NodeState = "starting" // running, but not accepting clients yet
	Up       NodeState = "up"
	Paused   NodeState = "paused" // suspended, with its connections open
)

// Node is one node of a Cluster. Its methods are safe for concurrent use.
type Node struct {
	// The fields from Name to Log do not change after the cluster is created.
	Name  string
	Addr  string // MQTT listener address
	Admin string // admin API address
	Link  string // advertised cluster address
	Dir   string // node.data_dir
	Log   string // path of the file that collects stderr across restarts

	// Program is the path of the binary. It may be changed before calling Start.
	Program string

	c        *Cluster
	settings []string

	mu     sync.Mutex
	state  NodeState     // this and the following fields are guarded by mu
	cmd    *exec.Cmd     // the latest process
	exited chan struct{} // closed when the latest process exits
}

// State returns the node's current state.
func (n *Node) State() NodeState {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state
}

// PID returns the ID of the node's latest process. The node must have been started.
func (n *Node) PID() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cmd.Process.Pid
}

// Start starts a node that is down and waits until it accepts clients.
func (n *Node) Start(ctx context.Context) error {
	ready, gone, err := n.spawn()
	if err != nil {
		return fmt.Errorf("failed to start node %s: %w", n.Name, err)
	}
	select {
	case <-ready:
	case <-gone:
		return fmt.Errorf("node %s exited during startup:\n%s", n.Name, n.logExcerpt())
	case <-ctx.Done():
		_ = n.Kill() // the process may have just exited
		return fmt.Errorf("node %s did not become ready in time: %w\n%s", n.Name, context.Cause(ctx), n.logExcerpt())
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state == Starting {
		n.state = Up
	}
	return nil
}

// spawn starts the node's process. It returns two channels: ready is closed when the node accepts
// clients, and gone is closed when the process exits.
func (n *Node) spawn() (ready, gone chan struct{}, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state != Down {
		return nil, nil, fmt.Errorf("node is already %s", n.state)
	}
	log, err := os.OpenFile(n.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, nil, err
	}
	args := []string{"serve"}
	for _, s := range n.settings {
		args = append(args, "--set", s)
	}
	ready, gone = make(chan struct{}), make(chan struct{})
	cmd := exec.Command(n.Program, args...)
	// The MILLRACE_ variables are meant for the user's own broker and must not affect test nodes.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "MILLRACE_") })
	cmd.Stderr = &readyLineWatcher{log: log, ready: ready}
	detach(cmd)
	if err := cmd.Start(); err != nil {
		return nil, nil, errors.Join(err, log.Close())
	}
	n.state = Starting
	n.cmd = cmd
	n.exited = gone
	n.c.supervisor.register(cmd.Process.Pid)
	go func() { // returns when the process exits
		_ = cmd.Wait() // the node's log shows why it exited
		_ = log.Close()
		n.mu.Lock()
		defer n.mu.Unlock()
		n.c.supervisor.unregister(cmd.Process.Pid)
		n.state = Down
		close(gone)
	}()
	return ready, gone, nil
}

// Kill kills the process and waits for it to exit. Unlike a power failure, this does not lose
// unsynced disk writes.
func (n *Node) Kill() error { return n.terminate((*os.Process).Kill) }

// Stop shuts the process down gracefully and waits for it to exit.
func (n *Node) Stop() error {
	return n.terminate(func(p *os.Process) error { return p.Signal(os.Interrupt) })
}

func (n *Node) terminate(how func(*os.Process) error) error {
	n.mu.Lock()
	if n.state == Down {
		n.mu.Unlock()
		return fmt.Errorf("node %s is down", n.Name)
	}
	gone, err := n.exited, how(n.cmd.Process)
	n.mu.Unlock()
	if err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-gone
	return nil
}

// Pause suspends the process, leaving its connections open.
func (n *Node) Pause() error { return n.changeState(Up, Paused, pause) }

// Resume continues a paused process.
func (n *Node) Resume() error { return n.changeState(Paused, Up, resume) }

func (n *Node) changeState(from, to NodeState, how func(*os.Process) error) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state != from {
		return fmt.Errorf("node %s is %s", n.Name, n.state)
	}
	if err := how(n.cmd.Process); err != nil {
		return err
	}
	n.state = to
	return nil
}

// logExcerpt returns the last lines of the node's log or, if the process crashed, the start of the
// crash report.
func (n *Node) logExcerpt() string {
	text, err := os.ReadFile(n.Log)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	from := max(0, len(lines)-10)
	for i, line := range lines {
		if strings.HasPrefix(line, "panic:") || strings.HasPrefix(line, "fatal error:") {
			from = i
		}
	}
	return "  " + strings.Join(lines[from:min(len(lines), from+20)], "\n  ")
}

// readyLineWatcher copies a node's output to its log file and closes ready when the node logs
// "msg=ready".
type readyLineWatcher struct {
	log   *os.File
	ready chan struct{} // nil once it is closed
	line  []byte        // incomplete last line
}

func (w *readyLineWatcher) Write(b []byte) (int, error) {
	if w.ready != nil {
		w.line = append(w.line, b...)
		if bytes.Contains(w.line, []byte("msg=ready")) {
			close(w.ready)
			w.ready, w.line = nil, nil
		} else if at := bytes.LastIndexByte(w.line, '\n'); at >= 0 {
			w.line = append(w.line[:0], w.line[at+1:]...)
		}
	}
	return w.log.Write(b)
}
