package queueing

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// maxBatch is the size in bytes beyond which a batch is proposed before the turn ends.
const maxBatch = 256 << 10

// publishBatch collects the messages that are published to a partition during one turn into a
// single command. It also records the publishers that must be acknowledged.
type publishBatch struct {
	all         *Queues
	loop        *netpoll.Loop
	p           *queues.Partition
	queue       partition.Batch
	publishers  []broker.AckTarget
	window      *publishWindow // nil outside the event loops
	size, room  int            // what the batch takes of Options.MaxUnderWay and of window
	begunAt     int64          // awake time
	maxSize     int            // size limit of queue; a single message may exceed it
	outcome     replog.Outcome
	results     partition.CommandResult // valid only if outcome.Err is nil
	stored      int                     // number of messages stored
	dropped     []int                   // indexes of the messages that were left out
	atMostOnce  []int                   // indexes of the QoS 0 messages
	firstOrigin uint64                  // the first number from resendOrigins, or 0
	ordered     bool                    // the broker repeats the messages; see batchretry.go
	doubtful    bool                    // an earlier attempt had an unknown outcome
	closed      bool                    // an ordered batch accepts no more messages
	// These fields are for a backlog; see backlogroute.go.
	route   *backlogRoute
	layout  int
	movedAt time.Time // when the outcome arrived, if messages have moved
	// Encoded command of a batch that is ordered or for a backlog, set when it is first proposed.
	command         []byte
	usesDiskReserve bool // see queues.Partition.UseDiskReserve

	batchKind
	reserved partition.Room // capacity that the messages have reserved in the partition
	births   []births.Topic // Sparkplug B birth certificates at QoS 0
}

// batchKind holds what all messages of a batch have in common.
type batchKind struct {
	admitted  bool // the messages have passed CheckRoom and cannot be rejected
	displaces bool // see partition.Batch.Displace
}

// store adds a message to the batch for its partition. If the message has no partition key, one is
// derived from the queue's settings. hasOtherReceiver is that of capturedMessage.
func (w *worker) store(q *queues.Queue, m *partition.Message, to broker.AckTarget, hasOtherReceiver bool) {
	if q.IsBacklog() {
		w.storeInBacklog(q, m, to, hasOtherReceiver)
		return
	}
	if m.Key == 0 {
		m.Key = q.KeyOf(m)
		defer func() { m.Key = 0 }() // the next queue may derive a different key
	}
	w.storeIn(q.Partition(m.PartitionKey()), 0, m, to, hasOtherReceiver)
}

// storeIn is like store for the partition p. layout is that of p, if it belongs to a backlog.
func (w *worker) storeIn(p *queues.Partition, layout int, m *partition.Message, to broker.AckTarget, hasOtherReceiver bool) {
	q, admitted := p.Queue(), to.Admitted()
	var sparkplug births.Topic
	if q.IndexesBirths() {
		sparkplug, _ = births.ParseTopic(string(m.Topic))
	}
	// Publication.admit admits every QoS 0 message without checking it, so check this queue's
	// capacity here.
	kind := batchKind{admitted, w.displaces(p, hasOtherReceiver)}
	if admitted && m.QoS == 0 {
		var err error
		if kind.displaces, err = w.checkAtMostOnce(p, m); err != nil {
			p.SetBirthLost(sparkplug, true)
			w.failMessage(to, q.Name, err)
			return
		}
	}
	if sparkplug.Type != "" {
		p.PrepareSparkplug(sparkplug, w.Turn().Now())
	}
	t := w.chooseBatch(p, to, kind)
	// The log would reject the whole batch, although its messages may already be acknowledged.
	if t.queue.Len() > 0 && t.queue.Size()+int(m.StoredSize()) > t.maxSize {
		w.propose(t)
		t = w.chooseBatch(p, to, kind)
	}
	if m.QoS == 2 && !t.ordered && m.Origin.Seq == 0 && w.all.origins.lane != 0 {
		m.Origin = w.all.origins.next(t)
		defer func() { m.Origin = partition.DedupOrigin{} }()
	}
	had := t.queue.Size()
	if _, err := t.queue.Add(m); err != nil {
		w.failMessage(to, q.Name, err)
		return
	}
	n := t.queue.Size() - had
	if sparkplug.IsBirth() && m.QoS == 0 { // at a higher QoS, the publisher learns of a failure
		t.births = append(t.births, sparkplug)
	}
	if admitted {
		p.Reserve(1, int64(n))
		t.reserved.Messages, t.reserved.Bytes = t.reserved.Messages+1, t.reserved.Bytes+int64(n)
	}
	// For a will or an event, a duplicate is better than a loss.
	if !t.ordered && m.QoS == 0 && !q.Deduplicates(m, minRepeatWindow) && !to.HasNoPublisher() {
		t.atMostOnce = append(t.atMostOnce, len(t.publishers))
	}
	t.publishers = append(t.publishers, to)
	t.enterRoute(layout)
	w.NotePublisher(to)
	w.takeRoom(t, n)
	w.MarkDirty()
	if t.queue.Size() >= maxBatch || t.queue.Len() == partition.MaxBatch {
		w.propose(t)
	}
}

