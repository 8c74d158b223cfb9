package memory

import (
	"runtime"
	"testing"
	"time"
)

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
