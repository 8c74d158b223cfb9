package kafka

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
)

// kafkaSink produces records to Kafka, using the message's partition key as the record key. It
// works in rounds. Each round produces one batch per Kafka partition, and the next round starts
// only after all responses have arrived. This preserves the order per key. Without rounds, the
// client library would continue with later batches after a batch is rejected, and they would
// overtake the rejected batch.
type kafkaSink struct {
	c      *connector
	w      driver.Sender
	opener *kafkaOpener
	client *kgo.Client
	conns  *progress.Meter
	round  roundBarrier
	large  largeRecordWatch
	once   *kafkaTransactions // nil for at-least-once delivery
}

// codecs has the values of the compression setting. The default is none, because the lower tiers of
// Azure Event Hubs accept nothing else.
var codecs = map[string]kgo.CompressionCodec{
	"": kgo.NoCompression(), "none": kgo.NoCompression(), "gzip": kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
}

func (ko *kafkaOpener) Open(ctx context.Context) (driver.Sink, error) {
	c, w := ko.c, ko.w
	k := &kafkaSink{c: c, w: w, opener: ko, conns: new(progress.Meter)}
	// Kafka enforces the size limit of each topic, so the client must not apply a lower one.
	own := []kgo.Opt{kgo.ManualFlushing(), kgo.WithHooks(&k.round), kgo.BrokerMaxWriteBytes(1 << 30), kgo.ProducerBatchMaxBytes(1 << 29)}
	own = append(own, kgo.ProducerBatchCompression(codecs[c.Settings.Compression]), kgo.WithHooks(&k.large))
	if c.Settings.ExactlyOnce {
		k.once = &kafkaTransactions{kafkaSink: k, id: w.ClientID()}
		own = append(own, k.once.options()...)
	}
	var common []kgo.Opt
	var err error
	k.client, common, err = ko.c.connect(ctx, k.conns, own...)
	if err != nil {
		return nil, err
	}
	if k.once != nil {
		if err = k.once.recover(ctx, common); err != nil {
			k.Close()
			return nil, err
		}
	}
	return k, nil
}

func (k *kafkaSink) Meter() progress.TrafficFunc { return progress.OutboundOnly(k.conns.Traffic) }
func (k *kafkaSink) Window() int                 { return driver.MaxWindow }
func (k *kafkaSink) Ended() <-chan struct{}      { return nil }
func (k *kafkaSink) Err() error                  { return nil }
func (k *kafkaSink) Close()                      { k.client.Close() }

const (
	// batchBytes limits the size of a batch, in bytes. It is below the default limit of Kafka
	// brokers. The limit is halved whenever a batch is too large for a topic or times out.
	batchBytes, minBatchBytes = 900_000, 4 << 10
	// recordOverhead estimates the size of a record's framing and fixed headers.
	recordOverhead = 200
)

// Send implements driver.Sink.
func (k *kafkaSink) Send(ctx context.Context, list []*driver.Outgoing) error {
	limit := cmp.Or(k.opener.batchLimit, batchBytes)
	for len(list) > 0 {
		n, bytes := 1, list[0].Size()+recordOverhead
		for n < len(list) && bytes+list[n].Size()+recordOverhead < limit {
			bytes += list[n].Size() + recordOverhead
			n++
		}
		if bytes > batchBytes { // it is alone
			if err := k.large.watch(ctx, list[0], func(ctx context.Context) error { return k.produce(ctx, list[:1]) }); err != nil {
				return err
			}
		} else if err := k.produce(ctx, list[:n]); err != nil {
			tooLarge := errors.Is(err, kerr.MessageTooLarge) || errors.Is(err, kerr.RecordListTooLarge)
			if n > 1 && (tooLarge || errors.Is(context.Cause(ctx), driver.ErrNoResponse) && bytes > progress.WriteSize) {
				k.opener.batchLimit = max(bytes/2, minBatchBytes)
			}
			return err
		}
		list = list[n:]
	}
	return nil
}

// produce sends messages in one round and waits for all responses.
func (k *kafkaSink) produce(ctx context.Context, list []*driver.Outgoing) error {
	if k.once != nil {
		return k.once.produce(ctx, list)
	}
	answers, later := k.produceRecords(ctx, list)
	k.w.Report(answers, nil)
	return later
}

