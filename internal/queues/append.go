package queues

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sort"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// Append stores payloads as messages and returns the offset after the last one. The parameter first
// identifies the first message for deduplication, and the other messages get the sequence numbers
// that follow. Duplicates are not stored again. Append blocks until the result is known. After an
// error, the messages may or may not be stored. On a standalone node, the messages may not be
// synced to disk yet when Append returns, so a power loss can lose them; see
// replog.DeferringProposer.
func (p *Partition) Append(ctx context.Context, first partition.DedupOrigin, payloads [][]byte) (end uint64, err error) {
	size := 0
	for _, payload := range payloads {
		size += len(payload) + 64
	}
	var b partition.Batch
	buf := appendBuffers.Get().(*[]byte)
	defer appendBuffers.Put(buf) // safe to reuse: the log copies the command
	*buf = slices.Grow((*buf)[:0], size)
	p.Begin(&b, *buf, p.set.clock.Now())
	for i, payload := range payloads {
		m := partition.Message{Payload: payload, Origin: first}
		m.Origin.Seq += uint64(i)
		if _, err := b.Add(&m); err != nil {
			return 0, err
		}
	}
	ended := make(chan replog.Outcome, 1)
	if err := p.Propose(b.Command(), unsyncedAppend(ended)); err != nil {
		return 0, err
	}
	select {
	case o := <-ended:
		r := replicas.ResultOf(&o)
		if err := cmp.Or(o.Err, r.Err); err != nil {
			return 0, err
		}
		if last := r.Outcome(len(payloads) - 1); last.Status != partition.Full {
			return last.Offset + 1, nil
		}
		return 0, errFull
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// unsyncedAppend receives the outcome of Append. Its capacity must be 1.
type unsyncedAppend chan replog.Outcome

// Proposed implements replog.Proposer.
func (a unsyncedAppend) Proposed(o replog.Outcome) { a <- o }

// MayDeferSync implements replog.DeferringProposer.
func (unsyncedAppend) MayDeferSync() bool { return true }

var appendBuffers = sync.Pool{New: func() any { return new([]byte) }}

// DropBefore drops the messages that are stored in log entries before index, according to the local
// replica. It blocks until the command is committed, and works even if the disk is full.
func (p *Partition) DropBefore(ctx context.Context, index uint64) error {
	p.mu.Lock()
	start, end := p.mu.machine.Offsets()
	n := sort.Search(int(end-start), func(i int) bool {
		at, _ := p.mu.machine.Locate(start + uint64(i))
		return at.Index >= index
	})
	p.mu.Unlock()
	if n == 0 {
		return nil
	}
	return p.dropBelow(ctx, start+uint64(n))
}

// DropOlderHalf is like DropBefore for the older half of the messages.
func (p *Partition) DropOlderHalf(ctx context.Context) error {
	s := p.LocalStatus()
	return p.dropBelow(ctx, s.End-(s.End-s.Start)/2)
}

func (p *Partition) dropBelow(ctx context.Context, offset uint64) error {
	ended := make(replicas.OutcomeChannel, 1)
	if err := p.log.Propose(partition.AppendPurge(nil, offset), true, ended); err != nil {
		return err
	}
	return ended.Wait(ctx)
}

var errFull = errors.New("queue: partition is full")

// Store stores the message m and passes the result to the callback done. The callback runs either
// immediately, or later on any goroutine. The caller must not modify m until the callback runs.
func (p *Partition) Store(m *partition.Message, now int64, done func(partition.AppendOutcome, error)) {
	p.storeWithin(p.queue.limits.Load(), m, now, p.Propose, done)
}

func (p *Partition) storeWithin(limits *partition.Settings, m *partition.Message, now int64, propose proposeFunc, done func(partition.AppendOutcome, error)) {
	var b partition.Batch
	b.Begin(nil, limits, now)
	if _, err := b.Add(m); err != nil {
		done(partition.AppendOutcome{}, err)
		return
	}
	proposeOne(propose, &b, done)
}

// proposeFunc proposes a batch to a partition, like Partition.Propose.
type proposeFunc func(batch []byte, to replog.Proposer) error

// proposeOne proposes a batch of one message, and calls done like Store.
func proposeOne(propose proposeFunc, b *partition.Batch, done func(partition.AppendOutcome, error)) {
	stored := replog.ProposerFunc(func(o replog.Outcome) {
		r := replicas.ResultOf(&o)
		if err := cmp.Or(o.Err, r.Err); err != nil {
			done(partition.AppendOutcome{}, err)
		} else {
			done(r.Outcome(0), nil)
		}
	})
	if err := propose(b.Command(), stored); err != nil {
		done(partition.AppendOutcome{}, err)
	}
}
