package history

import (
	"context"
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// BenchmarkAdd measures the cost of recording a message on the publisher's event loop, and the
// share of it spent encoding blocks.
func BenchmarkAdd(b *testing.B) {
	r := NewRecorder(Options{Loops: 1, Now: now, Store: func(context.Context, uint64, [][]byte) (uint64, error) { return 0, nil }})
	defer r.Stop()
	m := &message.Message{Topic: []byte("bench/pairs/17"), Payload: make([]byte, 64)}
	b.ReportAllocs()
	for i := range b.N {
		r.Add(0, int64(i/1000), "bench-client-17", m, 0)
	}
}

func BenchmarkEncode(b *testing.B) {
	var d blockDraft
	for i := 0; len(d.data) < blockSize; i++ {
		d.add(int64(i/100), "bench-client-17", &message.Message{Topic: fmt.Appendf(nil, "bench/pairs/%d", i/16%50), Payload: make([]byte, 64)}, -1)
	}
	for b.Loop() {
		d.encode(0)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*d.count), "ns/message")
}
