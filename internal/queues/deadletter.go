package queues

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// Names of the user properties that are prepended to a message when it is dead-lettered.
const (
	PropReason = "dlq-reason"
	// PropConsumer and PropCause hold a partition.FailedDelivery. Both are optional.
	PropConsumer  = "dlq-consumer"
	PropCause     = "dlq-cause"
	PropQueue     = "source-queue"
	PropPartition = "source-partition"
	PropOffset    = "source-offset"
	PropGroup     = "dlq-group"
	// PropExpires holds the expiry time of the original message, in Unix milliseconds; 0 means
	// never. This property is optional, and comes last.
	PropExpires = "source-expires"
)

// appendExpiry appends the PropExpires property if m has an expiry time.
//
// If m does not expire, the property is normally omitted. The exception is a message whose own
// first property happens to have the same name as PropExpires. A redrive would mistake that
// property for dead-letter metadata, so appendExpiry appends a real PropExpires with the value 0.
func appendExpiry(props mqtt.UserProperties, m *partition.Message) mqtt.UserProperties {
	if _, _, ambiguous := cutUserProperty(m.Props, PropExpires); m.Expires == 0 && !ambiguous {
		return props
	}
	return props.Append(PropExpires, strconv.FormatInt(m.Expires, 10))
}

// SanitizeReason makes an error text from another system usable as the value of PropReason. It
// keeps at most 500 bytes, and replaces characters that are not printable.
func SanitizeReason(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(text[:min(len(text), 500)], ""))
}

// Rejection identifies a delivery that must be dead-lettered, and explains why.
type Rejection struct {
	Token  partition.LeaseToken
	Detail string
}

// RejectAll dead-letters several messages that were delivered to a DeliveryHandler, and wakes the
// partition.
func (p *Partition) RejectAll(list []Rejection) {
	p.mu.Lock()
	for _, r := range list {
		if t, ok := p.unstampToken(r.Token); ok && p.mu.dispatcher != nil {
			p.mu.dispatcher.RejectWithDetail(t, r.Detail)
		}
	}
	p.mu.Unlock()
	p.Wake()
}

// deadLetter is a copy of a message that is about to be stored in the dead-letter queue.
type deadLetter struct {
	p         *Partition
	token     partition.LeaseToken
	message   partition.Message
	logFields []any // key-value pairs that identify the message in log records
}

// Limits of the dead letters in progress, in bytes. Each consumer group makes its own copy of a
// message, so they can be far larger than the queue.
const (
	maxPartitionLetterBytes = 4 << 20
	maxNodeLetterBytes      = 32 << 20
)

// failedLetterTime is how long a dead letter that could not be stored counts toward the limits.
// That bounds the rate of retries.
const failedLetterTime = time.Second

// hasLetterRoom reports whether the partition may begin another dead letter.
func (p *Partition) hasLetterRoom() bool {
	own := p.letterBytes.Load()
	return own == 0 || own < maxPartitionLetterBytes && p.set.letterBytes.Load() < maxNodeLetterBytes
}

func (p *Partition) addLetterBytes(bytes int64) {
	p.letterBytes.Add(bytes)
	p.set.letterBytes.Add(bytes)
}

// size estimates the memory of l, in bytes.
func (l *deadLetter) size() int64 {
	const overhead = 512
	return int64(overhead + len(l.message.Topic) + len(l.message.Props) + len(l.message.Payload))
}

// endLetter makes room for further dead letters.
func (p *Partition) endLetter(bytes int64) {
	p.addLetterBytes(-bytes)
	p.Wake()
}

