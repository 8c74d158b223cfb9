package connector

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// kafkaConsumer publishes Kafka records on the local broker. It commits the Kafka offsets only
// after the local broker has acknowledged the records, so the consumer needs no state of its own. A
// successor resumes from the committed offsets. All nodes use the same static member ID in the
// Kafka consumer group, so a successor replaces its predecessor immediately.
type kafkaConsumer struct {
	connectionKeeper
	driver *kafkaDriver
	topics map[string]string // maps Kafka topics to local topics
	local  *brokerConnection
	// serialRemaining is the number of records still to publish one at a time, to find the record
	// that made a batch fail.
	serialRemaining int
	imported        time.Time // when records were last published
}

// newReceiver implements inboundDriver.
func (d *kafkaDriver) newReceiver(p *queues.Partition) (*connectionKeeper, func(context.Context) error) {
	c := d.c
	k := &kafkaConsumer{connectionKeeper: newConnectionKeeper(c, p, "inbound"), driver: d, topics: map[string]string{}}
	for _, r := range c.in {
		k.topics[r.Filter] = r.Topic
	}
	return &k.connectionKeeper, k.connect
}

// connect connects to Kafka and the local broker, and imports records until an error occurs or this
// node should stop receiving.
func (k *kafkaConsumer) connect(ctx context.Context) (err error) {
	opening, cancel := context.WithTimeout(ctx, k.c.connectTimeout())
	defer cancel()
	if k.local, err = k.c.dialLocal(opening, separateSuffix, true); err != nil {
		return err
	}
	defer k.local.disconnect()
	names, id := slices.Collect(maps.Keys(k.topics)), k.c.separateReceiverID()
	client, _, err := k.driver.connect(opening, new(trafficMeter),
		kgo.ConsumerGroup(id), kgo.InstanceID(id), kgo.DisableAutoCommit(), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.ConsumeTopics(names...), kgo.FetchMaxBytes(maxFetchBytes), kgo.MaxConcurrentFetches(4))
	if err != nil {
		return err
	}
	defer client.Close()
	// A missing topic is reported, but the other topics are still consumed.
	var problem error
	var checked time.Time
	unconfirmed, began := k.currentState().Error != "", time.Now()
	for k.shouldReceive() {
		if time.Since(checked) > topicCheckInterval {
			checking, cancel := context.WithTimeout(ctx, k.c.o.Timeout)
			problem, checked = checkKafkaTopics(checking, client, names), time.Now()
			cancel()
			if errors.Is(problem, context.DeadlineExceeded) && time.Since(k.imported) < topicCheckInterval {
				problem = nil // the request was queued behind records on a slow link
			}
		}
		if problem != nil && ctx.Err() == nil {
			k.recordFailure(problem)
		} else if !unconfirmed || k.imported.After(began) || time.Since(began) > k.c.o.Timeout {
			k.recordConnected()
		}
		polling, cancel := context.WithTimeout(ctx, time.Second)
		fetched := client.PollRecords(polling, maxWindow)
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
	return errNotLeader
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
		if _, bad := errors.AsType[*messageRefusedError](err); bad && n == 1 {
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
		k.c.received.Add(int64(n))
		k.imported = time.Now()
		all = all[n:]
	}
	return nil
}

// publish publishes records on the local broker and waits for their acknowledgements. After a
// rejection, the caller must close the connection.
func (k *kafkaConsumer) publish(ctx context.Context, all []*kgo.Record) error {
	wait := 0
	k.local.writing.Lock()
	for _, r := range all {
		name := strings.ReplaceAll(k.topics[r.Topic], "%{key}", string(r.Key))
		props := message.VerifyPath(propertiesOf(r), []byte(r.Topic), []byte(name), r.Value)
		if message.PathSize(props) > 0 { // seal the path for the local topic
			props = message.AppendHop(props, k.c.set.self+"@"+k.c.Name, []byte(r.Topic), []byte(name), r.Value)
		}
		h := mqtt.PublishHead{QoS: 1, PacketID: uint16(wait + 1), Expiry: -1}
		err := message.ValidateTopic([]byte(name))
		if size := mqtt.PublishSize(mqtt.V5, h, len(name), len(props), len(r.Value)); err == nil && size > k.local.maxPacketSize {
			err = fmt.Errorf("the packet size of %d bytes exceeds the local broker's limit of %d bytes", size, k.local.maxPacketSize)
		}
		if err == nil {
			err = checkLocalTopic(k.topics[r.Topic], "", name)
		}
		if err == nil && name[0] == '$' {
			err = k.c.set.o.CheckTopic([]byte(name))
		}
		if err != nil {
			k.local.writing.Unlock()
			if err = k.deadLetter(ctx, r, err); err != nil {
				return err
			}
			k.local.writing.Lock()
			continue
		}
		k.local.buf = mqtt.AppendPublish(k.local.buf, mqtt.V5, h, []byte(name), props, r.Value)
		wait++
	}
	err := k.local.write()
	k.local.writing.Unlock()
	for ; wait > 0 && err == nil; wait-- {
		err = k.waitForAck()
	}
	return err
}

// waitForAck waits for the local broker to acknowledge one record.
func (k *kafkaConsumer) waitForAck() error {
	for {
		head, body, err := k.local.readPacket(nil)
		if err != nil {
			return fmt.Errorf("local broker: %w", err)
		}
		if head.Type != mqtt.PUBACK {
			err = k.local.handleControlPacket(head, body)
			if err == nil {
				continue
			}
			if d, ok := errors.AsType[*client.DisconnectError](err); ok && isPermanentRejection(d.Disconnect.Code) {
				return &messageRefusedError{err, 0}
			}
			return err
		}
		ack := mqtt.Ack{Type: mqtt.PUBACK}
		if err := ack.Decode(mqtt.V5, head.Flags, body); err != nil || !ack.Code.IsError() {
			return err
		}
		why := &client.PublishError{Code: ack.Code, Properties: ack.Properties}
		if isPermanentRejection(ack.Code) || message.IsRejectedFinally(&ack) {
			return &messageRefusedError{why, 0}
		}
		return fmt.Errorf("the local broker is not accepting messages: %w", why)
	}
}

func (k *kafkaConsumer) deadLetter(ctx context.Context, r *kgo.Record, why error) error {
	return k.c.storeRefused(ctx, k.p, &partition.Message{Topic: []byte(r.Topic), Props: propertiesOf(r), Payload: r.Value}, why)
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
