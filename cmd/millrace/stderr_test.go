package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// asProgram is the environment variable that makes the test binary run main. It has no MILLRACE_
// prefix, because such variables are not passed on to the nodes that millrace starts.
const asProgram = "TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

// A node keeps serving clients and shuts down cleanly when the reader of its log is blocked or has
// exited.
func TestServeToleratesBlockedOrClosedLog(t *testing.T) {
	for name, gone := range map[string]bool{"stopped": false, "gone": true} {
		t.Run(name, func(t *testing.T) {
			r, w, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			defer w.Close()
			if gone {
				r.Close()
			} else { // fill the pipe before the node logs anything
				_ = w.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
				for err == nil {
					_, err = w.Write(make([]byte, 4096))
				}
			}
			dir := t.TempDir()
			socket := filepath.Join(dir, "s")
			c := exec.Command(os.Args[0], "serve", "--mqtt", "off", "--admin", "off", "--data", filepath.Join(dir, "data"),
				"--set", "listeners.u.type=unix", "--set", "listeners.u.address="+socket, "--set", "log.level=debug")
			c.Env = append(os.Environ(), asProgram+"=1")
			c.Stderr = w
			if err := c.Start(); err != nil {
				t.Fatal(err)
			}
			ended := make(chan error, 1)
			go func() { ended <- c.Wait() }()
			// The timer fires only if the test hangs.
			limit := time.AfterFunc(time.Minute, func() { _ = c.Process.Kill() })
			defer limit.Stop()
			for served := 0; served < 20; {
				select {
				case err := <-ended:
					t.Fatalf("the node ended after %d clients: %v", served, err)
				default:
				}
				if _, err := command(t, "", "pub", "-b", "unix://"+socket, "-q", "1", "--timeout", "10s", "lamp", "on"); err == nil {
					served++
				} else if served > 0 {
					t.Fatalf("not served: %v", err)
				} else {
					time.Sleep(5 * time.Millisecond) // the node is still starting
				}
			}
			_ = c.Process.Signal(syscall.SIGTERM)
			if err := <-ended; err != nil {
				t.Errorf("did not stop in order: %v", err)
			}
		})
	}
}
