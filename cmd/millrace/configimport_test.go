package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// No test compares an EMQX import with EMQX, so its result must say that it is a draft.
func TestEMQXImportIsADraft(t *testing.T) {
	for name, text := range map[string]string{"acl.conf": "{deny, all}.\n", "emqx.conf": "node { name = \"emqx@127.0.0.1\" }\n"} {
		file := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, err := command(t, "", "config", "import", file); err != nil || !strings.Contains(out, "this is a draft") {
			t.Errorf("%s: %v, %s", name, err, out)
		}
	}
}
