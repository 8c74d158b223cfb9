package queueing

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Messages of outboxes are this node's to store, whatever happens to a partition's leader, and a
// partition knows them when they come again. So a batch of them whose outcome is unknown is
// proposed once more, and none may overtake it meanwhile: a loop has a line of such batches for
// each partition, of which the first one alone is under way while the last one gathers.

// lostPause is the time before a batch is proposed again whose outcome is unknown.
const lostPause = 20 * time.Millisecond

// orderedBatch gives the batch that gathers for a partition.
func (w *worker) orderedBatch(p *queues.Partition) *publishBatch {
	line := w.lines[p]
	if n := len(line); n > 0 && line[n-1].command == nil {
		return line[n-1]
	}
	t := w.newBatch(p)
	t.ordered = true
	if w.lines[p] = append(line, t); len(line) == 0 {
		w.order = append(w.order, t)
	}
	return t
}

// closeOrdered has a batch take no more, and proposes it if it is the first.
func (w *worker) closeOrdered(t *publishBatch) {
	if t.command == nil {
		if t.command = t.queue.Command(); w.lines[t.p][0] == t {
			t.send()
		}
	}
}

// send proposes a batch of a line. Its outcome comes by mail.
func (t *publishBatch) send() {
	if len(t.publishers) == 0 { // all were too large
		t.loop.Post(t)
	} else if err := t.p.Propose(t.command, t); err != nil {
		t.Proposed(replog.Outcome{Err: err})
	}
}

// again tells whether a batch of a line has to be proposed once more. It cannot be refused for the
// moment if it may be stored already, or if nobody would send its messages again.
func (t *publishBatch) again() bool {
	err := t.outcome.Err
	if err == nil {
		return false
	}
	t.doubtful = t.doubtful || errors.Is(err, replog.ErrUnknown)
	passing := errors.Is(err, replog.ErrUnknown) || errors.Is(err, replog.ErrNotLeader) || errors.Is(err, replog.ErrBusy) || errors.Is(err, replog.ErrTooFewInSync)
	return passing && (t.doubtful || slices.ContainsFunc(t.publishers, broker.AckTarget.Absent))
}

// concludeOrdered takes the outcome of the first batch of a line.
func (w *worker) concludeOrdered(t *publishBatch) {
	p := t.p
	if t.again() && !p.Queue().Gone() {
		time.AfterFunc(lostPause, t.send) // ends by itself
		return
	}
	if rest := w.lines[p][1:]; len(rest) == 0 {
		delete(w.lines, p)
	} else if w.lines[p] = rest; rest[0].command == nil {
		w.closeOrdered(rest[0])
	} else {
		rest[0].send()
	}
	w.keepBuf(t.command)
	t.complete(w)
}
