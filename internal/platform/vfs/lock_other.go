//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package vfs

import (
	"os"
	"sync"
	"syscall"
)

// locks tracks the lock files held by this process. This platform has no flock, so a lock excludes
// only other holders in the same process.
var locks struct {
	sync.Mutex
	held map[string]*os.File
}

// LockFile locks f until it is closed. It does not block.
func LockFile(f *os.File) error {
	locks.Lock()
	defer locks.Unlock()
	if old := locks.held[f.Name()]; old != nil {
		if _, err := old.Stat(); err == nil { // the previous holder's file is still open
			return syscall.EWOULDBLOCK // already locked by this process
		}
	}
	if locks.held == nil {
		locks.held = make(map[string]*os.File)
	}
	locks.held[f.Name()] = f
	return nil
}
