//go:build unix

package program

import (
	"os/exec"
	"syscall"
)

// useProcessGroup makes killProgram also end the processes that the program starts.
func useProcessGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// killProgram kills a program with its process group. Call it before Wait, after which the ID can
// be reused.
func killProgram(cmd *exec.Cmd) {
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // they may already have exited
	_ = cmd.Process.Kill()                              // it may have left its group
}
