package queueing

import (
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
)

// maxBatch is the size in bytes beyond which a batch is proposed before the turn ends.
const maxBatch = 256 << 10

// publishBatch is what a turn publishes to a partition: one command, and whom to tell.
type publishBatch struct {
	all        *Queues
	loop       *netpoll.Loop
	p          *queues.Partition
	queue      partition.Batch
	publishers []broker.AckTarget
	size       int
	outcome    replog.Outcome
	results    partition.CommandResult // nothing unless outcome is good
	stored     int                     // of the messages
	dropped    []int                   // positions of those that Filter has taken out
	ordered    bool                    // its messages are of outboxes, see batchretry.go
	doubtful   bool                    // an outcome of it was unknown
	command    []byte                  // of such a one, when it takes no more
}

// store adds a message to the batch of its partition. Without a key of its own it gets one by the
// settings of the queue.
func (w *worker) store(q *queues.Queue, m *partition.Message, to broker.AckTarget) {
	if m.Key == 0 {
		m.Key = q.KeyOf(m)
		defer func() { m.Key = 0 }() // the next queue may have another
	}
	var t *publishBatch
	if p := q.Partition(m.PartitionKey()); m.Origin.Seq == 0 {
		t = w.batch(p)
	} else {
		t = w.orderedBatch(p)
	}
	had := t.queue.Size()
	if _, err := t.queue.Add(m); err != nil {
		w.Acknowledge(to, broker.RefusedWith(err))
		return
	}
	t.publishers = append(t.publishers, to)
	n := t.queue.Size() - had
	if !w.Outside() {
		t.size += n
		w.outstanding += n
	}
	w.MarkDirty()
	if t.queue.Size() >= maxBatch || t.queue.Len() == partition.MaxBatch {
		w.propose(t)
	}
}

// batch gives the open batch of a partition.
func (w *worker) batch(p *queues.Partition) *publishBatch {
	if w.last != nil && w.last.p == p {
		return w.last
	}
	t := w.open[p]
	if t == nil {
		t = w.newBatch(p)
		w.open[p] = t
		w.order = append(w.order, t)
	}
	w.last = t
	return t
}

func (w *worker) newBatch(p *queues.Partition) *publishBatch {
	t := w.spareBatch()
	t.p = p
	if t.loop = w.Turn().Loop(); t.loop == nil {
		t.loop = w.all.b.Loop(0)
	}
	p.Begin(&t.queue, w.spareBuf(), w.Turn().Now())
	return t
}

// What is kept for reuse: batches, as many as may be under way with a thousand partitions, and the
// bytes of those that a turn fills. The log has copied the bytes when it has a batch, so they need
// not wait for its outcome.
const (
	spareBatches  = 1024
	maxPublishers = 4096
	newBuf        = 2 << 10
	spareBytes    = 2 << 20
)

// spareBuf gives memory for a batch.
func (w *worker) spareBuf() []byte {
	n := len(w.bufs)
	if n == 0 {
		return make([]byte, 0, newBuf)
	}
	b := w.bufs[n-1]
	w.bufs = w.bufs[:n-1]
	w.bufBytes -= cap(b)
	return b
}

// keepBuf takes it back.
func (w *worker) keepBuf(b []byte) {
	if cap(b) <= 2*maxBatch && w.bufBytes+cap(b) <= spareBytes {
		w.bufBytes += cap(b)
		w.bufs = append(w.bufs, b[:0])
	}
}

// spareBatch gives an empty batch.
func (w *worker) spareBatch() *publishBatch {
	if n := len(w.spare); n > 0 {
		t := w.spare[n-1]
		w.spare = w.spare[:n-1]
		return t
	}
	return &publishBatch{all: w.all}
}

// keepBatch keeps a batch that is done for reuse.
func (w *worker) keepBatch(t *publishBatch) {
	if len(w.spare) >= spareBatches || cap(t.publishers) > maxPublishers {
		return
	}
	clear(t.publishers)
	*t = publishBatch{all: w.all, publishers: t.publishers[:0]}
	w.spare = append(w.spare, t)
}

