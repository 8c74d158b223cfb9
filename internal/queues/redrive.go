package queues

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/mqtt"
)

// Refusals of Redrive.
var (
	ErrNoLetters = errors.New("queue: not the name of a dead-letter queue, which ends in " + catalog.DeadLetterSuffix)
	ErrNoLetter  = errors.New("queue: no such dead letter")
	ErrNoSource  = errors.New("queue: the queue that the dead letters came from does not exist")
	ErrRedriving = errors.New("queue: the dead letters of this queue are being sent back already")
)

// MessageID is where a message is kept in a queue.
type MessageID struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset"`
}

// RedriveRequest says which dead letters are sent back.
type RedriveRequest struct {
	// Letters are the chosen ones; nil: all that are there when it begins, the oldest of each
	// partition first.
	Letters []MessageID
	Limit   int           // letters at most
	Lasting time.Duration // it begins nothing new afterwards
}

// RedriveResult is what Redrive did.
type RedriveResult struct {
	Moved   int    // letters that are back in their queue
	Dropped int    // letters that every group of the dead-letter queue had settled
	Stuck   int    // letters that stay, since the group that failed at them is gone
	Left    uint64 // letters that the dead-letter queue still has, those among them
}

// What Redrive moves at a time. A message of any length is taken behind that many bytes: see
// maxBatch of the broker.
const (
	redriveMessages = 256
	redriveBytes    = 256 << 10
)

// Redrive sends dead letters back to the queue that they came from, each to the group that failed
// at it and to no other. Dead letters that every group of the dead-letter queue has settled are
// done with, and are dropped instead.
//
// The queue follows from the name of the dead-letter queue, the group from a user property of the
// letter. One that has none, since a publisher wrote it, goes to all groups. A dead letter is
// stored in its queue before it is dropped here. What ends in between, a crash among it, leaves it
// in both, and the next Redrive stores it again: a dedup-id keeps that out within the dedup_window
// of the queue.
func (d *Set) Redrive(ctx context.Context, name string, o RedriveRequest) (r RedriveResult, err error) {
	if !catalog.IsDeadLetterQueue(name) {
		return r, ErrNoLetters
	}
	from := d.Find([]byte(name))
	if from == nil {
		return r, catalog.ErrNotFound
	}
	to := d.Find([]byte(strings.TrimSuffix(name, catalog.DeadLetterSuffix)))
	if to == nil {
		return r, ErrNoSource
	}
	if from.redriving.Swap(true) {
		return r, ErrRedriving
	}
	defer from.redriving.Store(false)
	stretches, err := from.letters(o.Letters)
	if err != nil {
		return r, err
	}
	until := time.Now().Add(o.Lasting)
	for _, s := range stretches {
		for at := s.first; err == nil && at < s.end && r.Moved+r.Dropped < o.Limit && time.Now().Before(until); {
			var list []StoredMessage
			if list, at, err = s.p.Peek(at, min(o.Limit-r.Moved-r.Dropped, redriveMessages), redriveBytes); len(list) == 0 {
				break
			}
			list = slices.DeleteFunc(list, func(k StoredMessage) bool { return k.Offset >= s.end })
			err = errors.Join(err, s.p.giveBack(ctx, to, list, &r))
		}
	}
	for _, s := range from.Status() {
		r.Left += s.Messages
	}
	return r, err
}

// offsetRange is the messages of a partition from an offset on and before another.
type offsetRange struct {
	p          *Partition
	first, end uint64
}

// letters gives the stretches that the chosen dead letters are, each of which must be there;
// without any, all that the queue has now.
func (q *Queue) letters(chosen []MessageID) (list []offsetRange, err error) {
	if chosen == nil {
		for i, s := range q.Status() {
			list = append(list, offsetRange{q.Partitions[i], s.Start, s.End})
		}
		return list, nil
	}
	for _, l := range chosen {
		if l.Partition >= 0 && l.Partition < len(q.Partitions) {
			p := q.Partitions[l.Partition]
			k, _, err := p.Peek(l.Offset, 1, 1)
			if err != nil {
				return nil, err
			}
			if len(k) > 0 && k[0].Offset == l.Offset {
				list = append(list, offsetRange{p, l.Offset, l.Offset + 1})
				continue
			}
		}
		return nil, fmt.Errorf("%w: partition %d, offset %d", ErrNoLetter, l.Partition, l.Offset)
	}
	return list, nil
}

