package memory

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// Garbage is collected when the heap has doubled, and what a collection frees is kept for the next
// doubling. So a process that has nothing more to do stays as large as its last rush has made it:
// with handshakes of TLS that is twice what its clients need.
const (
	// A process rests when it has used no more than restCPU in a restTime.
	restTime = time.Second
	restCPU  = restTime / 20
	// A release is worth its collections when one part in worthPart of what is in use was allocated
	// since the last one, and worthBytes at least.
	worthPart  = 8
	worthBytes = 1 << 20
	// releasePause keeps a process that works in bursts from fetching its memory anew for each.
	releasePause = time.Minute
)

// ReleaseAtRest collects garbage and gives free memory back to the system when the process has come
// to rest, until stop is closed. It concerns the whole process, so it is for a command to call. It
// does nothing on systems other than Linux.
func ReleaseAtRest(stop <-chan struct{}) {
	now, known := usageNow()
	if !known {
		return
	}
	r := releaser{last: now, allocated: now.allocated}
	tick := time.NewTicker(restTime)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return
		case <-tick.C:
		}
		if now, _ = usageNow(); r.due(now) {
			runtime.GC() // pools let go of their buffers at the second collection
			debug.FreeOSMemory()
		}
	}
}

// usage is what the process has used so far.
type usage struct {
	cpu       time.Duration
	allocated int64 // bytes, whether they are still in use or not
	inUse     int64
}

func usageNow() (u usage, known bool) {
	sample := [1]metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample[:])
	cpu, known := cpuTime()
	return usage{cpu, int64(sample[0].Value.Uint64()), InUse()}, known
}

// releaser decides when memory is given back.
type releaser struct {
	last      usage
	allocated int64         // at the last release
	pause     time.Duration // what is left of releasePause
}

// due is told the usage once in each restTime, and tells whether to give memory back now.
func (r *releaser) due(now usage) bool {
	rests := now.cpu-r.last.cpu <= restCPU
	r.last, r.pause = now, max(0, r.pause-restTime)
	if !rests || r.pause > 0 || now.allocated-r.allocated < max(worthBytes, now.inUse/worthPart) {
		return false
	}
	r.allocated, r.pause = now.allocated, releasePause
	return true
}
