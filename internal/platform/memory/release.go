package memory

import (
	"cmp"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// The Go runtime collects garbage when the heap has doubled, and keeps the freed memory for future
// growth. An idle process therefore stays at the size of its last load peak. After a burst of TLS
// handshakes, that is twice the memory that its clients need.
const (
	// The process is idle if it used at most idleMaxCPU of CPU time during one idleInterval.
	idleInterval = time.Second
	idleMaxCPU   = idleInterval / 20
	// Memory is released only if enough was allocated since the last release: at least
	// minReleaseBytes, and at least the live heap divided by minReleaseDivisor.
	minReleaseDivisor = 8
	minReleaseBytes   = 1 << 20
	// releasePause is the minimum time between releases, so that a process with a bursty load does
	// not have to reacquire its memory for each burst.
	releasePause = time.Minute
	// restInterval is how long an idle process with nothing to release sleeps between checks. A
	// garbage collection ends the sleep early, because it shows that the process is allocating
	// again.
	restInterval = 30 * time.Second
)

// ReleaseWhenIdle collects garbage and returns free memory to the operating system whenever the
// process is idle, until stop is closed. It affects the whole process, so only a main program
// should call it. It does nothing on systems other than Linux.
func ReleaseWhenIdle(stop <-chan struct{}) {
	now, known := usageNow()
	if !known {
		return
	}
	r := releaser{last: now, allocated: now.allocated}
	collections := Collections(stop)
	for {
		select {
		case <-stop:
			return
		case <-time.After(idleInterval):
		}
		before := r.last
		now, _ = usageNow()
		if r.shouldRelease(now) {
			runtime.GC() // sync.Pool releases its buffers only at the second collection
			debug.FreeOSMemory()
		}
		if now.cpu-before.cpu > idleMaxCPU {
			continue
		}
		began := time.Now()
		select {
		case <-stop:
			return
		case <-collections:
		case <-time.After(min(restInterval, cmp.Or(r.pause, restInterval))):
		}
		r.last, _ = usageNow()
		r.pause = max(0, r.pause-time.Since(began))
	}
}

// usage is a sample of the process's resource usage.
type usage struct {
	cpu       time.Duration
	allocated int64 // cumulative bytes allocated, including freed memory
	inUse     int64
}

func usageNow() (u usage, known bool) {
	sample := [1]metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample[:])
	cpu, known := cpuTime()
	return usage{cpu, int64(sample[0].Value.Uint64()), InUse()}, known
}

// releaser decides when to return memory to the operating system.
type releaser struct {
	last      usage
	allocated int64         // value of usage.allocated at the last release
	pause     time.Duration // time remaining until the next release is allowed
}

// shouldRelease reports whether memory should be released now. It must be called once per
// idleInterval with the current usage.
func (r *releaser) shouldRelease(now usage) bool {
	rests := now.cpu-r.last.cpu <= idleMaxCPU
	r.last, r.pause = now, max(0, r.pause-idleInterval)
	if !rests || r.pause > 0 || now.allocated-r.allocated < max(minReleaseBytes, now.inUse/minReleaseDivisor) {
		return false
	}
	r.allocated, r.pause = now.allocated, releasePause
	return true
}