func (w *worker) chooseBatch(p *queues.Partition, to broker.AckTarget, kind batchKind) *publishBatch {
	if to.IsRetried() {
		return w.orderedBatch(p, kind)
	}
	return w.batch(p, kind)
}

// failMessage reports to the publisher that the named queue did not store a message because of err.
func (w *worker) failMessage(to broker.AckTarget, queue string, err error) {
	r := broker.RefusedWith(err)
	w.ReportQueueFailure(to, r, queue)
	w.Acknowledge(to, r)
}

// batch returns the open batch for a partition, creating one if necessary. Messages of
// different kinds never share a batch.
func (w *worker) batch(p *queues.Partition, kind batchKind) *publishBatch {
	t := w.last
	if t == nil || t.p != p {
		t = w.open[p]
	}
	if t != nil && t.batchKind != kind {
		w.propose(t)
		t = nil
	}
	if t == nil {
		t = w.newBatch(p, kind)
		w.open[p] = t
		w.order = append(w.order, t)
	}
	w.last = t
	return t
}

func (w *worker) newBatch(p *queues.Partition, kind batchKind) *publishBatch {
	t := w.getBatch()
	t.p, t.window, t.begunAt = p, w.windowOf(p.Queue()), w.Turn().Awake()
	t.maxSize = p.MaxCommand() / 2 // leaves room for any headers
	t.loop = w.Turn().Loop()
	if t.loop == nil {
		t.loop = w.all.b.Loop(0)
	}
	p.Begin(&t.queue, w.getBuf(), w.Turn().Now())
	t.batchKind = kind
	if kind.admitted {
		t.queue.ExemptFromLimits()
	}
	if kind.displaces {
		t.queue.Displace()
	}
	return t
}

// submit proposes the batch's command to its partition.
func (b *publishBatch) submit(command []byte, to replog.Proposer) error {
	if b.admitted || b.usesDiskReserve {
		return b.p.ProposeAdmitted(command, to)
	}
	return b.p.Propose(command, to)
}

// endReservation releases the capacity reserved for the batch's messages. o is the outcome of the
// proposal.
func (b *publishBatch) endReservation(o *replog.Outcome) {
	if b.reserved.Messages > 0 {
		b.p.EndReservation(b.reserved.Messages, b.reserved.Bytes, o)
		b.reserved = partition.Room{}
	}
}

// Limits for each worker's pools of batches and command buffers. The batch pool is large enough for
// the batches in flight to about a thousand partitions. The buffer pool needs only enough buffers
// for one turn, because the log copies a command when it is proposed. The command's buffer can
// therefore be reused before the outcome is known.
const (
	spareBatches  = 1024
	maxPublishers = 4096
	newBuf        = 2 << 10
	spareBytes    = 2 << 20
)

// getBuf returns an empty command buffer, from the pool if possible.
func (w *worker) getBuf() []byte {
	n := len(w.bufs)
	if n == 0 {
		return make([]byte, 0, newBuf)
	}
	b := w.bufs[n-1]
	w.bufs = w.bufs[:n-1]
	w.bufBytes -= cap(b)
	return b
}

// putBuf returns a command buffer to the pool, unless the buffer is too large or the pool is full.
func (w *worker) putBuf(b []byte) {
	if cap(b) <= 2*maxBatch && w.bufBytes+cap(b) <= spareBytes {
		w.bufBytes += cap(b)
		w.bufs = append(w.bufs, b[:0])
	}
}

