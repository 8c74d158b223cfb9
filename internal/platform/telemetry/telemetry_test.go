package telemetry

import (
	"fmt"
	"testing"
)

// Each request has a fixed cost, so spans are sent only when a batch is full or the interval has
// passed. The number of buffered spans is bounded, and their topics are copied from the message.
func TestSpansAreBatched(t *testing.T) {
	tr := &Tracer{full: make(chan struct{}, 1)}
	topic := make([]byte, 0, 20)
	publish := func(spans int) {
		for i := range spans {
			topic = fmt.Append(topic[:0], "t/", i) // reuse the buffer, as an event loop does
			s, ok := tr.Begin(make([]byte, ContextSize), true, MessageAttributes{Topic: topic})
			if !ok {
				t.Fatal("a message that begins its trace has no span")
			}
			tr.End(&s, "")
		}
	}
	take := func(all bool) int {
		b, _ := tr.nextBatch(all)
		for i := range b.spans {
			if got := string(b.spans[i].attrs.Topic); got != fmt.Sprint("t/", i) {
				t.Fatalf("span %d has the topic %q", i, got)
			}
		}
		tr.reuse(b)
		return len(b.spans)
	}
	for range 3 {
		publish(batchSize)
		if n := take(false); n != 0 {
			t.Errorf("%d spans are sent before there are more than a batch has", n)
		}
		if n := take(true); n != batchSize {
			t.Errorf("%d spans are sent when it is time, not %d", n, batchSize)
		}
	}
	for range 2 * maxBatches {
		publish(batchSize)
	}
	sum := 0
	for n := take(true); n > 0; n = take(true) {
		sum += n
	}
	if sum != maxBatches*batchSize {
		t.Errorf("%d spans waited, not %d", sum, maxBatches*batchSize)
	}
}
