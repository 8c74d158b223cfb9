package broker

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/telemetry"
	"github.com/millrace-mq/millrace/mqtt"
)

// Some messages have spans (package telemetry): one from when they come until their publisher has
// its answer, and one for each client that they are sent to, or are kept for. Nothing here is
// called on a node without a Tracer.

// openSpan is the telemetry span of a message that has not been acknowledged to its publisher yet.
type openSpan struct {
	ticket session.AckTicket
	telemetry.Span
}

// mayHaveSpan tells whether a message that is published may be among those: its publisher sent a
// context, or it is the one in so many others.
func (w *Worker) mayHaveSpan(p *mqtt.Publish) bool {
	if len(p.Properties.User) > 0 {
		if _, ok := p.Properties.User.Get(telemetry.Property); ok {
			return true
		}
	}
	w.unsampled--
	return w.unsampled <= 0
}

// publishWithSpan publishes a message that mayHaveSpan picked, and has it carry its context. Its
// span ends with the acknowledgement, or at once if there is none.
func (c *Connection) publishWithSpan(w *Worker, p *mqtt.Publish, in session.PublishVerdict) error {
	tracer, props := w.b.o.Tracer, &p.Properties
	its, ok := props.User.Get(telemetry.Property)
	if !ok {
		w.unsampled = tracer.Pause()
		w.rooted = AppendUser(append(w.rooted[:0], props.User...), telemetry.Property, noContext[:])
		props.User, props.Has = w.rooted, props.Has.With(mqtt.PropUser)
		its = w.rooted[len(w.rooted)-telemetry.ContextSize:]
	}
	span, ok := tracer.Begin(its, !ok, telemetry.MessageAttributes{Client: c.clientID(), Topic: p.Topic, Size: len(p.Payload), QoS: p.QoS})
	if !ok || in.Ticket == 0 {
		err := c.publishOn(w, p, in)
		tracer.End(&span, "")
		return err
	}
	span.Keep()
	c.client.mu.Lock()
	r := c.client.gets()
	r.spans = append(r.spans, openSpan{in.Ticket, span})
	c.client.mu.Unlock()
	return c.publishOn(w, p, in)
}

var noContext [telemetry.ContextSize]byte

// endSpan ends the span of a message whose publisher is answered. The caller holds c.mu.
func (w *Worker) endSpan(c *Client, t session.AckTicket, v session.PublishAck) {
	if c.rare == nil || len(c.rare.spans) == 0 {
		return
	}
	at := slices.IndexFunc(c.rare.spans, func(s openSpan) bool { return s.ticket == t })
	if at < 0 {
		return
	}
	why := ""
	if v.Code.IsError() {
		why = v.Code.String()
	}
	w.b.o.Tracer.End(&c.rare.spans[at].Span, why)
	c.rare.spans = slices.Delete(c.rare.spans, at, at+1)
}

// endSpans ends those of a connection that is over. The caller holds c.mu.
func (w *Worker) endSpans(c *Client) {
	if c.rare == nil {
		return
	}
	for i := range c.rare.spans {
		w.b.o.Tracer.End(&c.rare.spans[i].Span, "the connection ended before the answer")
	}
	c.rare.spans = nil
}

// contextMark stands before the context in the properties of a message.
var contextMark = func() []byte {
	whole := AppendUser(nil, telemetry.Property, noContext[:])
	return whole[:len(whole)-telemetry.ContextSize]
}()

// spanOfDelivery notes what became of a message for a client.
func (w *Worker) spanOfDelivery(c *Client, m *message.Message, d *session.Delivery) {
	at := bytes.Index(m.Props, contextMark)
	if at < 0 || len(m.Props) < at+len(contextMark)+telemetry.ContextSize {
		return
	}
	what, why := "send", ""
	switch d.Verdict {
	case session.Send:
	case session.Queued:
		what = "keep"
	case session.Dropped:
		why = d.Reason.String()
	default:
		return
	}
	its := m.Props[at+len(contextMark):][:telemetry.ContextSize]
	w.b.o.Tracer.Delivered(its, what, why, telemetry.MessageAttributes{Client: c.id(), Topic: m.Topic, Size: len(m.Payload), QoS: d.QoS})
}
