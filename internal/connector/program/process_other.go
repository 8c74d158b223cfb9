//go:build !unix

package program

import "os/exec"

func useProcessGroup(*exec.Cmd) {}

// killProgram kills a program. The processes that it has started keep running.
func killProgram(cmd *exec.Cmd) {
	_ = cmd.Process.Kill() // it may already have exited
}
