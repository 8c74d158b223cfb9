package telemetry

import (
	"fmt"
	"testing"
)

// A request costs the same whatever is in it, so it waits for a full batch, or for its time. Spans
// wait up to a bound, and have their topics whatever becomes of the message.
func TestSpansWaitInBatches(t *testing.T) {
	tr := &Tracer{full: make(chan struct{}, 1)}
	topic := make([]byte, 0, 20)
	publish := func(spans int) {
		for i := range spans {
			topic = fmt.Append(topic[:0], "t/", i) // where a loop reads the next message into
			s, ok := tr.Begin(make([]byte, ContextSize), true, MessageAttributes{Topic: topic})
			if !ok {
				t.Fatal("a message that begins its trace has no span")
			}
			tr.End(&s, "")
		}
	}
	take := func(all bool) int {
		b, _ := tr.next(all)
		for i := range b.spans {
			if got := string(b.spans[i].about.Topic); got != fmt.Sprint("t/", i) {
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
