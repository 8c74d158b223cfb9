package dashboard

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace/test/support/need"
)

const sources = "../../internal/node/admin/web"

// packages installs the npm packages, and ends the test if it cannot.
func packages(t *testing.T) {
	t.Helper()
	need.NodeModules(t, "js")
}

// The dashboard's sources pass type checking, including their use of libraries and of the API. The
// API's types are generated from a node's description.
func TestTypes(t *testing.T) {
	s := start(t)
	packages(t)
	need.NodeModules(t, "../clients/js") // the generator needs an older TypeScript
	generate := exec.Command("../clients/js/node_modules/.bin/openapi-typescript", s.url+"/api/v1/openapi.json", "-o", "js/node_modules/.cache/millrace-api.d.ts")
	if out, err := generate.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if out, err := exec.Command("node", "js/node_modules/typescript/bin/tsc", "-p", sources+"/src").CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// The vendored libraries in lib are identical to the published versions.
func TestLibraries(t *testing.T) {
	packages(t)
	for name, origin := range map[string]string{
		"preact.mjs": "preact/dist/preact.mjs", "hooks.mjs": "preact/hooks/dist/hooks.mjs", "uPlot.esm.js": "uplot/dist/uPlot.esm.js",
	} {
		ours, err := os.ReadFile(filepath.Join(sources, "lib", name))
		if err != nil {
			t.Fatal(err)
		}
		if theirs, err := os.ReadFile(filepath.Join("js/node_modules", origin)); err != nil || !bytes.Equal(ours, theirs) {
			t.Errorf("lib/%s differs from %s (%v): copy it, and run make page", name, origin, err)
		}
	}
}
