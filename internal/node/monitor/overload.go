package monitor

import (
	"time"

	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/platform/cgroup"
	"github.com/millrace-mq/millrace/internal/queues"
)

const (
	// overloadWindow is the shortest time over which waits and throttling are averaged.
	overloadWindow = 5 * time.Second
	// overloadedWait is the mean wait of a paused publisher from which the node is overloaded,
	// provided that one is paused at most times.
	overloadedWait = 20 * time.Millisecond
	// throttledShare is the fraction of scheduling periods that raises the alarm cpu_throttled.
	throttledShare = 0.25
	// schedulingPeriod is the period in which container runtimes apply a CPU limit by default.
	schedulingPeriod = 100 * time.Millisecond
	// behindMillis is how long a queue is reported after the broker was behind with it.
	behindMillis = 10_000
)

func (m *Monitor) sampleOverload(s *metrics.Sample) {
	waits := m.sources.Broker.Overload.PublisherWaits()
	s.PublishersWaiting, s.PublisherWaits, s.PublisherWaitTime = uint64(waits.Waiting), waits.Count, uint64(waits.Time.Microseconds())
	periods, stopped := cgroup.Own().Throttling()
	s.ThrottledPeriods, s.ThrottledTime = periods, uint64(stopped.Microseconds())
	now := m.clock.Now()
	for _, list := range [][]*queues.Queue{m.sources.Store.Queues.Queues(), m.sources.Store.Queues.Backlogs()} {
		for _, q := range list {
			if wasBehind(q, now) {
				s.QueuesBehind++
			}
		}
	}
}

// wasBehind reports whether the broker has recently been the bottleneck of a queue's deliveries.
func wasBehind(q *queues.Queue, now int64) bool { return q != nil && now < q.BehindAt()+behindMillis }

// overloadWatch averages the counters of sampleOverload.
type overloadWatch struct {
	last overloadTotals

	meanWait  time.Duration // of the publishers that were paused
	paused    float64       // mean number of paused publishers
	throttled float64       // fraction of the scheduling periods
}

type overloadTotals struct {
	at                       int64 // node time
	waits, waitTime, periods uint64
}

func (w *overloadWatch) update(s *metrics.Sample, now int64) {
	last, elapsed := w.last, time.Duration(now-w.last.at)*time.Millisecond
	if elapsed < overloadWindow {
		return
	}
	w.last = overloadTotals{now, s.PublisherWaits, s.PublisherWaitTime, s.ThrottledPeriods}
	if last.at == 0 {
		return
	}
	waited := time.Duration(s.PublisherWaitTime-last.waitTime) * time.Microsecond
	w.meanWait, w.paused = waited/time.Duration(max(1, s.PublisherWaits-last.waits)), float64(waited)/float64(elapsed)
	w.throttled = min(1, float64(s.ThrottledPeriods-min(last.periods, s.ThrottledPeriods))*float64(schedulingPeriod)/float64(elapsed))
}

func (a *alarms) checkOverload(s *metrics.Sample, now int64) {
	w := &a.overload
	w.update(s, now)
	advice := "add CPU cores or nodes, or use faster disks"
	if w.throttled >= throttledShare {
		advice = "raise the CPU limit"
		a.add("cpu_throttled", "warning", "", "the node reaches its CPU limit in %.0f%% of the scheduling periods, and is then stopped; %s", 100*w.throttled, advice)
	}
	if w.meanWait >= overloadedWait && w.paused >= 0.5 {
		a.add("overloaded", "warning", "", "the broker is at its capacity, so %.0f publishers wait for %s on average; %s. More consumers do not help",
			max(1, w.paused), w.meanWait.Round(time.Millisecond), advice)
	}
}

// adviseOnGrowth says who is behind with a growing queue, which may be nil.
func adviseOnGrowth(q *queues.Queue, now int64) string {
	if wasBehind(q, now) {
		return "the broker is behind, so add CPU cores or nodes"
	}
	return "the consumers are behind, so add consumers or make them faster"
}
