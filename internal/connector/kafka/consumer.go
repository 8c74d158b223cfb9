package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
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
	// stale holds the ends of the partitions when the connection began, for live_only. A record's
	// timestamp would depend on its producer's clock.
	stale endOffsets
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
	k.stale = nil
	for err = errRecreated; errors.Is(err, errRecreated); {
		err = k.consume(ctx)
	}
	return err
}

// errRecreated ends a client, because the library does not follow a topic that was created again.
var errRecreated = errors.New("a topic was created again")

// consume imports records with one Kafka client. A missing topic is reported, but the other topics
// are still consumed.
func (k *kafkaConsumer) consume(ctx context.Context) error {
	opening, cancel := context.WithTimeout(ctx, k.c.ConnectTimeout())
	defer cancel()
	names, id := slices.Collect(maps.Keys(k.topics)), k.c.SeparateReceiverID()
	client, _, err := k.c.connect(opening, new(progress.Meter),
		kgo.ConsumerGroup(id), kgo.InstanceID(id), kgo.DisableAutoCommit(), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.ConsumeTopics(names...), kgo.FetchMaxBytes(maxFetchBytes), kgo.MaxConcurrentFetches(4))
	if err != nil {
		return err
	}
	defer client.Close()
	var problem, fetchFailure error
	var checked time.Time
	ids, unconfirmed, began := topicIDs{}, k.LastError() != "", time.Now()
	for k.ShouldReceive() {
		if time.Since(checked) > min(topicCheckInterval, k.c.Settings.Timeout) {
			if problem, err = k.checkTopics(ctx, client, ids); err != nil {
				return err
			}
			problem, fetchFailure, checked = cmp.Or(problem, fetchFailure), nil, time.Now()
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
				problem = fmt.Errorf("topic %s: %w", e.Topic, e.Err)
				fetchFailure = problem
			}
		}
	}
	return driver.ErrNotLeader
}

// topicIDs holds the ID with which a client has first seen each topic.
type topicIDs map[string][16]byte

// checkTopics returns a problem to report, and an error if the client must end.
func (k *kafkaConsumer) checkTopics(ctx context.Context, client *kgo.Client, ids topicIDs) (problem, err error) {
	ctx, cancel := context.WithTimeout(ctx, k.c.Settings.Timeout)
	defer cancel()
	topics, problem := checkKafkaTopics(ctx, client, slices.Collect(maps.Keys(k.topics)))
	for _, t := range topics {
		if t.Topic == nil || t.ErrorCode != 0 {
			continue
		} else if id, isKnown := ids[*t.Topic]; isKnown && id != t.TopicID {
			delete(k.stale, *t.Topic)
			return nil, errRecreated
		}
		ids[*t.Topic] = t.TopicID
	}
	if k.stale == nil && len(k.c.Settings.LiveOnly) > 0 {
		if topics == nil {
			return nil, problem
		} else if k.stale, err = listEndOffsets(ctx, client, topics); err != nil {
			return nil, err
		}
	}
	if errors.Is(problem, context.DeadlineExceeded) && time.Since(k.imported) < topicCheckInterval {
		return nil, nil // the request was queued behind records on a slow link
	}
	return problem, nil
}

// endOffsets holds an offset for each topic and partition.
type endOffsets map[string]map[int32]int64

// listEndOffsets returns the offsets that the next records of the topics will get.
func listEndOffsets(ctx context.Context, client *kgo.Client, topics []kmsg.MetadataResponseTopic) (endOffsets, error) {
	const latest = -1
	request, ends := kmsg.NewPtrListOffsetsRequest(), endOffsets{}
	for _, t := range topics {
		if t.Topic == nil || len(t.Partitions) == 0 {
			continue
		}
		one := kmsg.ListOffsetsRequestTopic{Topic: *t.Topic}
		for _, p := range t.Partitions {
			one.Partitions = append(one.Partitions, kmsg.ListOffsetsRequestTopicPartition{Partition: p.Partition, CurrentLeaderEpoch: -1, Timestamp: latest})
		}
		request.Topics, ends[one.Topic] = append(request.Topics, one), map[int32]int64{}
	}
	if len(ends) == 0 {
		return ends, nil
	}
	response, err := request.RequestWith(ctx, client)
	if err != nil {
		return nil, err
	}
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return nil, fmt.Errorf("topic %s: %w", t.Topic, err)
			} else if ends[t.Topic] != nil {
				ends[t.Topic][p.Partition] = p.Offset
			}
		}
	}
	return ends, nil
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
		if r.Offset < k.stale[r.Topic][r.Partition] && k.c.IsLiveOnly([]byte(name)) {
			k.c.ReportDrop(drop.QueueExpired, []byte(name), driver.LiveOnlyDetail)
			continue
		}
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
