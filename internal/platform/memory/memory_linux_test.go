package memory

import (
	"math"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"
)

func TestGroupLimit(t *testing.T) {
	root := t.TempDir()
	for file, text := range map[string]string{
		"memory.max": "max\n", "a/memory.max": "3000\n", "a/b/memory.max": "5000\n", "alone/memory.max": "max\n",
		"memory/memory.limit_in_bytes": "9223372036854771712\n", "memory/old/memory.limit_in_bytes": "7000\n",
	} {
		file = filepath.Join(root, file)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		groups string
		want   int64
	}{
		{"0::/a/b\n", 3000}, // the limits of parent cgroups apply too
		{"0::/alone\n", math.MaxInt64},
		{"0::/../../host/path\n", math.MaxInt64},
		{"4:cpu:/old\n3:memory:/old/not/mounted\n0::/\n", 7000},
		{"", math.MaxInt64},
		{"nonsense\n", math.MaxInt64},
	} {
		if got := groupLimit(root, []byte(c.groups)); got != c.want {
			t.Errorf("%q: %d, want %d", c.groups, got, c.want)
		}
	}
	if n := available(); n < 1<<20 || n > 1<<50 {
		t.Errorf("this machine has %d bytes", n)
	}
}

func TestCollectionsSignalsAfterGC(t *testing.T) {
	stop := make(chan struct{})
	collections := Collections(stop)
	for range 3 {
		for waits := true; waits; {
			runtime.GC()
			select {
			case <-collections:
				waits = false
			case <-time.After(time.Millisecond):
			}
		}
	}
	if InUse() <= 0 {
		t.Error("no heap is in use")
	}
	close(stop)
}