// propose hands a batch to the log, once.
func (w *worker) propose(t *publishBatch) {
	if t.ordered {
		w.closeOrdered(t)
		return
	}
	if w.open[t.p] != t {
		return
	}
	delete(w.open, t.p)
	if w.last == t {
		w.last = nil
	}
	command := t.queue.Command()
	t.queue = partition.Batch{}
	if len(t.publishers) == 0 {
		w.keepBuf(command)
		w.keepBatch(t)
		return
	}
	err := t.p.Propose(command, (*pipelinedBatch)(t))
	w.keepBuf(command)
	if err != nil {
		t.fail(err)
		t.complete(w)
	}
}

// Throttle implements broker.WorkerQueues: it stops to read a publisher while the loop has too much
// under way.
func (w *worker) Throttle(l *broker.Connection) {
	if w.outstanding > w.all.o.MaxUnderWay && l.PauseReading(broker.StopThrottle) {
		w.throttled = append(w.throttled, l)
	}
}

// resumeThrottled goes on reading.
func (w *worker) resumeThrottled() {
	if len(w.throttled) == 0 || w.outstanding > w.all.o.MaxUnderWay/2 {
		return
	}
	for _, l := range w.throttled {
		l.ResumeReading(broker.StopThrottle)
	}
	clear(w.throttled)
	w.throttled = w.throttled[:0]
}

// Proposed implements replog.Proposer.
func (t *publishBatch) Proposed(o replog.Outcome) {
	t.outcome = o
	t.loop.Post(t)
}

// pipelinedBatch is a batch that does not wait for the outcome of those before it. It is a
// replicas.OrderedProposer.
type pipelinedBatch publishBatch

// Proposed implements replog.Proposer.
func (p *pipelinedBatch) Proposed(o replog.Outcome) {
	if o.Err != nil {
		(*publishBatch)(p).fail(o.Err)
	}
	(*publishBatch)(p).Proposed(o)
}

// Filter takes out the messages of publishers that will send an earlier one again.
func (p *pipelinedBatch) Filter(command []byte) []byte {
	p.dropped = p.dropped[:0]
	for i := range p.publishers {
		if p.publishers[i].Overtakes() {
			p.dropped = append(p.dropped, i)
		}
	}
	if len(p.dropped) == 0 {
		return command
	}
	return partition.Without(command, p.dropped)
}

// fail notes that a batch has failed, for those that stand behind it.
func (t *publishBatch) fail(err error) {
	if t.outcome.Err = err; t.p.Queue().Gone() {
		return
	}
	r := failure(err)
	for _, to := range t.publishers {
		to.Failed(r)
	}
}

// failure is the result of a message whose batch has failed.
func failure(err error) broker.PublishResult {
	if errors.Is(err, replog.ErrUnknown) {
		return broker.PublishResult{Lost: true}
	}
	return broker.RefusedWith(err)
}

// Mail tells whoever published what became of it.
func (t *publishBatch) Mail(turn *netpoll.Turn) {
	if w := t.all.worker(turn); t.ordered {
		w.concludeOrdered(t)
	} else {
		t.complete(w)
	}
}

func (t *publishBatch) complete(w *worker) {
	w.outstanding -= t.size
	if t.outcome.Err == nil {
		t.results = replicas.ResultOf(&t.outcome)
	}
	w.AcknowledgeAll(t.publishers, t.result, t.p.Queue().Name)
	w.Count(broker.QueueStored, t.stored)
	w.keepBatch(t)
	w.resumeThrottled()
}

// result is what became of the i-th message.
func (t *publishBatch) result(i int) broker.PublishResult {
	before, dropped := slices.BinarySearch(t.dropped, i)
	to, i := &t.publishers[i], i-before
	switch err := t.outcome.Err; {
	case err != nil && t.p.Queue().Gone() && !to.Overtakes(): // else its connection has to end
		return broker.RefusedWith(catalog.ErrNotFound)
	case dropped:
		return broker.RefusedWith(replog.ErrNotLeader)
	case err != nil:
		return failure(err)
	case t.results.Err != nil:
		return broker.RefusedWith(t.results.Err)
	case !t.outcome.Early && t.results.Outcome(i).Status == partition.Full:
		full := broker.RefusedWith(partition.ErrFull)
		to.Failed(full)
		return full
	}
	t.stored++
	if t.outcome.Early {
		return broker.PublishResult{} // nobody knows its offset yet
	}
	return broker.StoredAt(t.p, t.results.Outcome(i).Offset)
}
