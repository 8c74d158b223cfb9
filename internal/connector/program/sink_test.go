//go:build unix

package program

import (
	"errors"
	"io"
	"os/exec"
	"testing"
)

// The error of a failed program names one cause, and not the signal that the connector sent.
func TestProgramFailureNamesItsCause(t *testing.T) {
	for _, c := range []struct {
		script  string
		readErr error
		want    string
	}{
		{"echo no database >&2; exit 3", io.EOF, "the program exited: exit status 3; stderr: no database"},
		{"exec sleep 60 >&-", errors.New("invalid response"), "invalid response"},
	} {
		p := &programSink{cmd: exec.Command("sh", "-c", c.script)}
		p.cmd.Stderr = &p.last
		out, err := p.cmd.StdoutPipe()
		if err = errors.Join(err, p.cmd.Start()); err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, out) // waits until the script closes its output
		if got := p.terminate(c.readErr).Error(); got != c.want {
			t.Errorf("%s: got %q, want %q", c.script, got, c.want)
		}
	}
}
