package connect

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

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/wire"
)

// progressTopic is where Kafka keeps how far connectors have got, by their transactional ids.
const progressTopic = "millrace-progress"

// kafkaTransactions has Kafka take each message once. A transaction holds records and, in
// progressTopic, the offsets of all messages that Kafka has and the queue may not have settled.
// Whoever connects next has the same transactional id, which shuts the one before out; it reads
// these offsets, and settles their messages without sending them. They are a set, since a message
// with a delay comes after later ones.
type kafkaTransactions struct {
	*kafkaSink
	id string

	mu        sync.Mutex
	committed map[uint64]bool // guarded by mu
}

// options are those of the producer.
func (t *kafkaTransactions) options() []kgo.Opt {
	keyed := kgo.UniformBytesPartitioner(64<<10, true, true, nil) // as without transactions
	return []kgo.Opt{kgo.TransactionalID(t.id), kgo.TransactionTimeout(2 * t.w.c.o.Timeout), kgo.RecordPartitioner(kafkaPartitioner{keyed})}
}

// kafkaPartitioner keeps all progress in the first partition of its topic.
type kafkaPartitioner struct{ others kgo.Partitioner }

func (p kafkaPartitioner) ForTopic(topic string) kgo.TopicPartitioner {
	if topic == progressTopic {
		return kgo.ManualPartitioner().ForTopic(topic)
	}
	return p.others.ForTopic(topic)
}

// recover ends what the connection before has left open, and reads what it has committed: all up to
// a mark of this one. options are those of a client.
func (t *kafkaTransactions) recover(ctx context.Context, options []kgo.Opt) error {
	made := t.makeTopic(ctx) // somebody else may have, where this user has not the right
	mark := &kgo.Record{Topic: progressTopic, Key: []byte(t.id + " began"), Value: []byte(rand.Text())}
	if err := t.client.BeginTransaction(); err != nil {
		return err
	}
	if err := t.commit(ctx, mark); err != nil {
		return fmt.Errorf("topic %s: %w", progressTopic, errors.Join(err, made))
	}
	reader, err := kgo.NewClient(append(slices.Clone(options), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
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

// makeTopic makes progressTopic, unless it is there. Its segments are small, since the last one is
// not compacted and is read with each connect.
func (t *kafkaTransactions) makeTopic(ctx context.Context) error {
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = progressTopic, 1, -1
	topic.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "cleanup.policy", Value: new("compact")}, {Name: "segment.bytes", Value: new("8388608")}}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, topic)
	response, err := request.RequestWith(ctx, t.client)
	if err != nil || len(response.Topics) == 0 || response.Topics[0].ErrorCode == kerr.TopicAlreadyExists.Code {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

// commit ends a transaction with a last record.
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

// produce has Kafka take all of some messages, or none. After an error the next connection aborts
// the transaction, or finds that it was committed.
func (t *kafkaTransactions) produce(ctx context.Context, list []*outgoingMessage) error {
	answers, offsets := make([]sendResult, len(list)), make([]uint64, len(list))
	for i, m := range list {
		answers[i].at, offsets[i] = m.at, m.offset
	}
	if fresh, progress := t.add(list); len(fresh) > 0 {
		if err := t.client.BeginTransaction(); err != nil {
			return &retryAfterError{err, 0}
		}
		each, err := t.records(ctx, fresh)
		if err != nil {
			return err
		}
		if refused := each[0].err; refused != nil { // it is alone, and has spoilt the transaction
			if err := t.w.answered(each, nil); err != nil {
				return err
			}
			return &retryAfterError{refused, 0}
		}
		if err := t.commit(ctx, &kgo.Record{Topic: progressTopic, Key: []byte(t.id), Value: progress}); err != nil {
			return &retryAfterError{err, 0}
		}
	}
	return t.w.answered(answers, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, offset := range offsets {
			delete(t.committed, offset)
		}
	})
}

// add counts messages as committed. It gives those that were not, and the progress with them: the
// differences between offsets, as uvarints.
func (t *kafkaTransactions) add(list []*outgoingMessage) (fresh []*outgoingMessage, progress []byte) {
	_, group := t.w.status()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range list {
		if !t.committed[m.offset] {
			fresh, t.committed[m.offset] = append(fresh, m), true
		}
	}
	maps.DeleteFunc(t.committed, func(offset uint64, _ bool) bool { return offset < group.Floor })
	before := uint64(0)
	for _, offset := range slices.Sorted(maps.Keys(t.committed)) {
		progress, before = binary.AppendUvarint(progress, offset-before), offset
	}
	return fresh, progress
}

// decode takes what add has encoded.
func (t *kafkaTransactions) decode(progress []byte) error {
	t.committed = map[uint64]bool{}
	d := wire.Decoder{Rest: progress}
	for offset := uint64(0); len(d.Rest) > 0 && !d.Bad; {
		offset += d.Uvarint()
		t.committed[offset] = true
	}
	if d.Bad {
		return fmt.Errorf("topic %s: the record of %s is not Millrace's: delete it", progressTopic, t.id)
	}
	return nil
}
