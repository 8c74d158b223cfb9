package need

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
)

// installations maps a directory to a function that installs its npm packages once.
var installations sync.Map

// NodeModules installs the npm packages in dir/package-lock.json, unless they are up to date. It
// calls Missing if Node.js is missing or too old, or if the packages cannot be downloaded.
func NodeModules(t testing.TB, dir string) {
	t.Helper()
	Program(t, "node")
	Program(t, "npm")
	install, _ := installations.LoadOrStore(dir, sync.OnceValue(func() error { return installModules(dir) }))
	if err := install.(func() error)(); err != nil {
		Missing(t, "cannot install npm packages: %v", err)
	}
}

// installModules installs the npm packages of dir, which must contain package.json,
// package-lock.json and .npmrc. It runs npm in a temporary directory and then moves the result into
// dir, because the tests of several packages may install the same modules concurrently.
func installModules(dir string) error {
	lock, err := os.ReadFile(filepath.Join(dir, "package-lock.json"))
	if err != nil {
		return err
	}
	modules := filepath.Join(dir, "node_modules")
	isCurrent := func() bool {
		installed, err := os.ReadFile(filepath.Join(modules, ".installed"))
		return err == nil && bytes.Equal(installed, lock)
	}
	if isCurrent() {
		return nil
	}
	staging, err := os.MkdirTemp(dir, ".npm-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(staging)
	for _, name := range []string{"package.json", "package-lock.json", ".npmrc"} {
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err == nil {
			err = os.WriteFile(filepath.Join(staging, name), data, 0o644)
		}
		if err != nil {
			return err
		}
	}
	cmd := exec.Command("npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts")
	cmd.Dir = staging
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("npm ci: %w\n%s", err, bytes.TrimSpace(out))
	}
	staged := filepath.Join(staging, "node_modules")
	if err := os.WriteFile(filepath.Join(staged, ".installed"), lock, 0o644); err != nil {
		return err
	}
	if os.Rename(staged, modules) == nil || isCurrent() {
		return nil
	}
	_ = os.Rename(modules, filepath.Join(staging, "outdated")) // another process may have moved it
	if err := os.Rename(staged, modules); err != nil && !isCurrent() {
		return err
	}
	return nil
}
