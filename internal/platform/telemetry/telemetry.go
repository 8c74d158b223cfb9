// Package telemetry exports per-message spans to an OpenTelemetry collector, using OTLP over HTTP.
// Sampling is decided when a message is published. The trace context then travels with the message
// through queues, sessions and other nodes in the traceparent user property (W3C Trace Context).
// Finished spans are held in a bounded buffer and dropped when it is full, so a slow collector
// never blocks the broker.
//
// A finished span is copied into a batch without allocating. The exporter goroutine encodes whole
// batches. With cold CPU caches, that is four times faster than encoding each span as it finishes.
// The OpenTelemetry SDK is not used, because recording one span with the SDK costs as much as
// handling fifty messages.
package telemetry

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// Property is the name of the MQTT user property that carries a message's trace context.
const Property = "traceparent"

// ContextSize is the length of a trace context in bytes. The format is 00-TRACE-SPAN-FLAGS, in
// hexadecimal.
const ContextSize = 55

// Options configures a Tracer.
type Options struct {
	Endpoint string // collector URL, such as http://collector:4318
	// OneIn is the sampling rate for messages that arrive without a trace context. On average, one
	// out of every OneIn such messages is traced. If OneIn is 0, none of them is traced.
	OneIn   int
	Node    string // name of the node
	Version string
	Log     *slog.Logger
}

// Tracer records spans. It is safe for concurrent use, and recording a span never waits for the
// collector.
type Tracer struct {
	o    Options
	out  collectorClient
	full chan struct{} // signals the exporter that a batch is full
	stop chan struct{}
	done chan struct{}

	mu    sync.Mutex
	batch spanBatch   // finished spans; guarded by mu
	ready []spanBatch // batches to send, oldest first; guarded by mu
	spare []spanBatch // empty batches for reuse; guarded by mu
}

// spanBatch holds the spans that are sent in one request.
type spanBatch struct {
	spans  []endedSpan
	topics []byte // backing storage for the topics of the spans
}

type endedSpan struct {
	Span
	till         time.Time
	errorMessage string
}

// collectorClient uploads spans to a collector.
type collectorClient interface {
	Stop(context.Context) error
	UploadTraces(context.Context, []*otlp.ResourceSpans) error
}

// Export limits and timeouts.
const (
	maxBatches    = 8   // includes the batch being filled
	batchSize     = 512 // spans per batch
	sendTimeout   = 5 * time.Second
	stopTimeout   = time.Second // time allowed for the final export at shutdown
	sendEvery     = 2 * time.Second
	maxTextLength = 256
)

