package bench

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// minPointSeconds is the minimum length of an interval that is plotted. The last interval of a
// stage can be too short to be meaningful.
const minPointSeconds = 0.2

// stageRecorder merges the samples of all workers of one stage.
type stageRecorder struct {
	c         *coordinator
	index     int
	stage     *Stage
	start     int64
	from, to  int64 // measurement period
	end       int64 // end time of the latest sample
	counts    counters
	timed     latencies
	connected []int
	progress  []float64
	cpu       time.Duration // total CPU time of the workers
	memory    []int64       // peak memory of each worker, in bytes
	// points holds the intervals that some worker has not finished yet, keyed by second.
	points      map[int64]*mergedInterval
	series      map[int64]TimeSeriesPoint // finished intervals, keyed by second
	seconds     []int64                   // latest second reported by each worker
	uses        []usageSample
	first, last usageSample // broker usage at the start and end of the measurement period
	interrupted bool

	event        eventOutcome // sum of the parts of a fleet event
	eventParts   int
	eventLatency histogram
}

// mergedInterval combines the samples of all workers for one interval.
type mergedInterval struct {
	from, to  int64
	counts    counters
	timed     latencies
	connected []int // open connections per worker
}

// usageSample is the broker's resource usage at a point in time.
type usageSample struct {
	at  int64
	use ProcessUsage
}

func newStageRecorder(c *coordinator, index int, start int64) *stageRecorder {
	s := &c.plans[0].Stages[index]
	r := &stageRecorder{
		c: c, index: index, stage: s, start: start, from: start + int64(s.WarmUp), to: farFuture, timed: newLatencies(),
		connected: make([]int, len(c.plans)), progress: make([]float64, len(c.plans)),
		memory: make([]int64, len(c.plans)), eventLatency: newHistogram(),
		points: map[int64]*mergedInterval{}, series: map[int64]TimeSeriesPoint{}, seconds: make([]int64, len(c.plans)),
	}
	if s.Duration > 0 {
		r.to = r.from + int64(s.Duration)
	}
	if len(c.options.PIDs) > 0 {
		r.uses = append(r.uses, usageSample{start, *UsageOf(c.options.PIDs)})
		r.first = r.uses[0]
	}
	return r
}

// isMeasured reports whether a sampling interval lies within the measurement period. Only the start
// of the interval is checked, because the last measured interval can end a few microseconds after
// the period does.
func (r *stageRecorder) isMeasured(s *intervalSample) bool {
	return s.From >= r.from && s.From < r.to
}

func (r *stageRecorder) sample(w int, s intervalSample) {
	for text, n := range s.Errors {
		r.c.result.Errors[text] += n
	}
	r.end = max(r.end, s.To)
	r.connected[w], r.progress[w] = s.Connected, s.Progress
	r.memory[w] = max(r.memory[w], s.Memory)
	if r.isMeasured(&s) {
		r.counts.add(s.Counters)
		r.cpu += s.CPU
	}
	r.timed.merge(s.Latencies)
	if s.Broker != nil && len(r.uses) > 0 {
		r.uses = append(r.uses, usageSample{s.To, *s.Broker})
		if s.From < r.from {
			r.first = r.uses[len(r.uses)-1]
		} else if r.isMeasured(&s) {
			r.last = r.uses[len(r.uses)-1]
		}
		r.c.brokerExited = r.c.brokerExited || s.Broker.Exited
	}
	second := (s.From - r.start + int64(sampleEvery)/2) / int64(sampleEvery)
	m := r.points[second]
	if m == nil {
		m = &mergedInterval{from: s.From, timed: newLatencies(), connected: make([]int, len(r.connected))}
		r.points[second] = m
	}
	m.to = max(m.to, s.To)
	m.counts.add(s.Counters)
	m.timed.merge(s.Latencies)
	m.connected[w] = s.Connected
	if r.c.options.Progress != nil && w == 0 {
		r.c.options.Progress(r.currentProgress(m, s))
	}
	r.advance(w, second)
}

