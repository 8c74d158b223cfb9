package broker

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// recordRefusal counts and traces a refused operation. It logs the first refusal but only some of
// the repetitions; see insight.ShouldLog. logFields holds key-value pairs. closesConn is true if
// the refusal closes the connection. In that case the result is how long to delay the response, in
// order to slow down a client that keeps retrying.
func (c *Connection) recordRefusal(w *Worker, what, clientID string, code mqtt.ReasonCode, closesConn bool, logFields ...any) (wait time.Duration) {
	subject, why := refusalDetails(logFields)
	if code == mqtt.NotAuthorized {
		c.reportAccessVersion(w)
	}
	if w.traced() {
		w.traceEvent(c, insight.TraceEvent{What: traceEventName(what), Client: clientID, Topic: subject, Code: code, Detail: why})
	}
	times, wait := w.recordRefusal(c, insight.RefusalKey{Client: clientID, What: what, Code: code}, subject, why, closesConn)
	if !insight.ShouldLog(times) || c.rare != nil && c.rare.loginFailed {
		return wait
	}
	if c.client == nil && clientID != "" {
		logFields = append([]any{"client", clientID}, logFields...)
	}
	if times > 1 {
		logFields = append(logFields, "times", times)
	}
	c.Log(slog.LevelInfo, what, append([]any{"reason", code.String()}, logFields...)...)
	return wait
}

// logFailedLogin logs err, which authentication returned, if it means that the credentials were
// rejected. Unlike other refusals, every failed login is logged.
func (c *Connection) logFailedLogin(clientID string, err error) {
	code, detail := codeAndReason(err)
	if code != mqtt.BadUserNameOrPassword && code != mqtt.NotAuthorized && code != mqtt.BadAuthenticationMethod {
		return
	}
	if refusal, ok := errors.AsType[*access.RefusalError](err); ok {
		detail = refusal.Cause
	}
	m, from := c.ensureRare(), c.conn.RemoteAddr()
	if from == nil && m.peer != nil { // the client has already disconnected
		from = m.peer.Remote
	}
	m.loginFailed = true
	access.LogFailedLogin(c.b.o.Log, from, c.listener, clientID, m.user, detail)
}

// refusalDetails extracts the topic or filter, and the "detail" value, from the log fields of a
// refusal.
func refusalDetails(about []any) (subject, why string) {
	for i := 0; i+1 < len(about); i += 2 {
		switch text, _ := about[i+1].(string); about[i] {
		case "topic", "filter":
			subject = text
		case "detail":
			why = text
		}
	}
	return subject, why
}

// clientID returns the client identifier, or "" if no client is attached.
func (c *Connection) clientID() string {
	if c.client == nil {
		return ""
	}
	return c.client.id()
}

// rejectPacket closes the connection because of an invalid packet, like Fail, and logs details of
// the packet. b starts at the packet's first byte. rejectPacket returns err, or nil if the close is
// delayed because the client has been refused repeatedly.
func (c *Connection) rejectPacket(w *Worker, err error, h mqtt.Header, b []byte) error {
	w.Count(ProtocolErrors, 1)
	code, reason := c.explainError(err)
	about := []any{"detail", reason}
	if h.Type == mqtt.PUBLISH {
		about = append(about, "topic", string(topicOf(h, b)), "size", h.Len())
	}
	wait := c.recordRefusal(w, "connection refused", c.clientID(), code, true, about...)
	c.notePublisherFailure()
	if wait == 0 {
		c.closeWithReason(w, code, reason, "")
		return err
	}
	var last []byte
	if c.state == connLive && c.version == mqtt.V5 {
		last = c.encodeDisconnect(w, code, reason, "").Bytes()
	}
	c.recordCause(w, code)
	c.closeWithPacket(w, last, wait)
	return nil
}

// topicOf returns as much of a PUBLISH's topic as b contains.
func topicOf(h mqtt.Header, b []byte) []byte {
	if len(b) < h.Size+2 {
		return nil
	}
	b = b[h.Size:]
	return b[2:min(len(b), 2+int(binary.BigEndian.Uint16(b)))]
}

// closeWithPacket sends a final packet, which may be nil, and closes the connection. If delay is
// positive, both steps are postponed by that long, to slow down a client that reconnects
// immediately. During the delay the connection is detached from its session and is not read.
func (c *Connection) closeWithPacket(w *Worker, last []byte, delay time.Duration) {
	c.becomeClosing()
	if delay > 0 {
		c.ensureRare().finalPacket = slices.Clone(last)
		c.conn.Pause()
		if c.tracking == publishing { // the socket's timer belongs to its handler
			loop := c.conn.Loop()
			time.AfterFunc(delay, func() { loop.Do(c.Alarm) }) // fires once
			return
		}
		c.conn.SetAlarm(delay)
		c.detach(w)
		return
	}
	if len(last) > 0 {
		c.writeLast(w, w.turn.End(append(w.turn.Begin(len(last)), last...)))
		w.Count(PacketsSent, 1)
	}
	c.conn.Close(w.turn)
}

