//go:build unix

package brokers

import (
	"os/exec"
	"syscall"
)

// ownGroup makes the command start in a new process group, so that killGroup also kills its
// children.
func ownGroup(c *exec.Cmd) { c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

func killGroup(c *exec.Cmd) { _ = syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