// addEventOutcome adds one worker's outcome of a fleet event to the total. It reports whether all
// workers that take part in the event have now sent their outcomes.
func (r *stageRecorder) addEventOutcome(o eventOutcome) bool {
	r.event = eventOutcome{r.event.Completed + o.Completed, max(r.event.End, o.End)}
	r.eventParts++
	return r.eventParts == len(r.c.plans)-1 // the bystanders have no part
}

// fillEvent stores the outcome of a fleet event in s.
func (r *stageRecorder) fillEvent(s *StageResult) {
	s.Event, s.Seconds = r.stage.Event, float64(r.event.End-r.start)/1e9
	s.Latency, s.AckLatency = summarize(r.eventLatency), LatencySummary{}
	if s.Event != EventRest {
		s.Units, s.Expected = r.event.Completed, uint64(r.c.options.Scenario.Clients)
	}
}

// finishWorker records that worker w will send no more samples in this stage.
func (r *stageRecorder) finishWorker(w int) { r.advance(w, math.MaxInt64) }

// advance records that worker w has reached the given second. Intervals that all workers have
// finished are reduced to time series points, so that a long stage does not keep histograms for
// every second.
func (r *stageRecorder) advance(w int, second int64) {
	r.seconds[w] = second
	for k, m := range r.points {
		if k < slices.Min(r.seconds) {
			r.series[k] = r.point(m)
			delete(r.points, k)
		}
	}
}

func (r *stageRecorder) currentProgress(m *mergedInterval, s intervalSample) Progress {
	p := Progress{
		Stage: r.stage.Name, Index: r.index, Stages: len(r.c.plans[0].Stages), Elapsed: time.Duration(s.To - r.start),
		Errors: r.c.result.Errors, Point: r.point(m),
	}
	for w := range r.connected {
		p.Connected += r.connected[w]
		p.Done += r.progress[w] / float64(len(r.connected))
	}
	if r.stage.Event != "" {
		p.Done = slices.Min(r.progress[backEndWorker:])
	}
	if p.Done > 0.02 {
		p.Left = time.Duration(float64(p.Elapsed) * (1 - p.Done) / p.Done)
	}
	return p
}

func (r *stageRecorder) point(m *mergedInterval) TimeSeriesPoint {
	sec := float64(m.to-m.from) / 1e9
	p := TimeSeriesPoint{At: float64(m.from+m.to)/2e9 - float64(r.start)/1e9, Seconds: sec, Measured: m.from >= r.from && m.from < r.to}
	for _, n := range m.connected {
		p.Connected += n
	}
	if sec > 0 {
		p.Sent, p.Received = float64(m.counts.Sent)/sec, float64(m.counts.Received)/sec
		p.Acked, p.Opened = float64(m.counts.Acked)/sec, float64(m.counts.Opened)/sec
	}
	for _, h := range []histogram{m.timed.Delivery, m.timed.Ack, m.timed.Connect, m.timed.Ping} {
		if h.TotalCount() > 0 {
			p.P50, p.P99, p.Max = h.ValueAtPercentile(50), h.ValueAtPercentile(99), h.Max()
			break
		}
	}
	for i := 1; i < len(r.uses); i++ {
		a, b := r.uses[i-1], r.uses[i]
		if b.at > m.from && b.at <= m.to+int64(time.Millisecond) && b.at-a.at > int64(sampleEvery)/10 {
			p.Cores = float64(b.use.CPU-a.use.CPU) / float64(b.at-a.at)
			p.RSS = b.use.RSS
		}
	}
	return p
}

