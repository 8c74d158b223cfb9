package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// kafkaConsumer publishes Kafka records on the local broker. It commits the Kafka offsets only
// after the local broker has acknowledged the records, so the consumer needs no state of its own. A
// successor resumes from the committed offsets. All nodes use the same static member ID in the
// Kafka consumer group, so a successor replaces its predecessor immediately.
type kafkaConsumer struct {
	driver.Keeper
	c      *connector
	topics map[string]string // maps Kafka topics to local topics
	local  *localBroker
	// serialRemaining is the number of records still to publish one at a time, to find the record
	// that made a batch fail.
	serialRemaining int
	imported        time.Time // when records were last published
}

// NewReceiver implements driver.InboundDriver.
func (c *connector) NewReceiver(keeper driver.Keeper) func(context.Context) error {
	k := &kafkaConsumer{Keeper: keeper, c: c, topics: map[string]string{}}
	for _, r := range c.In {
		k.topics[r.Filter] = r.Topic
	}
	return k.connect
}

// connect connects to Kafka and the local broker, and imports records until an error occurs or this
// node should stop receiving.
func (k *kafkaConsumer) connect(ctx context.Context) (err error) {
	opening, cancel := context.WithTimeout(ctx, k.c.ConnectTimeout())
	defer cancel()
	if k.local, err = k.c.dialLocal(opening); err != nil {
		return err
	}
	defer k.local.disconnect()
	names, id := slices.Collect(maps.Keys(k.topics)), k.c.SeparateReceiverID()
	client, _, err := k.c.connect(opening, new(progress.Meter),
		kgo.ConsumerGroup(id), kgo.InstanceID(id), kgo.DisableAutoCommit(), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.ConsumeTopics(names...), kgo.FetchMaxBytes(maxFetchBytes), kgo.MaxConcurrentFetches(4))
	if err != nil {
		return err
	}
	defer client.Close()
	// A missing topic is reported, but the other topics are still consumed.
	var problem error
	var checked time.Time
	unconfirmed, began := k.LastError() != "", time.Now()
	for k.ShouldReceive() {
		if time.Since(checked) > topicCheckInterval {
			checking, cancel := context.WithTimeout(ctx, k.c.Settings.Timeout)
			problem, checked = checkKafkaTopics(checking, client, names), time.Now()
			cancel()
			if errors.Is(problem, context.DeadlineExceeded) && time.Since(k.imported) < topicCheckInterval {
				problem = nil // the request was queued behind records on a slow link
			}
		}
		if problem != nil && ctx.Err() == nil {
			k.RecordFailure(problem)
		} else if !unconfirmed || k.imported.After(began) || time.Since(began) > k.c.Settings.Timeout {
			k.RecordConnected()
		}
		polling, cancel := context.WithTimeout(ctx, time.Second)
		fetched := client.PollRecords(polling, driver.MaxWindow)
		cancel()
		if err := k.importRecords(ctx, client, fetched.Records()); err != nil {
			return err
		}
		for _, e := range fetched.Errors() {
			switch {
			case errors.Is(e.Err, context.DeadlineExceeded):
			case e.Topic == "":
				return e.Err
			default:
				problem, checked = fmt.Errorf("topic %s: %w", e.Topic, e.Err), time.Now()
			}
		}
	}
	return driver.ErrNotLeader
}

const (
	maxFetchBytes      = 2 << 20 // limits the records that one fetch buffers
	topicCheckInterval = 10 * time.Second
)

// importRecords publishes records in batches of up to the local broker's Receive Maximum, and
// commits the offsets of each batch.
func (k *kafkaConsumer) importRecords(ctx context.Context, client *kgo.Client, all []*kgo.Record) error {
	for len(all) > 0 {
		n := min(len(all), k.local.receiveMaximum, 1000)
		if k.serialRemaining > 0 {
			n = 1
		}
		err := k.publish(ctx, all[:n])
		if err != nil && n > 1 {
			k.serialRemaining = n
		}
		if _, bad := errors.AsType[*driver.RefusalError](err); bad && n == 1 {
			// The local broker rejected this record. Dead-letter it and go on to commit its offset.
			// Only then does the rejection end the connection.
			if e := k.deadLetter(ctx, all[0], err); e != nil {
				return e
			}
		} else if err != nil {
			return err
		}
		k.serialRemaining = max(0, k.serialRemaining-1)
		if e := client.CommitRecords(ctx, all[:n]...); e != nil {
			return fmt.Errorf("failed to commit Kafka offsets: %w", e)
		}
		if err != nil {
			return err
		}
		k.c.Received.Add(int64(n))
		k.imported = time.Now()
		all = all[n:]
	}
	return nil
}

// publish publishes records on the local broker and waits for their acknowledgements. After a
// rejection, the caller must close the connection.
func (k *kafkaConsumer) publish(ctx context.Context, all []*kgo.Record) error {
	var packets []byte
	wait := 0
	for _, r := range all {
		name := strings.ReplaceAll(k.topics[r.Topic], "%{key}", string(r.Key))
		props := message.VerifyPath(propertiesOf(r), []byte(r.Topic), []byte(name), r.Value)
		if message.PathSize(props) > 0 { // seal the path for the local topic
			props = message.AppendHop(props, k.c.Self()+"@"+k.c.Name, []byte(r.Topic), []byte(name), r.Value)
		}
		h := mqtt.PublishHead{QoS: 1, PacketID: uint16(wait + 1), Expiry: -1}
		err := message.ValidateTopic([]byte(name))
		if size := mqtt.PublishSize(mqtt.V5, h, len(name), len(props), len(r.Value)); err == nil && size > k.local.maxPacketSize {
			err = fmt.Errorf("the packet size of %d bytes exceeds the local broker's limit of %d bytes", size, k.local.maxPacketSize)
		}
		if err == nil {
			err = driver.CheckLocalTopic(k.topics[r.Topic], "", name)
		}
		if err == nil && name[0] == '$' {
			err = k.c.CheckTopic([]byte(name))
		}
		if err != nil {
			if err = k.deadLetter(ctx, r, err); err != nil {
				return err
			}
			continue
		}
		packets = mqtt.AppendPublish(packets, mqtt.V5, h, []byte(name), props, r.Value)
		wait++
	}
	err := k.local.write(packets)
	for ; wait > 0 && err == nil; wait-- {
		err = k.local.waitForAck()
	}
	return err
}

func (k *kafkaConsumer) deadLetter(ctx context.Context, r *kgo.Record, why error) error {
	return k.c.Runner.StoreRefused(ctx, k.Partition(), &partition.Message{Topic: []byte(r.Topic), Props: propertiesOf(r), Payload: r.Value}, why)
}

// propertiesOf encodes the headers of a record as MQTT user properties. It skips headers that are
// not valid MQTT strings, such as binary numbers, or are 32 KiB or larger.
func propertiesOf(r *kgo.Record) []byte {
	var p mqtt.UserProperties
	for _, h := range r.Headers {
		if len(h.Key)+len(h.Value) < 1<<15 && mqtt.ValidText([]byte(h.Key)) && mqtt.ValidText(h.Value) {
			p = p.Append(h.Key, string(h.Value))
		}
	}
	return p
}
