package broker

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file reports the broker's decisions to package insight.

// Traces returns the broker's traces.
func (b *Broker) Traces() *insight.Traces { return &b.traces }

// Refusals returns the recent refusals and drops.
func (b *Broker) Refusals() *insight.Refusals { return b.refusals }

// Busiest measures the traffic of clients and topics; see insight.TopTalkers.Measure.
func (b *Broker) Busiest(ctx context.Context, duration time.Duration, client string) (clients, topics []insight.TrafficCount, counted time.Duration, err error) {
	return b.topTalkers.Measure(ctx, len(b.loops)+peerWorkerIndexes-noLoop, duration, client)
}

// countTraffic counts a message from or to c. Callers first check that Busiest is measuring.
func (w *Worker) countTraffic(c *Client, m *message.Message, inbound bool) {
	if measurement := w.b.topTalkers.Running(); measurement != nil {
		measurement.Count(w.index-noLoop, c.id(), m, inbound)
	}
}

// recordRefusal counts a refusal on connection c; see insight.Refusals.Record.
func (w *Worker) recordRefusal(c *Connection, key insight.RefusalKey, subject, detail string, closesConn bool) (times uint64, wait time.Duration) {
	return w.b.refusals.Record(c.conn.RemoteAddr(), key, subject, detail, closesConn, insight.Instant{Node: w.turn.Now(), Awake: w.turn.Awake()})
}

// RecordRejection records that a consumer rejected a queue message. nextStep describes what the
// queue does with the message next, such as "the message will be redelivered".
func (w *Worker) RecordRejection(c *Client, topic string, code mqtt.ReasonCode, nextStep string) {
	if connection := c.connection(); connection != nil {
		w.recordRefusal(connection, insight.RefusalKey{Client: c.id(), What: insight.MessagesRejected, Code: code}, topic, nextStep, false)
	}
}

// traced reports whether any trace is running. Callers check it first to avoid the cost of building
// a insight.TraceEvent.
func (w *Worker) traced() bool { return w.b.traces.IsActive() }

// traceEvent records an event in every running trace that it matches. connection is the affected
// connection and may be nil.
func (w *Worker) traceEvent(connection *Connection, d insight.TraceEvent) {
	if !w.traced() {
		return
	}
	d.Time = w.turn.Now()
	if connection != nil {
		d.Remote = connection.conn.RemoteAddr()
	}
	w.b.traces.Record(d)
}

// traceMessage records a trace event about message m.
func (w *Worker) traceMessage(connection *Connection, what, client string, m *message.Message, detail string) {
	w.traceEvent(connection, insight.TraceEvent{What: what, Client: client, Topic: string(m.Topic), QoS: m.QoS, Detail: detail, Sender: m.Sender})
}

// traceDelivery records a trace event for a session's decision to send, queue or drop a message.
// The caller must hold the client's mutex.
func (w *Worker) traceDelivery(c *Client, m *message.Message, d *session.Delivery) {
	x := insight.TraceEvent{Client: c.id(), Topic: string(m.Topic), QoS: d.QoS, ID: d.PacketID, Sender: m.Sender}
	switch d.Verdict {
	case session.Send:
		x.What = "sent"
	case session.Queued:
		x.What, x.Detail = "queued", "the client is offline or has too many unacknowledged messages"
	case session.Dropped:
		if _, lost := d.Reason.Loss(); lost {
			return // ObserveDrop traces this drop when it is reported
		}
		x.What, x.Detail = "dropped", d.Reason.String()
	default: // the message is not sent yet, or only a PUBREL is sent
		return
	}
	w.traceEvent(c.activeConn, x)
}

// tracePublishAck records a trace event for the acknowledgement sent to a publisher. The caller
// must hold the publisher's mutex.
func (w *Worker) tracePublishAck(connection *Connection, id uint16, v session.PublishAck) {
	x := insight.TraceEvent{What: "answered", Client: w.emitFor.id(), ID: id, Code: v.Code, Inbound: true}
	switch {
	case v.Code.IsError():
		x.Detail = reasonOf(v)
	case v.Note != 0:
		x.Detail = fmt.Sprintf("stored in partition %d at offset %d", v.Note>>offsetBits-1, v.Note&(1<<offsetBits-1))
	}
	w.traceEvent(connection, x)
}

// traceEventName converts a log message to a trace event name, such as "publish refused" to
// "publish_refused".
func traceEventName(what string) string { return strings.ReplaceAll(what, " ", "_") }

// dropObserver adapts the Broker to the drop.Observer interface.
type dropObserver Broker

// observedDrop is a drop event together with the client, event loop and time at which it occurred.
type observedDrop struct {
	drop.Event
	client *Client // nil unless the reporting goroutine holds the client's mutex
	loop   int     // index of the event loop, or noLoop
	now    int64   // when the drop occurred, on the node's clock
}

