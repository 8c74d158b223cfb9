package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/chaos"
	"github.com/millrace-mq/millrace/tools/brokers"
)

// node is a process that serves.
type node struct {
	cmd         *exec.Cmd
	mqtt, admin string
	took        time.Duration // until it was ready
	ended       chan error    // has what Wait said once it has ended
}

// errLimit: the node lives, and is not ready in time.
var errLimit = errors.New("not ready in time")

// startNode starts a build on a folder and waits until it is ready.
func startNode(ctx context.Context, file, dir string, limit time.Duration) (*node, error) {
	ports, err := chaos.FreePorts(2)
	if err != nil {
		return nil, err
	}
	n := &node{mqtt: fmt.Sprint("127.0.0.1:", ports[0]), admin: fmt.Sprint("127.0.0.1:", ports[1]), ended: make(chan error, 1)}
	n.cmd = exec.CommandContext(ctx, file, "serve", "--mqtt", n.mqtt, "--admin", n.admin, "--data", filepath.Join(dir, "data"),
		"--set", "limits.max_queued_messages=100000000", "--set", "limits.max_queued_bytes=1GiB")
	log, err := os.OpenFile(filepath.Join(dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	n.cmd.Stderr = log
	began := time.Now()
	if err := n.cmd.Start(); err != nil {
		return nil, err
	}
	go func() { n.ended <- n.cmd.Wait() }() // ends with the process
	for !n.ready() {
		if n.took = time.Since(began); n.took > limit {
			return n, errLimit
		}
		select {
		case err := <-n.ended:
			said, _ := os.ReadFile(log.Name())
			return nil, fmt.Errorf("the node ended: %w\n%s", err, said)
		case <-time.After(10 * time.Millisecond):
		}
	}
	n.took = time.Since(began)
	return n, nil
}

func (n *node) ready() bool {
	answer, err := http.Get("http://" + n.admin + "/readyz")
	if err != nil {
		return false
	}
	defer answer.Body.Close()
	return answer.StatusCode == http.StatusOK
}

// memory gives a line of the process's status in MiB: VmRSS now, VmHWM the most so far.
func (n *node) memory(what string) (mib int) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.cmd.Process.Pid)) // none if it is gone
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, what+":"); ok {
			kib := 0
			if _, err := fmt.Sscan(rest, &kib); err == nil {
				return kib >> 10
			}
		}
	}
	return 0
}

func (n *node) processor() time.Duration { return brokers.Processor(n.cmd.Process.Pid) }

// end ends the process, in order or at once.
func (n *node) end(kill bool) error {
	if kill {
		_ = n.cmd.Process.Kill() // it may be gone
		<-n.ended                // says that it was killed
		return nil
	}
	if err := n.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	return <-n.ended
}
