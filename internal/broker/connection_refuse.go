package broker

import (
	"encoding/binary"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// refused counts that a client was refused something, and says so in the log if that is new. wait
// is for how long a connection that ends because of it is to be held.
func (c *Connection) refused(w *Worker, what, clientID string, code mqtt.ReasonCode, ends bool, about ...any) (wait time.Duration) {
	subject, why := gist(about)
	if w.traced() {
		w.note(c, TraceEvent{What: word(what), Client: clientID, Topic: subject, Code: code, Detail: why})
	}
	times, wait := c.b.refusals.note(c.conn.RemoteAddr(), refusalKey{clientID, what, code}, subject, why, ends, nodeAndAwakeTime{w.turn.Now(), w.turn.Awake()})
	if !worthSaying(times) {
		return wait
	}
	if c.client == nil && clientID != "" {
		about = append([]any{"client", clientID}, about...)
	}
	if times > 1 {
		about = append(about, "times", times)
	}
	c.Log(slog.LevelInfo, what, append([]any{"reason", code.String()}, about...)...)
	return wait
}

// gist takes from what the log says of a refusal what it was about, and why.
func gist(about []any) (subject, why string) {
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

// clientID is empty for a link without a client.
func (c *Connection) clientID() string {
	if c.client == nil {
		return ""
	}
	return c.client.id()
}

// reject is fail for a packet of the client's, whose first bytes are b, and which is named in the
// log. It gives nil when the connection is still there: it ends later, since the client is refused
// again and again.
func (c *Connection) reject(w *Worker, err error, h mqtt.Header, b []byte) error {
	w.Count(ProtocolErrors, 1)
	code, reason := consequence(err)
	about := []any{"detail", reason}
	if h.Type == mqtt.PUBLISH {
		about = append(about, "topic", string(topicOf(h, b)), "size", h.Len(), "limit", c.b.limits.Load().Session.MaxPacketSize)
	}
	wait := c.refused(w, "connection refused", c.clientID(), code, true, about...)
	if wait == 0 {
		c.quit(w, code, reason, "")
		return err
	}
	var last []byte
	if c.state == linkLive && c.version == mqtt.V5 {
		last = c.disconnect(w, code, reason, "").Bytes()
	}
	c.part(w, last, wait)
	return nil
}

// topicOf gives the topic of a PUBLISH, as far as it has come.
func topicOf(h mqtt.Header, b []byte) []byte {
	if len(b) < h.Size+2 {
		return nil
	}
	b = b[h.Size:]
	return b[2:min(len(b), 2+int(binary.BigEndian.Uint16(b)))]
}

// part ends the connection with a last packet, which may be nil. A client that would be back at
// once is kept waiting for it: its connection has no session any more, and is not read.
func (c *Connection) part(w *Worker, last []byte, wait time.Duration) {
	c.state = linkEnding
	if wait > 0 {
		c.rest().last = slices.Clone(last)
		c.conn.Pause()
		c.conn.SetAlarm(wait)
		c.detach(w)
		return
	}
	if len(last) > 0 {
		c.put(w, w.turn.End(append(w.turn.Begin(len(last)), last...)))
		w.Count(PacketsSent, 1)
	}
	c.conn.Close(w.turn)
}

// refuse answers a CONNECT that is not accepted, and ends the connection. p is nil when it could
// not be read.
func (c *Connection) refuse(w *Worker, err error, p *mqtt.Connect) {
	code, reason := consequence(err)
	_, later := errors.AsType[*authUnavailableError](err)
	w.Count(ConnectsRefused, 1)
	w.Count(refusedBy(code, !later), 1)
	var id string
	if p != nil {
		if id = string(p.ClientID); id == "" {
			id = assignedPrefix
		}
	}
	wait := c.refused(w, "connect refused", id, code, true, "detail", reason)
	if p == nil {
		reason = "" // for want of the client's maximum packet size
	}
	ack, ok := refusal(c.version, code, reason)
	ok = ok && !later
	if r, moved := errors.AsType[*session.Redirect](err); moved {
		ack, ok = redirection(c.version, r)
	}
	var last []byte
	if ok {
		s := w.turn.End(ack.Append(w.turn.Begin(smallPacket), c.version))
		if p != nil && !fits(p, s.Len()) { // the code alone says enough ([MQTT-3.2.2-19])
			ack.Properties.Reset()
			s = w.turn.End(ack.Append(w.turn.Begin(smallPacket), c.version))
		}
		last = s.Bytes()
	}
	c.part(w, last, wait)
}

// refusal is the CONNACK of a refusal; not ok where the protocol has none to send: a malformed
// CONNECT of 3.1.1 is answered by closing ([MQTT-3.1.4-1], [MQTT-4.8.0-1]).
func refusal(v mqtt.Version, code mqtt.ReasonCode, reason string) (*mqtt.Connack, bool) {
	ack := &mqtt.Connack{Code: code}
	if v != mqtt.V5 {
		switch code {
		case mqtt.UnsupportedProtocolVersion, mqtt.ClientIdentifierNotValid, mqtt.ServerUnavailable, mqtt.ServerBusy,
			mqtt.BadUserNameOrPassword, mqtt.NotAuthorized, mqtt.ServerShuttingDown, mqtt.QuotaExceeded:
			return ack, true
		}
		return nil, false
	}
	if reason != "" {
		ack.Properties.ReasonString = []byte(reason)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropReasonString)
	}
	return ack, true
}

// redirection is the CONNACK that sends a client elsewhere. 3.1.1 has no place for where.
func redirection(v mqtt.Version, r *session.Redirect) (*mqtt.Connack, bool) {
	if v != mqtt.V5 {
		return refusal(v, mqtt.ServerUnavailable, "")
	}
	return r.Connack(), true
}