// ObserveDrop records a dropped message in the active traces, the message history, the drop table
// and the log. The command "millrace explain" reads the history and the drop table.
func (o *dropObserver) ObserveDrop(e drop.Event) {
	b, d := (*Broker)(o), observedDrop{Event: e, loop: noLoop}
	if e.Message != nil && e.Message.IsWatched() {
		b.Events.announceDrop(&d.Event)
	}
	traced := b.traces.IsActive()
	// A drop for an offline client goes only to the active traces, because one publish can match
	// any number of offline clients. With no trace running, there is nothing to do. "millrace
	// explain" infers these drops from the disconnect times in the message history.
	if e.Reason == drop.Offline && !traced {
		return
	}
	d.client, _ = e.Source.Client.(*Client)
	if w, ok := e.Source.Worker.(*Worker); ok {
		d.loop, d.now = w.index, w.turn.Now()
	} else {
		d.now = b.clock.Now()
	}
	if traced {
		b.traces.Record(d.traceEvent())
	}
	if e.Reason == drop.Offline {
		return
	}
	if r := b.history.recorder; r != nil && e.Message != nil {
		why := e.Reason
		if e.WasSent && why != drop.Rejected { // the other reasons would say that it never arrived
			why = drop.Unacknowledged
		}
		r.RecordDrop(d.loop, d.now, e.To, originalTopic(e.Message.Topic), e.Message, why.String())
	}
	b.refusals.RecordDrop(&d.Event, d.now, func() (string, string, net.Addr) { return d.topic(), d.explain(), d.remote() })
	if !e.Reason.Routine() {
		b.logDrop(&d)
	}
}

// topic returns the topic of the message, or "" if it is not known.
func (d *observedDrop) topic() string {
	if d.Message != nil {
		return string(d.Message.Topic)
	}
	return d.Topic
}

func (d *observedDrop) traceEvent() insight.TraceEvent {
	x := insight.TraceEvent{Time: d.now, What: "dropped", Client: d.To.String(), Topic: d.topic(), Detail: d.Reason.String()}
	if d.Count > 1 {
		x.Detail += fmt.Sprintf(", %d messages", d.Count)
	}
	if d.Detail != "" {
		x.Detail += ": " + d.Detail
	}
	if m := d.Message; m != nil {
		x.QoS, x.Sender = m.QoS, m.Sender
	}
	x.Remote = d.remote()
	return x
}

// remote returns the address of the affected client, or nil if it is not known.
func (d *observedDrop) remote() net.Addr {
	if c := d.client; c != nil && c.activeConn != nil {
		return c.activeConn.conn.RemoteAddr()
	}
	return nil
}

// dropLogTimes holds the time on the node's clock at which each drop reason was last logged.
type dropLogTimes [drop.Reasons]atomic.Int64

// dropLogInterval is the minimum time between two log records for one reason, in milliseconds.
const dropLogInterval = 10_000

// logDrop logs a drop, unless one with the same reason was logged within dropLogInterval.
func (b *Broker) logDrop(d *observedDrop) {
	logged := &b.dropLogged[d.Reason]
	if last := logged.Load(); last != 0 && d.now-last < dropLogInterval || !logged.CompareAndSwap(last, d.now) {
		return
	}
	fields := []any{"destination", d.To.String(), "reason", d.Reason.String(), "topic", d.topic()}
	if d.To.IsClient() {
		fields[0] = "client"
	}
	if d.Detail != "" {
		fields = append(fields, "detail", d.Detail)
	}
	b.o.Log.Warn("messages dropped", fields...)
}

// explain returns the cause of the drop as a clause without a final period. For a full session
// queue it names the limit that was reached.
func (d *observedDrop) explain() string {
	if c := d.client; c != nil && d.Reason == drop.SessionQueueFull {
		inflight, waiting := c.sess.Outgoing()
		limit, _ := c.sess.QueueLimits()
		text := fmt.Sprintf("%d messages are queued, which is the limit (max_queued_messages)", limit)
		if waiting+1 < limit { // the +1 allows for a message that was just evicted from the queue
			text = fmt.Sprintf("%d messages are queued, and their size has reached the limit (max_queued_bytes)", waiting)
		}
		if waiting > limit {
			text = fmt.Sprintf("%d messages are queued after a burst, more than the limits allow (max_queued_messages, max_burst_messages)", waiting)
		}
		if c.activeConn == nil {
			return text + ", and the client is offline"
		}
		return fmt.Sprintf("%s, with %d unacknowledged messages in flight", text, inflight)
	}
	if d.Detail != "" {
		return d.Reason.Clause() + ": " + d.Detail
	}
	return d.Reason.Clause()
}
