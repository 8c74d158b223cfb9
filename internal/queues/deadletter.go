package queues

import (
	"strconv"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// The user properties of a dead letter, before those of the message.
const (
	PropReason    = "dlq-reason"
	PropQueue     = "source-queue"
	PropPartition = "source-partition"
	PropOffset    = "source-offset"
	PropGroup     = "dlq-group"
)

// deadLetter is a message on its way to the dead-letter queue, with its own bytes.
type deadLetter struct {
	p       *Partition
	token   partition.LeaseToken
	message partition.Message
	about   []any // for the log
}

// newDeadLetter copies what a dispatcher gave out.
func newDeadLetter(p *Partition, l *partition.DeadLetter) *deadLetter {
	var props mqtt.UserProperties
	props = props.Append(PropReason, l.Reason.String())
	props = props.Append(PropQueue, p.queue.Name)
	props = props.Append(PropPartition, strconv.Itoa(p.Number))
	props = props.Append(PropOffset, strconv.FormatUint(l.Offset, 10))
	props = props.Append(PropGroup, l.Group)
	m := l.Message
	m.Topic = append([]byte(nil), m.Topic...)
	m.Props = append(props, m.Props...)
	m.Payload = append([]byte(nil), m.Payload...)
	m.Expires, m.NotBefore = 0, 0
	// A dead letter is stored once, however often it is tried.
	id := append([]byte(nil), p.queue.Name...)
	id = append(id, 0)
	id = strconv.AppendInt(id, int64(p.Number), 10)
	id = append(id, 0)
	id = strconv.AppendUint(id, l.Offset, 10)
	id = append(append(id, 0), l.Group...)
	m.Dedup = partition.DedupOf(id)
	about := []any{"queue", p.queue.Name, "partition", p.Number, "offset", l.Offset, "group", l.Group, "reason", l.Reason.String()}
	return &deadLetter{p: p, token: l.Token, message: m, about: about}
}

// storeDeadLetter stores one, making the dead-letter queue if there is none yet, and tells the
// partition that it came from.
func (d *Set) storeDeadLetter(l *deadLetter) {
	name := l.p.queue.Name + catalog.DeadLetterSuffix
	store := func(q *Queue, err error) {
		if err != nil {
			l.ended(err)
			return
		}
		q.Partition(l.message.Key).Store(&l.message, d.clock.Now(), func(o partition.AppendOutcome, err error) {
			if err == nil && o.Status == partition.Full {
				err = partition.ErrFull
			}
			l.ended(err)
		})
	}
	if q := d.Find([]byte(name)); q != nil {
		store(q, nil)
		return
	}
	s := l.p.queue.Settings().ForDeadLetters()
	d.create(name, s, AutoCreator{}, true, store)
}

// ended tells the partition how it went.
func (l *deadLetter) ended(err error) {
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
	if err == nil {
		p.set.log.Warn("a message became a dead letter", l.about...)
	} else {
		p.set.log.Warn("dead letter not stored, it is tried again", append(l.about, "error", err)...)
	}
	p.Wake()
}
