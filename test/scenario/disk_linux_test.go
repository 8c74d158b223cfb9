package scenario

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/test/support/need"
)

// disk is a small file system that can be filled, or frozen in the middle of an operation. It is
// only visible to processes started through do.
type disk struct {
	dir  string
	call chan func() // functions to run on the thread that has the disk mounted
	root *os.File
}

// newDisk creates a disk, or skips the test if the system does not allow it.
func newDisk(t testing.TB, megabytes int64) *disk {
	t.Helper()
	need.Root(t, "mount a disk image")
	need.Program(t, "mkfs.ext4")
	need.Program(t, "mount")
	d := &disk{dir: t.TempDir(), call: make(chan func())}
	image := filepath.Join(t.TempDir(), "image")
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, megabytes<<20)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mkfs.ext4", "-q", "-F", image).CombinedOutput(); err != nil {
		t.Skipf("cannot create an ext4 image: %v %s", err, out)
	}
	ended := make(chan struct{})
	go func() { // exits with the test, which releases its thread and mounts
		defer close(ended)
		runtime.LockOSThread()
		for f := range d.call {
			f()
		}
	}()
	t.Cleanup(func() { close(d.call); <-ended })
	err := d.do(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		if out, err := exec.Command("mount", "-o", "loop", image, d.dir).CombinedOutput(); err != nil {
			return fmt.Errorf("%w %s", err, out)
		}
		var err error
		d.root, err = os.Open(d.dir)
		return err
	})
	if err != nil {
		t.Skipf("cannot mount a disk image: %v", err)
	}
	t.Cleanup(func() {
		_ = d.root.Close()
		if err := d.do(func() error { return unix.Unmount(d.dir, unix.MNT_DETACH) }); err != nil {
			t.Error(err)
		}
	})
	return d
}

// do calls f in the mount namespace of the disk.
func (d *disk) do(f func() error) error {
	done := make(chan error)
	d.call <- func() { done <- f() }
	return <-done
}

// These ioctl numbers are from linux/fs.h.
const fiFreeze, fiThaw = 0xC0045877, 0xC0045878

// stop freezes the file system, which blocks all writes until the returned function is called.
func (d *disk) stop(t testing.TB) (letGo func()) {
	t.Helper()
	if err := unix.IoctlSetInt(int(d.root.Fd()), fiFreeze, 0); err != nil {
		t.Fatal(err)
	}
	// Ignore the error, because the file system may already be thawed.
	return func() { _ = unix.IoctlSetInt(int(d.root.Fd()), fiThaw, 0) }
}

// fill uses up the remaining free space until the returned function is called.
func (d *disk) fill(t testing.TB) (giveBack func()) {
	t.Helper()
	name := filepath.Join(d.dir, "of somebody else")
	err := d.do(func() error {
		f, err := os.Create(name)
		if err != nil {
			return err
		}
		defer f.Close()
		for block := make([]byte, 1<<20); err == nil; {
			_, err = f.Write(block)
		}
		if !errors.Is(err, syscall.ENOSPC) {
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	// Ignore the error, because a failure shows in the node's behavior afterwards.
	return func() { _ = d.do(func() error { return os.Remove(name) }) }
}
