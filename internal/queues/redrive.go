package queues

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// Errors returned by Redrive.
var (
	ErrNotDeadLetterQueue = errors.New("queue: not a dead-letter queue: the name must end in " + catalog.DeadLetterSuffix)
	ErrNoDeadLetter       = errors.New("queue: no such dead letter")
	ErrNoSource           = errors.New("queue: the source queue of these dead letters does not exist")
	ErrRedriving          = errors.New("queue: a redrive of this dead-letter queue is already running")
)

// MessageID identifies a message within a queue.
type MessageID struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset"`
}

// RedriveRequest selects the dead letters to redrive.
type RedriveRequest struct {
	// Letters lists the dead letters to redrive. If nil, all dead letters present at the start are
	// redriven, oldest first within each partition.
	Letters []MessageID
	Limit   int // maximum number of dead letters to process
	// TimeLimit ends a wait, and keeps further batches from starting. It does not end the search
	// for the first dead letter that can leave, because each call starts at the oldest one.
	TimeLimit time.Duration
}

// RedriveResult summarizes a call to Redrive.
type RedriveResult struct {
	Moved   int    // dead letters moved back to the source queue
	Dropped int    // dead letters dropped because all consumer groups had settled them
	Stuck   int    // dead letters not moved because their consumer group is gone or excludes them
	Expired int    // dead letters not moved because their original expiry has passed
	Left    uint64 // dead letters remaining in the dead-letter queue, including Stuck and Expired
	Waiting bool   // the time limit ended a wait for room in the source queue
}

// Limits for one batch of Redrive. Its last message may exceed redriveBytes; see countFitting.
const (
	redriveMessages     = 256
	redriveBytes        = 256 << 10
	redriveBatchTimeout = 30 * time.Second
)

// redrivePollInterval is the delay between attempts to store dead letters in a full queue.
const redrivePollInterval = 50 * time.Millisecond

// Redrive moves dead letters back to their source queue. Each message is delivered only to the
// consumer group that failed to process it. The dead-letter queue can have consumer groups of its
// own. A dead letter that all of those groups have already settled is dropped instead of moved.
// One whose original expiry has passed stays, because the source queue would drop it.
//
// The name of the dead-letter queue determines the source queue. A user property of each dead
// letter names its consumer group. A message without that property, such as one published directly
// to the dead-letter queue, goes to all consumer groups.
//
// Redrive waits for room in the source queue and never displaces a message there. It processes
// RedriveRequest.Letters in order, so a caller can continue after those that the result counts. If
// ctx is canceled, the current batch still completes.
//
// A dead letter is stored in the source queue before it is removed from the dead-letter queue. A
// failure or crash between the two steps leaves it in both, and the next Redrive stores it again. A
// deduplication ID suppresses that duplicate within the dedup_window of the source queue.
func (qs *Set) Redrive(ctx context.Context, name string, o RedriveRequest) (r RedriveResult, err error) {
	if !holdsDeadLetters(name) {
		return r, ErrNotDeadLetterQueue
	}
	from := qs.find(name)
	if from == nil {
		return r, catalog.ErrNotFound
	}
	to := qs.find(catalog.SourceOf(name))
	if to == nil {
		return r, ErrNoSource
	}
	if from.redriving.Swap(true) {
		return r, ErrRedriving
	}
	defer from.redriving.Store(false)
	stretches, err := from.deadLetterRanges(o.Letters)
	if err != nil {
		return r, err
	}
	until := time.Now().Add(o.TimeLimit)
	mayContinue := func() bool {
		done := r.Moved + r.Dropped
		return done < o.Limit && (time.Now().Before(until) || done == 0 && !r.Waiting)
	}
	for _, s := range stretches {
		for at := s.first; err == nil && at < s.end && mayContinue(); {
			var list []StoredMessage
			list, at, err = s.p.Peek(at, min(o.Limit-r.Moved-r.Dropped, redriveMessages), redriveBytes)
			if len(list) == 0 {
				break
			}
			list = slices.DeleteFunc(list, func(k StoredMessage) bool { return k.Offset >= s.end })
			if n := countFitting(list, s.p.MaxCommand()/2); n < len(list) {
				list, at = list[:n], list[n].Offset
			}
			for {
				full, e := s.p.redriveBatch(ctx, to, chooseRedriveRoom(s.p, to), list, &r)
				list = slices.DeleteFunc(list, func(k StoredMessage) bool { return !slices.Contains(full, k.Offset) })
				err = errors.Join(err, e, context.Cause(ctx))
				if err != nil || len(list) == 0 {
					break
				}
				r.Waiting = !time.Now().Before(until)
				if r.Waiting {
					break
				}
				clock.Sleep(ctx, redrivePollInterval)
			}
		}
	}
	for _, s := range from.Status() {
		r.Left += s.Messages
	}
	return r, err
}

