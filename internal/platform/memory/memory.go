// Package memory reports the process's memory limit and usage, and returns unused memory to the
// operating system.
package memory

import (
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// Limit returns the process's memory limit in bytes, or 0 if none is known. It uses the first of
// these that is available:
//
//   - the argument, if it is positive
//   - GOMEMLIMIT
//   - three quarters of the machine's memory or of the cgroup limit, which leaves a quarter for
//     kernel buffers and the page cache
func Limit(set int64) int64 {
	if set > 0 {
		return set
	}
	if l := debug.SetMemoryLimit(-1); l < math.MaxInt64 {
		return l
	}
	return available() / 4 * 3
}

// InUse returns the size of the live heap after the last garbage collection, in bytes.
func InUse() int64 {
	sample := [1]metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample[:])
	return int64(sample[0].Value.Uint64())
}

// Collections returns a channel that is signaled after each garbage collection until stop is
// closed. The result of InUse changes only at those times. Collections does not trigger garbage
// collections, so an idle process sends no signals.
func Collections(stop <-chan struct{}) <-chan struct{} {
	c := make(chan struct{}, 1)
	watch(c, stop)
	return c
}

// gcSentinel is an unreachable object whose cleanup signals that a garbage collection has run.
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