// newDeadLetter copies the message of l. The copy never expires, so that an operator can inspect
// it. The original expiry time is stored in a property, so that a redrive can restore it.
func newDeadLetter(p *Partition, l *partition.DeadLetter) *deadLetter {
	var props mqtt.UserProperties
	reason := l.Reason.String()
	if l.Detail != "" {
		reason += ": " + SanitizeReason(l.Detail)
	}
	props = props.Append(PropReason, reason)
	if l.Last.Consumer != "" {
		props = props.Append(PropConsumer, SanitizeReason(l.Last.Consumer))
		if l.Last.Cause != "" {
			props = props.Append(PropCause, l.Last.Cause)
		}
	}
	name, header, m := p.queue.Name, []byte(nil), l.Message
	if p.queue.IsBacklog() {
		name = catalog.TenantOfBacklog(name).LocalFilter(name)
		header, m.Props = cutBacklogHeader(m.Props)
	}
	props = props.Append(PropQueue, name)
	props = props.Append(PropPartition, strconv.Itoa(p.Number))
	props = props.Append(PropOffset, strconv.FormatUint(l.Offset, 10))
	props = props.Append(PropGroup, message.EscapeText(l.Group))
	m.Topic = append([]byte(nil), m.Topic...)
	m.Props = slices.Concat(header, p.appendArrival(appendExpiry(props, &m), l), m.Props)
	m.Payload = append([]byte(nil), m.Payload...)
	m.Expires, m.NotBefore = 0, 0
	// The deduplication ID ensures that retries store the dead letter only once.
	// Offsets start again in a recreated queue, and a repair can give one to a later message.
	m.Dedup = partition.DedupOf(fmt.Appendln(nil, p.queue.ID, p.Number, l.Offset, l.Time, l.GroupID))
	about := []any{"queue", p.queue.Name, "partition", p.Number, "offset", l.Offset, "group", l.Group, "reason", reason}
	return &deadLetter{p: p, token: l.Token, message: m, logFields: about}
}

