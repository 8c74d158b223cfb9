package need

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"
)

// recorder records how a function ends a test.
type recorder struct {
	testing.TB
	outcome string
}

func (r *recorder) Skip(...any)           { r.outcome = "skip"; runtime.Goexit() }
func (r *recorder) Fatalf(string, ...any) { r.outcome = "fail"; runtime.Goexit() }

func TestMissingDependencyFailsOnlyInCI(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for name, c := range map[string]struct {
		call        func(testing.TB)
		local, inCI string
	}{
		"program":     {func(t testing.TB) { Program(t, "absent") }, "skip", "fail"},
		"alternative": {func(t testing.TB) { Program(t, "absent", os.Args[0]) }, "pass", "pass"},
		"optional":    {func(t testing.TB) { OptionalProgram(t, "absent") }, "skip", "skip"},
		"file":        {func(t testing.TB) { File(t, "/absent/*.so") }, "skip", "fail"},
		"npm":         {func(t testing.TB) { NodeModules(t, ".") }, "skip", "fail"},
	} {
		for ci, want := range map[string]string{"": c.local, "true": c.inCI} {
			t.Setenv("CI", ci)
			r, done := &recorder{TB: t, outcome: "pass"}, make(chan struct{})
			go func() { // ends with the call
				defer close(done)
				c.call(r)
			}()
			if <-done; r.outcome != want {
				t.Errorf("%s with CI=%q: got %s, want %s", name, ci, r.outcome, want)
			}
		}
	}
}

func TestFilePrefersUnpackedPackages(t *testing.T) {
	defer func(saved string) { bin = saved }(bin)
	bin = t.TempDir()
	installed := t.TempDir()
	if got := File(t, installed); got != installed {
		t.Errorf("got %s, want %s", got, installed)
	}
	unpacked := filepath.Join(bin, "deps/root", installed)
	if err := os.MkdirAll(unpacked, 0o755); err != nil {
		t.Fatal(err)
	}
	if got := File(t, installed); got != unpacked {
		t.Errorf("got %s, want %s", got, unpacked)
	}
}
