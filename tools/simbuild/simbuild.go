// Package simbuild builds and runs the test binary of the simulation in test/sim.
//
// By default, the binary uses a modified Go runtime, with which the same code, seed and schedule
// give the same run. The modifications are passed to go build as an overlay, so they change neither
// the toolchain nor any other binary. See docs/design/simulation.md.
package simbuild

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// ErrUnsupported is wrapped by the error of [Build] if it cannot modify the toolchain's runtime.
var ErrUnsupported = errors.New("the deterministic simulation does not support this Go toolchain")

// StockVariable is the environment variable that makes the tests in test/sim run on the unmodified
// runtime if it is set to "stock".
const StockVariable = "MILLRACE_SIM_RUNTIME"

// timeLimit is the real time after which a process counts as hung. A case takes seconds.
const timeLimit = 10 * time.Minute

// Options configures [Build].
type Options struct {
	// Stock selects the unmodified runtime. Its runs are not repeatable, but goroutines are
	// preempted.
	Stock bool
	// Replace holds new contents for source files, by absolute path.
	Replace map[string]string
	// CoverDir, unless it is "", is a directory to which each run adds its statement coverage of
	// coveredPackages. Build creates it. It cannot be combined with Replace.
	CoverDir string
}

// coveredPackages are the packages below internal that decide what a client receives.
var coveredPackages = []string{
	"broker", "broker/routing", "broker/queueing", "broker/proxy", "broker/status", "queues", "protocol/session", "store/partition", "store/sessionstore",
}

// Binary is a built test binary. It is safe for concurrent use.
type Binary struct {
	path     string
	stock    bool
	coverDir string
}

// Build compiles the simulation into dir, which must exist. The working directory must be inside
// the module. The first deterministic build compiles all dependencies again and takes minutes.
func Build(dir string, o Options) (*Binary, error) {
	tools, err := findToolchain()
	if err != nil {
		return nil, err
	}
	files, tags := map[string]string{}, tools.listTags()
	if !o.Stock {
		if err := tools.prepare(dir); err != nil {
			return nil, err
		}
		if files, err = patchRuntime(tools.GOROOT); err != nil {
			return nil, err
		}
		tags = append(tags, "deterministic")
	}
	maps.Copy(files, o.Replace)
	overlay, err := writeOverlay(dir, files)
	if err != nil {
		return nil, err
	}
	b := &Binary{path: filepath.Join(dir, "sim.test"), stock: o.Stock}
	build := exec.Command(filepath.Join(tools.GOROOT, "bin/go"), "test", "-c", "-vet=off", "-ldflags=-w", "-overlay", overlay,
		"-tags", strings.Join(tags, ","), "-o", b.path)
	if o.CoverDir != "" {
		if err := os.MkdirAll(o.CoverDir, 0o755); err != nil {
			return nil, err
		}
		const internal = "github.com/millrace-mq/millrace/internal/"
		build.Args = append(build.Args, "-coverpkg="+internal+strings.Join(coveredPackages, ","+internal))
		b.coverDir = o.CoverDir
	}
	build.Args = append(build.Args, "github.com/millrace-mq/millrace/test/sim")
	build.Env = append(os.Environ(), "GOROOT="+tools.GOROOT, "GOTOOLCHAIN=local", "CGO_ENABLED=0")
	build.Env = append(build.Env, "GOGC=400", "GOMEMLIMIT=1GiB") // as in scripts/compiler-env
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("cannot build the simulation: %w\n%s", err, out)
	}
	return b, nil
}

// toolchain holds values of go env.
type toolchain struct{ GOROOT, GOVERSION, GOMODCACHE, GOFLAGS string }

func findToolchain() (*toolchain, error) {
	out, err := exec.Command("go", "env", "-json").Output()
	if err != nil {
		return nil, fmt.Errorf("go env: %w", err)
	}
	tools := new(toolchain)
	return tools, json.Unmarshal(out, tools)
}

// listTags returns the build tags in GOFLAGS, which a -tags argument would otherwise replace.
func (t *toolchain) listTags() []string {
	if m := regexp.MustCompile(`.*-tags=(\S+)`).FindStringSubmatch(t.GOFLAGS); m != nil {
		return strings.Split(m[1], ",")
	}
	return nil
}

