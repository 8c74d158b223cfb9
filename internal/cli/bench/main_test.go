//go:build linux

package bench

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/wire"
)

var floorBinary string

// TestMain also serves as the entry point of worker processes. It builds tools/bench/floor, the
// minimal forwarding broker that most tests run against.
func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == "worker" {
		if err := Work(os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		panic(err)
	}
	floorBinary = filepath.Join(dir, "floor")
	if out, err := exec.Command("go", "build", "-o", floorBinary, "../../../tools/bench/floor").CombinedOutput(); err != nil {
		panic(string(out))
	}
	code := m.Run()
	_ = os.RemoveAll(dir)
	os.Exit(code)
}

// startBroker starts a broker that listens on addr and returns its PID. The broker is stopped when
// the test ends.
func startBroker(t testing.TB, addr, exe string, args ...string) int {
	t.Helper()
	cmd := exec.Command(exe, args...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	for range 200 {
		if c, err := net.Dial("tcp", addr); err == nil {
			c.Close()
			return cmd.Process.Pid
		}
		time.Sleep(20 * time.Millisecond)
	}
	t.Fatalf("%s does not listen on %s", exe, addr)
	return 0
}

func startFloor(t *testing.T) (addr string, pid int) {
	t.Helper()
	addr = wire.FreeAddress(t)
	return addr, startBroker(t, addr, floorBinary, "-listen", addr)
}

func mustRun(t testing.TB, addr string, s Scenario, change ...func(*Options)) *Result {
	t.Helper()
	target, err := ParseTarget(addr)
	if err != nil {
		t.Fatal(err)
	}
	if s.Name == "" {
		s.Name = t.Name()
	}
	o := Options{Scenario: s, Target: target, Command: []string{os.Args[0], "worker"}}
	for _, c := range change {
		c(&o)
	}
	r, err := Run(context.Background(), o)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func wantClean(t *testing.T, r *Result) {
	t.Helper()
	if len(r.Problems) > 0 {
		t.Errorf("problems: %q", r.Problems)
	}
	if !r.Check.Clean() || r.Check.Expected == 0 || r.Check.Received != r.Check.Expected {
		t.Errorf("check: %+v", r.Check)
	}
}
