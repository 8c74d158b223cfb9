package netpoll

import (
	"runtime"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// The broker never frees the state of a Turn, so each discarded Turn would leak.
func TestIdleTurnSurvivesGarbageCollection(t *testing.T) {
	p := &Poller{options: Options{Clock: clock.New(clock.System())}}
	turns := map[*Turn]bool{}
	for range 3 {
		p.Turn(func(t *Turn) { turns[t] = true })
		runtime.GC()
		runtime.GC()
	}
	if len(turns) != 1 {
		t.Errorf("three calls used %d turns", len(turns))
	}
}
