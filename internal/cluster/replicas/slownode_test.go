package replicas

import (
	"testing"
	"time"
)

func TestIntermittentStallsAreNotASlowDisk(t *testing.T) {
	var d slowDiskDetector
	for check := range 100 {
		if d.recordLatency(time.Duration(check%8) * time.Minute) {
			t.Fatalf("the disk is slow at check %d", check)
		}
	}
}