// finish adds the stage to the result of the run, unless it is an unmeasured stage.
func (r *stageRecorder) finish() {
	if !r.stage.Measured {
		if len(r.c.result.Stages) == 0 {
			r.addToSetup(&r.c.result.Setup)
		}
		return
	}
	to := min(r.to, r.end)
	s := StageResult{
		Name: r.stage.Name, Unit: r.stage.Unit, Seconds: max(0, float64(to-r.from)/1e9), Counts: r.counts, Interrupted: r.interrupted, ToolCPU: r.cpu.Seconds(),
		Latency: summarize(r.timed.Delivery), AckLatency: summarize(r.timed.Ack),
		ConnectTime: summarize(r.timed.Connect), PingLatency: summarize(r.timed.Ping),
	}
	for _, n := range r.connected {
		s.Connected += n
	}
	switch r.stage.Unit {
	case "deliveries":
		s.Units = r.counts.Received
	case "acks":
		s.Units = r.counts.Acked
		if r.c.options.Scenario.QoS == 0 {
			s.Units, s.Unit = r.counts.Sent, "sent"
		}
	case "connections":
		s.Units = r.counts.Opened
	case "pings":
		s.Units = r.counts.Pings
	}
	if r.stage.Event != "" {
		r.fillEvent(&s)
	}
	s.ToolMemory = r.toolMemory()
	r.fillBrokerUsage(&s)
	if s.Units > 0 {
		s.BrokerPerM, s.ToolPerM = s.BrokerCPU/float64(s.Units)*1e6, s.ToolCPU/float64(s.Units)*1e6
	}
	for w := range r.seconds {
		r.finishWorker(w) // a worker that failed has not been marked as finished yet
	}
	for _, k := range slices.Sorted(maps.Keys(r.series)) {
		if p := r.series[k]; p.Seconds >= minPointSeconds || len(r.series) == 1 {
			s.Series = append(s.Series, p)
		}
	}
	r.c.result.Stages = append(r.c.result.Stages, s)
}

// addToSetup adds the connection statistics of an unmeasured stage to s.
func (r *stageRecorder) addToSetup(s *SetupResult) {
	s.Established += r.counts.Opened
	s.Failed += r.counts.Failed
	r.timed.Connect.merge(s.ConnectTime.Histogram)
	s.ConnectTime = summarize(r.timed.Connect)
}

// toolMemory returns the peak memory of all workers in bytes, plus the coordinator's memory if the
// workers are separate processes.
func (r *stageRecorder) toolMemory() int64 {
	var sum int64
	for _, m := range r.memory {
		sum += m
	}
	if len(r.memory) > 1 {
		sum += ownMemory()
	}
	return sum
}

// fillBrokerUsage stores the broker's resource usage during the measurement period in s.
func (r *stageRecorder) fillBrokerUsage(s *StageResult) {
	if r.last.at == 0 {
		return
	}
	s.BrokerCPU = (r.last.use.CPU - r.first.use.CPU).Seconds()
	s.BrokerWritten = r.last.use.Written - r.first.use.Written
	s.RSSBefore = r.first.use.RSS
	s.RSSAfter = r.last.use.RSS
	s.BrokerThreads = r.last.use.Threads
	if (r.stage.Op == opOpen && !r.stage.Deliver || r.stage.Event == EventConnect) && r.counts.Opened > 0 {
		s.RSSPerConnection = (s.RSSAfter - s.RSSBefore) / int64(r.counts.Opened)
	}
}

// ErrorCount is an error message and the number of times it occurred.
type ErrorCount struct {
	Text  string
	Count uint64
}

// sortedErrors returns the errors in m, most frequent first.
func sortedErrors(m map[string]uint64) []ErrorCount {
	var all []ErrorCount
	for text, n := range m {
		all = append(all, ErrorCount{text, n})
	}
	slices.SortFunc(all, func(a, b ErrorCount) int {
		if a.Count != b.Count {
			return int(min(1, max(-1, int64(b.Count)-int64(a.Count))))
		}
		return strings.Compare(a.Text, b.Text)
	})
	return all
}
