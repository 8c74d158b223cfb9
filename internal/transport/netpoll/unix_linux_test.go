package netpoll

import (
	"net"
	"os"
	"path/filepath"
	"testing"
)

// A Unix socket is never more permissive than its configured mode, even between bind and chmod.
func TestUnixSocketIsCreatedWithItsMode(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	lc := net.ListenConfig{Control: controlMode(0o600)}
	ln, err := lc.Listen(t.Context(), "unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if mode := info.Mode().Perm(); mode&^0o600 != 0 {
		t.Errorf("the mode is %o before it is set, more than 600", mode)
	}
}
