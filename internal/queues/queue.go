package queues

import (
	"bytes"
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// Queue is a queue that is open on this node.
type Queue struct {
	// These fields do not change after the queue is opened.
	Name          string
	ID            uint64
	set           *Set
	holder        *holder
	initialGroups []catalog.ConsumerGroup

	partitions    atomic.Pointer[[]*Partition]
	layouts       atomic.Pointer[layoutState] // of a backlog; stored after their partitions
	record        *catalog.QueueRecord        // latest catalog record; accessed only by reconcile
	hasTenantData atomic.Bool
	disk          atomic.Int64 // the sum of partitionShare.disk
	settings      atomic.Pointer[catalog.QueueSettings]
	limits        atomic.Pointer[partition.Settings] // settings of each partition
	roundRobin    atomic.Uint64                      // counter that spreads messages without a key
	deleted       atomic.Bool
	behindAt      atomic.Int64 // see BehindAt

	// reconciled follows settings once Set.reconcile has tried to configure the partitions, and has
	// applied the capture filters.
	reconciled atomic.Pointer[catalog.QueueSettings]
	// settingsPending is true while a partition has too few in-sync replicas to apply the queue's
	// settings. The queue rejects publishes until they are applied.
	settingsPending atomic.Bool
	// isOutdated is set when this node begins to lead a partition whose settings differ from the
	// queue's. They may have changed while the partition had no leader.
	isOutdated    atomic.Bool
	mustConfigure bool // see Set.confirmOutdated; owned by reconcile
	// settingsError is set if a partition failed to apply the settings for a reason other than too
	// few in-sync replicas.
	settingsError atomic.Pointer[error]
	redriving     atomic.Bool // Redrive is running; only one may run at a time
	// overflowing is true if this is a dead-letter queue that had no room for the last dead letter
	// from this node.
	overflowing atomic.Bool
	key         atomic.Pointer[config.PartitionKey]
}

// Partitions returns the partitions, by number. Only a backlog gets further ones. The caller must
// not modify the slice.
func (q *Queue) Partitions() []*Partition { return *q.partitions.Load() }

// storeSettings replaces the queue's settings. It caps the message size so that a message fits in a
// log command of maxCommand bytes, regardless of the configured limit.
func (q *Queue) storeSettings(s *catalog.QueueSettings, level feature.Level, maxCommand int) {
	q.settings.Store(s)
	key, _ := config.ParsePartitionKey(s.PartitionKey) // already validated
	key.JoinsClientEvents = s.PartitionKey == "" && strings.HasPrefix(q.Name, ConnectorGroup+".")
	q.key.Store(&key)
	limits := partitionSettings(s, q.Name, level)
	limit := int64(maxCommand) - commandOverhead
	if holdsDeadLetters(q.Name) {
		limit += deadLetterOverhead
	}
	limits.MaxMessageSize = min(limits.MaxMessageSize, max(limit, 1))
	q.limits.Store(&limits)
}

var clientEventPrefix = []byte("$events/clients/")

// PartitionKey extracts the partition key from a message. The key is in the user property or topic
// level that the given config.PartitionKey specifies. If the message lacks that property or level,
// the key is the whole topic.
func PartitionKey(by *config.PartitionKey, topic, props []byte) []byte {
	switch {
	case by.Property != "":
		var p mqtt.Properties
		if p.DecodeForward(props) != nil {
			break
		}
		if value, ok := p.User.Get(by.Property); ok && len(value) > 0 {
			return value
		}
	case by.JoinsClientEvents && bytes.HasPrefix(topic, clientEventPrefix):
		return topic[:bytes.LastIndexByte(topic, '/')] // without the kind of event
	case by.Level > 0:
		n := 0
		for level := range bytes.SplitSeq(topic, []byte{'/'}) {
			n++
			if n == by.Level && len(level) > 0 {
				return level
			}
		}
	}
	return topic
}

// MaxMessage returns the size limit for the topic, properties and payload of a message combined, in
// bytes.
func (q *Queue) MaxMessage() int64 { return q.limits.Load().MaxMessageSize }

// MaxCommand returns the size limit for a batch of messages, in bytes.
func (p *Partition) MaxCommand() int { return p.set.logs.MaxCommand() }

// Settings returns the current settings. The caller must not modify them.
func (q *Queue) Settings() *catalog.QueueSettings { return q.settings.Load() }

// HasTenantData returns catalog.QueueRecord.HasTenantData.
func (q *Queue) HasTenantData() bool { return q.hasTenantData.Load() }

// Deduplicates reports whether m has a deduplication ID and the queue's deduplication window is at
// least d.
func (q *Queue) Deduplicates(m *partition.Message, d time.Duration) bool {
	return m.Dedup != partition.DedupID{} && q.limits.Load().DedupWindow >= d.Milliseconds()
}

// IsDeleted reports whether the queue has been deleted.
func (q *Queue) IsDeleted() bool { return q.deleted.Load() }

// DeletedQueue returns a placeholder for a deleted queue. It has only a name.
func (qs *Set) DeletedQueue(name string) *Queue {
	q := &Queue{Name: name, set: qs}
	q.partitions.Store(new([]*Partition))
	q.deleted.Store(true)
	return q
}

// Messages without a key are assigned to partitions round-robin. Several consecutive messages go to
// the same partition, so that batches stay large when there are many partitions. With n partitions,
// the number of consecutive messages is min(max(n/spreadPer, 1), spreadRun).
const (
	spreadPer = 16
	spreadRun = 64
)

// KeyOf returns the key hash for a message whose publisher did not specify a key.
func (q *Queue) KeyOf(m *partition.Message) partition.KeyHash {
	return partition.KeyOf(PartitionKey(q.key.Load(), m.Topic, m.Props))
}

// Partition returns the partition for a key. If key is 0, it selects a partition round-robin.
func (q *Queue) Partition(key partition.KeyHash) *Partition {
	n := len(q.Partitions())
	switch {
	case n == 1:
		return q.Partitions()[0]
	case key != 0:
		return q.Partitions()[key.Partition(n)]
	}
	run := uint64(min(max(n/spreadPer, 1), spreadRun))
	return q.Partitions()[q.roundRobin.Add(1)/run%uint64(n)]
}

// PartitionOf returns the partition for a new message in its stored form.
func (q *Queue) PartitionOf(m *partition.Message) *Partition {
	if q.IsBacklog() {
		return q.Place(q.NewestLayout(), m)
	}
	return q.Partition(m.PartitionKey())
}

// Publish stores one message and waits until it is as durable as the queue's settings require. The
// error is partition.ErrFull, partition.ErrTooLarge or an error from the log. After a context error
// or replog.ErrUnknown, the message may or may not be stored.
func (q *Queue) Publish(ctx context.Context, m *partition.Message) (number int, o partition.AppendOutcome, err error) {
	type answer struct {
		o   partition.AppendOutcome
		err error
	}
	answers := make(chan answer, 1)
	if m.Key == 0 {
		m.Key = q.KeyOf(m)
	}
	p := q.Partition(m.PartitionKey())
	p.Store(m, p.set.clock.Now(), func(o partition.AppendOutcome, err error) { answers <- answer{o, err} })
	select {
	case a := <-answers:
		if a.err == nil && a.o.Status == partition.Full {
			a.err = partition.ErrFull
		}
		return p.Number, a.o, a.err
	case <-ctx.Done():
		return p.Number, o, context.Cause(ctx)
	}
}

// Topic prefixes that address queues and streams.
const (
	Prefix       = message.QueuePrefix
	StreamPrefix = message.StreamPrefix
)

// MaxGroupName is the maximum length of a consumer group name, in bytes. The name must fit in the
// properties of a dead letter; see deadLetterOverhead.
const MaxGroupName = 1024

// Split splits the part of a topic after Prefix or StreamPrefix at the first slash, into the queue
// name and the remaining topic levels.
func Split(rest []byte) (name, levels []byte) {
	if i := bytes.IndexByte(rest, '/'); i >= 0 {
		return rest[:i], rest[i+1:]
	}
	return rest, nil
}
