//go:build !linux

package need

import (
	"os"
	"syscall"
	"testing"
)

// OrdinaryUser skips the test if it runs as root, and otherwise returns nil.
func OrdinaryUser(t testing.TB, program, _ string) *syscall.SysProcAttr {
	t.Helper()
	if os.Geteuid() == 0 {
		skip(t, program+" does not run as root")
	}
	return nil
}
