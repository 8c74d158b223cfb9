package session

import "github.com/millrace-mq/millrace/mqtt"

// DisconnectCause is the reason why a connection ended.
type DisconnectCause uint8

// The disconnect causes. The zero value, Lost, applies when no other cause was recorded. The
// numbers are stored with sessions, so add a new cause directly before Causes.
const (
	// the network connection failed, or the client closed it without DISCONNECT
	Lost               DisconnectCause = iota
	ClientDisconnected                 // the client sent DISCONNECT
	TakenOver                          // a new connection used the same client identifier
	KeepAliveExpired                   // no packet arrived within 1.5 times the keep alive interval
	ProtocolViolation                  // the client violated the protocol
	// the client exceeded a limit, or did not keep up with the messages sent to it
	OverLimit
	ShuttingDown // the server is shutting down
	Kicked       // an operator closed the connection
	Redirected   // the server redirected the client to another server
	Removed      // the server closed the connection and deleted the session
	Revoked      // the client's login is no longer valid, or the client was banned
	Causes       // number of causes
)

// NodeDown is the cause in a LastSeen if the client's node failed. It is not counted in Causes,
// because no Connection ends with it.
const NodeDown DisconnectCause = 255

var causeNames = [...]string{
	Lost: "lost", ClientDisconnected: "disconnect", TakenOver: "taken over", KeepAliveExpired: "keep alive timeout",
	ProtocolViolation: "protocol error", OverLimit: "over a limit", ShuttingDown: "server shutting down", Kicked: "kicked", Redirected: "redirected",
	Removed: "removed", Revoked: "access revoked",
}

func (c DisconnectCause) String() string {
	if c == NodeDown {
		return "node down"
	}
	if int(c) < len(causeNames) {
		return causeNames[c]
	}
	return "unknown cause"
}

// CauseOf returns the cause that corresponds to the reason code with which the server closes a
// connection.
func CauseOf(code mqtt.ReasonCode) DisconnectCause {
	switch code {
	case mqtt.SessionTakenOver:
		return TakenOver
	case mqtt.KeepAliveTimeout:
		return KeepAliveExpired
	case mqtt.ServerShuttingDown:
		return ShuttingDown
	case mqtt.UseAnotherServer, mqtt.ServerMoved:
		return Redirected
	case mqtt.AdministrativeAction:
		return Kicked
	case mqtt.PacketTooLarge, mqtt.QuotaExceeded, mqtt.ReceiveMaximumExceeded, mqtt.MessageRateTooHigh, mqtt.ConnectionRateExceeded:
		return OverLimit
	}
	return ProtocolViolation
}

var errExpiryFromZero = newMQTTError(mqtt.ProtocolError, "DISCONNECT cannot set a Session Expiry Interval when CONNECT specified an interval of zero")

// Disconnect processes the client's DISCONNECT. It discards the will if the reason code is Normal
// disconnection, and applies a new session expiry interval if the packet has one. The caller must
// then close the connection and call Close. If Disconnect returns an error, the caller must send
// that error to the client in a DISCONNECT, and the will message is still published (3.14.2.2.2,
// [MQTT-3.14.4-3]).
func (s *Session) Disconnect(d *mqtt.Disconnect) error {
	if s.version == mqtt.V5 && d.Properties.Has.Contains(mqtt.PropSessionExpiry) {
		expiry := d.Properties.SessionExpiry
		if expiry != 0 && s.flags&expiryAskedZero != 0 {
			return errExpiryFromZero
		}
		s.setExpiry(min(expiry, s.limits.MaxSessionExpiry))
	}
	if d.Code == mqtt.NormalDisconnection { // always true in MQTT 3.1.1
		s.DropWill() // [MQTT-3.1.2-8]; 3.1.1: [MQTT-3.1.2-10], [MQTT-3.14.4-3]
	}
	return nil
}

