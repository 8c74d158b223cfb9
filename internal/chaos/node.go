package chaos

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
)

// NodeState is how a node is.
type NodeState string

// The states.
const (
	Down     NodeState = "down"     // there is no process
	Starting NodeState = "starting" // it takes no clients yet
	Up       NodeState = "up"
	Paused   NodeState = "paused" // the process stands still, with its connections open
)

// Node is a node of a Cluster. Any goroutine may use it.
type Node struct {
	// constant
	Name  string
	Addr  string // where clients connect
	Admin string // of the admin listener
	Link  string // where other nodes connect
	Dir   string // node.data_dir
	Log   string // file with what it says on standard error, all starts together

	// Program is the path of the binary. Who starts the node may change it before.
	Program string

	c        *Cluster
	settings []string

	mu    sync.Mutex
	state NodeState     // guarded by mu, as what follows
	cmd   *exec.Cmd     // the latest process
	gone  chan struct{} // closed when that has ended
}

// State is how the node is now.
func (n *Node) State() NodeState {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state
}

// Start starts the process of a node that is down, and waits until it takes clients.
func (n *Node) Start(ctx context.Context) error {
	ready, gone, err := n.spawn()
	if err != nil {
		return fmt.Errorf("start of %s: %w", n.Name, err)
	}
	select {
	case <-ready:
	case <-gone:
		return fmt.Errorf("%s ended while it started:\n%s", n.Name, n.said())
	case <-ctx.Done():
		_ = n.Kill() // it may have ended just now
		return fmt.Errorf("%s was not ready in time: %w\n%s", n.Name, context.Cause(ctx), n.said())
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state == Starting {
		n.state = Up
	}
	return nil
}

// spawn starts the process. ready is closed when it takes clients, gone when it has ended.
func (n *Node) spawn() (ready, gone chan struct{}, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state != Down {
		return nil, nil, fmt.Errorf("it is %s", n.state)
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
	cmd.Env = ownSettings(os.Environ())
	cmd.Stderr = &readyLineWatcher{log: log, ready: ready}
	detach(cmd)
	if err := cmd.Start(); err != nil {
		return nil, nil, errors.Join(err, log.Close())
	}
	n.state, n.cmd, n.gone = Starting, cmd, gone
	n.c.supervisor.began(cmd.Process.Pid)
	go func() { // ends when the process has
		_ = cmd.Wait() // how it ended is in its log
		_ = log.Close()
		n.mu.Lock()
		defer n.mu.Unlock()
		n.c.supervisor.ended(cmd.Process.Pid)
		n.state = Down
		close(gone)
	}()
	return ready, gone, nil
}

// ownSettings takes those of Millrace out of an environment: they are of somebody else's node.
func ownSettings(env []string) (rest []string) {
	for _, e := range env {
		if !strings.HasPrefix(e, "MILLRACE_") {
			rest = append(rest, e)
		}
	}
	return rest
}

// Kill ends the process as a power switch would, but for the disk, and waits until it is gone.
func (n *Node) Kill() error { return n.end((*os.Process).Kill) }

// Stop asks the process to end in order, and waits until it has.
func (n *Node) Stop() error {
	return n.end(func(p *os.Process) error { return p.Signal(os.Interrupt) })
}

func (n *Node) end(how func(*os.Process) error) error {
	n.mu.Lock()
	if n.state == Down {
		n.mu.Unlock()
		return fmt.Errorf("%s is down", n.Name)
	}
	gone, err := n.gone, how(n.cmd.Process)
	n.mu.Unlock()
	if err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-gone
	return nil
}

// Pause makes the process stand still, with all its connections open.
func (n *Node) Pause() error { return n.hold(Up, Paused, pause) }

// Resume lets it go on.
func (n *Node) Resume() error { return n.hold(Paused, Up, resume) }

func (n *Node) hold(from, to NodeState, how func(*os.Process) error) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state != from {
		return fmt.Errorf("%s is %s", n.Name, n.state)
	}
	if err := how(n.cmd.Process); err != nil {
		return err
	}
	n.state = to
	return nil
}

// said is the end of the node's log or, if the program broke down, what it said about that first.
func (n *Node) said() string {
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

// readyLineWatcher writes to a node's log, and closes ready at the line that says so.
type readyLineWatcher struct {
	log   *os.File
	ready chan struct{} // nil once it is closed
	line  []byte        // what came of the last line
}

func (f *readyLineWatcher) Write(b []byte) (int, error) {
	if f.ready != nil {
		f.line = append(f.line, b...)
		if bytes.Contains(f.line, []byte("msg=ready")) {
			close(f.ready)
			f.ready, f.line = nil, nil
		} else if at := bytes.LastIndexByte(f.line, '\n'); at >= 0 {
			f.line = append(f.line[:0], f.line[at+1:]...)
		}
	}
	return f.log.Write(b)
}
