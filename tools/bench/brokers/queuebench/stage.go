package queuebench

import (
	"os"
	"time"

	hdr "github.com/HdrHistogram/hdrhistogram-go"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// stage is a measured phase of a run. It holds the resource usage at the start of the phase.
type stage struct {
	run    *run
	result bench.StageResult
	at     time.Time
	broker *bench.ProcessUsage
	tool   *bench.ProcessUsage
}

// latencies returns a histogram for values from 1 µs to one minute, with three significant digits.
func latencies() *hdr.Histogram { return hdr.New(1000, int64(time.Minute), 3) }

func (r *run) begin(name, unit string) *stage {
	r.mu.Lock()
	r.acks, r.trips = latencies(), latencies()
	r.mu.Unlock()
	r.measured.Store(true)
	return &stage{
		run: r, result: bench.StageResult{Name: name, Unit: unit}, at: time.Now(),
		broker: bench.UsageOf(r.pids), tool: bench.UsageOf([]int{os.Getpid()}),
	}
}

// end finishes the stage and appends it to the result. units is the number of acknowledgements or
// deliveries in the stage.
func (st *stage) end(units uint64) {
	r, s := st.run, &st.result
	r.measured.Store(false)
	broker, tool := bench.UsageOf(r.pids), bench.UsageOf([]int{os.Getpid()})
	s.Seconds, s.Units = time.Since(st.at).Seconds(), units
	s.BrokerCPU, s.ToolCPU = (broker.CPU - st.broker.CPU).Seconds(), (tool.CPU - st.tool.CPU).Seconds()
	if units > 0 {
		s.BrokerPerM, s.ToolPerM = s.BrokerCPU/float64(units)*1e6, s.ToolCPU/float64(units)*1e6
	}
	s.RSSBefore, s.RSSAfter = st.broker.RSS, broker.RSS
	s.BrokerWritten = broker.Written - st.broker.Written
	r.mu.Lock()
	s.AckLatency, s.Latency = summary(r.acks), summary(r.trips)
	r.mu.Unlock()
	r.result.Stages = append(r.result.Stages, *s)
}

func summary(h *hdr.Histogram) bench.LatencySummary {
	if h.TotalCount() == 0 {
		return bench.LatencySummary{}
	}
	q := h.ValueAtQuantile
	return bench.LatencySummary{
		Count: h.TotalCount(), Min: h.Min(), Mean: h.Mean(), P50: q(50), P90: q(90), P95: q(95), P99: q(99), P999: q(99.9), Max: h.Max(),
	}
}
