package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
)

// kafkaSink produces records to Kafka, using the message's partition key as the record key. Each
// round produces one batch per Kafka partition and waits for all responses before the next round
// starts. This preserves the order per key: the client library would otherwise continue with later
// batches, which would overtake a rejected one.
type kafkaSink struct {
	w      *partitionSender
	client *kgo.Client
	once   *kafkaTransactions // nil for at-least-once delivery
}

// kafkaOptions returns the options shared by all Kafka clients of the connector.
func (c *connector) kafkaOptions() ([]kgo.Opt, error) {
	o := []kgo.Opt{
		kgo.SeedBrokers(c.o.Seeds()...), kgo.ClientID("millrace-" + c.Name), kgo.DialTimeout(c.o.Timeout), kgo.AllowAutoTopicCreation(),
		// Keep this short: the client must refresh its metadata to resume after a lost connection.
		kgo.MetadataMinAge(250 * time.Millisecond),
	}
	secure := c.o.URL[:len("kafkas")] == "kafkas"
	if secure {
		t, err := c.tlsConfig()
		if err != nil {
			return nil, err
		}
		o = append(o, kgo.DialTLSConfig(t))
	}
	if c.o.Username == "" {
		return o, nil
	}
	password, err := readSecret(c.o.PasswordFile)
	if err != nil {
		return nil, err
	}
	who := scram.Auth{User: c.o.Username, Pass: password}
	// Offer several SASL mechanisms and use one that the Kafka broker supports.
	ways := []sasl.Mechanism{who.AsSha512Mechanism(), who.AsSha256Mechanism()}
	if secure {
		ways = append(ways, plain.Auth{User: who.User, Pass: who.Pass}.AsMechanism())
	}
	return append(o, kgo.SASL(ways...)), nil
}

func (c *connector) openKafka(ctx context.Context, w *partitionSender) (sink, error) {
	o, err := c.kafkaOptions()
	if err != nil {
		return nil, err
	}
	k, own := &kafkaSink{w: w}, []kgo.Opt{kgo.ManualFlushing()}
	if c.o.ExactlyOnce {
		k.once = &kafkaTransactions{kafkaSink: k, id: c.clientID(w.p)}
		own = append(own, k.once.options()...)
	}
	if k.client, err = kgo.NewClient(append(own, o...)...); err != nil {
		return nil, err
	}
	if err = k.client.Ping(ctx); err == nil && k.once != nil {
		err = k.once.recover(ctx, o)
	}
	if err != nil {
		k.close()
		return nil, err
	}
	return k, nil
}

func (c *connector) tryKafka(ctx context.Context) (string, error) {
	o, err := c.kafkaOptions()
	if err != nil {
		return "", err
	}
	client, err := kgo.NewClient(o...)
	if err != nil {
		return "", err
	}
	defer client.Close()
	return "connected to Kafka", client.Ping(ctx)
}

func (k *kafkaSink) window() int            { return maxWindow }
func (k *kafkaSink) ended() <-chan struct{} { return nil }
func (k *kafkaSink) err() error             { return nil }
func (k *kafkaSink) close()                 { k.client.Close() }

// batchBytes limits the size of a batch, in bytes. It is below the default limit of Kafka brokers.
const batchBytes = 900_000

// send implements sink.
func (k *kafkaSink) send(list []*outgoingMessage) error {
	for len(list) > 0 {
		n, bytes := 1, list[0].size()
		for n < len(list) && bytes+list[n].size() < batchBytes {
			bytes += list[n].size()
			n++
		}
		if err := k.produce(list[:n]); err != nil {
			return err
		}
		list = list[n:]
	}
	return nil
}

// produce sends messages in one round and waits for all responses.
func (k *kafkaSink) produce(list []*outgoingMessage) error {
	ctx, cancel := context.WithTimeout(k.w.c.stopped, k.w.c.o.Timeout)
	defer cancel()
	if k.once != nil {
		return k.once.produce(ctx, list)
	}
	answers, later := k.produceRecords(ctx, list)
	return cmp.Or(k.w.handleResults(answers, nil), later)
}

// produceRecords produces a record for each message. It returns the results of the messages that
// were accepted or permanently rejected, and an error if any others must be retried.
func (k *kafkaSink) produceRecords(ctx context.Context, list []*outgoingMessage) (final []sendResult, later error) {
	now := k.w.c.set.o.Queues.Clock()
	answers, why := make([]sendResult, len(list)), make([]error, len(list))
	var running sync.WaitGroup
	for i, m := range list {
		answers[i].at = m.at
		running.Add(1)
		r := &kgo.Record{Topic: string(m.topic), Key: queues.PartitionKey(&k.w.c.key, m.from, m.props), Value: m.payload, Headers: k.headers(m), Timestamp: now.Date(m.time)}
		k.client.Produce(ctx, r, func(_ *kgo.Record, err error) {
			answers[i].err, why[i] = classifyKafkaError(err, len(list) == 1)
			running.Done()
		})
	}
	if err := k.client.Flush(ctx); err != nil {
		return nil, fmt.Errorf("%w from Kafka within %s", errNoResponse, k.w.c.o.Timeout)
	}
	running.Wait()
	final = answers[:0]
	for i, a := range answers {
		if why[i] == nil {
			final = append(final, a)
		}
	}
	return final, cmp.Or(why...)
}

// headers returns the record headers for m: its message ID, content type and user properties.
func (k *kafkaSink) headers(m *outgoingMessage) []kgo.RecordHeader {
	list := []kgo.RecordHeader{{Key: "millrace-id", Value: []byte(k.w.messageID(m))}}
	var p mqtt.Properties
	if p.DecodeForward(m.props) != nil {
		return list
	}
	if p.Has.Contains(mqtt.PropContentType) {
		list = append(list, kgo.RecordHeader{Key: "content-type", Value: p.ContentType})
	}
	for key, value := range p.User.All() {
		list = append(list, kgo.RecordHeader{Key: string(key), Value: value})
	}
	return list
}

// classifyKafkaError classifies the error for one record. It returns it in the first result if the
// record is permanently rejected, and in the second if the record can be retried. Kafka rejects
// whole batches, so a rejection is attributed to a record only if it was sent alone.
func classifyKafkaError(err error, alone bool) (never, later error) {
	if err == nil {
		return nil, nil
	}
	for _, e := range []error{kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.InvalidTimestamp} {
		switch {
		case !errors.Is(err, e):
		case alone:
			return err, nil
		default:
			return nil, &batchRefusedError{err}
		}
	}
	return nil, &retryAfterError{err, 0}
}
