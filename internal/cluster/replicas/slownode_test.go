package replicas

import (
	"testing"
	"time"
)

func TestIntermittentStallsAreNotASlowDisk(t *testing.T) {
	var d slowDiskDetector
	for check := range 100 {
		if d.recordLatency(time.Duration(check%8)*time.Minute, 0) {
			t.Fatalf("the disk is slow at check %d", check)
		}
	}
}

func TestWaitForCPUIsNotASlowDisk(t *testing.T) {
	for latency, want := range map[time.Duration]bool{time.Second: false, time.Minute: true} {
		var d slowDiskDetector
		var isSlow bool
		for check := range 2 * slowChecks {
			isSlow = d.recordLatency(latency, time.Duration(check)*healthInterval*4/5)
		}
		if isSlow != want {
			t.Errorf("with a fifth of a CPU and writes of %v, the disk is slow: %t", latency, isSlow)
		}
	}
}
