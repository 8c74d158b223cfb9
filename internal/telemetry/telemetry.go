// Package telemetry sends spans of single messages to an OpenTelemetry collector, by OTLP over
// HTTP. Which messages have spans is decided when they are published; what else becomes of them is
// known by the user property traceparent that they carry (W3C Trace Context), through queues,
// sessions and other nodes. Spans wait in a bounded list, and are dropped when it is full: nobody
// waits for a collector.
//
// A span that ends is copied into a batch, which leaves no garbage. Nobody is woken before that is
// full, and only then they are encoded, one behind the other: between messages, where nothing of it
// is in the processor's caches, that took four times as long. With OpenTelemetry's own library a
// span cost as much as fifty messages.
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
)

// Property is the user property with the context of a message.
const Property = "traceparent"

// ContextSize is the length of such a context: 00-TRACE-SPAN-FLAGS, in hexadecimal digits.
const ContextSize = 55

// Options say where spans go.
type Options struct {
	Endpoint string // URL of the collector, http://collector:4318 for instance
	// OneIn says of how many messages one has a span whose publisher says nothing; 0: none.
	OneIn   int
	Node    string // name of the node
	Version string
	Log     *slog.Logger
}

// Tracer makes spans. Its methods may be called by any goroutine, and never wait.
type Tracer struct {
	o    Options
	out  collectorClient
	full chan struct{} // there is a batch, whatever the time
	stop chan struct{}
	done chan struct{}

	mu    sync.Mutex
	batch spanBatch   // guarded by mu: spans that ended
	ready []spanBatch // guarded by mu: full ones, the oldest first
	spare []spanBatch // guarded by mu: the room of those that were sent
}

// spanBatch is what is sent at once.
type spanBatch struct {
	spans  []endedSpan
	topics []byte // of all of them
}

type endedSpan struct {
	Span
	till time.Time
	why  string
}

// collectorClient sends to a collector.
type collectorClient interface {
	Stop(context.Context) error
	UploadTraces(context.Context, []*otlp.ResourceSpans) error
}

// Bounds of what waits for the collector.
const (
	maxBatches  = 8   // with the one that is not full
	batchSize   = 512 // spans
	sendTime    = 5 * time.Second
	farewell    = time.Second // for what is left when the node stops
	sendEvery   = 2 * time.Second
	longestText = 256
)

// Start begins to send what is traced. The collector need not be there.
func Start(ctx context.Context, o Options) (*Tracer, error) {
	out := otlptracehttp.NewClient(otlptracehttp.WithEndpointURL(o.Endpoint+"/v1/traces"), otlptracehttp.WithTimeout(sendTime),
		otlptracehttp.WithRetry(otlptracehttp.RetryConfig{}))
	if err := out.Start(ctx); err != nil {
		return nil, fmt.Errorf("telemetry: %w", err)
	}
	t := &Tracer{o: o, out: out, full: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
	go t.run() // ends with Stop
	return t, nil
}

// Stop sends what is left, for a second at most. A nil Tracer has nothing.
func (t *Tracer) Stop() {
	if t == nil {
		return
	}
	close(t.stop)
	select {
	case <-t.done:
	case <-time.After(farewell):
	}
}

// Pause is of how many messages whose publishers say nothing the next one has a span: the last.
func (t *Tracer) Pause() int {
	if t.o.OneIn == 0 {
		return math.MaxInt
	}
	return 1 + rand.N(2*t.o.OneIn-1)
}

// Span is the time that a message takes. The zero value is none.
type Span struct {
	spanContext
	parent [8]byte // zero: it begins its trace
	name   string
	from   time.Time
	about  MessageAttributes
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
	Size   int // of the payload, in bytes
	QoS    byte
}

// Keep has the span outlive the message that it is about.
func (s *Span) Keep() { s.about.Topic = bytes.Clone(s.about.Topic) }

// Begin begins the span of a message that is published, if it is to have one. its is the message's
// context, which is changed to that of the span; a root has none yet, and gets it there. What m
// refers to is to stay as it is until the span ends, or until Keep.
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
	s = Span{name: "publish", from: time.Now(), about: m}
	s.under(parent)
	text := hex.AppendEncode(append(its[:0], "00-"...), s.trace[:])
	_ = append(hex.AppendEncode(append(text, '-'), s.span[:]), "-01"...)
	return s, true
}

// Delivered notes what became of a message with a context for one client; why is empty if it was
// sent.
func (t *Tracer) Delivered(its []byte, what, why string, m MessageAttributes) {
	if parent, sampled := parse(its); sampled {
		s := Span{name: what, from: time.Now(), about: m}
		s.under(parent)
		t.add(&s, s.from, why)
	}
}

// End says how a span ended; why is empty when all went well.
func (t *Tracer) End(s *Span, why string) {
	if s.name != "" {
		t.add(s, time.Now(), why)
	}
}

// under gives the span its place below its parent.
func (s *Span) under(parent spanContext) {
	s.spanContext, s.parent = parent, parent.span
	binary.LittleEndian.PutUint64(s.span[:], rand.Uint64()|1)
}

// add puts a span into the batch, if there is room.
func (t *Tracer) add(s *Span, till time.Time, why string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.batch.spans) == batchSize {
		if len(t.ready) == maxBatches-1 {
			return
		}
		t.finish()
		select {
		case t.full <- struct{}{}:
		default:
		}
	}
	b := &t.batch
	b.spans = append(b.spans, endedSpan{*s, till, why})
	at := len(b.topics)
	b.topics = append(b.topics, s.about.Topic[:min(len(s.about.Topic), longestText)]...)
	b.spans[len(b.spans)-1].about.Topic = b.topics[at:]
}

// finish has the batch sent, and begins another. The caller holds the mutex.
func (t *Tracer) finish() {
	t.ready = append(t.ready, t.batch)
	t.batch = spanBatch{}
	if n := len(t.spare); n > 0 {
		t.batch, t.spare = t.spare[n-1], t.spare[:n-1]
	}
}

// parse reads a context; sampled is false too if it is none.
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
