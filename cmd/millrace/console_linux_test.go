package main

import (
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/gdamore/tcell/v3/vt"
)

// console is a millrace process running on an emulated 80x24 terminal.
type console struct {
	t     *testing.T
	cmd   *exec.Cmd
	keys  *os.File
	term  vt.MockTerm
	ended chan error    // receives the result of Wait
	gone  chan struct{} // closed when the process has exited
}

// onConsole starts c on an emulated terminal.
func onConsole(t *testing.T, c *exec.Cmd) *console {
	t.Helper()
	c.Env = append(c.Environ(), asProgram+"=1", "TERM=xterm-256color", "LC_ALL=C.UTF-8")
	end, err := pty.StartWithSize(c, &pty.Winsize{Rows: 24, Cols: 80})
	if err != nil {
		t.Fatal(err)
	}
	o := &console{t: t, cmd: c, keys: end, term: vt.NewMockTerm(), ended: make(chan error, 1), gone: make(chan struct{})}
	if err := o.term.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { _, _ = io.Copy(end, o.term) }() // terminal replies; ends when it closes
	go func() {                                 // ends with the process
		_, _ = io.Copy(o.term, end)
		o.ended <- c.Wait()
		close(o.gone)
	}()
	t.Cleanup(func() {
		_ = c.Process.Kill()
		_ = o.term.Close()
		_ = end.Close()
	})
	return o
}

// text returns the contents of the screen.
func (c *console) text() string {
	var b strings.Builder
	size := c.term.Backend().GetSize()
	for y := range size.Y {
		line := ""
		for x := range size.X {
			cell := c.term.GetCell(vt.Coord{X: x, Y: y})
			if cell.C == "" {
				cell.C = " "
			}
			line += cell.C
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
	return b.String()
}

// await waits until the screen matches pattern and returns its contents.
func (c *console) await(pattern string) string {
	c.t.Helper()
	re := regexp.MustCompile(pattern)
	for until := time.After(time.Minute); ; {
		over := false
		select {
		case <-c.gone:
			over = true
		case <-until:
			over = true
		case <-time.After(10 * time.Millisecond):
		}
		text := c.text()
		if re.MatchString(text) {
			return text
		}
		if over {
			c.t.Fatalf("no %q on the terminal:\n%s", pattern, text)
		}
	}
}

// press sends keystrokes to the process.
func (c *console) press(keys string) {
	c.t.Helper()
	if _, err := c.keys.WriteString(keys); err != nil {
		c.t.Fatal(err)
	}
}