// prepare checks that the runtime can be modified. The go command rejects overlays for files in the
// module cache, which is where it stores downloaded toolchains. Such a toolchain is therefore used
// through a link in dir.
func (t *toolchain) prepare(dir string) error {
	release, _, _ := strings.Cut(t.GOVERSION, " ")
	if version.Lang(release) != supportedGo {
		return fmt.Errorf("%w: found %s, need %s; set GOTOOLCHAIN to the toolchain in go.mod, or set %s=stock for runs that are not repeatable",
			ErrUnsupported, t.GOVERSION, supportedGo, StockVariable)
	}
	if !strings.HasPrefix(t.GOROOT, t.GOMODCACHE+string(filepath.Separator)) {
		return nil
	}
	link := filepath.Join(dir, "goroot")
	_ = os.Remove(link) // an earlier build may have created it
	if err := os.Symlink(t.GOROOT, link); err != nil {
		return err
	}
	t.GOROOT = link
	return nil
}

// writeOverlay writes the files and their index for go build -overlay, and returns the index's
// path.
func writeOverlay(dir string, files map[string]string) (string, error) {
	replace := map[string]string{}
	for i, path := range slices.Sorted(maps.Keys(files)) {
		replace[path] = filepath.Join(dir, fmt.Sprintf("overlay%d.go", i))
		if err := os.WriteFile(replace[path], []byte(files[path]), 0o644); err != nil {
			return "", err
		}
	}
	index, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, index, 0o644)
}

// moveFiles moves the files of a directory, and removes it. A failure only lowers the coverage.
func moveFiles(from, to string) {
	files, _ := os.ReadDir(from)
	for _, f := range files {
		_ = os.Rename(filepath.Join(from, f.Name()), filepath.Join(to, f.Name()))
	}
	_ = os.Remove(from)
}

// Run runs the binary with the given flags, and returns its combined output. A process that exceeds
// ten minutes is stopped, and its output then has the stacks of all goroutines.
func (b *Binary) Run(flags ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeLimit)
	defer cancel()
	c := exec.CommandContext(ctx, b.path, slices.Concat([]string{"-test.timeout=0"}, flags)...)
	if b.coverDir != "" { // a test binary reads all files of its directory when it exits
		dir, err := os.MkdirTemp(b.coverDir, "run")
		if err != nil {
			return nil, err
		}
		defer moveFiles(dir, b.coverDir)
		c.Args = append(c.Args, "-test.gocoverdir="+dir)
	}
	c.Cancel, c.WaitDelay = func() error { return c.Process.Signal(syscall.SIGQUIT) }, 10*time.Second
	if b.stock {
		c.Env = append(os.Environ(), StockVariable+"=stock", "GOGC=400") // the live heap is small
	} else {
		c.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=off", "GOMEMLIMIT=off", "GODEBUG=")
	}
	out, err := c.CombinedOutput()
	if ctx.Err() != nil {
		err = fmt.Errorf("the simulation did not end within %v", timeLimit)
	}
	return out, err
}

// A Case identifies one run of the simulation.
type Case struct {
	Seed     uint64 // selects the clients and faults
	Schedule uint64 // selects the order of simultaneous events
}

// ReplayCommand returns the shell command that repeats the case.
func (c Case) ReplayCommand() string {
	return fmt.Sprintf("make replay SEED=%d SCHEDULE=%d", c.Seed, c.Schedule)
}

// Result is the outcome of a [Case].
type Result struct {
	Case
	Digest    string        // hash of all node logs and client events; empty after a crash
	Simulated time.Duration // length of the run in simulated time
	Rules     []string      // violated invariants, or "crash" if the process failed otherwise
	Output    string        // output of the process, with the events that led to a violation
}

var resultLine = regexp.MustCompile(`(?m)^digest (\w+)\nsimulated (\d+) ms\nviolated \[(.*)\]$`)

// RunCase runs one case in a process of its own. The flags are those of TestReplay in test/sim.
func (b *Binary) RunCase(c Case, flags ...string) Result {
	out, err := b.Run(append(flags, "-test.run=^TestReplay$", fmt.Sprint("-seed=", c.Seed), fmt.Sprint("-schedule=", c.Schedule))...)
	r := Result{Case: c, Output: string(out)}
	if m := resultLine.FindStringSubmatch(r.Output); m != nil {
		ms, _ := strconv.Atoi(m[2]) // the pattern matches only digits
		r.Digest, r.Simulated, r.Rules = m[1], time.Duration(ms)*time.Millisecond, strings.Fields(m[3])
	}
	if len(r.Rules) == 0 && (err != nil || r.Digest == "") {
		r.Rules, r.Output = []string{"crash"}, fmt.Sprintf("%v\n%s", err, out)
	}
	return r
}
