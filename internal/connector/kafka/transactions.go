package kafka

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// progressTopic is the Kafka topic that stores the progress of connectors, keyed by transactional
// ID.
const progressTopic = "millrace-progress"

// kafkaTransactions implements exactly-once delivery to Kafka. Each transaction contains the
// records and a progress record in progressTopic. The progress record lists the offsets of all
// messages that Kafka has but that the queue may not have settled yet. The next connection uses the
// same transactional ID, which fences the previous producer. The new connection reads the offsets
// and settles those messages without sending them again. The offsets are stored as a set, not as a
// single highest offset, because messages can arrive out of order: the queue delivers a delayed
// message after messages with higher offsets.
type kafkaTransactions struct {
	*kafkaSink
	id string

	mu        sync.Mutex
	committed map[uint64]bool // guarded by mu
}

// options returns the client options for a transactional producer.
func (t *kafkaTransactions) options() []kgo.Opt {
	// Partition records in the same way as a producer without transactions.
	keyed := kgo.UniformBytesPartitioner(64<<10, true, true, nil)
	// A transaction must outlast the upload of a large record over a slow link.
	// Kafka allows 15 minutes by default.
	timeout := min(max(2*t.c.Settings.Timeout, 2*time.Minute), 15*time.Minute)
	return []kgo.Opt{kgo.TransactionalID(t.id), kgo.TransactionTimeout(timeout), kgo.RecordPartitioner(kafkaPartitioner{keyed})}
}

// kafkaPartitioner sends all records of progressTopic to partition 0, and delegates other topics.
type kafkaPartitioner struct{ others kgo.Partitioner }

func (p kafkaPartitioner) ForTopic(topic string) kgo.TopicPartitioner {
	if topic == progressTopic {
		return kgo.ManualPartitioner().ForTopic(topic)
	}
	return p.others.ForTopic(topic)
}

// recover resolves any transaction that the previous connection left open and loads the last
// committed progress. It writes a marker record and reads progressTopic up to that marker, using a
// client with the given options.
func (t *kafkaTransactions) recover(ctx context.Context, options []kgo.Opt) error {
	// Continue even if the topic cannot be created. This user may lack the permission to create
	// topics, while the topic already exists.
	made := t.createProgressTopic(ctx)
	mark := &kgo.Record{Topic: progressTopic, Key: []byte(t.id + " began"), Value: []byte(rand.Text())}
	if err := t.client.BeginTransaction(); err != nil {
		return err
	}
	if err := t.commit(ctx, mark); err != nil {
		return fmt.Errorf("topic %s: %w", progressTopic, errors.Join(err, made))
	}
	reader, err := kgo.NewClient(append(slices.Clone(options),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{progressTopic: {0: kgo.NewOffset().AtStart()}}))...)
	if err != nil {
		return err
	}
	defer reader.Close()
	var last []byte
	for {
		fetched := reader.PollFetches(ctx)
		if err := fetched.Err(); err != nil {
			return fmt.Errorf("topic %s: %w", progressTopic, err)
		}
		for _, r := range fetched.Records() {
			if string(r.Key) == t.id {
				last = r.Value
			} else if bytes.Equal(r.Value, mark.Value) {
				return t.decode(last)
			}
		}
	}
}

// createProgressTopic creates progressTopic unless it exists. The topic uses small segments to
// limit how much each new connection must read. Kafka does not compact the segment that it is
// currently writing, so outdated records remain there. If the cluster's policy refuses a setting,
// the topic gets the default instead.
func (t *kafkaTransactions) createProgressTopic(ctx context.Context) error {
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic = progressTopic
	topic.NumPartitions = 1
	topic.ReplicationFactor = -1
	topic.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "cleanup.policy", Value: new("compact")}, {Name: "segment.bytes", Value: new("8388608")}}
	for ; ; topic.Configs = topic.Configs[:len(topic.Configs)-1] {
		request := kmsg.NewPtrCreateTopicsRequest()
		request.Topics = append(request.Topics, topic)
		response, err := request.RequestWith(ctx, t.client)
		if err != nil || len(response.Topics) == 0 || response.Topics[0].ErrorCode == kerr.TopicAlreadyExists.Code {
			return err
		}
		err = kerr.ErrorForCode(response.Topics[0].ErrorCode)
		if isRefused := errors.Is(err, kerr.PolicyViolation) || errors.Is(err, kerr.InvalidConfig); !isRefused || len(topic.Configs) == 0 {
			return err
		}
	}
}

// commit produces the final record of the transaction and commits it.
func (t *kafkaTransactions) commit(ctx context.Context, last *kgo.Record) error {
	produced := kgo.AbortingFirstErrPromise(t.client)
	t.client.Produce(ctx, last, produced.Promise())
	if err := t.client.Flush(ctx); err != nil {
		return err
	}
	if err := produced.Err(); err != nil {
		return err
	}
	return t.client.EndTransaction(ctx, kgo.TryCommit)
}

// produce sends messages in one transaction, so Kafka stores all of them or none. After an error,
// the next connection either aborts the transaction or finds that it was committed.
func (t *kafkaTransactions) produce(ctx context.Context, list []*driver.Outgoing) error {
	answers, offsets := make([]driver.SendResult, len(list)), make([]uint64, len(list))
	for i, m := range list {
		answers[i].Index, offsets[i] = m.Index, m.Offset
	}
	if fresh, progress := t.markCommitted(list); len(fresh) > 0 {
		if err := t.client.BeginTransaction(); err != nil {
			return &driver.OutageError{Err: err}
		}
		each, err := t.produceRecords(ctx, fresh)
		if err != nil {
			return err
		}
		// If Kafka rejected any record, the whole transaction fails. Report only the rejected
		// messages and end the connection. The next connection resends the others.
		if refused := slices.DeleteFunc(each, func(r driver.SendResult) bool { return r.Err == nil }); len(refused) > 0 {
			t.w.Report(refused, nil)
			return &driver.OutageError{Err: refused[0].Err}
		}
		if err := t.commit(ctx, &kgo.Record{Topic: progressTopic, Key: []byte(t.id), Value: progress}); err != nil {
			return &driver.OutageError{Err: err}
		}
	}
	t.w.Report(answers, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, offset := range offsets {
			delete(t.committed, offset)
		}
	})
	return nil
}

// markCommitted adds the messages to the committed set. It returns the messages that were not in
// the set yet, and the encoded set: the deltas between its sorted offsets, as uvarints.
func (t *kafkaTransactions) markCommitted(list []*driver.Outgoing) (fresh []*driver.Outgoing, progress []byte) {
	group := t.w.Group()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range list {
		if !t.committed[m.Offset] {
			fresh, t.committed[m.Offset] = append(fresh, m), true
		}
	}
	maps.DeleteFunc(t.committed, func(offset uint64, _ bool) bool { return offset < group.Floor })
	before := uint64(0)
	for _, offset := range slices.Sorted(maps.Keys(t.committed)) {
		progress, before = binary.AppendUvarint(progress, offset-before), offset
	}
	return fresh, progress
}

// decode loads the committed set from a progress record encoded by markCommitted.
func (t *kafkaTransactions) decode(progress []byte) error {
	t.committed = map[uint64]bool{}
	d := wire.Decoder{Rest: progress}
	for offset := uint64(0); len(d.Rest) > 0 && !d.Bad; {
		offset += d.Uvarint()
		t.committed[offset] = true
	}
	if d.Bad {
		return fmt.Errorf("topic %s: the progress record with key %s is not in Millrace format; delete that record", progressTopic, t.id)
	}
	return nil
}
