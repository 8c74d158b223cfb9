package telemetry

import (
	"context"
	"testing"

	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
)

// What a message with spans costs the loop that it comes by: that of its publisher, and that of one
// delivery.
func BenchmarkSpans(b *testing.B) {
	t := &Tracer{o: Options{OneIn: 100}, out: nobody{}, full: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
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

// nobody takes what is sent.
type nobody struct{}

func (nobody) Stop(context.Context) error                                { return nil }
func (nobody) UploadTraces(context.Context, []*otlp.ResourceSpans) error { return nil }
