//go:build unix

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Pause suspends the process until Resume, leaving its connections open. It waits until every
// thread has stopped: SIGSTOP can take a while to reach all threads on a busy machine, and the node
// keeps responding until then.
func (n *Node) Pause() {
	n.tb.Helper()
	n.signal(syscall.SIGSTOP)
	for began := time.Now(); time.Since(began) < timeout; time.Sleep(time.Millisecond) {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", n.PID()))
		if err != nil {
			n.tb.Fatal(err)
		}
		running := slices.ContainsFunc(threads, func(file string) bool {
			stat, err := os.ReadFile(file)
			return err == nil && !strings.Contains(string(stat), ") T ")
		})
		if !running {
			return
		}
	}
	n.tb.Fatal("the node is still running after SIGSTOP")
}

// Resume continues a process that Pause suspended.
func (n *Node) Resume() {
	n.tb.Helper()
	n.signal(syscall.SIGCONT)
}

func (n *Node) signal(s syscall.Signal) {
	n.tb.Helper()
	if err := syscall.Kill(n.PID(), s); err != nil {
		n.tb.Fatal(err)
	}
}
