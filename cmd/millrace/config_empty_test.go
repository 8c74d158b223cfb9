package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestTruncatedConfigFileIsNotReloaded(t *testing.T) {
	flags := configFlags{file: filepath.Join(t.TempDir(), "millrace.yaml")}
	for i, text := range []string{"", "admin: {token: sesame}", ""} {
		if err := os.WriteFile(flags.file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := flags.load(); (err != nil) != (i == 2) {
			t.Errorf("load %d: %v", i, err)
		}
	}
}
