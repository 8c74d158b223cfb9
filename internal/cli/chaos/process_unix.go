//go:build unix

package chaos

import (
	"os"
	"os/exec"
	"syscall"
)

// detach runs the command in its own process group, so that it does not receive terminal signals
// such as Ctrl-C.
func detach(c *exec.Cmd) { c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

func pause(p *os.Process) error { return p.Signal(syscall.SIGSTOP) }

func resume(p *os.Process) error { return p.Signal(syscall.SIGCONT) }
