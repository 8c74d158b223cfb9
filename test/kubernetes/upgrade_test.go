package kubernetes

import (
	"flag"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

var (
	oldCommit = flag.String("old", "fd6df6d5", "a commit whose chart accepts anonymous clients and serves public metrics by default")
	oldBinary = flag.String("old-binary", "", "the binary of -old; by default, the test builds it")
)

// testUpgradeOfOpenRelease upgrades a release with anonymous clients and public metrics. Only an
// explicit choice may end either.
func testUpgradeOfOpenRelease(t *testing.T) {
	m := &machine{t: t}
	t.Cleanup(func() {
		m.run("in", "helm", "uninstall", "broker", "--wait", "--ignore-not-found")
		m.kubectl("delete", "pvc,secrets,jobs", "--all")
	})
	m.run("in", "helm", "install", "broker", m.prepareOldChart(), "--wait", "--timeout", "180s", "--set", "image.tag=old,config.queues.auto_create=true")
	m.settle()

	m.step("new defaults", func() {
		out, err := m.command("in", "helm", "upgrade", "broker", chart, "--set", "config.queues.auto_create=true").CombinedOutput()
		t.Logf("%s", out)
		for _, want := range []string{"config.access.anonymous:", "generateUser:", "publicMetrics:", "CHANGELOG.md"} {
			if err == nil || !strings.Contains(string(out), want) {
				t.Fatalf("the upgrade does not stop with a message that contains %q: %v", want, err)
			}
		}
	})
	m.step("old values", func() { m.helm("upgrade", "--reuse-values", "--set", "image.tag=dev") })
	if status := m.scrape(); status != "200" {
		t.Errorf("a scraper without a token gets the status %s", status)
	}
	m.helm("upgrade", "--set", "config.access.anonymous=false,generateUser=true,publicMetrics=false,applyConfig.confirmRisks=true")
	m.checkClosed()
}

// prepareOldChart loads the image millrace:old, and returns the directory of its chart.
func (m *machine) prepareOldChart() string {
	m.t.Helper()
	dir, binary := m.t.TempDir(), *oldBinary
	extract := exec.Command("bash", "-o", "pipefail", "-c", `git -C ../.. archive "$0" | tar -x -C "$1"`, *oldCommit, dir)
	if out, err := extract.CombinedOutput(); err != nil {
		m.t.Fatalf("git archive: %v: %s", err, out)
	}
	if binary == "" {
		binary = filepath.Join(dir, "millrace")
		m.local("-C", dir, "build", "-buildvcs=false", "-o", binary, "./cmd/millrace")
	}
	m.loadImage("millrace:old", binary)
	return filepath.Join(dir, "deploy/helm/millrace")
}
