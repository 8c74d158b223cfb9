package crash

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// smallDisk mounts a file system of the given size. It is only visible to this goroutine and the
// processes that it starts.
func smallDisk(t *testing.T, size string) string {
	t.Helper()
	need.Root(t, "mount a file system")
	dir := t.TempDir()
	// Never unlock the thread, so that it exits with the test and its mount namespace is discarded.
	runtime.LockOSThread()
	if err := syscall.Unshare(syscall.CLONE_NEWNS); err != nil {
		t.Skip("cannot create a mount namespace:", err)
	}
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size="+size); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// fillDisk fills the remaining free space with a file and returns its path.
func fillDisk(t *testing.T, dir string) string {
	t.Helper()
	f, err := os.Create(filepath.Join(dir, "of somebody else"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for block := make([]byte, 1<<20); err == nil; {
		_, err = f.Write(block)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	return f.Name()
}

// When another program fills the disk, the node rejects new messages and still delivers stored
// ones. It accepts messages again without a restart once space is free.
func TestFullDisk(t *testing.T) {
	tier.SkipInGate(t, "fills a file system")
	dir := smallDisk(t, "384m")
	n := process.New(t, filepath.Join(dir, "data"), "storage.min_free=64MiB")
	n.Start()
	c, err := client.Dial(t.Context(), client.Options{URL: process.URL(n.Addr), ClientID: "p", CleanStart: true, Buffer: 1 << 16})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	body := bytes.Repeat([]byte("x"), 32<<10)
	publish := func() error {
		return c.Publish(ctx, &mqtt.Publish{Topic: []byte("$queue/q"), Payload: body, QoS: 1})
	}
	receive := func(many int) {
		t.Helper()
		for i := range many {
			if _, err := c.Receive(ctx); err != nil {
				t.Fatalf("message %d of %d: %v", i+1, many, err)
			}
		}
	}
	stored := 0
	refused := func(err error) bool {
		var f *client.PublishError
		if err != nil && (!errors.As(err, &f) || f.Code != mqtt.QuotaExceeded) {
			t.Fatalf("after %d messages: %v", stored, err)
		}
		return err != nil
	}
	for ; stored < 100; stored++ {
		if refused(publish()) {
			t.Fatal("refused, and there is room")
		}
	}
	filler := fillDisk(t, dir)
	for !refused(publish()) {
		stored++
	}
	if err := c.SubscribeTo(ctx, 1, "$queue/q"); err != nil {
		t.Fatal(err)
	}
	receive(stored)
	if !refused(publish()) {
		t.Error("taken on a full disk")
	}
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	for refused(publish()) {
		time.Sleep(20 * time.Millisecond) // the node checks free disk space periodically
	}
	receive(1)
	n.Alive()
	t.Logf("%d messages were taken", stored+1)
}