// countFitting returns how many of the first messages fit in size bytes, but at least one.
func countFitting(list []StoredMessage, size int) int {
	for i := range list {
		if size -= int(list[i].Message.StoredSize()); size < 0 && i > 0 {
			return i
		}
	}
	return len(list)
}

// redriveRoom says how much of the source queue a batch of dead letters may fill.
type redriveRoom uint8

const (
	allRoom   redriveRoom = iota
	spareRoom             // see partition.Batch.UseSpareRoom
	beyondLimits
)

func chooseRedriveRoom(p *Partition, source *Queue) redriveRoom {
	drops := source.limits.Load().Capacity() == partition.Unlimited
	limits, status := p.queue.limits.Load(), p.Status()
	isNear := func(used uint64, limit int64) bool { return limit > 0 && int64(used) >= limit-limit/10 }
	switch {
	case !drops && (p.queue.IsOverflowing() || isNear(status.Depth, limits.MaxDepth) || isNear(status.PendingBytes, limits.MaxBytes)):
		// The source may be full of messages that wait for room in p, so waiting would never end.
		return beyondLimits
	case drops || slices.ContainsFunc(source.Partitions()[0].Status().Groups, func(g GroupStatus) bool { return g.Members > 0 }):
		return spareRoom // leave room for new messages
	}
	return allRoom
}

// offsetRange is the range [first, end) of offsets in a partition.
type offsetRange struct {
	p          *Partition
	first, end uint64
}

// deadLetterRanges returns the offset ranges of the chosen dead letters, or ErrNoDeadLetter if one
// does not exist. If chosen is nil, the ranges cover all messages currently in the queue.
func (q *Queue) deadLetterRanges(chosen []MessageID) (list []offsetRange, err error) {
	if chosen == nil {
		for i, s := range q.Status() {
			list = append(list, offsetRange{q.Partitions()[i], s.Start, s.End})
		}
		return list, nil
	}
	for _, l := range chosen {
		if l.Partition >= 0 && l.Partition < len(q.Partitions()) {
			p := q.Partitions()[l.Partition]
			k, _, err := p.Peek(l.Offset, 1, 1)
			if err != nil {
				return nil, err
			}
			if len(k) > 0 && k[0].Offset == l.Offset {
				list = append(list, offsetRange{p, l.Offset, l.Offset + 1})
				continue
			}
		}
		return nil, fmt.Errorf("%w: partition %d, offset %d", ErrNoDeadLetter, l.Partition, l.Offset)
	}
	return list, nil
}