// produceRecords produces a record for each message. It returns the results of the messages that
// were accepted or permanently rejected, and an error if any others must be retried.
func (k *kafkaSink) produceRecords(ctx context.Context, list []*driver.Outgoing) (final []driver.SendResult, later error) {
	answers, why := make([]driver.SendResult, len(list)), make([]error, len(list))
	records := make([]*kgo.Record, 0, len(list))
	indexes := make([]int, 0, len(list)) // of each record's message in list
	for i, m := range list {
		answers[i].Index = m.Index
		r, err := k.encodeRecord(m)
		if r == nil {
			answers[i].Err = err
			continue
		}
		records = append(records, r)
		indexes = append(indexes, i)
	}
	errs, err := k.round.produce(ctx, k.client, records)
	if err != nil {
		return nil, err
	}
	for j, i := range indexes {
		if errs[j] != nil {
			answers[i].Err, why[i] = classifyKafkaError(fmt.Errorf("topic %s: %w", records[j].Topic, errs[j]), len(list) == 1)
		}
	}
	var failed []*driver.Outgoing
	for i, a := range answers {
		if why[i] == nil {
			final = append(final, a)
		} else {
			failed = append(failed, list[i])
		}
	}
	later = cmp.Or(why...)
	if later == nil {
		return final, nil
	} else if _, isOutage := errors.AsType[*driver.OutageError](later); isOutage || k.once != nil {
		return final, later // a failed transaction ends the connection
	}
	return final, &driver.RequestError{Err: later, Messages: failed, Rejects: isKafkaRejection(later)}
}

// Names of the record headers that a connector sets. User properties cannot replace them.
const idHeader, topicHeader = "millrace-id", "mqtt-topic"

// encodeRecord returns the record for m. If m has already passed through the destination Kafka
// topic, it returns a nil record and a nil error. If m must be dead-lettered, it returns a nil
// record and the reason.
func (k *kafkaSink) encodeRecord(m *driver.Outgoing) (*kgo.Record, error) {
	c := k.c
	// Record the destination in the message's path, which is used to detect loops. The hop ID
	// depends on the Kafka topic, so that a message can pass through several different Kafka topics
	// without being dropped as a loop.
	sum := sha256.Sum256(append([]byte(c.Self()), m.Topic...))
	hop := hex.EncodeToString(sum[:6])
	if via, hops := message.ReadPath(m.Props); driver.HasBroker(via, hop) {
		c.ReportDrop(drop.BridgeLoop, m.From, "")
		return nil, nil
	} else if hops >= driver.MaxHops {
		return nil, driver.NewHopLimitError(hops)
	}
	r := &kgo.Record{
		Topic: string(m.Topic), Key: queues.PartitionKey(&c.Key, m.From, m.Props), Value: m.Payload, Timestamp: c.Queues.Clock().Date(m.Time),
		Headers: []kgo.RecordHeader{{Key: idHeader, Value: []byte(k.w.MessageID(m))}, {Key: topicHeader, Value: m.From}},
	}
	if r.Value == nil {
		r.Value = []byte{} // null would be a tombstone, which deletes the key
	}
	var p mqtt.Properties
	if p.DecodeForward(message.AppendHop(slices.Clip(m.Props), hop, m.From, m.Topic, m.Payload)) != nil {
		return r, nil
	}
	if p.Has.Contains(mqtt.PropContentType) {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "content-type", Value: p.ContentType})
	}
	for key, value := range p.User.All() {
		if string(key) != idHeader && string(key) != topicHeader {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: string(key), Value: value})
		}
	}
	return r, nil
}

// classifyKafkaError classifies the error for one record. The error is returned as the first result
// if the record is permanently rejected, and as the second result if the record can be retried.
// Kafka rejects whole batches, so a rejection is attributed to a record only if the record was sent
// alone. A retriable error is an outage even if other Kafka partitions accept records.
func classifyKafkaError(err error, alone bool) (never, later error) {
	switch code, ok := errors.AsType[*kerr.Error](err); {
	case code == kerr.UnsupportedForMessageFormat || code == kerr.UnsupportedCompressionType:
		return nil, &driver.OutageError{Err: fmt.Errorf("%w; check the connector's compression setting", err)}
	case !ok || code.Retriable || slices.Contains(accessErrors, code):
		return nil, &driver.OutageError{Err: err}
	case alone && isKafkaRejection(err):
		return err, nil
	}
	return nil, err
}

// accessErrors are about the connector's user, and never about a record. The library keeps some of
// them for the life of a client.
var accessErrors = []*kerr.Error{
	kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed, kerr.SaslAuthenticationFailed,
}

// isKafkaRejection reports whether err blames the content of a record batch.
func isKafkaRejection(err error) bool {
	code, _ := errors.AsType[*kerr.Error](err)
	return slices.Contains([]*kerr.Error{kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.InvalidTimestamp}, code)
}
