// Package need finds the programs, files and privileges that tests depend on.
//
// If a program or file is missing, the test is skipped. With CI=true in the environment it fails
// instead, so that continuous integration cannot lose a suite unnoticed. A missing privilege or
// kernel feature always skips the test, because no installation can provide it.
//
// Importing the package extends PATH with the directories that scripts/deps fills. Tests and the
// scripts that they start can therefore run a program by name, with or without make.
package need

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// bin is the absolute path of the repository's bin directory, or "" outside the repository.
var bin = findBin()

func findBin() string {
	dir, err := os.Getwd()
	for ; err == nil && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return filepath.Join(dir, "bin")
		}
	}
	return ""
}

func init() {
	if bin == "" {
		return
	}
	// Debian omits the sbin directories from an ordinary user's PATH.
	dirs := []string{filepath.Join(bin, "deps/bin"), os.Getenv("PATH"), filepath.Join(bin, "conda/bin"), "/usr/sbin", "/sbin"}
	if err := os.Setenv("PATH", strings.Join(dirs, string(os.PathListSeparator))); err != nil {
		panic(err)
	}
}

// Missing ends a test that lacks a dependency which scripts/deps provides. It fails the test in CI
// and skips it elsewhere.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	reason := fmt.Sprintf(format, args...)
	if os.Getenv("CI") == "true" {
		t.Fatalf("%s; in CI, scripts/deps must provide every dependency", reason)
	}
	skip(t, reason)
}

// skip skips the test. go test caches that result, so skip makes the cache entry depend on the list
// of installed programs that scripts/deps maintains. The test then runs again when the list
// changes.
func skip(t testing.TB, reason string) {
	t.Helper()
	_, _ = os.Stat(filepath.Join(bin, "deps/found"))
	t.Skip(reason)
}

// Program returns the path of a program, or of the first alternative that is installed. It calls
// Missing if there is none.
func Program(t testing.TB, name string, alternatives ...string) string {
	t.Helper()
	for _, candidate := range append([]string{name}, alternatives...) {
		if path, err := exec.LookPath(candidate); err == nil {
			return path
		}
	}
	Missing(t, "%s is not installed", name)
	return ""
}

// OptionalProgram returns the path of a program that scripts/deps does not provide. If the program
// is not installed, the test is skipped even in CI.
func OptionalProgram(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		skip(t, name+" is not installed (optional)")
	}
	return path
}

// File returns the path of a file that a system package provides. The patterns are absolute paths
// in the syntax of filepath.Match. A file that scripts/deps unpacked takes precedence over one that
// is installed on the system. File calls Missing if no pattern matches.
func File(t testing.TB, patterns ...string) string {
	t.Helper()
	for _, root := range []string{filepath.Join(bin, "deps/root"), ""} {
		for _, pattern := range patterns {
			if found, _ := filepath.Glob(root + pattern); len(found) > 0 {
				return found[0]
			}
		}
	}
	Missing(t, "%s is not installed", filepath.Base(patterns[0]))
	return ""
}

// PahoPython returns the path of a Python interpreter that can import the Paho MQTT client. It
// calls Missing if there is none.
func PahoPython(t testing.TB) string {
	t.Helper()
	path := findPahoPython()
	if path == "" {
		Missing(t, "the Python module paho.mqtt is not installed")
	}
	return path
}

var findPahoPython = sync.OnceValue(func() string {
	// The first Python in PATH may not see the distribution's packages.
	for _, name := range []string{"paho-python", "/usr/bin/python3", "python3"} {
		if path, err := exec.LookPath(name); err == nil && exec.Command(path, "-c", "import paho.mqtt.client").Run() == nil {
			return path
		}
	}
	return ""
})

// Root skips the test unless it runs as root. The skip message is "needs root to", followed by the
// purpose argument.
func Root(t testing.TB, purpose string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root to " + purpose)
	}
}