// DropWill discards the will message without publishing it, for example because it has been
// published elsewhere.
func (s *Session) DropWill() { s.takeWill() }

// setExpiry sets the session expiry interval, in seconds.
func (s *Session) setExpiry(seconds uint32) {
	if seconds != s.readRare().expiry {
		s.mutableRare().expiry = seconds
	}
}

// CloseResult lists the actions that the caller must take after Close.
type CloseResult struct {
	// Will is the will message to publish now, or nil.
	Will *Will
	// Ends reports that the session ends together with its connection. The caller must then call
	// TakeShared and End.
	Ends bool
}

// Close records that the connection has ended, whichever side closed it. The will message is due
// when its delay has passed or the session ends, whichever comes first (3.1.3.2.2). That does not
// apply if Disconnect has discarded the will. If the session is not connected, Close does nothing
// and returns the zero result.
func (s *Session) Close(now int64, cause DisconnectCause) CloseResult {
	return s.CloseWithGrace(now, cause, 0)
}

// CloseWithGrace is like Close, but postpones the will by at least grace milliseconds if the
// session lasts that long, or the node is shutting down.
func (s *Session) CloseWithGrace(now int64, cause DisconnectCause, grace int64) CloseResult {
	if s.state != online {
		return CloseResult{}
	}
	s.state = offline
	s.disconnected()
	if cause == Removed {
		s.setExpiry(0)
	}
	s.setOfflineDeadlines(now)
	if s.Persistent() || cause == ShuttingDown && grace > 0 {
		s.PostponeWill(now + grace)
	}
	will, ends := s.Expire(now)
	return CloseResult{Will: will, Ends: ends}
}

// Persistent reports whether the session has an expiry interval.
func (s *Session) Persistent() bool { return s.readRare().expiry != 0 }

// PostponeWill delays the will message of an offline session until at least the given time. The
// will is still due earlier if the session expires first. A session that is not persistent is kept
// until the given time, only to hold the will.
func (s *Session) PostponeWill(until int64) {
	if w := s.Will(); w != nil && s.state == offline {
		if !s.Persistent() {
			s.rare.endsAt = until
		}
		w.at = min(max(w.at, until), s.rare.endsAt)
	}
}

// setOfflineDeadlines computes when the offline session expires and when its will is published.
func (s *Session) setOfflineDeadlines(now int64) {
	r := s.mutableRare()
	r.endsAt = noDeadline
	if r.expiry != Never {
		r.endsAt = addSeconds(now, r.expiry)
	}
	if w := r.will; w != nil {
		w.at = min(addSeconds(now, w.Delay), r.endsAt)
	}
}

// ExtendExpiry gives a persistent MQTT 3.1.1 session the expiry interval of l, if that is longer.
// The interval can be changed because an MQTT 3.1.1 client neither requests one nor is told one. A
// timer that was set for the earlier deadline finds the session unexpired.
func (s *Session) ExtendExpiry(l *Limits) {
	expiry := l.mqtt3Expiry()
	if s.version == mqtt.V5 || !s.Persistent() || expiry <= s.rare.expiry {
		return
	}
	s.raiseExpiry(expiry)
}

// LiftBaseExpiry lets a session with the expiry interval BaseExpiry last for ever, and reports
// whether it has changed the session. An MQTT 5.0 client may have asked for any longer interval,
// and that was not stored. For other clients, see ExtendExpiry.
func (s *Session) LiftBaseExpiry() bool {
	isCapped := s.version == mqtt.V5 && s.readRare().expiry == BaseExpiry
	if isCapped {
		s.raiseExpiry(Never)
	}
	return isCapped
}

func (s *Session) raiseExpiry(expiry uint32) {
	if r := s.rare; s.state == offline && expiry == Never {
		r.endsAt = noDeadline
	} else if s.state == offline {
		r.endsAt = addSeconds(r.endsAt, expiry-r.expiry)
	}
	s.rare.expiry = expiry
}

