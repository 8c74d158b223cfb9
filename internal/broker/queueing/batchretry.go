package queueing

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// Outbox messages, wills and events must be stored even if a partition's leader fails. A batch of
// them is therefore proposed again if its outcome is unknown. Partitions deduplicate outbox
// messages and wills. Events have QoS 1, which permits duplicates.
//
// A later batch must not overtake a batch that is being retried. Each event loop therefore keeps
// these batches of each partition in a FIFO list. The batches in these lists are called
// ordered batches. Only the first batch in the list is in flight, and only the last accepts new
// messages.

// batchRetryDelay is the delay before an ordered batch is proposed again.
const batchRetryDelay = 20 * time.Millisecond

// orderedBatch returns the partition's ordered batch that accepts new messages, creating one if
// necessary.
func (w *worker) orderedBatch(p *queues.Partition, kind batchKind) *publishBatch {
	line := w.orderedBatches[p]
	if n := len(line); n > 0 && !line[n-1].closed {
		if line[n-1].batchKind == kind {
			return line[n-1]
		}
		w.closeOrdered(line[n-1])
	}
	t := w.newBatch(p, kind)
	t.ordered = true
	if p.FencesOrigins() {
		t.queue.FenceOrigins()
	}
	w.orderedBatches[p] = append(line, t)
	if len(line) == 0 {
		w.order = append(w.order, t)
	}
	return t
}

// closeOrdered closes an ordered batch to new messages, and proposes it if it is the first for its
// partition.
func (w *worker) closeOrdered(t *publishBatch) {
	if !t.closed {
		t.closed = true
		if w.orderedBatches[t.p][0] == t {
			t.begin()
		}
	}
}

// begin proposes an ordered batch for the first time. It leaves out a message if an earlier message
// from the same publisher has failed and must be resent.
func (b *publishBatch) begin() {
	b.closed = true
	b.findDropped()
	if len(b.dropped) == len(b.publishers) {
		b.loop.Post(b) // there is nothing to propose
		return
	}
	b.queue.Remove(b.dropped)
	b.command = b.queue.Command()
	b.send()
}

// send proposes an ordered batch. The outcome is posted to the batch's event loop.
func (b *publishBatch) send() {
	if err := b.submit(b.command, b); err != nil {
		b.Proposed(replog.Outcome{Err: err})
	}
}

// shouldRetry reports whether an ordered batch must be proposed again. A temporary failure is
// retried, instead of being reported to the publishers, in three cases:
//   - The batch may already be stored.
//   - The batch's messages have already passed the admission checks, and so can no longer be
//     rejected.
//   - The batch contains a message that no publisher would resend.
func (b *publishBatch) shouldRetry() bool {
	if b.admitted {
		err := b.refusal()
		return err != nil && !errors.Is(err, replog.ErrTooLarge)
	}
	err := b.outcome.Err
	if err == nil {
		return false
	}
	if errors.Is(err, replog.ErrFull) { // wait for disk space, unless that delays a rejection
		return !slices.ContainsFunc(b.publishers, func(to broker.AckTarget) bool { return !to.HasNoPublisher() })
	}
	b.doubtful = b.doubtful || errors.Is(err, replog.ErrUnknown)
	passing := errors.Is(err, replog.ErrUnknown) || errors.Is(err, replog.ErrNotLeader) || errors.Is(err, replog.ErrBusy) || errors.Is(err, replog.ErrTooFewInSync)
	return passing && (b.doubtful || slices.ContainsFunc(b.publishers, broker.AckTarget.HasNoPublisher))
}

// concludeOrdered handles the outcome of a partition's first ordered batch. It either retries the
// batch, or completes it and proposes the next one.
func (w *worker) concludeOrdered(t *publishBatch) {
	p := t.p
	if t.shouldRetry() && !p.Queue().IsDeleted() {
		t.recordRejection()
		if errors.Is(t.outcome.Err, replog.ErrFull) && !t.admitted && !t.usesDiskReserve {
			t.usesDiskReserve = p.UseDiskReserve(len(t.command))
		}
		time.AfterFunc(batchRetryDelay, t.send) // fires once
		return
	}
	t.markRejected()
	if rest := w.orderedBatches[p][1:]; len(rest) == 0 {
		delete(w.orderedBatches, p)
	} else {
		w.orderedBatches[p] = rest
		rest[0].begin()
	}
	t.complete(w)
}

// markRejected records a failure for each publisher whose message in this ordered batch was
// rejected (see broker.AckTarget.Failed). It is called before the next batch is proposed, so that
// the next batch can leave out those publishers' later messages.
func (b *publishBatch) markRejected() {
	switch err := b.refusal(); {
	case b.outcome.Err != nil:
		b.fail(err)
	case err != nil:
		results := replicas.ResultOf(&b.outcome)
		for i, to := range b.publishers {
			if before, dropped := slices.BinarySearch(b.dropped, i); !dropped && results.Outcome(i-before).Status == partition.Full {
				to.Failed(broker.RefusedWith(err))
			}
		}
	}
}
