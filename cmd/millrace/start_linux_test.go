package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
)

// A stop signal aborts startup even if disk I/O is blocked.
func TestSignalAbortsBlockedStartup(t *testing.T) {
	defer func(d time.Duration) { startupAbortTimeout = d }(startupAbortTimeout)
	startupAbortTimeout = 10 * time.Millisecond
	conf := config.Default()
	conf.Node.DataDir, conf.Admin.Address = t.TempDir(), ""
	stuck := filepath.Join(conf.Node.DataDir, "FORMAT")
	if err := syscall.Mkfifo(stuck, 0o600); err != nil {
		t.Fatal(err)
	}
	screen, ended, signals := newScreen(), make(chan error, 1), make(chan os.Signal, 1)
	go func() {
		ended <- serve(t.Context(), func() (*config.Config, error) { return conf, nil }, screen, signals)
	}()
	// The node opens the pipe right after it has locked the directory.
	for start := time.Now(); ; time.Sleep(time.Millisecond) {
		if _, err := os.Stat(filepath.Join(conf.Node.DataDir, "LOCK")); err == nil {
			break
		} else if time.Since(start) > 20*time.Second {
			t.Fatal(err)
		}
	}
	signals <- syscall.SIGTERM
	select {
	case err := <-ended:
		if err != nil {
			t.Errorf("serve: %v", err)
		}
	case <-time.After(20 * time.Second):
		t.Error("the signal is not obeyed")
	}
	if text := screen.await(t, "startup interrupted"); strings.Contains(text, "msg=ready") {
		t.Errorf("the node said:\n%s", text)
	}
	// Unblock the startup goroutine. It then fails without creating any more files.
	w, err := os.OpenFile(stuck, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_ = w.Close()
}
