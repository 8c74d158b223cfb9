package queueing

import (
	"bytes"
	"log/slog"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
)

// User properties that a publisher sets.
const (
	propKey   = "partition-key"
	propDedup = "dedup-id"
	propDelay = "delay"
)

var queuePrefix = []byte(queues.Prefix)

// capturedMessage is a message on its way into queues: into those that capture its topic, or the
// one that this names. Its bytes are good for the turn.
type capturedMessage struct {
	w  *worker
	to []*queues.Queue
	m  partition.Message
}

// Queues implements broker.QueueCapture.
func (c *capturedMessage) Queues() int { return len(c.to) }

// Store implements broker.QueueCapture.
func (c *capturedMessage) Store(to broker.AckTarget) {
	to = to.Among(len(c.to))
	for _, q := range c.to {
		c.w.store(q, &c.m, to)
	}
}

// Capture implements broker.WorkerQueues.
func (w *worker) Capture(m *message.Message, wishes *mqtt.Properties) (broker.QueueCapture, error) {
	c := &w.capture
	if c.to = w.all.set.Captures(m.Topic, &w.matches, c.to[:0]); len(c.to) == 0 || message.Reserved(m.Topic) {
		return nil, nil
	}
	return c, w.take(m, wishes)
}

// take makes what queues store of a message. wishes are the properties in which a client says what
// queues are to do with it, nil for none. The error is what is wrong with them.
func (w *worker) take(m *message.Message, wishes *mqtt.Properties) (err error) {
	w.capture.w = w
	q := &w.capture.m
	*q = partition.Message{Topic: m.Topic, Props: m.Props, Payload: m.Payload, Expires: m.Expires, QoS: m.QoS}
	if rest, ok := bytes.CutPrefix(m.Topic, queuePrefix); ok {
		_, q.Topic = queues.Split(rest)
	} else {
		q.Captured = true
		if m.Retain {
			w.props = append(append(w.props[:0], m.Props...), queues.RetainedProperty...)
			q.Props = w.props
		}
	}
	if wishes != nil && wishes.Has.Contains(mqtt.PropUser) {
		err = readUser(q, wishes.User, w.Turn().Now())
	}
	if wishes != nil && wishes.Has.Contains(mqtt.PropPayloadFormat) && wishes.PayloadFormat == 1 && !utf8.Valid(m.Payload) {
		err = broker.ErrNotUTF8
	}
	return err
}

// readUser takes what the user properties of a PUBLISH say to queues.
func readUser(m *partition.Message, user mqtt.UserProperties, now int64) error {
	for key, value := range user.All() {
		switch string(key) {
		case propKey:
			m.Key = partition.KeyOf(value)
		case propDedup:
			m.Dedup = partition.DedupOf(value)
		case propDelay:
			d, err := time.ParseDuration(string(value))
			if err != nil || d < 0 {
				return broker.ErrDelay
			}
			m.NotBefore = now + d.Milliseconds()
		}
	}
	return nil
}

// Publish implements broker.WorkerQueues.
func (w *worker) Publish(l *broker.Connection, p *broker.Publication, wishes *mqtt.Properties, to broker.AckTarget) error {
	m := p.Message()
	if err := w.take(m, wishes); err != nil {
		return err
	}
	name, _ := queues.Split(m.Topic[len(queuePrefix):])
	q := w.all.set.Find(name)
	switch {
	case q == nil:
		w.publishLater(l, string(name), m, to)
		return nil
	case int64(w.capture.m.Size()) > q.MaxMessage():
		return partition.ErrTooLarge
	}
	w.publishTo(q, l, p, to)
	w.Throttle(l)
	return nil
}

// publishTo stores the message in a queue that there is: by way of the outbox where that is what
// makes it exactly once. The connection may be gone by now.
func (w *worker) publishTo(q *queues.Queue, l *broker.Connection, p *broker.Publication, to broker.AckTarget) {
	if !p.Post(l, to) {
		w.store(q, &w.capture.m, to)
	}
}

// publishLater stores a message in a queue that does not exist yet. The connection is not read
// meanwhile, so that order is kept.
func (w *worker) publishLater(l *broker.Connection, name string, m *message.Message, to broker.AckTarget) {
	d := &publishAwaitingQueue{all: w.all, l: l, to: to, name: name, whole: m.Keep(), m: w.capture.m}
	m.Return()
	d.m.Topic, d.m.Props, d.m.Payload = d.whole.Topic[len(m.Topic)-len(d.m.Topic):], d.whole.Props, d.whole.Payload
	l.PauseReading(broker.StopAnswer)
	w.all.set.Use(name, l.Maker(w.all.o.Open), func(q *queues.Queue, err error) {
		d.q, d.err = q, err
		l.Post(d)
	})
}

// publishAwaitingQueue is a message that waits while its queue is being created.
type publishAwaitingQueue struct {
	all   *Queues
	l     *broker.Connection
	to    broker.AckTarget
	whole *message.Message  // kept, with its whole topic
	m     partition.Message // what the queue is to store of it
	name  string
	q     *queues.Queue
	err   error
}

func (d *publishAwaitingQueue) Mail(t *netpoll.Turn) {
	w := d.all.worker(t)
	if d.err != nil {
		d.l.NotMade(d.err)
		d.l.Log(slog.LevelInfo, "publish refused", "queue", d.name, "error", d.err)
		w.Acknowledge(d.to, broker.RefusedWith(d.err))
	} else {
		w.capture.m = d.m
		w.publishTo(d.q, d.l, w.Begin(d.whole), d.to)
	}
	d.whole.Release()
	d.l.ResumeReading(broker.StopAnswer)
}

// Relay implements broker.WorkerQueues.
func (w *worker) Relay(m *message.Message, from partition.DedupOrigin, to broker.AckTarget) bool {
	var wishes mqtt.Properties
	_ = wishes.DecodeForward(m.Props) // they were found good when it came
	rest, named := bytes.CutPrefix(m.Topic, queuePrefix)
	if !named {
		c, _ := w.Capture(m, &wishes)
		if c == nil {
			return false
		}
		w.capture.m.Origin = from
		c.Store(to)
		return true
	}
	name, _ := queues.Split(rest)
	loop := w.Turn().Loop()
	w.all.set.Use(string(name), queues.AutoCreator{}, func(q *queues.Queue, err error) {
		loop.Do(func(*netpoll.Turn) {
			if err != nil {
				w.Acknowledge(to, broker.RefusedWith(err))
				return
			}
			_ = w.take(m, &wishes)
			w.capture.m.Origin = from
			w.store(q, &w.capture.m, to)
		})
	})
	return true
}
