// Package memory tells how much memory the process may use, and how much of it is in use, and gives
// back what is not.
package memory

import (
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// Limit is the number of bytes that the process is to stay within: set, if that is not 0; else what
// GOMEMLIMIT says; else three quarters of what the machine and the control groups of the process
// have, as the kernel's buffers and page cache need some. 0 where nothing is known.
func Limit(set int64) int64 {
	if set > 0 {
		return set
	}
	if l := debug.SetMemoryLimit(-1); l < math.MaxInt64 {
		return l
	}
	return available() / 4 * 3
}

// InUse is the number of bytes of heap that the last garbage collection left.
func InUse() int64 {
	sample := [1]metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample[:])
	return int64(sample[0].Value.Uint64())
}

// Collections gives a channel on which something is sent after garbage collections, until stop is
// closed: the moments at which InUse changes. They come by themselves when memory grows, and a
// process with nothing to do has none.
func Collections(stop <-chan struct{}) <-chan struct{} {
	c := make(chan struct{}, 1)
	watch(c, stop)
	return c
}

// gcSentinel is an object that the next collection finds dead.
type gcSentinel struct{ _ [8]*byte }

func watch(c chan<- struct{}, stop <-chan struct{}) {
	runtime.AddCleanup(new(gcSentinel), func(struct{}) {
		select {
		case <-stop:
			return
		case c <- struct{}{}:
		default:
		}
		watch(c, stop)
	}, struct{}{})
}
