package bench

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// Result is the outcome of a run. It is written by "millrace bench -o json" and read by "millrace
// bench compare" and tools/bench/ratio.
type Result struct {
	Scenario Scenario `json:"scenario"`
	// Label is a user-chosen name for the broker or build.
	Label   string            `json:"label,omitempty"`
	Target  Target            `json:"target"`
	Workers int               `json:"workers"`
	Began   time.Time         `json:"began"`
	Seconds float64           `json:"seconds"`
	Machine MachineInfo       `json:"machine"`
	Command string            `json:"command,omitempty"`
	Setup   SetupResult       `json:"setup,omitzero"`
	Stages  []StageResult     `json:"stages"`
	Check   DeliveryCheck     `json:"check"`
	Errors  map[string]uint64 `json:"errors,omitempty"`
	// Problems describes failures that make the measurements unreliable, such as lost messages or
	// connection errors. It is empty for a clean run.
	Problems []string `json:"problems,omitempty"`
}

// ProcessEnded is added to Result.Problems if a process in Options.PIDs exits during the run.
const ProcessEnded = "the broker process exited during the run"

// SetupResult summarizes the connections opened before the first measured stage.
type SetupResult struct {
	Established uint64         `json:"established"`
	Failed      uint64         `json:"failed"`
	ConnectTime LatencySummary `json:"connect_time,omitzero"`
}

// StageResult is the result of one measured stage. Its counts and rates exclude warm-up and drain.
type StageResult struct {
	Name    string   `json:"name"`
	Unit    string   `json:"unit"`
	Seconds float64  `json:"seconds"`
	Units   uint64   `json:"units"`
	Counts  counters `json:"counts"`
	// Event names the event that this stage of a fleet scenario runs (see Scenario.Events). It is
	// empty for other stages. If Event is set:
	//   - Seconds is the length of the event.
	//   - Latency is the latency of the bystanders, the clients that take no part in the event.
	//   - Expected is the value that the Units field would have if nothing failed.
	Event    string `json:"event,omitempty"`
	Expected uint64 `json:"expected,omitempty"`
	// The next four fields are the CPU seconds used by the broker and by the load generator, in
	// total and per million units. The broker's values are zero if its PID is unknown.
	BrokerCPU  float64 `json:"broker_cpu,omitempty"`
	BrokerPerM float64 `json:"broker_cpu_per_million,omitempty"`
	ToolCPU    float64 `json:"tool_cpu"`
	ToolPerM   float64 `json:"tool_cpu_per_million"`
	// ToolMemory is the anonymous resident memory of all load generator processes, in bytes.
	ToolMemory int64 `json:"tool_memory,omitempty"`
	RSSBefore  int64 `json:"rss_before,omitempty"`
	RSSAfter   int64 `json:"rss_after,omitempty"`
	// BrokerWritten is the number of bytes that the broker wrote to disk.
	BrokerWritten int64             `json:"broker_written,omitempty"`
	Connected     int               `json:"connected"`
	Latency       LatencySummary    `json:"latency,omitzero"` // delivery latency
	AckLatency    LatencySummary    `json:"ack_latency,omitzero"`
	ConnectTime   LatencySummary    `json:"connect_time,omitzero"`
	PingLatency   LatencySummary    `json:"ping_latency,omitzero"`
	Series        []TimeSeriesPoint `json:"series,omitempty"`
	Interrupted   bool              `json:"interrupted,omitempty"`
	// RSSPerConnection is the growth of the broker's RSS, in bytes, per connection opened in the
	// stage.
	RSSPerConnection int64 `json:"rss_bytes_per_client,omitempty"`
	BrokerThreads    int   `json:"broker_threads,omitempty"`
}

// Rate returns the throughput in units per second.
func (s *StageResult) Rate() float64 {
	if s.Seconds <= 0 {
		return 0
	}
	return float64(s.Units) / s.Seconds
}

// LatencySummary summarizes a latency distribution in nanoseconds. Histogram holds the full
// distribution in HdrHistogram encoding.
type LatencySummary struct {
	Count     int64     `json:"count"`
	Min       int64     `json:"min"`
	Mean      float64   `json:"mean"`
	P50       int64     `json:"p50"`
	P90       int64     `json:"p90"`
	P95       int64     `json:"p95"`
	P99       int64     `json:"p99"`
	P999      int64     `json:"p999"`
	Max       int64     `json:"max"`
	Histogram histogram `json:"histogram"`
}

func summarize(h histogram) LatencySummary {
	if h.Histogram == nil || h.TotalCount() == 0 {
		return LatencySummary{}
	}
	q := h.ValueAtPercentile
	return LatencySummary{h.TotalCount(), h.Min(), h.Mean(), q(50), q(90), q(95), q(99), q(99.9), h.Max(), h}
}

// TimeSeriesPoint holds the measurements of one sampling interval.
type TimeSeriesPoint struct {
	At        float64 `json:"at"` // midpoint of the interval, in seconds since the stage began
	Seconds   float64 `json:"seconds"`
	Sent      float64 `json:"sent"` // Sent, Received, Acked and Opened are per second
	Received  float64 `json:"received"`
	Acked     float64 `json:"acked"`
	Opened    float64 `json:"opened"`
	Connected int     `json:"connected"`
	// P50, P99 and Max are delivery latencies in nanoseconds. An interval without deliveries uses
	// acknowledgement, connect or ping latencies, in that order of preference.
	P50      int64   `json:"p50"`
	P99      int64   `json:"p99"`
	Max      int64   `json:"max"`
	Cores    float64 `json:"cores,omitempty"` // broker CPU usage, in cores
	RSS      int64   `json:"rss,omitempty"`
	Measured bool    `json:"measured"`
}

// WriteResults writes the results as JSON, one per line.
func WriteResults(w io.Writer, results ...*Result) error {
	e := json.NewEncoder(w)
	for _, r := range results {
		if err := e.Encode(r); err != nil {
			return err
		}
	}
	return nil
}

// ReadResults reads a file that contains the output of one or more WriteResults calls.
func ReadResults(file string) ([]*Result, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var all []*Result
	for d := json.NewDecoder(textfile.NewReader(f)); ; {
		var r Result
		err := d.Decode(&r)
		if errors.Is(err, io.EOF) && len(all) > 0 {
			return all, nil
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		all = append(all, &r)
	}
}
