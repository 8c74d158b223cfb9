package monitor

import (
	"time"

	"github.com/millrace-mq/millrace/internal/platform/latency"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

const (
	// The probes begin after delays that spread evenly over a schedulingPeriod.
	probeDelayStep = 37 * time.Millisecond
	// timerPrecision is how late a timer can fire in a process that is not stopped.
	timerPrecision = 2 * time.Millisecond
)

// measureLoops returns the longest time that a task for each event loop waits before it runs. It
// returns 0 if stop is closed first. number counts the calls.
//
// Like a packet, the tasks arrive at a moment that was chosen in advance. The time for which a CPU
// limit has stopped the process then counts too.
func (m *Monitor) measureLoops(stop <-chan struct{}, number int) (slowest time.Duration) {
	loops, sent := m.sources.Poller.Loops(), time.Now().Add(time.Duration(number)*probeDelayStep%schedulingPeriod)
	select {
	case <-time.After(time.Until(sent)):
	case <-stop:
		return 0
	}
	if time.Since(sent) < timerPrecision {
		sent = time.Now()
	}
	took := make(chan time.Duration, len(loops))
	for _, l := range loops {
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

// Percentiles describes a latency. Both values are 0 if nothing was measured.
type Percentiles struct{ P50, P99 time.Duration }

// Latencies holds the latencies of the last measurement interval.
type Latencies struct {
	LoopWait            time.Duration // mean delay of the slowest event loop
	Ack, Delivery, Disk Percentiles   // see the histograms in metrics.Sample
}

// latencyMeter derives Latencies from the histograms.
type latencyMeter struct {
	Latencies
	acks, deliveries, syncs latency.Distribution // totals at the last measurement
}

// measure updates the latencies for the interval since the previous call. probes holds the results
// of measureLoops.
func (l *latencyMeter) measure(probes []time.Duration, sources *Sources) {
	sum := time.Duration(0)
	for _, p := range probes {
		sum += p
	}
	l.LoopWait = sum / time.Duration(max(1, len(probes)))
	advance := func(last *latency.Distribution, now latency.Distribution) Percentiles {
		interval := now.Since(*last)
		*last = now
		return Percentiles{interval.Quantile(0.5), interval.Quantile(0.99)}
	}
	acks, deliveries := sources.Broker.Latencies()
	l.Ack, l.Delivery = advance(&l.acks, acks), advance(&l.deliveries, deliveries)
	l.Disk = advance(&l.syncs, sources.Store.WAL.Stats().SyncTimes)
}

// seriesValues returns the latencies in milliseconds, in the order of seriesNames.
func (l *Latencies) seriesValues() []float64 {
	values := []float64{Milliseconds(l.LoopWait)}
	for _, p := range []Percentiles{l.Ack, l.Delivery, l.Disk} {
		values = append(values, Milliseconds(p.P50), Milliseconds(p.P99))
	}
	return values
}

// Milliseconds converts d to milliseconds with microsecond precision, for display.
func Milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
