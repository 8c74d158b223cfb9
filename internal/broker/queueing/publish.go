package queueing

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// User properties that a publisher sets.
const (
	propKey   = "partition-key"
	propDedup = "dedup-id"
	propDelay = "delay"
)

var queuePrefix = []byte(queues.Prefix)

// capturedMessage is a message to be stored in the queues that capture its topic, or in the queue
// that its topic names. Its bytes are valid only during the current turn.
type capturedMessage struct {
	w  *worker
	to []*queues.Queue
	m  partition.Message
	by queues.Publisher
	// published is the message in its original form, if it goes to a backlog.
	published *message.Message
	// hasOtherReceiver is true if a queue is at its share, and must take the message all the same.
	hasOtherReceiver bool

	adapted partition.Message // m as one queue stores it; see messageFor
	props   []byte            // buffer for adapted.Props
}

// messageFor returns the message in the form that q stores. The result is valid until the next
// call.
func (c *capturedMessage) messageFor(q *queues.Queue) *partition.Message {
	if q.IsBacklog() {
		c.adapted, c.props = q.AppendBacklogMessage(c.props[:0], c.published)
		c.adapted.Origin, c.adapted.Dedup = c.m.Origin, c.m.Dedup
		return &c.adapted
	}
	owner, _ := tenant.SplitQueue(q.Name)
	if !q.Settings().RecordPublisher && owner == "" {
		return &c.m
	}
	// The consumers' filters and the partition key use local names.
	c.adapted = c.m
	if c.m.Captured {
		c.adapted.Topic = owner.LocalTopic(c.m.Topic)
	}
	if q.Settings().RecordPublisher {
		c.props = queues.AppendPublisher(c.props[:0], c.by, c.m.Props)
		c.adapted.Props = c.props
	}
	return &c.adapted
}

// Queues implements broker.QueueCapture.
func (c *capturedMessage) Queues() int { return len(c.to) }

// Admit implements broker.QueueCapture.
func (c *capturedMessage) Admit() error {
	for _, q := range c.to {
		err := c.partitionIn(q).CheckRoom(c.messageFor(q), c.w.Turn().Now())
		if errors.Is(err, partition.ErrFull) {
			return fullError(q)
		} else if err != nil {
			return err
		}
	}
	if q := c.admitToShares(); q != nil {
		return fullError(q)
	}
	return nil
}

// Reserve implements broker.QueueCapture.
func (c *capturedMessage) Reserve() (release func()) {
	partitions, sizes := make([]*queues.Partition, len(c.to)), make([]int64, len(c.to))
	for i, q := range c.to {
		partitions[i], sizes[i] = c.partitionIn(q), c.messageFor(q).StoredSize()
		partitions[i].Reserve(1, sizes[i])
	}
	return func() {
		for i, p := range partitions {
			p.Reserve(-1, -sizes[i])
		}
	}
}

// partitionIn returns the partition of queue q in which the captured message belongs.
func (c *capturedMessage) partitionIn(q *queues.Queue) *queues.Partition {
	if q.IsBacklog() {
		return q.PartitionIn(q.NewestLayout(), c.published.Sender, c.published.Topic)
	}
	if c.m.Key != 0 || len(q.Partitions()) == 1 {
		return q.Partition(c.m.Key)
	}
	return q.Partition(q.KeyOf(c.messageFor(q)))
}

// Store implements broker.QueueCapture.
func (c *capturedMessage) Store(to broker.AckTarget) {
	to = to.WithDestinations(len(c.to))
	for _, q := range c.to {
		c.w.store(q, c.messageFor(q), to, c.hasOtherReceiver)
	}
}

// Capture implements broker.WorkerQueues.
func (w *worker) Capture(m *message.Message, backlogs []*queues.Queue, by queues.Publisher, publishProps *mqtt.Properties) (broker.QueueCapture, error) {
	c := &w.capture
	c.to, c.published = append(w.all.set.Captures(m.Topic, &w.matches, c.to[:0]), backlogs...), m
	c.hasOtherReceiver = false
	if len(c.to) == 0 || message.Reserved(m.Topic) {
		return nil, nil
	}
	return c, w.convertMessage(m, by, publishProps)
}

// convertMessage converts m to the form that queues store, and puts the result in w.capture.
//
// The publishProps parameter holds the properties of the PUBLISH packet and may be nil. If m is
// addressed to a queue, convertMessage reads the queue options from these properties and returns an
// error if the options are invalid. If m is only captured by a queue, the properties belong to the
// application and are not read, so convertMessage cannot fail.
func (w *worker) convertMessage(m *message.Message, by queues.Publisher, publishProps *mqtt.Properties) (err error) {
	w.capture.w, w.capture.by = w, by
	q := &w.capture.m
	*q = partition.Message{Topic: m.Topic, Props: m.Props, Payload: m.Payload, Expires: m.Expires, QoS: m.QoS}
	rest, addressed := bytes.CutPrefix(m.Topic, queuePrefix)
	if !addressed {
		q.Captured = true
		if marker := queues.RetainMarker(m.Props, m.Retain); marker != nil {
			w.props = append(append(w.props[:0], m.Props...), marker...)
			q.Props = w.props
		}
		return nil
	}
	_, q.Topic = queues.Split(rest)
	if publishProps != nil && publishProps.Has.Contains(mqtt.PropUser) {
		err = w.readQueueOptions(q, publishProps.User)
	}
	if publishProps != nil && publishProps.Has.Contains(mqtt.PropPayloadFormat) && publishProps.PayloadFormat == 1 && !utf8.Valid(m.Payload) {
		err = broker.ErrNotUTF8
	}
	return err
}

