package queues

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Append stores payloads as messages, and gives the offset behind the last. They have
// the places in a lane from first on: those that the partition has by now are not stored again. It
// blocks; after an error nobody knows whether they are stored.
func (p *Partition) Append(ctx context.Context, first partition.Origin, payloads [][]byte) (end uint64, err error) {
	size := 0
	for _, payload := range payloads {
		size += len(payload) + 64
	}
	var b partition.Batch
	p.Begin(&b, make([]byte, 0, size), p.set.clock.Now())
	for i, payload := range payloads {
		m := partition.Message{Payload: payload, Origin: first}
		m.Origin.Seq += uint64(i)
		if _, err := b.Add(&m); err != nil {
			return 0, err
		}
	}
	done := appended{last: len(payloads) - 1, done: make(chan struct{})}
	if err := p.Propose(b.Command(), &done); err != nil {
		return 0, err
	}
	select {
	case <-done.done:
		return done.end, done.err
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// appended is what came of Append.
type appended struct {
	last int
	end  uint64
	err  error
	done chan struct{}
}

// Proposed implements replog.Proposer.
func (a *appended) Proposed(o replog.Outcome) {
	defer close(a.done)
	if a.err = o.Err; a.err != nil {
		return
	}
	r := replicas.ResultOf(&o)
	if a.err = r.Err; a.err != nil {
		return
	}
	if last := r.Outcome(a.last); last.Status == partition.Full {
		a.err = errFull
	} else {
		a.end = last.Offset + 1
	}
}

var errFull = errors.New("queue: it is full")