// getBatch returns an empty batch, from the pool if possible.
func (w *worker) getBatch() *publishBatch {
	if n := len(w.spare); n > 0 {
		t := w.spare[n-1]
		w.spare = w.spare[:n-1]
		return t
	}
	return &publishBatch{all: w.all}
}

// putBatch returns a completed batch to the pool.
func (w *worker) putBatch(t *publishBatch) {
	w.all.origins.end(t)
	if len(w.spare) >= spareBatches || cap(t.publishers) > maxPublishers {
		return
	}
	clear(t.publishers)
	*t = publishBatch{all: w.all, publishers: t.publishers[:0], atMostOnce: t.atMostOnce[:0]}
	w.spare = append(w.spare, t)
}

// propose closes a batch and proposes it to the partition's log. It does nothing if the batch is
// already closed.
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
		w.putBuf(command)
		w.putBatch(t)
		return
	}
	var proposer replog.Proposer = (*pipelinedBatch)(t)
	if len(t.atMostOnce) < len(t.publishers) {
		proposer = repeatableBatch{(*pipelinedBatch)(t)}
	}
	err := t.submit(command, proposer)
	if t.p.Queue().IsBacklog() { // its messages may move
		t.command = command
	} else {
		w.putBuf(command)
	}
	if err != nil {
		t.fail(err)
		t.complete(w)
	}
}

// Proposed implements replog.Proposer.
func (b *publishBatch) Proposed(o replog.Outcome) {
	b.outcome = o
	if o.Err == nil {
		b.endReservation(&o)
		b.setBirthsLost(false)
	}
	b.loop.Post(b)
}

// setBirthsLost reports the outcome of the batch's birth certificates to its partition.
func (b *publishBatch) setBirthsLost(lost bool) {
	for _, t := range b.births {
		b.p.SetBirthLost(t, lost)
	}
}

// pipelinedBatch is a batch that is proposed without waiting for the outcome of earlier batches. It
// implements replicas.OrderedProposer.
type pipelinedBatch publishBatch

// Proposed implements replog.Proposer.
func (p *pipelinedBatch) Proposed(o replog.Outcome) {
	if o.Err != nil {
		(*publishBatch)(p).fail(o.Err)
	}
	(*publishBatch)(p).Proposed(o)
}

// Filter returns a command without the messages that must not be stored yet. A message is removed
// if an earlier message from the same publisher has failed and must be resent, because storing the
// later message first would break the publish order.
func (p *pipelinedBatch) Filter(command []byte) []byte {
	(*publishBatch)(p).findDropped()
	if len(p.dropped) == 0 {
		return command
	}
	return partition.Without(command, p.dropped)
}

// minRepeatWindow is the shortest deduplication window that safely outlasts a failover.
const minRepeatWindow = time.Minute

// repeatableBatch is a pipelinedBatch that contains more than QoS 0 messages. If its outcome is
// unknown, it is proposed again, so that the publishers need not be disconnected. That can store a
// QoS 1 message twice, as the publisher's own resend would. A QoS 2 message is stored only once,
// because resendOrigins gives it a number by which the partition detects the duplicate.
type repeatableBatch struct{ *pipelinedBatch }

// PrepareRepeat implements replicas.RepeatableProposer. Some of the batch's messages may not be
// safe to propose twice; PrepareRepeat marks those as failed, with an unknown outcome.
func (r repeatableBatch) PrepareRepeat() {
	b := (*publishBatch)(r.pipelinedBatch)
	b.doubtful = true
	for i, to := range b.publishers {
		if !b.isRepeatable(i) {
			to.Failed(broker.PublishResult{Unknown: true})
		}
	}
}

// findDropped sets b.dropped to the indexes of the messages to leave out of the batch. A message is
// left out if its publisher must first resend an earlier message. It is also left out if the batch
// may already be stored and the message is not safe to propose twice.
func (b *publishBatch) findDropped() {
	b.dropped = b.dropped[:0]
	for i := range b.publishers {
		if b.publishers[i].Overtakes() || b.doubtful && !b.isRepeatable(i) {
			b.dropped = append(b.dropped, i)
		}
	}
}

// isRepeatable reports whether the i-th message may be proposed twice.
func (b *publishBatch) isRepeatable(i int) bool {
	_, found := slices.BinarySearch(b.atMostOnce, i)
	return !found
}

