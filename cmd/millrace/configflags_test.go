package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReloadRefusesFileWithoutSettings(t *testing.T) {
	for _, blank := range []string{"", "\n", "# log:\n#   level: warn\n", "---\n"} {
		flags := configFlags{file: filepath.Join(t.TempDir(), "millrace.yaml")}
		for i, text := range []string{"log:\n  level: warn\n", blank} {
			if err := os.WriteFile(flags.file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			if _, err := flags.load(); (err != nil) != (i == 1) {
				t.Errorf("load %d, of %q: %v", i+1, text, err)
			}
		}
	}
}
