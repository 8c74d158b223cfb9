package broker

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/telemetry"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file creates OpenTelemetry spans (package telemetry) for sampled messages. One span lasts
// from the receipt of a message until its acknowledgement to the publisher. The message gets one
// more span for each client that it is sent to or queued for. Spans are created only on a node that
// has a Tracer.

// openSpan is the telemetry span of a message that has not been acknowledged to its publisher yet.
type openSpan struct {
	ticket session.AckTicket
	telemetry.Span
}

// mayHaveSpan reports whether a published message is a candidate for a span: either it carries a
// trace context, or sampling selects it.
func (w *Worker) mayHaveSpan(p *mqtt.Publish) bool {
	if len(p.Properties.User) > 0 {
		if _, ok := p.Properties.User.Get(telemetry.Property); ok {
			return true
		}
	}
	w.unsampled--
	return w.unsampled <= 0
}

// publishWithSpan publishes a message selected by mayHaveSpan and attaches the trace context to it
// as a user property. The span ends when the message is acknowledged, or immediately for QoS 0.
func (c *Connection) publishWithSpan(w *Worker, p *mqtt.Publish, in session.PublishVerdict) error {
	tracer, props := w.b.o.Tracer, &p.Properties
	its, ok := props.User.Get(telemetry.Property)
	if !ok {
		w.unsampled = tracer.NextSampleGap()
		w.sampledProps = AppendUser(append(w.sampledProps[:0], props.User...), telemetry.Property, noContext[:])
		props.User, props.Has = w.sampledProps, props.Has.With(mqtt.PropUser)
		its = w.sampledProps[len(w.sampledProps)-telemetry.ContextSize:]
	}
	span, ok := tracer.Begin(its, !ok, telemetry.MessageAttributes{Client: c.clientID(), Topic: p.Topic, Size: len(p.Payload), QoS: p.QoS})
	if !ok || in.Ticket == 0 {
		err := c.publishAuthorized(w, p, in)
		tracer.End(&span, "")
		return err
	}
	span.Keep()
	c.client.mu.Lock()
	r := c.client.ensureRare()
	if r.spans == nil {
		r.spans = new([]openSpan)
	}
	*r.spans = append(*r.spans, openSpan{in.Ticket, span})
	c.client.mu.Unlock()
	return c.publishAuthorized(w, p, in)
}

var noContext [telemetry.ContextSize]byte

// endSpan ends the span of the message with ticket t when its publisher is acknowledged. The caller
// must hold c.mu.
func (w *Worker) endSpan(c *Client, t session.AckTicket, v session.PublishAck) {
	if c.rare == nil || c.rare.spans == nil {
		return
	}
	at := slices.IndexFunc(*c.rare.spans, func(s openSpan) bool { return s.ticket == t })
	if at < 0 {
		return
	}
	why := ""
	if v.Code.IsError() {
		why = v.Code.String()
	}
	w.b.o.Tracer.End(&(*c.rare.spans)[at].Span, why)
	*c.rare.spans = slices.Delete(*c.rare.spans, at, at+1)
}

// endSpans ends all open spans of a client whose connection has closed. The caller must hold c.mu.
func (w *Worker) endSpans(c *Client) {
	if c.rare == nil || c.rare.spans == nil {
		return
	}
	for i := range *c.rare.spans {
		w.b.o.Tracer.End(&(*c.rare.spans)[i].Span, "connection closed before the message was acknowledged")
	}
	c.rare.spans = nil
}

// contextMark is the byte sequence that precedes the trace context in a message's encoded
// properties.
var contextMark = func() []byte {
	whole := AppendUser(nil, telemetry.Property, noContext[:])
	return whole[:len(whole)-telemetry.ContextSize]
}()

// recordDeliverySpan records a span for the delivery of m to client c, if m carries a trace
// context.
func (w *Worker) recordDeliverySpan(c *Client, m *message.Message, d *session.Delivery) {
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
