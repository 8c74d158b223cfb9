package memory

import (
	"os"
	"runtime/debug"
	"sync/atomic"
)

// The headroom is the amount by which the heap may grow between garbage collections. By default it
// equals the size of the live heap. That doubles a node's memory use, even if the heap is mostly
// the long-lived state of quiet connections. Returning memory to the operating system later
// recovers only part of the headroom, because the surviving objects are spread over all pages.
// Long-lived memory therefore gets less headroom from the start.
const (
	// The headroom is longLivedPercent of the long-lived memory plus defaultPercent of the rest of
	// the live heap.
	longLivedPercent = 15
	defaultPercent   = 100
	// minHeadroom, in bytes, keeps a small heap from being collected very often.
	minHeadroom = 8 << 20
)

// longLived is the sum of all values passed to AddLongLived. It is a global variable because the
// heap is shared by the whole process.
var longLived atomic.Int64

// AddLongLived adds bytes, which may be negative, to the estimate of the heap memory that rarely
// becomes garbage; see LimitHeadroom. It is safe for concurrent use.
func AddLongLived(bytes int64) { longLived.Add(bytes) }

// LimitHeadroom makes the garbage collector run earlier while much of the heap is long-lived. It
// runs until stop is closed. It affects the whole process, so only a main program should call it.
// It does nothing if the environment variable GOGC is set.
func LimitHeadroom(stop <-chan struct{}) {
	if os.Getenv("GOGC") != "" {
		return
	}
	defer debug.SetGCPercent(defaultPercent)
	collections := Collections(stop)
	for current := defaultPercent; ; {
		select {
		case <-stop:
			return
		case <-collections:
		}
		if percent := chooseGCPercent(InUse(), longLived.Load()); percent != current {
			debug.SetGCPercent(percent)
			current = percent
		}
	}
}

// chooseGCPercent returns the GOGC value to use. The arguments are the size of the live heap and
// the estimated size of its long-lived part, in bytes. The result is rounded to a multiple of 5 to
// avoid frequent changes, because each change briefly stops all goroutines.
func chooseGCPercent(live, longLived int64) int {
	if live <= minHeadroom {
		return defaultPercent
	}
	longLived = min(longLived, live)
	percent := max(longLived*longLivedPercent+(live-longLived)*defaultPercent, minHeadroom*100) / live
	return int(percent+2) / 5 * 5
}