// addSeconds adds seconds to now, which is in milliseconds.
func addSeconds(now int64, seconds uint32) int64 { return now + int64(seconds)*1000 }

// disconnected discards per-connection state and frees the windows if they are empty.
func (s *Session) disconnected() {
	s.dropAliases()
	if o := s.out; o != nil {
		o.disconnected()
		if o.count == 0 && o.queue.n == 0 {
			s.out = nil
		}
	}
	if i := s.in; i != nil {
		i.disconnected()
		if i.ids.n == 0 {
			s.discardInboundWindow()
		}
	}
}

// Due returns the time, in Unix milliseconds, at which the caller must call Expire unless the
// client reconnects first. This is the earlier of the will's publication time and the session's
// expiry time. ok is false if the session is not offline or has neither deadline.
func (s *Session) Due() (at int64, ok bool) {
	if s.state != offline {
		return 0, false
	}
	at = s.readRare().endsAt
	if w := s.Will(); w != nil {
		at = min(at, w.at)
	}
	return at, at != noDeadline
}

// Schedule is like Due, but also records that the caller is about to set a timer for the returned
// time. Unlike Due, it returns false if a timer is already set for the same or an earlier time. As
// a result, a client that reconnects repeatedly needs only one timer.
func (s *Session) Schedule() (at int64, ok bool) {
	at, ok = s.Due()
	if set := s.readRare().scheduled; !ok || set != 0 && set <= at {
		return 0, false
	}
	s.mutableRare().scheduled = at
	return at, true
}

// TimerFired records that a timer has fired. The argument is the time that Schedule returned for
// that timer.
func (s *Session) TimerFired(at int64) {
	if r := s.rare; r != nil && r.scheduled == at {
		r.scheduled = 0
	}
}

// Expire returns the will message if it is due, and reports whether the session has expired. If it
// has, the caller must call TakeShared and End.
func (s *Session) Expire(now int64) (will *Will, ends bool) {
	if s.state != offline {
		return nil, false
	}
	if w := s.Will(); w != nil && now >= w.at {
		will = s.takeWill()
	}
	return will, now >= s.readRare().endsAt
}

// Expires reports whether an offline session has an expiry time. The time itself is in the EndsAt
// field of the snapshot that Head returns.
func (s *Session) Expires() bool { return s.readRare().endsAt != noDeadline }

// ForceExpiry makes an offline session expire at the given time, regardless of its expiry interval.
func (s *Session) ForceExpiry(now int64) {
	if s.state == offline {
		s.mutableRare().endsAt = now
	}
}

// RestartExpiry lets the expiry interval of an offline session begin at the given time. It is for a
// client that turns out to have been connected until then.
func (s *Session) RestartExpiry(now int64) {
	if s.state == offline {
		willAt := s.Head().WillAt
		s.setOfflineDeadlines(now)
		s.PostponeWill(willAt)
	}
}

// Ended reports whether the session has ended by the given time and so cannot be resumed. A session
// that was never connected counts as ended.
func (s *Session) Ended(now int64) bool {
	switch s.state {
	case online:
		return false
	case offline:
		return now >= s.readRare().endsAt
	}
	return true
}

// End discards the session, releasing all messages and removing all subscriptions. Call All first
// if the subscriptions are needed. End returns the pending will message or nil; the caller must
// publish it ([MQTT-3.1.3-9], 3.1.3.2.2). Later calls to Acknowledge with old tickets do nothing.
func (s *Session) End() *Will {
	var will *Will
	if s.state == offline {
		will = s.takeWill()
	}
	if s.out != nil {
		s.out.discard()
		s.out = nil
	}
	if s.in != nil {
		s.discardInboundWindow()
	}
	s.subs = nil
	if r := s.rare; r != nil {
		r.aliases = nil
		r.index = nil
		r.journal = nil
		r.will = nil
	}
	if s.state != fresh {
		s.state = ended
	}
	s.updateLoad()
	return will
}