// redriveBatch moves the dead letters in list from this partition back to their source queue. The
// parameter to is the source queue. redriveBatch first stores the messages in that queue, then
// removes them from this partition, and adds the counts to r. Dead letters that could not be stored
// stay in this partition. It returns the offsets of those that had no room, and the errors of the
// others.
func (p *Partition) redriveBatch(ctx context.Context, to *Queue, room redriveRoom, list []StoredMessage, r *RedriveResult) (full []uint64, err error) {
	// Stopping between the two steps would leave messages in both queues.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), redriveBatchTimeout)
	defer cancel()
	type target struct {
		p     *Partition
		group string
	}
	var done []uint64 // offsets of the dead letters to remove: redriven or already settled
	moved := 0        // number of redriven dead letters in done
	batches, groups := map[target]*pendingRedrive{}, to.Partitions()[0].Status().Groups
	for i := range list {
		k := &list[i]
		if k.Settled {
			done = append(done, k.Offset)
			continue
		}
		m, group := p.originalMessage(k)
		if m.Expires != 0 && m.Expires <= p.set.clock.Now() {
			r.Expired++
			continue
		}
		if slices.ContainsFunc(groups, func(g GroupStatus) bool { return g.Name == group && !g.Matches(m.Topic) }) {
			r.Stuck++ // the source queue would drop it
			continue
		}
		t := target{to.PartitionOf(&m), group}
		b := batches[t]
		if b == nil {
			b = &pendingRedrive{ended: make(chan replog.Outcome, 1)}
			t.p.Begin(&b.batch, nil, p.set.clock.Now())
			if group != "" {
				b.batch.SetGroup(t.p.addressRedrive(group))
			}
			if room == spareRoom {
				b.batch.UseSpareRoom()
			} else if room == beyondLimits {
				b.batch.ExemptFromLimits()
			}
			batches[t] = b
		}
		if _, e := b.batch.Add(&m); e != nil {
			err = errors.Join(err, fmt.Errorf("dead letter %d of partition %d: %w", k.Offset, p.Number, e))
			continue
		}
		b.letters = append(b.letters, k.Offset)
	}
	propose := (*Partition).Propose
	if room == beyondLimits {
		propose = (*Partition).ProposeAdmitted
	}
	for t, b := range batches {
		if len(b.letters) == 0 {
			delete(batches, t)
		} else if e := propose(t.p, b.batch.Command(), b); e != nil {
			b.ended <- replog.Outcome{Err: e}
		}
	}
	for _, b := range batches {
		stored, e := b.wait(ctx)
		if errors.Is(e, partition.ErrNoGroup) {
			r.Stuck += len(b.letters)
			continue
		}
		if errors.Is(e, partition.ErrFull) {
			full = append(full, slices.DeleteFunc(b.letters, func(offset uint64) bool { return slices.Contains(stored, offset) })...)
		} else {
			err = errors.Join(err, e)
		}
		done = append(done, stored...)
		moved += len(stored)
	}
	if len(done) == 0 {
		return full, err
	}
	slices.Sort(done)
	if e := p.remove(ctx, partition.AppendMove, done); e != nil {
		return full, errors.Join(err, e)
	}
	r.Moved += moved
	r.Dropped += len(done) - moved
	return full, err
}

// addressRedrive returns the argument of Batch.SetGroup for a group's redriven messages. A log
// still has their originals, so the copies are not for the group after a seek.
func (p *Partition) addressRedrive(group string) string {
	if p.queue.limits.Load().Retention == partition.RetainLog && p.set.o.Replicas.Allows(feature.Keep) {
		for _, g := range p.Status().Groups {
			if g.Name == group {
				return partition.AddressUntilSeek(group, g.ID)
			}
		}
	}
	return group
}

// pendingRedrive is a batch of dead letters proposed to one partition of the source queue.
type pendingRedrive struct {
	batch   partition.Batch
	letters []uint64 // offsets in the dead-letter partition
	ended   chan replog.Outcome
}

// Proposed implements replog.Proposer.
func (p *pendingRedrive) Proposed(o replog.Outcome) { p.ended <- o }