// giveBack stores dead letters in the queue that they came from, and drops them here. The error is
// that of the first one which was not stored.
func (p *Partition) giveBack(ctx context.Context, to *Queue, list []StoredMessage, r *RedriveResult) (err error) {
	type target struct {
		p     *Partition
		group string
	}
	var done []uint64 // offsets of letters that are there or need not be
	moved := 0        // of these, those that are there
	batches := map[target]*pendingRedrive{}
	for i := range list {
		k := &list[i]
		if k.Settled {
			done = append(done, k.Offset)
			continue
		}
		m, group := p.original(k)
		t := target{to.Partition(m.PartitionKey()), group}
		b := batches[t]
		if b == nil {
			b = &pendingRedrive{ended: make(chan replog.Outcome, 1)}
			t.p.Begin(&b.batch, nil, p.set.clock.Now())
			if group != "" {
				b.batch.For(group)
			}
			batches[t] = b
		}
		if _, e := b.batch.Add(&m); e != nil {
			err = errors.Join(err, fmt.Errorf("letter %d of partition %d: %w", k.Offset, p.Number, e))
			continue
		}
		b.letters = append(b.letters, k.Offset)
	}
	for t, b := range batches {
		if len(b.letters) == 0 {
			delete(batches, t)
		} else if e := t.p.Propose(b.batch.Command(), b); e != nil {
			b.ended <- replog.Outcome{Err: e}
		}
	}
	for _, b := range batches {
		stored, e := b.wait(ctx)
		if errors.Is(e, partition.ErrNoGroup) {
			r.Stuck += len(b.letters)
			continue
		}
		err = errors.Join(err, e)
		done = append(done, stored...)
		moved += len(stored)
	}
	if len(done) == 0 {
		return err
	}
	slices.Sort(done)
	errs := make(replicas.OutcomeChannel, 1)
	if e := p.log.Propose(partition.AppendRemove(nil, done), true, errs); e != nil {
		return errors.Join(err, e)
	}
	if e := errs.Wait(ctx); e != nil {
		return errors.Join(err, e)
	}
	p.Wake()
	r.Moved += moved
	r.Dropped += len(done) - moved
	return err
}

// pendingRedrive is dead letters on their way to a partition of their queue.
type pendingRedrive struct {
	batch   partition.Batch
	letters []uint64 // their offsets
	ended   chan replog.Outcome
}

// Proposed implements replog.Proposer.
func (b *pendingRedrive) Proposed(o replog.Outcome) { b.ended <- o }

// wait gives the dead letters that were stored, and why others were not.
func (b *pendingRedrive) wait(ctx context.Context) (stored []uint64, err error) {
	var o replog.Outcome
	select {
	case o = <-b.ended:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if o.Err != nil {
		return nil, o.Err
	}
	r := replicas.ResultOf(&o)
	if r.Err != nil {
		return nil, r.Err
	}
	for i, offset := range b.letters {
		if r.Outcome(i).Status == partition.Full {
			err = partition.ErrFull
		} else {
			stored = append(stored, offset)
		}
	}
	return stored, err
}

// original is the message that a dead letter was, with a dedup-id of the dead letter's own, and the
// group that failed at it, "" if it does not say.
func (p *Partition) original(k *StoredMessage) (m partition.Message, group string) {
	m = k.Message
	m.Props, group = withoutBody(m.Props)
	id := append([]byte("redrive\x00"), strconv.FormatUint(p.queue.ID, 10)...)
	id = strconv.AppendInt(append(id, 0), int64(p.Number), 10)
	id = strconv.AppendUint(append(id, 0), k.Offset, 10)
	m.Dedup = partition.DedupOf(id)
	return m, group
}

// withoutBody takes the user properties of a dead letter from the front of encoded properties, and
// gives the group that is among them.
func withoutBody(props []byte) (rest []byte, group string) {
	for _, want := range []string{PropReason, PropQueue, PropPartition, PropOffset, PropGroup} {
		if len(props) == 0 || props[0] != byte(mqtt.PropUser) {
			return props, ""
		}
		key, after, ok := text(props[1:])
		if !ok || string(key) != want {
			return props, ""
		}
		value, after, ok := text(after)
		if !ok {
			return props, ""
		}
		if props = after; want == PropGroup {
			group = string(value)
		}
	}
	return props, group
}

// text splits a string with its length before it from what follows.
func text(b []byte) (s, rest []byte, ok bool) {
	if len(b) < 2 {
		return nil, nil, false
	}
	n := int(binary.BigEndian.Uint16(b))
	if len(b)-2 < n {
		return nil, nil, false
	}
	return b[2 : 2+n], b[2+n:], true
}
