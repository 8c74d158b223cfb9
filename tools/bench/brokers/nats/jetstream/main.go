// Command jetstream runs the queue scenarios of millrace bench against NATS JetStream; see
// tools/bench/brokers/queuebench. Each queue is a stream with one JetStream consumer per group.
// With a single group, the stream uses the work queue policy, which deletes acknowledged messages.
// Publishes are asynchronous requests, limited by the scenario's in-flight window.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/millrace-mq/millrace/tools/bench/brokers/queuebench"
)

// pulled is the number of messages that a consumer requests at a time.
const pulled = 512

func main() {
	queuebench.Main(func(nodes []string) (queuebench.Broker, error) {
		b := &broker{nodes: nodes}
		nc, err := b.connect()
		if err != nil {
			return nil, err
		}
		b.js, err = jetstream.New(nc)
		return b, err
	})
}

type broker struct {
	nodes          []string
	connected      int
	js             jetstream.JetStream
	queues, groups int
}

// connect opens a connection to the next node, in round-robin order.
func (b *broker) connect() (*nats.Conn, error) {
	node := b.nodes[b.connected%len(b.nodes)]
	b.connected++
	return nats.Connect("nats://"+node, nats.NoReconnect())
}

func stream(queue int) string { return "queue" + strconv.Itoa(queue) }

func group(n int) string { return "group" + strconv.Itoa(n) }

func (b *broker) Create(queues, groups int) error {
	b.queues, b.groups = queues, groups
	ctx := context.Background()
	keep := jetstream.WorkQueuePolicy
	if groups > 1 {
		keep = jetstream.InterestPolicy
	}
	for q := range queues {
		err := b.create(ctx, jetstream.StreamConfig{
			Name: stream(q), Subjects: []string{stream(q)}, Retention: keep, Storage: jetstream.FileStorage, Replicas: len(b.nodes),
		})
		if err != nil {
			return err
		}
		for g := range groups {
			_, err := b.js.CreateConsumer(ctx, stream(q), jetstream.ConsumerConfig{
				Durable: group(g), AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: 16 * pulled, AckWait: time.Minute,
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// create creates a stream. In a cluster it retries for up to 30 seconds, because a leader must be
// elected first.
func (b *broker) create(ctx context.Context, c jetstream.StreamConfig) (err error) {
	for range 60 {
		_, err = b.js.CreateStream(ctx, c)
		if err == nil || len(b.nodes) == 1 {
			break
		}
		time.Sleep(500 * time.Millisecond)
	}
	return err
}

// publisher publishes messages as NATS requests. Each reply subject is the inbox prefix followed by
// the message's sequence number.
type publisher struct {
	nc    *nats.Conn
	inbox string
	next  uint64
}

func (b *broker) Publisher(confirmed func(uint64, error)) (queuebench.Publisher, error) {
	nc, err := b.connect()
	if err != nil {
		return nil, err
	}
	p := &publisher{nc: nc, inbox: nats.NewInbox() + "."}
	_, err = nc.Subscribe(p.inbox+"*", func(m *nats.Msg) {
		n, err := strconv.ParseUint(strings.TrimPrefix(m.Subject, p.inbox), 10, 64)
		if bytes.Contains(m.Data, []byte(`"error"`)) || len(m.Data) == 0 {
			err = errors.Join(err, fmt.Errorf("unexpected JetStream reply %q", m.Data))
		}
		confirmed(n, err)
	})
	return p, err
}

func (p *publisher) Publish(queue int, payload []byte) error {
	n := p.next
	p.next++
	return p.nc.PublishRequest(stream(queue), p.inbox+strconv.FormatUint(n, 10), payload)
}

// Flush does nothing, because the client library flushes in the background.
func (p *publisher) Flush() error { return nil }

func (p *publisher) Close() error {
	p.nc.Close()
	return nil
}

// consumer is a connection with one pull consumer per queue.
type consumer struct {
	nc    *nats.Conn
	pulls []jetstream.ConsumeContext
}

func (b *broker) Consumer(g int, take func(int, []byte)) (io.Closer, error) {
	nc, err := b.connect()
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	c := &consumer{nc: nc}
	for q := range b.queues {
		pull, err := js.Consumer(context.Background(), stream(q), group(g))
		if err != nil {
			return nil, err
		}
		consuming, err := pull.Consume(func(m jetstream.Msg) {
			take(q, m.Data())
			// A failed acknowledgement causes a redelivery, which the delivery check detects.
			_ = m.Ack()
		}, jetstream.PullMaxMessages(pulled))
		if err != nil {
			return nil, err
		}
		c.pulls = append(c.pulls, consuming)
	}
	return c, nil
}

func (c *consumer) Close() error {
	for _, p := range c.pulls {
		p.Stop()
	}
	c.nc.Close()
	return nil
}

func (b *broker) Settled() (bool, error) {
	for q := range b.queues {
		for g := range b.groups {
			c, err := b.js.Consumer(context.Background(), stream(q), group(g))
			if err != nil {
				return false, err
			}
			if i := c.CachedInfo(); i.NumPending > 0 || i.NumAckPending > 0 {
				return false, nil
			}
		}
	}
	return true, nil
}
