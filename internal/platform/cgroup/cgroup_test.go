package cgroup

import (
	"math"
	"testing"
	"testing/fstest"
	"time"
)

func mountOf(files map[string]string) fstest.MapFS {
	mount := fstest.MapFS{}
	for name, text := range files {
		mount[name] = &fstest.MapFile{Data: []byte(text)}
	}
	return mount
}

func TestMemoryLimit(t *testing.T) {
	mount := mountOf(map[string]string{
		"memory.max": "max\n", "a/memory.max": "3000\n", "a/b/memory.max": "5000\n", "alone/memory.max": "max\n",
		"slowed/memory.max": "5000\n", "slowed/memory.high": "4000\n", "alone/memory.high": "max\n",
		"memory/memory.limit_in_bytes": "9223372036854771712\n", "memory/old/memory.limit_in_bytes": "7000\n",
	})
	for membership, want := range map[string]int64{
		"0::/a/b\n":             3000, // the limits of parent cgroups apply too
		"0::/slowed\n":          4000,
		"0::/alone\n":           math.MaxInt64,
		"0::/../../host/path\n": math.MaxInt64,
		"4:cpu:/old\n3:memory:/old/not/mounted\n0::/\n": 7000,
		"":           math.MaxInt64,
		"nonsense\n": math.MaxInt64,
	} {
		if got := (Groups{mount, membership}).MemoryLimit(); got != want {
			t.Errorf("%q: %d, want %d", membership, got, want)
		}
	}
}

func TestThrottling(t *testing.T) {
	mount := mountOf(map[string]string{
		"pod/cpu.stat": "usage_usec 9\nnr_periods 50\nnr_throttled 7\nthrottled_usec 2000000\n", "pod/app/cpu.stat": "usage_usec 9\n",
		"cpu/old/cpu.stat": "nr_periods 50\nnr_throttled 7\nthrottled_time 2000000000\n",
	})
	for _, membership := range []string{"0::/pod/app\n", "4:cpu,cpuacct:/old\n3:memory:/\n"} {
		if periods, stopped := (Groups{mount, membership}).Throttling(); periods != 7 || stopped != 2*time.Second {
			t.Errorf("%q: %d periods and %v", membership, periods, stopped)
		}
	}
}
