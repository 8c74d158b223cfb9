package queues

import (
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// This file divides a backlog's messages among the partitions of its layouts. Layouts are numbered
// from 0. See "Spreading" in docs/design/shared-subscriptions.md.

// layoutState is what this node knows of a backlog's layouts. It is immutable.
type layoutState struct {
	list    []catalog.Layout
	open    int     // the newest layout that may dispatch
	addedAt []int64 // node time at which this node has learned of each layout
}

var oneLayout = &layoutState{list: []catalog.Layout{catalog.FirstLayout}, addedAt: []int64{0}}

// recheckPeriod is how long a message that may be a repeat still goes through an older layout,
// which recognizes it if it has stored it.
const recheckPeriod = backlogDedupWindow

// storeLayouts adopts the layouts of r, whose partitions must be open. Only reconcile calls it.
func (q *Queue) storeLayouts(r *catalog.QueueRecord) {
	old := q.layouts.Load()
	if len(old.list) == 1+len(r.Layouts) && old.open == r.OpenLayouts {
		return
	}
	s := &layoutState{list: slices.Concat(oneLayout.list, r.Layouts), open: r.OpenLayouts, addedAt: slices.Clip(old.addedAt)}
	for len(s.addedAt) < len(s.list) {
		s.addedAt = append(s.addedAt, q.set.clock.Now())
	}
	q.layouts.Store(s)
	for _, p := range q.Partitions() {
		p.Wake()
	}
}

// NewestLayout returns the number of the layout that takes new messages, as far as this node knows.
func (q *Queue) NewestLayout() int { return len(q.layouts.Load().list) - 1 }

// OldestRecentLayout returns the layout to which a message goes first if another node may have
// stored it already. It then moves from each layout to the next.
func (q *Queue) OldestRecentLayout(now int64) int {
	s := q.layouts.Load()
	n := len(s.list) - 1
	for n > 0 && now < s.addedAt[n]+recheckPeriod.Milliseconds() {
		n--
	}
	return n
}

// DispatchingLayout returns the layout whose messages the members now receive.
func (q *Queue) DispatchingLayout() int { return q.layouts.Load().open }

// PartitionIn returns the partition of a layout for a message with the given message.Message.Sender
// and topic.
func (q *Queue) PartitionIn(layout int, sender uint64, topic []byte) *Partition {
	l := q.layouts.Load().list[layout]
	if l.Count == 1 {
		return q.Partitions()[l.First]
	}
	var bytes [8]byte
	key := binary.LittleEndian.AppendUint64(bytes[:0], sender)
	if l.IsByTopic || sender == 0 {
		key = topic
	}
	return q.Partitions()[l.First+partition.KeyOf(key).Partition(l.Count)]
}

// Place is like PartitionIn, for a result of AppendBacklogMessage.
func (q *Queue) Place(layout int, m *partition.Message) *Partition {
	return q.PartitionIn(layout, binary.LittleEndian.Uint64(m.Props[1:]), m.Topic)
}

// NoteMovedMessages records that the partition has reported a message as moved, and is thus sealed.
func (p *Partition) NoteMovedMessages() { p.hasMoved.Store(true) }

// HasMovedMessages reports whether NoteMovedMessages was called.
func (p *Partition) HasMovedMessages() bool { return p.hasMoved.Load() }

// wantedSettings returns the settings that the partition's state machine should have.
func (p *Partition) wantedSettings() partition.Settings {
	s, layouts := *p.queue.limits.Load(), p.queue.layouts.Load().list
	if p.Number < layouts[len(layouts)-1].First {
		s.Sealed = 1
	}
	return s
}

// isPostponed reports whether an older layout must dispatch its messages first.
func (p *Partition) isPostponed() bool {
	s := p.queue.layouts.Load()
	return p.queue.IsBacklog() && p.Number >= s.list[s.open].First+s.list[s.open].Count
}

// MaxLayoutWait limits the wait of a message that has moved for this node to open the next layout.
const MaxLayoutWait = 5 * time.Second

var errNoLayout = errors.New("queue: the backlog's next partitions are not open on this node yet")

// storeFollowing stores m in a layout of the backlog, or in a later one if that is sealed. It calls
// done like Partition.Store, and with the layout of the last attempt.
func (q *Queue) storeFollowing(layout int, m *partition.Message, done func(layout int, o partition.AppendOutcome, err error)) {
	q.Place(layout, m).Store(m, q.set.clock.Now(), func(o partition.AppendOutcome, err error) {
		switch {
		case err != nil || o.Status != partition.Moved:
			done(layout, o, err)
		case layout == q.NewestLayout():
			done(layout, o, errNoLayout)
		default:
			go q.storeFollowing(layout+1, m, done) // a callback of a log must not propose
		}
	})
}

// A claim names its message by a position, which has the partition's number above the offset.
const positionOffsetBits = 48

// Position returns the position of the message at an offset.
func (p *Partition) Position(offset uint64) uint64 {
	return uint64(p.Number)<<positionOffsetBits | offset
}

// findPosition reverses Partition.Position for the backlog with the given ID. p is nil if the
// backlog has ended, or if the partition is not open on this node yet.
func (qs *Set) findPosition(id, position uint64) (p *Partition, offset uint64, hasEnded bool) {
	q, hasEnded := qs.findBacklogByID(id)
	if number := int(position >> positionOffsetBits); q != nil && number < len(q.Partitions()) {
		p = q.Partitions()[number]
	}
	return p, position & (1<<positionOffsetBits - 1), hasEnded
}
