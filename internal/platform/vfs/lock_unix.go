//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package vfs

import (
	"errors"
	"os"
	"syscall"
)

// LockFile acquires an exclusive flock without blocking. The kernel releases it when the process
// exits, even after a crash.
func LockFile(f *os.File) error {
	c, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	err = c.Control(func(fd uintptr) {
		for inner = syscall.EINTR; errors.Is(inner, syscall.EINTR); {
			inner = syscall.Flock(int(fd), syscall.LOCK_EX|syscall.LOCK_NB)
		}
	})
	return errors.Join(err, inner)
}