// wait waits for the proposal and returns the offsets of the dead letters that were stored. err
// explains why any others were not.
func (p *pendingRedrive) wait(ctx context.Context) (stored []uint64, err error) {
	var o replog.Outcome
	select {
	case o = <-p.ended:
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
	for i, offset := range p.letters {
		if status := r.Outcome(i).Status; status == partition.Full || status == partition.Moved {
			err = partition.ErrFull
		} else {
			stored = append(stored, offset)
		}
	}
	return stored, err
}

// originalMessage restores the message from which dead letter k was created, with its original
// expiry and a deduplication ID derived from k. It also returns the consumer group that failed to
// process the message, or "" if unknown.
func (p *Partition) originalMessage(k *StoredMessage) (m partition.Message, group string) {
	m = k.Message
	var expires int64
	if p.queue.IsBacklog() {
		header, props := cutBacklogHeader(m.Props)
		// The group name is not needed, because a backlog has only one consumer group.
		props, _, expires = cutDeadLetterProperties(props)
		m.Props = slices.Concat(header, props)
	} else {
		m.Props, group, expires = cutDeadLetterProperties(m.Props)
	}
	if expires != 0 {
		m.Expires = expires
	}
	id := append([]byte("redrive\x00"), strconv.FormatUint(p.queue.ID, 10)...)
	id = strconv.AppendInt(append(id, 0), int64(p.Number), 10)
	id = strconv.AppendUint(append(id, 0), k.Offset, 10)
	m.Dedup = partition.DedupOf(id)
	return m, group
}

// cutDeadLetterProperties removes the dead-letter user properties from the front of the encoded
// properties. It returns the consumer group and the expiry time that they record. The time is in
// Unix milliseconds, or 0 if the message does not expire.
func cutDeadLetterProperties(props []byte) (rest []byte, group string, expires int64) {
	var value []byte
	for _, key := range []string{PropReason, PropConsumer, PropCause, PropQueue, PropPartition, PropOffset, PropGroup} {
		var ok bool
		value, props, ok = cutUserProperty(props, key)
		if !ok && key != PropConsumer && key != PropCause {
			return props, "", 0
		}
	}
	if at, after, ok := cutUserProperty(props, PropExpires); ok {
		if n, err := strconv.ParseInt(string(at), 10, 64); err == nil && n >= 0 {
			props, expires = after, n
		}
	}
	return props, message.UnescapeText(string(value)), expires
}

// cutUserProperty checks whether the first encoded property in props is a user property with the
// given key. If so, it returns the property's value and the remaining properties. Otherwise it
// returns props unchanged and false.
func cutUserProperty(props []byte, key string) (value, rest []byte, ok bool) {
	if len(props) == 0 || props[0] != byte(mqtt.PropUser) {
		return nil, props, false
	}
	if name, after := message.CutString(props[1:]); string(name) == key {
		value, rest = message.CutString(after)
		if value != nil {
			return value, rest, true
		}
	}
	return nil, props, false
}

// Discard deletes the given dead letters, and reports them as dropped. It returns ErrNoDeadLetter,
// and deletes nothing, if one does not exist. After another error, some may have been deleted.
func (q *Queue) Discard(ctx context.Context, letters []MessageID) (count int, err error) {
	if !catalog.IsDeadLetterQueue(q.Name) {
		return 0, ErrNotDeadLetterQueue
	}
	if q.redriving.Swap(true) {
		return 0, ErrRedriving
	}
	defer q.redriving.Store(false)
	ranges, err := q.deadLetterRanges(append([]MessageID{}, letters...))
	if err != nil {
		return 0, err
	}
	offsets := make([][]uint64, len(q.Partitions()))
	for _, r := range ranges {
		offsets[r.p.Number] = append(offsets[r.p.Number], r.first)
	}
	for i, list := range offsets {
		list = slices.Compact(slices.Sorted(slices.Values(list)))
		if err := q.Partitions()[i].remove(ctx, partition.AppendRemove, list); err != nil {
			return count, err
		}
		if count += len(list); len(list) > 0 {
			q.Partitions()[i].set.o.Drops.Report(drop.Event{Reason: drop.QueuePurged, To: drop.Queue(q.Name), Topic: Prefix + q.Name, Count: len(list), Detail: "an operator discarded the dead letter"})
		}
	}
	return count, nil
}