// Start creates a Tracer and starts its exporter. The collector does not have to be reachable.
func Start(ctx context.Context, o Options) (*Tracer, error) {
	out := otlptracehttp.NewClient(otlptracehttp.WithEndpointURL(o.Endpoint+"/v1/traces"), otlptracehttp.WithTimeout(sendTimeout),
		otlptracehttp.WithRetry(otlptracehttp.RetryConfig{}))
	if err := out.Start(ctx); err != nil {
		return nil, fmt.Errorf("telemetry: %w", err)
	}
	t := &Tracer{o: o, out: out, full: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
	go t.run() // exits after Stop
	return t, nil
}

// Stop exports the remaining spans, waiting at most one second. It does nothing on a nil Tracer.
func (t *Tracer) Stop() {
	if t == nil {
		return
	}
	close(t.stop)
	select {
	case <-t.done:
	case <-time.After(stopTimeout):
	}
}

// NextSampleGap chooses the next message to trace among the messages without a trace context. For a
// result n, the caller should skip n-1 such messages and trace the next one. The result is random,
// with a mean of Options.OneIn. It is math.MaxInt if sampling is disabled.
func (t *Tracer) NextSampleGap() int {
	if t.o.OneIn == 0 {
		return math.MaxInt
	}
	return 1 + rand.N(2*t.o.OneIn-1)
}

// Span is a timed operation on a message. The zero value is an empty span, which End ignores.
type Span struct {
	spanContext
	parent [8]byte // parent span ID; zero for a root span
	name   string
	from   time.Time
	attrs  MessageAttributes
}

// spanContext identifies a span and its trace.
type spanContext struct {
	trace [16]byte
	span  [8]byte
}

// MessageAttributes describe the message that a span is about.
type MessageAttributes struct {
	Client string
	Topic  []byte
	Size   int // payload size in bytes
	QoS    byte
}

// Keep copies the span's topic, so that the span remains valid after the message's buffer is
// reused.
func (s *Span) Keep() { s.attrs.Topic = bytes.Clone(s.attrs.Topic) }

// Begin starts the publish span of a message. The first argument holds the message's trace context,
// and Begin overwrites it with the context of the new span.
//
// If root is true, Begin ignores the old context and starts a new trace. If root is false and the
// old context is invalid or not sampled, Begin starts no span and returns false.
//
// m.Topic must remain unchanged until End or Span.Keep is called.
func (t *Tracer) Begin(its []byte, root bool, m MessageAttributes) (s Span, ok bool) {
	var parent spanContext
	if root {
		binary.LittleEndian.PutUint64(parent.trace[:], rand.Uint64()|1)
		binary.LittleEndian.PutUint64(parent.trace[8:], rand.Uint64())
	} else if theirs, sampled := parse(its); sampled {
		parent = theirs
	} else {
		return s, false
	}
	s = Span{name: "publish", from: time.Now(), attrs: m}
	s.setParent(parent)
	text := hex.AppendEncode(append(its[:0], "00-"...), s.trace[:])
	_ = append(hex.AppendEncode(append(text, '-'), s.span[:]), "-01"...)
	return s, true
}

// Delivered records a zero-length span for the delivery of a message to one client. The first three
// arguments are the message's trace context, the span name, and an error message that is empty on
// success. Delivered does nothing if the trace is not sampled.
func (t *Tracer) Delivered(its []byte, what, why string, m MessageAttributes) {
	if parent, sampled := parse(its); sampled {
		s := Span{name: what, from: time.Now(), attrs: m}
		s.setParent(parent)
		t.add(&s, s.from, why)
	}
}

// End finishes a span. The second argument is an error message, or empty on success.
func (t *Tracer) End(s *Span, why string) {
	if s.name != "" {
		t.add(s, time.Now(), why)
	}
}

// setParent makes the span a child of parent and assigns it a random span ID.
func (s *Span) setParent(parent spanContext) {
	s.spanContext, s.parent = parent, parent.span
	binary.LittleEndian.PutUint64(s.span[:], rand.Uint64()|1)
}

// add appends a finished span to the current batch, or drops it if all batches are full.
func (t *Tracer) add(s *Span, till time.Time, why string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.batch.spans) == batchSize {
		if len(t.ready) == maxBatches-1 {
			return
		}
		t.queueBatch()
		wake.Signal(t.full)
	}
	b := &t.batch
	b.spans = append(b.spans, endedSpan{*s, till, why})
	at := len(b.topics)
	b.topics = append(b.topics, s.attrs.Topic[:min(len(s.attrs.Topic), maxTextLength)]...)
	b.spans[len(b.spans)-1].attrs.Topic = b.topics[at:]
}

// queueBatch queues the current batch for sending and starts a new one. The caller must hold mu.
func (t *Tracer) queueBatch() {
	t.ready = append(t.ready, t.batch)
	t.batch = spanBatch{}
	if n := len(t.spare); n > 0 {
		t.batch, t.spare = t.spare[n-1], t.spare[:n-1]
	}
}

// parse decodes a traceparent value. sampled is false if the value is invalid or its sampled flag
// is not set.
func parse(text []byte) (c spanContext, sampled bool) {
	if len(text) != ContextSize || text[2] != '-' || text[35] != '-' || text[52] != '-' {
		return c, false
	}
	var flags [1]byte
	_, err1 := hex.Decode(c.trace[:], text[3:35])
	_, err2 := hex.Decode(c.span[:], text[36:52])
	_, err3 := hex.Decode(flags[:], text[53:])
	return c, err1 == nil && err2 == nil && err3 == nil && flags[0]&1 != 0 && c.trace != [16]byte{} && c.span != [8]byte{}
}