// refuseConnect responds to a CONNECT that is not accepted and closes the connection. p is nil if
// the packet could not be decoded.
func (c *Connection) refuseConnect(w *Worker, err error, p *mqtt.Connect) {
	if c.tracking == reattaching {
		c.refuseReattach(w, string(p.ClientID), err)
		return
	}
	code, reason := c.explainError(err)
	detail := reason
	if refusal, ok := errors.AsType[*access.RefusalError](err); ok {
		detail = refusal.Cause
	}
	_, later := errors.AsType[*authUnavailableError](err)
	w.Count(ConnectsRefused, 1)
	w.Count(connectRefusalCounter(code, !later), 1)
	var id string
	if p != nil {
		id = string(p.ClientID)
		if id == "" {
			id = insight.AssignedPrefix
		} else if strings.HasPrefix(id, tenant.Prefix) && (c.rare == nil || c.rare.peer == nil || c.rare.peer.Tenant == "") {
			id = tenant.Prefix // an outsider must not appear among a tenant's errors
		}
	}
	what := "connect refused"
	if errors.Is(err, errSessionHeld) {
		what = insight.SessionHeld
	}
	wait := c.recordRefusal(w, what, id, code, true, "detail", detail)
	if p == nil {
		reason = "" // the client's Maximum Packet Size is unknown
	}
	ack, ok := refusalConnack(c.version, code, reason)
	ok = ok && !later && (code != mqtt.ServerShuttingDown || c.b.limits.Load().OutageReasonCodes)
	if r, moved := errors.AsType[*session.Redirect](err); moved {
		ack, ok = redirectConnack(c.version, r)
	}
	var last []byte
	if ok {
		s := w.turn.End(ack.Append(w.turn.Begin(smallPacket), c.version))
		// Too large for the client: send only the code ([MQTT-3.2.2-19]).
		if p != nil && !fits(p, s.Len()) {
			ack.Properties.Reset()
			s = w.turn.End(ack.Append(w.turn.Begin(smallPacket), c.version))
		}
		last = s.Bytes()
	}
	c.closeWithPacket(w, last, wait)
}

// refusalConnack returns the CONNACK that refuses a connection. It returns false if the protocol
// version has no code for the error. For example, a malformed MQTT 3.1.1 CONNECT is answered only
// by closing the connection ([MQTT-3.1.4-1], [MQTT-4.8.0-1]).
func refusalConnack(v mqtt.Version, code mqtt.ReasonCode, reason string) (*mqtt.Connack, bool) {
	ack := &mqtt.Connack{Code: code}
	if v != mqtt.V5 {
		switch code {
		case mqtt.UnsupportedProtocolVersion, mqtt.ClientIdentifierNotValid, mqtt.ServerUnavailable, mqtt.ServerBusy,
			mqtt.BadUserNameOrPassword, mqtt.NotAuthorized, mqtt.Banned, mqtt.ServerShuttingDown, mqtt.QuotaExceeded:
			return ack, true
		}
		return nil, false
	}
	if reason != "" {
		ack.Properties.ReasonString = message.TextProperty(reason)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropReasonString)
	}
	return ack, true
}

// redirectConnack returns the CONNACK that redirects a client to another server. MQTT 3.1.1 has no
// server reference, so those clients get Server unavailable instead.
func redirectConnack(v mqtt.Version, r *session.Redirect) (*mqtt.Connack, bool) {
	if v != mqtt.V5 {
		return refusalConnack(v, mqtt.ServerUnavailable, "")
	}
	return r.Connack(), true
}

func (b *Broker) instant() insight.Instant {
	now, awake := b.clock.At(time.Now())
	return insight.Instant{Node: now, Awake: awake}
}

// recordFailedHandshake lists a failed TLS handshake among the refusals of its address.
func (b *Broker) recordFailedHandshake(peer net.Addr, err error) {
	subject := ""
	if e, ok := errors.AsType[*tls.CertificateVerificationError](err); ok && len(e.UnverifiedCertificates) > 0 {
		leaf := e.UnverifiedCertificates[0]
		subject = fmt.Sprintf("certificate of %v, issued by %v", leaf.Subject, leaf.Issuer)
	}
	b.refusals.Record(peer, insight.RefusalKey{What: insight.HandshakeFailed, Code: mqtt.UnspecifiedError}, subject, err.Error(), false, b.instant())
}
