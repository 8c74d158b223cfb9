package chaos

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

// cleanupProcess is a process that outlives this one, however it ends: it then kills the nodes that
// are left, and removes the temporary folder. It learns of the end by the pipe that is its standard
// input, so it works on every system.
type cleanupProcess struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	dir string // that it has made
}

// SupervisorCommand are the words after the program's name that start Keep.
var SupervisorCommand = []string{"demo", "keeper"}

func startCleanupProcess(program string) (*cleanupProcess, error) {
	k := &cleanupProcess{cmd: exec.Command(program, SupervisorCommand...)}
	detach(k.cmd) // Ctrl-C is not for it
	var err error
	if k.in, err = k.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := k.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := k.cmd.Start(); err != nil {
		return nil, err
	}
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s %s gives no folder: %w", program, strings.Join(SupervisorCommand, " "), err), k.close())
	}
	k.dir = strings.TrimSuffix(line, "\n")
	return k, nil
}

// began and ended tell it of a process. Where it is gone, somebody killed it, and nothing is kept
// any more.
func (k *cleanupProcess) began(pid int) { _, _ = fmt.Fprintln(k.in, "began", pid) }
func (k *cleanupProcess) ended(pid int) { _, _ = fmt.Fprintln(k.in, "ended", pid) }

// close returns when the folder is removed.
func (k *cleanupProcess) close() error {
	_ = k.in.Close() // that is the sign
	return k.cmd.Wait()
}

// Keep is the process that a Cluster starts beside its nodes. It makes a temporary folder, says
// where, and reads which processes there are. When in ends it kills them and removes the folder.
func Keep(in io.Reader, out io.Writer) error {
	dir, err := os.MkdirTemp("", "millrace-")
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintln(out, dir); err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	alive := map[int]bool{}
	for lines := bufio.NewScanner(in); lines.Scan(); {
		var what string
		var pid int
		if _, err := fmt.Sscan(lines.Text(), &what, &pid); err != nil {
			continue // cut short by the end
		}
		if what == "began" {
			alive[pid] = true
		} else {
			delete(alive, pid)
		}
	}
	for pid := range alive {
		if p, err := os.FindProcess(pid); err == nil {
			_ = p.Kill() // it may have ended with the one that started it
		}
	}
	for range 100 { // a process that is being killed may still make files
		if err = os.RemoveAll(dir); err == nil {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	return err
}
