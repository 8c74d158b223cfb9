//go:build !unix

package chaos

import (
	"errors"
	"os"
	"os/exec"
)

var errPause = errors.New("pausing a process is not supported on this operating system")

func detach(*exec.Cmd) {}

func pause(*os.Process) error { return errPause }

func resume(*os.Process) error { return errPause }
