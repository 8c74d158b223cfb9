package monitor

import (
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/wal"
)

// How long a message is on its way through the node is found out without a look at the clock for
// each: it waits for its event loop, which a probe each second does too, and what is to be stored
// waits for the disk, whose syncs are timed.

// measureLoops gives how long the slowest event loop takes to look after what comes, 0 if stop is
// closed meanwhile.
func (m *Monitor) measureLoops(stop <-chan struct{}) (slowest time.Duration) {
	loops := m.parts.Poller.Loops()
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

// latencyMeans has the means of the last measurement.
type latencyMeans struct {
	loops, disk time.Duration
	log         wal.Stats // as it was then
}

// measure makes means of the probes and syncs since the last time. A disk that had nothing to do is
// as fast as it was.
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

// Milliseconds is how people are told a short time: to the microsecond.
func Milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
