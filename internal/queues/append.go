package queues

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sort"
	"sync"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Append stores payloads as messages, and gives the offset behind the last. They have
// the places in a lane from first on: those that the partition has by now are not stored again. It
// blocks; after an error nobody knows whether they are stored.
func (p *Partition) Append(ctx context.Context, first partition.DedupOrigin, payloads [][]byte) (end uint64, err error) {
	size := 0
	for _, payload := range payloads {
		size += len(payload) + 64
	}
	var b partition.Batch
	buf := appendBuffers.Get().(*[]byte)
	defer appendBuffers.Put(buf) // the log has made its copy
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
	if err := p.Propose(b.Command(), replog.ProposerFunc(func(o replog.Outcome) { ended <- o })); err != nil {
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

var appendBuffers = sync.Pool{New: func() any { return new([]byte) }}

// DropBefore drops the messages that stand before an index of the log, as this node has them, and
// returns when that is committed. It goes on when the disk is full.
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
	ended := make(replicas.OutcomeChannel, 1)
	if err := p.log.Propose(partition.AppendPurge(nil, start+uint64(n)), true, ended); err != nil {
		return err
	}
	return ended.Wait(ctx)
}

var errFull = errors.New("queue: it is full")

// Store stores one message and tells done, at once or later, on any goroutine. The message must not
// change meanwhile.
func (p *Partition) Store(m *partition.Message, now int64, done func(partition.AppendOutcome, error)) {
	var b partition.Batch
	p.Begin(&b, nil, now)
	if _, err := b.Add(m); err != nil {
		done(partition.AppendOutcome{}, err)
		return
	}
	stored := replog.ProposerFunc(func(o replog.Outcome) {
		r := replicas.ResultOf(&o)
		if err := cmp.Or(o.Err, r.Err); err != nil {
			done(partition.AppendOutcome{}, err)
		} else {
			done(r.Outcome(0), nil)
		}
	})
	if err := p.Propose(b.Command(), stored); err != nil {
		done(partition.AppendOutcome{}, err)
	}
}
