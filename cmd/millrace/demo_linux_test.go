package main

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/demo"
)

// newDemoProcess returns a command that runs the demo, and the directory that it uses as TMPDIR.
func newDemoProcess(t *testing.T, args ...string) (c *exec.Cmd, temporary string) {
	t.Helper()
	c, temporary = exec.Command(os.Args[0], append([]string{"demo"}, args...)...), t.TempDir()
	c.Env = append(os.Environ(), asProgram+"=1", "TMPDIR="+temporary)
	return c, temporary
}

// demoLeftovers lists the processes and temporary directories of a demo that still exist.
func demoLeftovers(t *testing.T, temporary string) (all []string) {
	t.Helper()
	all, err := filepath.Glob(filepath.Join(temporary, "*"))
	if err != nil {
		t.Fatal(err)
	}
	processes, err := filepath.Glob("/proc/[0-9]*/environ")
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range processes {
		if text, err := os.ReadFile(p); err == nil && bytes.Contains(text, []byte("TMPDIR="+temporary)) {
			all = append(all, p)
		}
	}
	return all
}

// Without a terminal, the demo kills a node automatically, reports no lost messages, and cleans up.
func TestScriptedDemoReportsNoLoss(t *testing.T) {
	c, temporary := newDemoProcess(t, "--seconds", "1", "-o", "json")
	out, err := c.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var r demo.ScriptReport
	if err := json.Unmarshal(out, &r); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if r.Acknowledged == 0 || r.Delivered < r.Acknowledged || r.Lost > 0 || len(r.Failovers) == 0 {
		t.Errorf("%s", out)
	}
	if rest := demoLeftovers(t, temporary); len(rest) > 0 {
		t.Errorf("it left %v", rest)
	}
}

// The demo's nodes and temporary directory are removed even if the demo is killed.
func TestKilledDemoCleansUp(t *testing.T) {
	c, temporary := newDemoProcess(t, "--seconds", "1000")
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	output := make([]byte, 1000)
	for text := ""; !bytes.Contains([]byte(text), []byte("publishers")); { // all nodes are up
		n, err := out.Read(output)
		if err != nil {
			t.Fatalf("%v: %s", err, text)
		}
		text += string(output[:n])
	}
	// Expect the directory, the demo, the cleanup process and three nodes.
	if rest := demoLeftovers(t, temporary); len(rest) < 6 {
		t.Errorf("only %v", rest)
	}
	_ = c.Process.Kill()
	_ = c.Wait()
	for until := time.Now().Add(time.Minute); len(demoLeftovers(t, temporary)) > 0; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("it left %v", demoLeftovers(t, temporary))
		}
	}
}

// In the interactive demo, the user can kill one node, pause another and restart both. The final
// report shows no lost messages.
func TestDemoOnTerminal(t *testing.T) {
	c, temporary := newDemoProcess(t)
	o := onConsole(t, c)
	o.await(`(?s)All nodes are up.*n1 +up.*lost +0`)
	o.press("2k")
	o.await(`(?s)have a quorum and keep serving.*n2 +down.*n2 killed \(leader of \d of 3 partitions\): recovered in \d+ ms`)
	o.press("3p")
	o.await(`(?s)No quorum.*n3 +paused`)
	o.press("r2r")
	o.await(`(?s)All nodes are up.*n2 restarted`)
	o.press("?")
	o.await("SIGSTOP")
	o.press("xq")
	o.await(`lost +0`)
	if err := <-o.ended; err != nil {
		t.Errorf("%v:\n%s", err, o.text())
	}
	if rest := demoLeftovers(t, temporary); len(rest) > 0 {
		t.Errorf("it left %v", rest)
	}
}
