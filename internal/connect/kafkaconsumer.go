package connect

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// kafkaConsumer publishes the records of Kafka on this broker. It publishes what has come, waits
// until this broker has acknowledged it, and only then commits the offsets at Kafka: so it
// remembers nothing, and the next one goes on there. In Kafka's group it is always the same member,
// whichever node has it: the next one takes its place at once.
type kafkaConsumer struct {
	connectionKeeper
	topics map[string]string // here, by those of Kafka
	here   *brokerConnection
	single int // so many records go one at a time, since one of them ended a connection
}

func (c *connector) newKafkaConsumer(p *queues.Partition) *kafkaConsumer {
	k := &kafkaConsumer{connectionKeeper: newConnectionKeeper(c, p, "receives"), topics: map[string]string{}}
	for _, r := range c.in {
		k.topics[r.Filter] = r.Topic
	}
	return k
}

// connect brings records in by one connection, until it ends.
func (k *kafkaConsumer) connect(ctx context.Context) (err error) {
	o, err := k.c.kafkaOptions()
	if err != nil {
		return err
	}
	opening, cancel := context.WithTimeout(ctx, k.c.o.Timeout)
	defer cancel()
	if k.here, err = k.c.enter(opening, true); err != nil {
		return err
	}
	defer k.here.leave()
	over := make(chan struct{})
	defer close(over)
	go k.here.pings(over) // ends with this connection
	o = append(o, kgo.ConsumerGroup(k.c.receiverID()), kgo.InstanceID(k.c.receiverID()), kgo.DisableAutoCommit(), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	for name := range k.topics {
		o = append(o, kgo.ConsumeTopics(name))
	}
	there, err := kgo.NewClient(o...)
	if err != nil {
		return err
	}
	defer there.Close()
	if err := there.Ping(opening); err != nil {
		return err
	}
	k.connected()
	for k.may() {
		polling, cancel := context.WithTimeout(ctx, time.Second)
		fetched := there.PollRecords(polling, maxWindow)
		cancel()
		if err := fetched.Err0(); err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		if err := k.bring(ctx, there, fetched.Records()); err != nil {
			return err
		}
	}
	return errElsewhere
}

// bring publishes records, as many at once as this broker takes, and commits them.
func (k *kafkaConsumer) bring(ctx context.Context, there *kgo.Client, all []*kgo.Record) error {
	for len(all) > 0 {
		n := min(len(all), k.here.room, 1000)
		if k.single > 0 {
			n = 1
		}
		err := k.publish(ctx, all[:n])
		if err != nil && n > 1 {
			k.single = n
		}
		if _, bad := errors.AsType[*messageRefusedError](err); bad && n == 1 {
			// this broker has ended the connection, but the record is done with
			if e := k.setAside(ctx, all[0], err); e != nil {
				return e
			}
		} else if err != nil {
			return err
		}
		k.single = max(0, k.single-1)
		if e := there.CommitRecords(ctx, all[:n]...); e != nil {
			return fmt.Errorf("offsets: %w", e)
		}
		if err != nil {
			return err
		}
		k.c.received.Add(int64(n))
		all = all[n:]
	}
	return nil
}

// publish has this broker take records. A refusal ends the connection.
func (k *kafkaConsumer) publish(ctx context.Context, all []*kgo.Record) error {
	wait := 0
	k.here.writing.Lock()
	for _, r := range all {
		name := strings.ReplaceAll(k.topics[r.Topic], "%{key}", string(r.Key))
		props := propertiesOf(r)
		h := mqtt.PublishHead{QoS: 1, PacketID: uint16(wait + 1), Expiry: -1}
		err := topic.ValidateName([]byte(name), 0)
		if size := mqtt.PublishSize(mqtt.V5, h, len(name), len(props), len(r.Value)); err == nil && size > k.here.most {
			err = fmt.Errorf("it has %d bytes as a packet, and this broker takes %d", size, k.here.most)
		}
		if err == nil && name[0] == '$' {
			err = errors.New("its topic would belong to this broker")
		}
		if err != nil {
			k.here.writing.Unlock()
			if err = k.setAside(ctx, r, err); err != nil {
				return err
			}
			k.here.writing.Lock()
			continue
		}
		k.here.buf = mqtt.AppendPublish(k.here.buf, mqtt.V5, h, []byte(name), props, r.Value)
		wait++
	}
	err := k.here.write()
	k.here.writing.Unlock()
	for ; wait > 0 && err == nil; wait-- {
		err = k.answer()
	}
	return err
}

// answer waits for this broker to acknowledge a record.
func (k *kafkaConsumer) answer() error {
	for {
		head, body, err := k.here.next(nil)
		if err != nil {
			return fmt.Errorf("this broker: %w", err)
		}
		if head.Type != mqtt.PUBACK {
			if err = k.here.beside(head, body); err == nil {
				continue
			}
			if d, ok := errors.AsType[*client.DisconnectError](err); ok && forGood(d.Disconnect.Code) {
				return &messageRefusedError{err, 0}
			}
			return err
		}
		ack := mqtt.Ack{Type: mqtt.PUBACK}
		if err := ack.Decode(mqtt.V5, head.Flags, body); err != nil || !ack.Code.IsError() {
			return err
		}
		why := &client.PublishError{Code: ack.Code, Properties: ack.Properties}
		if forGood(ack.Code) {
			return &messageRefusedError{why, 0}
		}
		return fmt.Errorf("this broker takes no message: %w", why)
	}
}

func (k *kafkaConsumer) setAside(ctx context.Context, r *kgo.Record, why error) error {
	return k.c.keepRefused(ctx, k.p, &partition.Message{Topic: []byte(r.Topic), Props: propertiesOf(r), Payload: r.Value}, why)
}

// propertiesOf gives a record's headers that are text, as user properties.
func propertiesOf(r *kgo.Record) []byte {
	var p mqtt.UserProperties
	for _, h := range r.Headers {
		if utf8.ValidString(h.Key) && utf8.Valid(h.Value) && len(h.Key)+len(h.Value) < 1<<15 {
			p = p.Append(h.Key, string(h.Value))
		}
	}
	return p
}
