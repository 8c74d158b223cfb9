package driver

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCADirectoryTrustsOnlyHashedNames(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"0123abcd.0": "a", "0123abcd.1": "b", "0123abcd.r0": "crl", "unlinked.pem": "c"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]string{dir: "a\nb\n", filepath.Join(dir, "unlinked.pem"): "c"} {
		if got, err := readCACertificates(path); err != nil || string(got) != want {
			t.Errorf("%s: got %q, %v; want %q", path, got, err, want)
		}
	}
}
