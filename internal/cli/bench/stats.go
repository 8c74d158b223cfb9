package bench

import (
	"encoding/json"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Latencies are recorded in nanoseconds with three significant digits, a resolution of one
// microsecond and a maximum of two minutes.
const (
	latencyLowest  = 1000
	latencyHighest = int64(2 * time.Minute)
	latencyDigits  = 3
)

// histogram is a latency histogram. Its JSON form is a base64 string in the compressed V2 encoding,
// which all HdrHistogram libraries can read.
type histogram struct{ *hdrhistogram.Histogram }

func newHistogram() histogram {
	return histogram{hdrhistogram.New(latencyLowest, latencyHighest, latencyDigits)}
}

// record adds a latency in nanoseconds, clamping it to the histogram's range.
func (h histogram) record(ns int64) {
	_ = h.RecordValue(max(0, min(ns, latencyHighest)))
}

// merge adds o, which may be empty.
func (h histogram) merge(o histogram) {
	if o.Histogram != nil {
		h.Merge(o.Histogram)
	}
}

// MarshalJSON encodes the histogram as a string, or as null if it is empty.
func (h histogram) MarshalJSON() ([]byte, error) {
	if h.Histogram == nil || h.TotalCount() == 0 {
		return []byte("null"), nil
	}
	b, err := h.Encode(hdrhistogram.V2CompressedEncodingCookieBase)
	if err != nil {
		return nil, err
	}
	return json.Marshal(string(b))
}

// UnmarshalJSON decodes the output of MarshalJSON.
func (h *histogram) UnmarshalJSON(b []byte) error {
	var s string
	if string(b) == "null" {
		return nil
	}
	if err := json.Unmarshal(b, &s); err != nil {
		return err
	}
	d, err := hdrhistogram.Decode([]byte(s))
	h.Histogram = d
	return err
}

// counters holds the cumulative event counts of one worker.
type counters struct {
	Sent      uint64 `json:"sent"`     // PUBLISH packets written
	Acked     uint64 `json:"acked"`    // publishes acknowledged by the broker
	Refused   uint64 `json:"refused"`  // acknowledgements with an error reason code
	Received  uint64 `json:"received"` // PUBLISH packets read
	BytesOut  uint64 `json:"bytes_out"`
	BytesIn   uint64 `json:"bytes_in"`
	Opened    uint64 `json:"opened"`      // connections established and subscribed
	Failed    uint64 `json:"failed"`      // failed connection attempts
	Dropped   uint64 `json:"dropped"`     // established connections that were lost
	Pings     uint64 `json:"pings"`       // PINGRESP packets received
	Stalls    uint64 `json:"stalls"`      // times a publisher abandoned its in-flight messages
	Redeliver uint64 `json:"redelivered"` // received with the DUP flag
}

// minus returns the field-by-field difference c - o.
func (c counters) minus(o counters) counters {
	c.Sent -= o.Sent
	c.Acked -= o.Acked
	c.Refused -= o.Refused
	c.Received -= o.Received
	c.BytesOut -= o.BytesOut
	c.BytesIn -= o.BytesIn
	c.Opened -= o.Opened
	c.Failed -= o.Failed
	c.Dropped -= o.Dropped
	c.Pings -= o.Pings
	c.Stalls -= o.Stalls
	c.Redeliver -= o.Redeliver
	return c
}

func (c *counters) add(o counters) {
	c.Sent += o.Sent
	c.Acked += o.Acked
	c.Refused += o.Refused
	c.Received += o.Received
	c.BytesOut += o.BytesOut
	c.BytesIn += o.BytesIn
	c.Opened += o.Opened
	c.Failed += o.Failed
	c.Dropped += o.Dropped
	c.Pings += o.Pings
	c.Stalls += o.Stalls
	c.Redeliver += o.Redeliver
}

// latencies holds one histogram for each kind of timed operation.
type latencies struct {
	Delivery histogram `json:"delivery"` // from scheduled send to delivery
	Ack      histogram `json:"ack"`      // from scheduled send to PUBACK or PUBCOMP
	// Connect is the time from the scheduled connection attempt to the CONNACK, or to the SUBACK if
	// the client subscribes.
	Connect histogram `json:"connect"`
	Ping    histogram `json:"ping"` // PINGREQ to PINGRESP
}

func newLatencies() latencies {
	return latencies{newHistogram(), newHistogram(), newHistogram(), newHistogram()}
}

func (l *latencies) reset() {
	l.Delivery.Reset()
	l.Ack.Reset()
	l.Connect.Reset()
	l.Ping.Reset()
}

func (l *latencies) merge(o latencies) {
	l.Delivery.merge(o.Delivery)
	l.Ack.merge(o.Ack)
	l.Connect.merge(o.Connect)
	l.Ping.merge(o.Ping)
}

// intervalSample holds one worker's measurements for one interval of a stage.
type intervalSample struct {
	Stage     int               `json:"stage"`
	From      int64             `json:"from"` // nanoseconds since the run's epoch
	To        int64             `json:"to"`
	Counters  counters          `json:"counters"`
	Latencies latencies         `json:"latencies"`
	Connected int               `json:"connected"`
	Progress  float64           `json:"progress"` // 0 to 1
	Errors    map[string]uint64 `json:"errors,omitempty"`
	CPU       time.Duration     `json:"cpu"` // worker CPU time in this interval
	// Memory is the worker's anonymous resident memory at the end of the interval, in bytes.
	Memory int64         `json:"memory"`
	Broker *ProcessUsage `json:"broker,omitempty"`
}
