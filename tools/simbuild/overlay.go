package simbuild

import (
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// supportedGo is the Go release that the edits were checked against. To support another release,
// adapt the edits and run TestRunsRepeatExactly in test/sim in the full suite.
const supportedGo = "go1.27"

//go:embed runtime.go.txt
var runtimeAddition string

// An edit inserts text around an anchor, which must occur exactly once in a file of package
// runtime.
type edit struct{ file, before, anchor, after string }

var edits = []edit{
	// Use a constant seed, so that hash keys and the heap's base address are the same in every run.
	{file: "rand.go", before: "\t*seed = [32]byte{1}\n", anchor: "\tglobalRand.state.Init(*seed)\n"},
	// Make map seeds, the order of map iteration, hash/maphash and math/rand deterministic.
	{file: "rand.go", anchor: "\nfunc rand() uint64 {\n", after: `
	if gp := getg(); gp.bubble != nil {
		return simNext(&simulation.inside)
	} else if gp == gp.m.curg {
		return simNext(&simulation.outside)
	}
`},
	// Make the choice among the ready cases of a select statement deterministic.
	{file: "select.go", anchor: "\t\tj := cheaprandn(uint32(norder + 1))\n", after: `
		if getg().bubble != nil {
			j = uint32(simNext(&simulation.inside) % uint64(norder+1))
		}
`},
	// Make the order of timers that expire at the same instant deterministic.
	{file: "time.go", anchor: "\t\t\tt.rand = cheaprand()\n", after: "\t\t\tt.rand = uint32(simNext(&simulation.inside))\n"},
	// Never preempt a goroutine because of elapsed real time.
	{file: "proc.go", anchor: "\nfunc retake(now int64) uint32 {\n", after: "\tif now != 0 {\n\t\treturn 0\n\t}\n"},
	// Disable the check of the global run queue on every 61st scheduler tick. Background goroutines
	// also advance the tick count, so they would affect when the check happens.
	{file: "proc.go", before: "false && ", anchor: "pp.schedtick%61 == 0"},
	// Goroutines outside the simulation never skip to the front of the run queue. Simulated
	// goroutines do so at random, which varies the schedule.
	{file: "proc.go", anchor: "\nfunc runqput(pp *p, gp *g, next bool) {\n",
		after: "\tnext = next && gp.bubble != nil && simNext(&simulation.inside)&1 == 0\n"},
	// Use simulated time to decide when a sync.Mutex enters starvation mode.
	{file: "sema.go", anchor: "\nfunc internal_sync_nanotime() int64 {\n",
		after: "\tif b := getg().bubble; b != nil {\n\t\treturn b.now\n\t}\n"},
	// Do not let a garbage collection empty a sync.Pool, because collections happen at different
	// times in each run.
	{file: "mgc.go", before: "false && ", anchor: "poolcleanup != nil"},
	// Record the simulated process of each goroutine, and do not wake those of a frozen process.
	{file: "runtime2.go", anchor: "\tbubble  *synctestBubble\n", after: "\tsimProcess int\n"},
	{file: "proc.go", anchor: "\t\tnewg.bubble = callergp.bubble\n", after: "\t\tnewg.simProcess = callergp.simProcess\n"},
	{file: "proc.go", anchor: "\nfunc ready(gp *g, traceskip int, next bool) {\n", after: "\tif simHold(gp) {\n\t\treturn\n\t}\n"},
}

// hasherCall matches the calls of a key's hash function in the implementation of maps.
var hasherCall = regexp.MustCompile(`((?:it\.)?typ)\.Hasher\(`)

// inlinedHash matches the hash of a 32-bit or 64-bit key in the specialized map functions, which do
// not call the key's hash function. Such a key can be a pointer.
var inlinedHash = regexp.MustCompile(`hash = memHash(?:32|64)Fallback\(.*, m\.seed\)\n\t}\n`)

// pointerHash follows each match of inlinedHash.
const pointerHash = `	if typ.Key.Pointers() {
		k := key
		hash = simHash(typ, abi.NoEscape(unsafe.Pointer(&k)), m.seed)
	}
`

// patchRuntime returns the changed and added files of the standard library in goroot, by path.
func patchRuntime(goroot string) (map[string]string, error) {
	runtimeDir, mapsDir := filepath.Join(goroot, "src/runtime"), filepath.Join(goroot, "src/internal/runtime/maps")
	files := map[string]string{filepath.Join(runtimeDir, "simulation.go"): runtimeAddition}
	for _, e := range edits {
		path := filepath.Join(runtimeDir, e.file)
		source, ok := files[path]
		if !ok {
			data, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			source = string(data)
		}
		if n := strings.Count(source, e.anchor); n != 1 {
			return nil, fmt.Errorf("%w: %s contains %q %d times instead of once", ErrUnsupported, path, strings.TrimSpace(e.anchor), n)
		}
		files[path] = strings.Replace(source, e.anchor, e.before+e.anchor+e.after, 1)
	}

	paths, err := filepath.Glob(filepath.Join(mapsDir, "*.go"))
	if err != nil {
		return nil, err
	}
	for _, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		patched := inlinedHash.ReplaceAllString(hasherCall.ReplaceAllString(string(source), "simHash($1, "), "${0}"+pointerHash)
		if patched != string(source) && !strings.HasSuffix(path, "_test.go") {
			files[path] = patched
		}
	}
	for _, name := range []string{"map.go", "runtime_fast32.go", "runtime_fast64.go"} {
		if path := filepath.Join(mapsDir, name); files[path] == "" {
			return nil, fmt.Errorf("%w: %s calls no known hash function", ErrUnsupported, path)
		}
	}
	files[filepath.Join(mapsDir, "map.go")] += "\n//go:linkname simHash\n//go:noescape\nfunc simHash(typ *abi.MapType, key unsafe.Pointer, seed uintptr) uintptr\n"
	return files, nil
}
