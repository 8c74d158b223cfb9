package monitor

import (
	"time"

	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Latency is estimated without reading the clock for each message. Every message waits for its
// event loop, and that delay is measured by posting a probe task once a second. A stored message
// also waits for the disk, and that delay is measured by timing the syncs.

// measureLoops posts a probe task to every event loop, and returns the longest time that one of
// these tasks waited before it ran. It returns 0 if stop is closed first.
func (m *Monitor) measureLoops(stop <-chan struct{}) (slowest time.Duration) {
	loops := m.sources.Poller.Loops()
	took := make(chan time.Duration, len(loops))
	for _, l := range loops {
		sent := time.Now()
		l.Do(func(*netpoll.Turn) { took <- time.Since(sent) })
	}
	for range loops {
		select {
		case d := <-took:
			slowest = max(slowest, d)
		case <-stop:
			return 0
		}
	}
	return slowest
}

// latencyMeans holds the mean latencies of the last measurement interval.
type latencyMeans struct {
	loops, disk time.Duration
	log         wal.Stats // WAL counters at the last measurement
}

// measure updates the means for the interval since the previous call: the mean of the event loop
// delays in probes, and the mean duration of a disk sync. If there were no syncs, the disk latency
// keeps its previous value.
func (l *latencyMeans) measure(probes []time.Duration, log wal.Stats) {
	sum := time.Duration(0)
	for _, p := range probes {
		sum += p
	}
	l.loops = sum / time.Duration(max(1, len(probes)))
	if n := log.Syncs - l.log.Syncs; n > 0 {
		l.disk = (log.SyncTime - l.log.SyncTime) / time.Duration(n)
	}
	l.log = log
}

// Milliseconds converts d to milliseconds with microsecond precision, for display.
func Milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
