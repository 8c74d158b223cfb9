package queues

import (
	"bytes"
	"context"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// Queue is a queue that can be used on this node.
type Queue struct {
	// constant
	Name       string
	ID         uint64
	Partitions []*Partition

	record   *catalog.QueueRecord // the newest one; owned by whoever follows the catalog
	settings atomic.Pointer[catalog.QueueSettings]
	limits   atomic.Pointer[partition.Settings] // of one partition
	turn     atomic.Uint64                      // of Spread
	gone     atomic.Bool                        // it was deleted

	// its partitions have too few replicas in sync to take its settings: they take no message
	// before them
	settingsPending atomic.Bool
	// why a partition did not take its settings, for another reason; nil: all did
	settingsError atomic.Pointer[error]
	redriving     atomic.Bool // Redrive runs, of which there is one at a time
	followers     groupSubscriberCounts
	key           atomic.Pointer[config.PartitionKey]
}

// set takes new settings. No message may be longer than a log takes, whatever they say.
func (q *Queue) set(s *catalog.QueueSettings, maxCommand int) {
	q.settings.Store(s)
	key, _ := config.ParsePartitionKey(s.PartitionKey) // they were checked
	q.key.Store(&key)
	limits := partitionSettings(s, q.Name)
	most := int64(maxCommand) - besideMessage
	if catalog.IsDeadLetterQueue(q.Name) {
		most += msgRoom
	}
	limits.MaxMessageSize = min(limits.MaxMessageSize, max(most, 1))
	q.limits.Store(&limits)
}

// PartitionKey gives what of a message its partition key is, by a rule.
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
	case by.Level > 0:
		n := 0
		for level := range bytes.SplitSeq(topic, []byte{'/'}) {
			if n++; n == by.Level && len(level) > 0 {
				return level
			}
		}
	}
	return topic
}

// RetainedProperty is the last of the properties of a captured message that was to be retained: the
// user property retain, 1.
var RetainedProperty = mqtt.UserProperties(nil).Append("retain", "1")

// MaxMessage bounds topic, properties and payload of a message together, in bytes.
func (q *Queue) MaxMessage() int64 { return q.limits.Load().MaxMessageSize }

// Settings gives those in force. They must not be changed.
func (q *Queue) Settings() *catalog.QueueSettings { return q.settings.Load() }

// Gone tells that the queue was deleted.
func (q *Queue) Gone() bool { return q.gone.Load() }

// Absent stands for a queue that was deleted and of which nothing is left but the name.
func Absent(name string) *Queue {
	q := &Queue{Name: name}
	q.gone.Store(true)
	return q
}

// spreadRun is how many messages without a key go to one partition before the next, where there are
// so many partitions that a batch for each would be short: one for each spreadPer partitions.
const (
	spreadPer = 16
	spreadRun = 64
)

// KeyOf gives the key of a message whose publisher has named none.
func (q *Queue) KeyOf(m *partition.Message) partition.KeyHash {
	return partition.KeyOf(PartitionKey(q.key.Load(), m.Topic, m.Props))
}

// Partition gives the partition for a message with a key, or, with key 0, the next one in turn.
func (q *Queue) Partition(key partition.KeyHash) *Partition {
	n := len(q.Partitions)
	switch {
	case n == 1:
		return q.Partitions[0]
	case key != 0:
		return q.Partitions[key.Partition(n)]
	}
	run := uint64(min(max(n/spreadPer, 1), spreadRun))
	return q.Partitions[q.turn.Add(1)/run%uint64(n)]
}

// Publish stores one message and waits until it is stored as the queue's settings want it. The
// error is partition.ErrFull, partition.ErrTooLarge or that of the log; after one of ctx, or
// replog.ErrUnknown, the message may be stored or not.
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

// What the addresses of queues begin with.
const (
	Prefix       = "$queue/"
	StreamPrefix = "$stream/"
)

// MaxGroupName bounds the name of a consumer group, in bytes: a dead letter names its group, see
// msgRoom.
const MaxGroupName = 1024

// Split takes what follows Prefix or StreamPrefix apart: the name of the queue, and what follows
// it, without the slash between them.
func Split(rest []byte) (name, levels []byte) {
	if i := bytes.IndexByte(rest, '/'); i >= 0 {
		return rest[:i], rest[i+1:]
	}
	return rest, nil
}
