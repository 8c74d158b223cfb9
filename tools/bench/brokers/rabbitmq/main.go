// Command rabbitmq runs the queue scenarios of millrace bench against RabbitMQ quorum queues, using
// AMQP 0.9.1 with publisher confirms; see tools/bench/brokers/queuebench. It is a separate module
// to keep its dependencies out of Millrace's go.mod.
package main

import (
	"errors"
	"io"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/millrace-mq/millrace/tools/bench/brokers/queuebench"
)

// prefetch is the maximum number of unacknowledged messages per consumer.
const prefetch = 1000

func main() {
	queuebench.Main(func(nodes []string) (queuebench.Broker, error) {
		b := &broker{nodes: nodes}
		_, ch, err := b.open()
		b.ch = ch
		return b, err
	})
}

type broker struct {
	nodes     []string
	connected int
	ch        *amqp.Channel
	queues    int
}

// open connects to the next node in round-robin order. It retries for up to ten seconds, because
// RabbitMQ opens its port before it has loaded its users.
func (b *broker) open() (*amqp.Connection, *amqp.Channel, error) {
	url := "amqp://guest:guest@" + b.nodes[b.connected%len(b.nodes)] + "/"
	b.connected++
	var c *amqp.Connection
	var err error
	for range 100 {
		c, err = amqp.Dial(url)
		if err == nil {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	if err != nil {
		return nil, nil, err
	}
	ch, err := c.Channel()
	return c, ch, err
}

func queue(n int) string { return "queue" + strconv.Itoa(n) }

func (b *broker) declare(n int) (amqp.Queue, error) {
	return b.ch.QueueDeclare(queue(n), true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-quorum-initial-group-size": len(b.nodes)})
}

func (b *broker) Create(queues, groups int) error {
	if groups > 1 {
		return errors.New("quorum queues do not support multiple consumer groups")
	}
	b.queues = queues
	for n := range queues {
		if _, err := b.declare(n); err != nil {
			return err
		}
	}
	return nil
}

type publisher struct {
	conn *amqp.Connection
	ch   *amqp.Channel
}

func (b *broker) Publisher(confirmed func(uint64, error)) (queuebench.Publisher, error) {
	conn, ch, err := b.open()
	if err != nil {
		return nil, err
	}
	if err := ch.Confirm(false); err != nil {
		return nil, err
	}
	confirms := ch.NotifyPublish(make(chan amqp.Confirmation, 1024))
	go func() { // exits when the channel is closed
		for c := range confirms {
			var err error
			if !c.Ack {
				err = errors.New("basic.nack")
			}
			confirmed(c.DeliveryTag-1, err)
		}
	}()
	return &publisher{conn, ch}, nil
}

func (p *publisher) Publish(n int, payload []byte) error {
	return p.ch.Publish("", queue(n), false, false, amqp.Publishing{DeliveryMode: amqp.Persistent, Body: payload})
}

// Flush does nothing, because the client library writes each message immediately.
func (p *publisher) Flush() error { return nil }

func (p *publisher) Close() error { return p.conn.Close() }

func (b *broker) Consumer(_ int, take func(int, []byte)) (io.Closer, error) {
	conn, ch, err := b.open()
	if err != nil {
		return nil, err
	}
	if err := ch.Qos(prefetch, 0, false); err != nil {
		return nil, err
	}
	for n := range b.queues {
		deliveries, err := ch.Consume(queue(n), "", false, false, false, false, nil)
		if err != nil {
			return nil, err
		}
		go func() { // exits when the connection is closed
			for d := range deliveries {
				take(n, d.Body)
				// A failed acknowledgement causes a redelivery, which the delivery check detects.
				_ = d.Ack(false)
			}
		}()
	}
	return conn, nil
}

// Settled reports whether no queue has messages ready for delivery. It does not count
// unacknowledged messages, because the consumers have already received them.
func (b *broker) Settled() (bool, error) {
	for n := range b.queues {
		q, err := b.declare(n)
		if err != nil || q.Messages > 0 {
			return false, err
		}
	}
	return true, nil
}