// fail records that the batch has failed. It also marks the batch's publishers as failed, so that
// their messages in later batches cannot overtake the failed messages.
func (b *publishBatch) fail(err error) {
	b.setBirthsLost(true)
	b.outcome.Err = err
	if b.isQueueDeleted() {
		return
	}
	r := b.failure(err)
	for _, to := range b.publishers {
		to.Failed(r)
	}
}

// isQueueDeleted reports whether this node or the partition's leader has deleted the queue.
func (b *publishBatch) isQueueDeleted() bool {
	return b.p.Queue().IsDeleted() || errors.Is(b.outcome.Err, catalog.ErrNotFound)
}

// failure returns the publish result for a message that failed with err. If a pipelined batch was
// proposed again, the result is an unknown outcome instead of a rejection, because an earlier
// attempt may have stored the message.
func (b *publishBatch) failure(err error) broker.PublishResult {
	if errors.Is(err, replog.ErrUnknown) {
		return broker.PublishResult{Unknown: true}
	}
	r := broker.RefusedWith(err)
	r.Unknown = b.doubtful && !b.ordered
	return r
}

// RunTask handles the batch's outcome on its event loop and acknowledges the publishers.
func (b *publishBatch) RunTask(turn *netpoll.Turn) {
	if w := b.all.worker(turn); b.ordered {
		w.concludeOrdered(b)
	} else {
		b.complete(w)
	}
}

// finish acknowledges the batch's publishers, and returns the batch to the pool.
func (b *publishBatch) finish(w *worker) {
	b.leaveRoute()
	if b.command != nil {
		w.putBuf(b.command)
	}
	w.releaseRoom(b)
	b.endReservation(&b.outcome)
	if b.outcome.Err == nil {
		b.results = replicas.ResultOf(&b.outcome)
	}
	b.recordRejection()
	w.AcknowledgeAll(b.publishers, b.result, b.p.Queue().Name)
	w.Count(broker.QueueStored, b.stored)
	if b.stored > 0 && !b.admitted && !b.usesDiskReserve {
		b.p.RenewDiskReserve()
	}
	w.putBatch(b)
}

// refusal returns the batch's error, or partition.ErrFull if the queue was full for any of its
// messages.
func (b *publishBatch) refusal() error {
	if b.outcome.Err != nil {
		return b.outcome.Err
	}
	isFull := func(o partition.AppendOutcome) bool { return o.Status == partition.Full }
	if slices.ContainsFunc(replicas.ResultOf(&b.outcome).Outcomes, isFull) {
		return partition.ErrFull
	}
	return nil
}

// recordRejection records in the partition why a batch of admitted messages was not stored.
// Subscribers have already received these messages, and their publishers may resend them. With the
// error recorded, the admission check rejects a resent message before any delivery, so subscribers
// do not receive a duplicate.
func (b *publishBatch) recordRejection() {
	if err := b.refusal(); b.admitted && err != nil && err != replicas.ErrOvertakes {
		b.p.RecordRejection(err)
	}
}

// result returns the result of the i-th message.
func (b *publishBatch) result(i int) broker.PublishResult {
	before, dropped := slices.BinarySearch(b.dropped, i)
	to, i := &b.publishers[i], i-before
	switch err := b.outcome.Err; {
	// The batch failed because the queue was deleted. This case excludes a message that follows a
	// failed message from the same publisher, because that publisher must be disconnected instead.
	case err != nil && b.isQueueDeleted() && !to.Overtakes():
		// Treat the message as stored and then deleted with the queue.
		if b.admitted || b.p.Queue().IsBacklog() {
			return broker.PublishResult{}
		}
		return broker.RefusedWith(catalog.ErrNotFound)
	case dropped:
		return b.failure(replog.ErrNotLeader)
	case err != nil:
		return b.failure(err)
	case b.results.Err != nil:
		return b.failure(b.results.Err)
	case !b.outcome.Early && b.results.Outcome(i).Status == partition.Full:
		full := b.failure(partition.ErrFull)
		to.Failed(full)
		return full
	case !b.outcome.Early && b.results.Outcome(i).Status == partition.Moved:
		return broker.PublishResult{} // another batch has its publisher now
	}
	b.stored++
	if b.outcome.Early || b.p.Queue().IsBacklog() {
		return broker.PublishResult{} // the offset is not known yet, or is internal
	}
	return broker.StoredAt(b.p, b.results.Outcome(i).Offset)
}
