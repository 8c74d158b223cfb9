package telemetry

import (
	"context"
	"testing"

	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
)

// BenchmarkSpans measures the event loop's cost for a traced message: one publish span and one
// delivery span.
func BenchmarkSpans(b *testing.B) {
	t := &Tracer{o: Options{OneIn: 100}, out: discardCollector{}, full: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
	go t.run()
	defer t.Stop()
	its := make([]byte, ContextSize)
	m := MessageAttributes{Client: "bench-client-17", Topic: []byte("bench/pairs/17"), Size: 64}
	b.ReportAllocs()
	for b.Loop() {
		s, _ := t.Begin(its, true, m)
		t.Delivered(its, "send", "", m)
		t.End(&s, "")
	}
}

// discardCollector is a collectorClient that discards all spans.
type discardCollector struct{}

func (discardCollector) Stop(context.Context) error                                { return nil }
func (discardCollector) UploadTraces(context.Context, []*otlp.ResourceSpans) error { return nil }
