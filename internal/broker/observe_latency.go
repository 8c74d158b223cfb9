package broker

import (
	"time"

	"github.com/millrace-mq/millrace/internal/platform/latency"
)

// The broker measures the latency of every message without reading the clock for each. All messages
// that a turn reads share one start time, and all output of a turn ends with the turn.

// instant is a reading of the monotonic clock in microseconds. It wraps around after 71 minutes.
// Zero means none.
type instant uint32

func (b *Broker) readInstant() instant { return instant(time.Since(b.created).Microseconds()) | 1 }

// maxMessageAge limits the age that NoteQueuedDelivery records, so that an instant can hold it.
const maxMessageAge = 30 * time.Minute

// latencyRecorder collects consecutive events with the same start time, and records them together.
type latencyRecorder struct {
	start     instant
	count     int
	histogram latency.Histogram
}

// add counts n events that have just ended.
func (r *latencyRecorder) add(b *Broker, start instant, n int) {
	if r.start != start {
		r.restart(b, start)
	}
	r.count += n
}

func (r *latencyRecorder) restart(b *Broker, start instant) {
	if r.count > 0 {
		r.flush(b.readInstant())
	}
	r.start = start
}

func (r *latencyRecorder) flush(now instant) {
	if r.count > 0 {
		r.histogram.Record(time.Duration(now-r.start)*time.Microsecond, r.count)
		r.count = 0
	}
}

// workerLatency holds a worker's measurements. Other goroutines may read only the histograms.
type workerLatency struct {
	turnStart        instant // see Worker.turnStart
	acks, deliveries latencyRecorder
}

// turnStart returns the time at which the current turn handled its first message.
func (w *Worker) turnStart() instant {
	if w.latency.turnStart == 0 {
		w.latency.turnStart = w.b.readInstant()
	}
	return w.latency.turnStart
}

// endLatencyTurn records the acknowledgements and deliveries of the turn.
func (w *Worker) endLatencyTurn() {
	l := &w.latency
	if l.acks.count+l.deliveries.count > 0 {
		now := w.b.readInstant()
		l.acks.flush(now)
		l.deliveries.flush(now)
	}
	l.turnStart = 0
}

// noteDeliveries counts n deliveries of the message that were just passed to a connection.
func (p *Publication) noteDeliveries(n int) {
	start := p.broadcastStart
	if start == 0 {
		start = p.w.turnStart()
	}
	p.w.latency.deliveries.add(p.w.b, start, n)
}

// NoteQueuedDelivery counts the first delivery of a message from a queue or a backlog. dueAt is the
// node time, in milliseconds, at which the message was published or its delay ended.
func (w *Worker) NoteQueuedDelivery(dueAt int64) {
	age := min(max(w.turn.Now()-dueAt, 0), maxMessageAge.Milliseconds())
	w.latency.deliveries.add(w.b, w.turnStart()-instant(age*1000), 1)
}

// Latencies returns the times to acknowledge and to deliver a message since the broker started. It
// is safe for concurrent use.
func (b *Broker) Latencies() (acks, deliveries latency.Distribution) {
	b.workers.Lock()
	defer b.workers.Unlock()
	for _, w := range b.workers.all {
		w.latency.acks.histogram.AddTo(&acks)
		w.latency.deliveries.histogram.AddTo(&deliveries)
	}
	return acks, deliveries
}
