package bench

import "time"

// sampleEvery is the sampling interval, and so the spacing of points in the plots.
const sampleEvery = time.Second

// intervalMeter divides a stage into intervals and reports a sample for each. Intervals are aligned
// with the start and end of the measurement period, so that sums over whole intervals are exact.
type intervalMeter struct {
	e      *eventLoop
	stage  int
	from   int64
	next   int64
	report func(intervalSample)
	before counters
	cpu    time.Duration
}

func newIntervalMeter(e *eventLoop, stage int, start int64, report func(intervalSample)) *intervalMeter {
	m := &intervalMeter{e: e, stage: stage, from: start, report: report, before: e.reported, cpu: cpuOfSelf()}
	m.next = m.intervalEnd(start)
	return m
}

// intervalEnd returns the end of the interval that begins at now.
func (m *intervalMeter) intervalEnd(now int64) int64 {
	next := now + int64(sampleEvery)
	for _, edge := range []int64{m.e.from, m.e.to} {
		if now < edge {
			next = min(next, edge)
		}
	}
	return next
}

func (m *intervalMeter) tick(now int64, end bool) {
	if now < m.next && !end || now <= m.from && end {
		return
	}
	s := intervalSample{
		Stage: m.stage, From: m.from, To: now, Counters: m.e.counters.minus(m.before), Latencies: m.e.timed,
		Connected: m.e.up, Memory: ownMemory(),
	}
	cpu := cpuOfSelf()
	s.CPU, m.cpu = cpu-m.cpu, cpu
	if m.e.driver != nil {
		s.Progress = m.e.driver.progress(now)
	}
	if len(m.e.errors) > 0 {
		s.Errors = m.e.errors
	}
	if len(m.e.plan.PIDs) > 0 {
		s.Broker = UsageOf(m.e.plan.PIDs)
	}
	m.report(s)
	clear(m.e.errors)
	m.e.timed.reset()
	m.before, m.from = m.e.counters, now
	m.next = m.intervalEnd(now)
}
