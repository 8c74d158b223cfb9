//go:build unix

package access

import (
	"os"
	"syscall"
)

// keepOwner gives f the owner of another file, if that is somebody else: a service has to read what
// root has changed.
func keepOwner(f *os.File, like string) error {
	info, err := os.Stat(like)
	if err != nil {
		return err
	}
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok || int(s.Uid) == os.Geteuid() {
		return nil
	}
	return f.Chown(int(s.Uid), int(s.Gid))
}