// readQueueOptions sets the partition key, deduplication ID and delay of m from the user properties
// of a PUBLISH.
func (w *worker) readQueueOptions(m *partition.Message, user mqtt.UserProperties) (err error) {
	for key, value := range user.All() {
		switch string(key) {
		case propKey:
			m.Key = partition.KeyOf(value)
		case propDedup:
			m.Dedup = partition.DedupOf(value)
		case propDelay:
			if m.NotBefore, err = w.all.set.ParseDelay(string(value), w.Turn().Now()); err != nil {
				return err
			}
		}
	}
	return nil
}

// Publish implements broker.WorkerQueues.
func (w *worker) Publish(connection *broker.Connection, p *broker.Publication, publishProps *mqtt.Properties, to broker.AckTarget) error {
	m := p.Message()
	if err := w.convertMessage(m, connection.Publisher(), publishProps); err != nil {
		return err
	}
	name, _ := queues.Split(m.Topic[len(queuePrefix):])
	q := w.all.set.Find(name)
	switch {
	case q == nil:
		w.publishLater(connection, string(name), m, to)
		return nil
	case int64(w.capture.messageFor(q).Size()) > q.MaxMessage():
		return partition.ErrTooLarge
	}
	w.publishTo(q, connection, p, to)
	return nil
}

// publishTo stores the message in an existing queue. It goes through the outbox if that is required
// for exactly-once delivery. The connection may already be closed.
func (w *worker) publishTo(q *queues.Queue, connection *broker.Connection, p *broker.Publication, to broker.AckTarget) {
	if !p.SendViaOutbox(connection, to) {
		w.store(q, w.capture.messageFor(q), to, false)
	}
}

// publishLater stores a message in a queue that does not exist yet. To preserve order, reading from
// the connection is paused until the queue has been created.
func (w *worker) publishLater(connection *broker.Connection, name string, m *message.Message, to broker.AckTarget) {
	d := &publishAwaitingQueue{all: w.all, connection: connection, to: to, name: name, whole: m.Keep(), m: w.capture.m, by: w.capture.by}
	m.Return()
	d.m.Topic, d.m.Props, d.m.Payload = d.whole.Topic[len(m.Topic)-len(d.m.Topic):], d.whole.Props, d.whole.Payload
	connection.PauseReading(broker.StopAnswer)
	owner, _ := tenant.SplitQueue(name)
	w.all.set.FindOrCreate(name, connection.QueueCreator(owner, w.all.set.Policy().IsOpen), func(q *queues.Queue, err error) {
		d.q, d.err = q, err
		connection.Post(d)
	})
}

// publishAwaitingQueue is a message that waits while its queue is being created.
type publishAwaitingQueue struct {
	all        *Queues
	connection *broker.Connection
	to         broker.AckTarget
	whole      *message.Message  // owned copy of the message, with its full topic
	m          partition.Message // the message in the form that the queue stores
	by         queues.Publisher
	name       string
	q          *queues.Queue
	err        error
}

func (q *publishAwaitingQueue) RunTask(t *netpoll.Turn) {
	w := q.all.worker(t)
	if q.err != nil {
		q.connection.RecordQueueCreateFailure(q.err)
		q.connection.Log(slog.LevelInfo, "publish refused", "queue", q.name, "error", q.err)
		w.failMessage(q.to, q.name, q.err)
	} else {
		w.capture.m, w.capture.by = q.m, q.by
		w.publishTo(q.q, q.connection, w.Begin(q.whole), q.to)
	}
	q.whole.Release()
	q.connection.ResumeReading(broker.StopAnswer)
}

// Relay implements broker.WorkerQueues.
func (w *worker) Relay(m *message.Message, backlogs []*queues.Queue, by queues.Publisher, from partition.DedupOrigin, to broker.AckTarget) bool {
	var publishProps mqtt.Properties
	_ = publishProps.DecodeForward(m.Props) // validated when the message was received
	rest, named := bytes.CutPrefix(m.Topic, queuePrefix)
	if !named {
		c, _ := w.Capture(m, backlogs, by, &publishProps)
		if c == nil {
			return false
		}
		w.capture.m.Origin = from
		if number := to.WillNumber(); number != 0 {
			w.capture.m.Dedup = partition.DedupOf(fmt.Appendf(nil, "will %d", number))
		}
		if to.Admitted() {
			w.capture.admitToShares() // a queue that would reject the message now must store it
		}
		c.Store(to)
		return true
	}
	name, _ := queues.Split(rest)
	loop := w.Turn().Loop()
	w.all.set.FindOrCreate(string(name), queues.AutoCreator{}, func(q *queues.Queue, err error) {
		loop.Do(func(*netpoll.Turn) {
			if err != nil { // no other destination has the message, so it can be rejected
				w.failMessage(to.Rejectable(), string(name), err)
				return
			}
			_ = w.convertMessage(m, by, &publishProps)
			w.capture.m.Origin = from
			w.store(q, w.capture.messageFor(q), to, false)
		})
	})
	return true
}
