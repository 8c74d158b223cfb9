package deploy

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
)

func TestMain(m *testing.M) { process.Main(m) }

// check has the binary validate settings as `millrace serve` does at startup.
func check(t *testing.T, env []string, args ...string) {
	t.Helper()
	binary, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command(binary, append([]string{"config", "check"}, args...)...)
	c.Env = append(env, "PATH=/")
	if text, err := c.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, text)
	}
}

// millrace runs the binary and returns its output.
func millrace(t *testing.T, args ...string) string {
	t.Helper()
	binary, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	text, err := exec.Command(binary, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	return string(text)
}

// composeUp runs the one-time services of the Compose file. It returns the variables of each
// node, and the password that the file's instructions print.
func composeUp(t *testing.T) (nodes [][]string, password string) {
	t.Helper()
	text, err := os.ReadFile("../../deploy/compose.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct {
		Services map[string]struct {
			Environment         map[string]string
			Entrypoint, Command []string
		}
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	local := strings.NewReplacer("/data", dir, "/certificates", dir, "/credentials", dir)
	run := func(args ...string) string {
		return millrace(t, strings.Split(local.Replace(strings.Join(args, "\n")), "\n")...)
	}
	firstUser := file.Services["first-user"].Entrypoint[1:]
	run(file.Services["certificates"].Command...)
	password = strings.TrimSpace(run(append(firstUser, "--print")...))
	if log := run(firstUser...); strings.Contains(log, password) {
		t.Errorf("the log has the password: %s", log)
	}
	for _, name := range slices.Sorted(maps.Keys(file.Services)) {
		var env []string
		for k, v := range file.Services[name].Environment {
			env = append(env, k+"="+local.Replace(v))
		}
		if len(env) > 0 {
			nodes = append(nodes, env)
		}
	}
	return nodes, password
}

// Each service in the Compose file has valid settings.
func TestCompose(t *testing.T) {
	nodes, _ := composeUp(t)
	for _, env := range nodes {
		check(t, env)
	}
	if len(nodes) != 3 {
		t.Errorf("%d nodes", len(nodes))
	}
}

// The settings that the Debian package installs are valid.
func TestPackage(t *testing.T) {
	// The package's data directory does not exist until the package is installed.
	check(t, nil, "-c", "../../deploy/debian/millrace.yaml", "--data", t.TempDir())
}

// In Debian's version order, each build is newer than earlier builds, including those without their
// own version number.
func TestPackageVersions(t *testing.T) {
	need.Program(t, "dpkg")
	need.Program(t, "git")
	script, err := filepath.Abs("../../scripts/debversion")
	if err != nil {
		t.Fatal(err)
	}
	dir, last := t.TempDir(), "0~fffffff"
	run := func(env string, args ...string) string {
		t.Helper()
		c := exec.Command(args[0], args[1:]...)
		c.Dir, c.Env = dir, append(os.Environ(), env, "GIT_CONFIG_GLOBAL=/dev/null", "GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a", "GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a")
		text, err := c.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v: %s", args, err, text)
		}
		return strings.TrimSpace(string(text))
	}
	run("", "git", "init", "-q")
	for i, tag := range []string{"", "", "v0.9", "", "v1.0-rc1", "v1.0", "", "", "v1.0.1", "v1.10"} {
		run(fmt.Sprintf("GIT_COMMITTER_DATE=2026-01-%02dT09:00:00+0100", i+1), "git", "commit", "-q", "--allow-empty", "-m", "x")
		if tag != "" {
			run("", "git", "tag", tag)
		}
		version := run("", script)
		if exec.Command("dpkg", "--compare-versions", version, "gt", last).Run() != nil {
			t.Errorf("build %d has the version %s, that before %s", i, version, last)
		}
		last = version
	}
}