// DeadLetterAcknowledged stores a copy of a message from PeekAcknowledged in the dead-letter queue,
// and waits until it is committed. detail says why the group has rejected the message after all.
func (p *Partition) DeadLetterAcknowledged(ctx context.Context, group string, k *StoredMessage, detail string) error {
	p.mu.Lock()
	info, _ := p.mu.machine.Group(group)
	p.mu.Unlock()
	l := newDeadLetter(p, &partition.DeadLetter{Group: group, GroupID: info.ID, Offset: k.Offset, Time: k.Time, Reason: partition.Rejected, Detail: detail, Message: k.Message})
	result := make(chan error, 1)
	store := func(q *Queue, err error) {
		if err != nil {
			result <- err
			return
		}
		q.Partition(l.message.Key).storeLetter(&l.message, p.set.clock.Now(), func(o partition.AppendOutcome, err error) {
			if err == nil && o.Status == partition.Full {
				err = partition.ErrFull
			}
			result <- err
		})
	}
	name := p.queue.Name + catalog.DeadLetterSuffix
	if q := p.set.Find([]byte(name)); q != nil {
		store(q, nil)
	} else {
		p.set.createOnFirstUse(name, AutoCreator{}, store)
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// storeDeadLetter stores l in the dead-letter queue, creating that queue if necessary, and reports
// the result to the source partition.
func (qs *Set) storeDeadLetter(l *deadLetter) {
	p := l.p
	name := catalog.DeadLetterQueueOf(p.queue.Name)
	q := qs.find(name)
	p.mu.Lock()
	creating := p.mu.awaitingQueue != nil
	if creating || q == nil {
		p.mu.awaitingQueue = append(p.mu.awaitingQueue, l)
	}
	p.mu.Unlock()
	switch {
	case creating: // l must not overtake the dead letters that wait for the queue
	case q != nil:
		l.storeIn(q)
	case p.queue.IsBacklog():
		qs.proposeJoin(&catalog.JoinBacklog{Name: name, Create: true}, p.storeAwaitingLetters)
	default:
		qs.createOnFirstUse(name, AutoCreator{}, p.storeAwaitingLetters)
	}
}

// storeAwaitingLetters stores, in order, the dead letters that were waiting for the dead-letter
// queue q to be created.
func (p *Partition) storeAwaitingLetters(q *Queue, err error) {
	for {
		p.mu.Lock()
		list := p.mu.awaitingQueue
		p.mu.awaitingQueue = list[len(list):]
		if len(list) == 0 {
			p.mu.awaitingQueue = nil
		}
		p.mu.Unlock()
		if len(list) == 0 {
			return
		}
		for _, l := range list {
			if err != nil {
				l.complete(err)
			} else {
				l.storeIn(q)
			}
		}
	}
}

// storeLetter is like Store, but ignores max_message_size. The source queue has accepted the
// message, and could otherwise never get rid of it.
func (p *Partition) storeLetter(m *partition.Message, now int64, done func(partition.AppendOutcome, error)) {
	limits := *p.queue.limits.Load()
	limits.MaxMessageSize = int64(p.MaxCommand()) - commandOverhead + deadLetterOverhead
	propose := p.Propose
	isLow := p.hasRefusedLetter.Swap(false) || errors.Is(p.log.CheckWritable(), replog.ErrFull)
	if isLow {
		propose = p.proposeIntoReserve
	}
	p.storeWithin(&limits, m, now, propose, func(o partition.AppendOutcome, err error) {
		if errors.Is(err, replog.ErrFull) {
			p.hasRefusedLetter.Store(true)
		} else if err == nil && !isLow {
			p.set.letterReserveUsed.Store(0)
		}
		done(o, err)
	})
}

// proposeIntoReserve is like Propose, but lets a dead letter use the disk reserve while disk space
// is low. A message that cannot leave its queue holds up the ones behind it, and consuming those
// may be the only way to free space.
func (p *Partition) proposeIntoReserve(batch []byte, to replog.Proposer) error {
	if !p.set.useLetterReserve(int64(len(batch))) {
		return p.Propose(batch, to)
	}
	if err := p.checkBatch(batch); err != nil {
		return err
	}
	return p.ProposeAdmitted(batch, to)
}

// useLetterReserve reports whether a dead letter of the given size in bytes may use the disk
// reserve. Dead letters leave half of the reserve to acknowledgements and deletions.
func (qs *Set) useLetterReserve(bytes int64) bool {
	log := qs.o.WAL
	switch {
	case log == nil || log.SpaceCritical() || bytes > log.MaxEssentialBytes()/2:
		return false
	case log.Full():
		return true
	}
	// Disk space is low only on other nodes. This node does not know their free space, so it limits
	// the total to a fixed part of the reserve.
	return qs.letterReserveUsed.Add(bytes) <= log.Reserve()/8
}

// HoldsDeadLetters reports whether q is the dead-letter queue of a queue or backlog.
func (q *Queue) HoldsDeadLetters() bool { return holdsDeadLetters(q.Name) }

// IsOverflowing reports whether q is a dead-letter queue that had no room for the last dead letter
// from this node.
func (q *Queue) IsOverflowing() bool { return q.overflowing.Load() }

// storeIn stores l in the dead-letter queue q. If q is at its size limit, the overflow setting of
// the source queue decides: l is dropped and reported, or it stays in the source and is retried.
// It always stays if q is only at its share of the disk.
func (l *deadLetter) storeIn(q *Queue) {
	to, now := q.Partition(l.message.Key), l.p.set.clock.Now()
	// A partition is also full while it has too many deduplication IDs. That passes, so it is no
	// reason to drop the message.
	atLimit := errors.Is(to.checkSpace(&l.message, now), partition.ErrFull)
	to.storeLetter(&l.message, now, func(o partition.AppendOutcome, err error) {
		if err == nil && o.Status == partition.Full {
			err = partition.ErrFull
		}
		if errors.Is(err, partition.ErrFull) && (atLimit || to.Share(now) != ShareOpen) {
			if !q.overflowing.Swap(true) {
				l.p.set.log.Error("dead-letter queue is full; redrive or purge it", l.logFields...)
			}
			if atLimit && l.p.Queue().Settings().Overflow == "drop_oldest" {
				l.discard(q)
				return
			}
		} else if err == nil {
			q.overflowing.Store(false)
		}
		l.complete(err)
	})
}

// discard settles the message of l, for which the dead-letter queue q has no room.
func (l *deadLetter) discard(q *Queue) {
	p := l.p
	p.mu.Lock()
	if d := p.mu.dispatcher; d != nil && d.DeadLetterStored(l.token) {
		p.mu.droppedLetters++
		p.reportDrop(drop.Event{Reason: drop.QueueOverflow, Detail: "the dead-letter queue " + q.Name + " is full"}, 1)
	}
	p.mu.Unlock()
	p.endLetter(l.size())
}

// complete reports the result of storing the dead letter to the dispatcher of the source partition.
func (l *deadLetter) complete(err error) {
	p := l.p
	p.mu.Lock()
	if d := p.mu.dispatcher; d != nil {
		if err == nil {
			d.DeadLetterStored(l.token)
		} else {
			d.DeadLetterFailed(l.token, p.set.clock.Now())
		}
	}
	p.mu.Unlock()
	size := l.size()
	if err == nil {
		p.set.log.Warn("message moved to the dead-letter queue", l.logFields...)
		p.endLetter(size)
		return
	}
	p.set.log.Warn("failed to store dead letter, retrying", append(l.logFields, "error", err)...)
	p.Wake()
	time.AfterFunc(failedLetterTime, func() { p.endLetter(size) })
}
