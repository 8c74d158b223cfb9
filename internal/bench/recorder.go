package bench

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// pointLeast is how many seconds an interval must have to become a point of the plots: the last one
// of a stage may be a splinter.
const pointLeast = 0.2

// stageRecorder merges the samples of all workers of one stage.
type stageRecorder struct {
	c         *coordinator
	index     int
	stage     *Stage
	start     int64
	from, to  int64 // what is measured
	end       int64 // the latest sample
	counts    counters
	timed     latencies
	connected []int
	progress  []float64
	cpu       time.Duration // of the workers
	memory    []int64       // of the workers: the most that each had
	// intervals that some worker has not reached the end of, by second
	points      map[int64]*mergedInterval
	series      map[int64]TimeSeriesPoint // the others
	seconds     []int64                   // by worker: the latest it reported
	uses        []usageSample
	first, last usageSample // at the borders of what is measured
	interrupted bool
}

// mergedInterval is one interval over all workers.
type mergedInterval struct {
	from, to  int64
	counts    counters
	timed     latencies
	connected []int // by worker
}

// usageSample is what the broker used at a time.
type usageSample struct {
	at  int64
	use ProcessUsage
}

func newStageRecorder(c *coordinator, index int, start int64) *stageRecorder {
	s := &c.plans[0].Stages[index]
	r := &stageRecorder{
		c: c, index: index, stage: s, start: start, from: start + int64(s.WarmUp), to: far, timed: newLatencies(),
		connected: make([]int, len(c.plans)), progress: make([]float64, len(c.plans)),
		memory: make([]int64, len(c.plans)),
		points: map[int64]*mergedInterval{}, series: map[int64]TimeSeriesPoint{}, seconds: make([]int64, len(c.plans)),
	}
	if s.Duration > 0 {
		r.to = r.from + int64(s.Duration)
	}
	if len(c.options.PIDs) > 0 {
		r.uses = append(r.uses, usageSample{start, *UseOf(c.options.PIDs)})
		r.first = r.uses[0]
	}
	return r
}

// inside says that an interval belongs to what is measured. Intervals end at its borders or some
// microseconds later.
func (r *stageRecorder) inside(s *intervalSample) bool {
	return s.From >= r.from && s.From < r.to
}

func (r *stageRecorder) sample(w int, s intervalSample) {
	for text, n := range s.Errors {
		r.c.result.Errors[text] += n
	}
	r.end = max(r.end, s.To)
	r.connected[w], r.progress[w] = s.Connected, s.Progress
	r.memory[w] = max(r.memory[w], s.Memory)
	if r.inside(&s) {
		r.counts.add(s.Counters)
		r.cpu += s.CPU
	}
	r.timed.merge(s.Latencies)
	if s.Broker != nil && len(r.uses) > 0 {
		r.uses = append(r.uses, usageSample{s.To, *s.Broker})
		if s.From < r.from {
			r.first = r.uses[len(r.uses)-1]
		} else if r.inside(&s) {
			r.last = r.uses[len(r.uses)-1]
		}
		r.c.gone = r.c.gone || s.Broker.Gone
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
		r.c.options.Progress(r.now(m, s))
	}
	r.pass(w, second)
}

// ended says that nothing more comes of a worker in this stage.
func (r *stageRecorder) ended(w int) { r.pass(w, math.MaxInt64) }

// pass notes how far a worker is. What all workers have passed becomes a point of the series: a
// long stage must not hold histograms for each of its seconds.
func (r *stageRecorder) pass(w int, second int64) {
	r.seconds[w] = second
	for k, m := range r.points {
		if k < slices.Min(r.seconds) {
			r.series[k] = r.point(m)
			delete(r.points, k)
		}
	}
}

func (r *stageRecorder) now(m *mergedInterval, s intervalSample) Progress {
	p := Progress{
		Stage: r.stage.Name, Index: r.index, Stages: len(r.c.plans[0].Stages), Elapsed: time.Duration(s.To - r.start),
		Errors: r.c.result.Errors, Point: r.point(m),
	}
	for w := range r.connected {
		p.Connected += r.connected[w]
		p.Done += r.progress[w] / float64(len(r.connected))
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

// finish adds the stage to the result, if it is measured.
func (r *stageRecorder) finish() {
	if !r.stage.Measured {
		if len(r.c.result.Stages) == 0 {
			r.prepare(&r.c.result.Setup)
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
	s.ToolMemory = r.ownMemory()
	r.useOf(&s)
	if s.Units > 0 {
		s.BrokerPerM, s.ToolPerM = s.BrokerCPU/float64(s.Units)*1e6, s.ToolCPU/float64(s.Units)*1e6
	}
	for w := range r.seconds {
		r.ended(w) // also those that a failure kept from it
	}
	for _, k := range slices.Sorted(maps.Keys(r.series)) {
		if p := r.series[k]; p.Seconds >= pointLeast || len(r.series) == 1 {
			s.Series = append(s.Series, p)
		}
	}
	r.c.result.Stages = append(r.c.result.Stages, s)
}

// prepare adds a stage that is not measured to what was there before.
func (r *stageRecorder) prepare(s *SetupResult) {
	s.Established += r.counts.Opened
	s.Failed += r.counts.Failed
	r.timed.Connect.merge(s.ConnectTime.Histogram)
	s.ConnectTime = summarize(r.timed.Connect)
}

// ownMemory is that of all workers and, where they have processes of their own, of this one.
func (r *stageRecorder) ownMemory() int64 {
	var sum int64
	for _, m := range r.memory {
		sum += m
	}
	if len(r.memory) > 1 {
		sum += ownMemory()
	}
	return sum
}

// useOf fills in what the broker used between the borders of what is measured.
func (r *stageRecorder) useOf(s *StageResult) {
	if r.last.at == 0 {
		return
	}
	s.BrokerCPU = (r.last.use.CPU - r.first.use.CPU).Seconds()
	s.BrokerWritten = r.last.use.Written - r.first.use.Written
	s.RSSBefore, s.RSSAfter, s.BrokerThreads = r.first.use.RSS, r.last.use.RSS, r.last.use.Threads
	if r.stage.Op == opOpen && !r.stage.Deliver && r.counts.Opened > 0 {
		s.BytesPerOne = (s.RSSAfter - s.RSSBefore) / int64(r.counts.Opened)
	}
}

// ErrorCount is one kind of error.
type ErrorCount struct {
	Text  string
	Count uint64
}

// sortedErrors returns the most frequent first.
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
