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

// cleanupProcess is a helper process that kills the remaining nodes and removes the temporary
// directory when this process exits, even after a crash. It detects the exit by EOF on its standard
// input, which works on every operating system.
type cleanupProcess struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	dir string // temporary directory created by the helper
}

// SupervisorCommand holds the command-line arguments that make the binary call Supervise.
var SupervisorCommand = []string{"demo", "keeper"}

func startCleanupProcess(program string) (*cleanupProcess, error) {
	k := &cleanupProcess{cmd: exec.Command(program, SupervisorCommand...)}
	detach(k.cmd) // the helper must survive Ctrl-C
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
		return nil, errors.Join(fmt.Errorf("%s %s did not report its temporary directory: %w", program, strings.Join(SupervisorCommand, " "), err), k.close())
	}
	k.dir = strings.TrimSuffix(line, "\n")
	return k, nil
}

// register and unregister report the start and exit of a node process to the helper. Write errors
// are ignored: they mean that the helper was killed and can no longer clean up.
func (p *cleanupProcess) register(pid int)   { _, _ = fmt.Fprintln(p.in, "began", pid) }
func (p *cleanupProcess) unregister(pid int) { _, _ = fmt.Fprintln(p.in, "ended", pid) }

// close stops the helper and waits until it has removed the directory.
func (p *cleanupProcess) close() error {
	_ = p.in.Close() // EOF triggers the cleanup
	return p.cmd.Wait()
}

// Supervise is the main function of the cleanup process that a Cluster starts. It creates a
// temporary directory and writes the directory's path to its output. From its input, it then reads
// the PIDs of nodes as they start and exit. At EOF it kills the remaining nodes and removes the
// directory.
func Supervise(in io.Reader, out io.Writer) error {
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
			continue // line truncated when the parent exited
		}
		if what == "began" {
			alive[pid] = true
		} else {
			delete(alive, pid)
		}
	}
	for pid := range alive {
		if p, err := os.FindProcess(pid); err == nil {
			_ = p.Kill() // it may already have exited with its parent
		}
	}
	for range 100 { // retry, because a dying process may still create files
		err = os.RemoveAll(dir)
		if err == nil {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	return err
}
