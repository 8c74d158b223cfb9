//go:build unix

package editfile

import (
	"os"
	"syscall"
)

// keepOwner sets the owner of f to that of the file at the path "like". It does nothing if that
// owner is the current user. As a result, the service can still read a file after root has edited
// it.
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
