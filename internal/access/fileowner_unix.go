//go:build unix

package access

import (
	"os"
	"syscall"
)

// keepOwner gives f the same owner as the file named by the second argument. It does nothing if
// that owner is the current user. This keeps a file readable by the service after root has edited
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
