package session

import "github.com/millrace-mq/millrace/mqtt"

// DisconnectCause is why a connection ends.
type DisconnectCause uint8

// The causes. The zero value is what happens when nobody says anything.
const (
	// the network connection broke, or the client closed it without DISCONNECT
	Lost             DisconnectCause = iota
	Goodbye                          // the client sent DISCONNECT
	TakenOver                        // the client connected again
	KeepAliveExpired                 // nothing came for one and a half times the keep alive
	Misbehaved                       // the client broke the protocol
	// the client wanted more than it may have, or the server had more for it than it takes
	OverLimit
	ShuttingDown // the server stops
	Kicked       // an operator ended the connection
	Redirected   // the server sent the client to another one
	Removed      // the server ended the connection and the session with it
	Causes       // their number
)

var causeNames = [...]string{
	Lost: "lost", Goodbye: "disconnect", TakenOver: "taken over", KeepAliveExpired: "keep alive timeout",
	Misbehaved: "protocol error", OverLimit: "over a limit", ShuttingDown: "server shutting down", Kicked: "kicked", Redirected: "redirected",
	Removed: "removed",
}

func (c DisconnectCause) String() string {
	if int(c) < len(causeNames) {
		return causeNames[c]
	}
	return "unknown cause"
}

// CauseOf is why the server ends a connection, by the reason code that it gives for it.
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
	return Misbehaved
}

var errExpiryFromZero = refuse(mqtt.ProtocolError, "DISCONNECT sets a session expiry where CONNECT set none")

// Disconnect takes the DISCONNECT of the client: the will goes unless the client wants it
// published, and the session expiry interval changes if it says so. The owner then closes the
// connection and calls Close. An error is for a DISCONNECT to the client, and leaves the will to be
// published (3.14.2.2.2, [MQTT-3.14.4-3]).
func (s *Session) Disconnect(d *mqtt.Disconnect) error {
	if s.version == mqtt.V5 && d.Properties.Has.Contains(mqtt.PropSessionExpiry) {
		expiry := d.Properties.SessionExpiry
		if expiry != 0 && s.flags&expiryAskedZero != 0 {
			return errExpiryFromZero
		}
		s.setExpiry(min(expiry, s.limits.MaxSessionExpiry))
	}
	if d.Code == mqtt.NormalDisconnection { // as in every DISCONNECT of 3.1.1
		s.DropWill() // [MQTT-3.1.2-8]; 3.1.1: [MQTT-3.1.2-10], [MQTT-3.14.4-3]
	}
	return nil
}

// DropWill forgets the will: somebody else has seen to it.
func (s *Session) DropWill() { s.takeWill() }

// setExpiry sets the session expiry interval, in seconds.
func (s *Session) setExpiry(seconds uint32) {
	if seconds != s.has().expiry {
		s.gets().expiry = seconds
	}
}

// CloseResult tells the owner what to do after a connection has ended.
type CloseResult struct {
	// Will is to be published now, nil for none.
	Will *Will
	// Ends tells that the session ends with its connection. The owner forgets it: TakeShared, then
	// End.
	Ends bool
}

// Close ends the connection, whoever closed it. Without a Disconnect before it the will is
// published: now, or when its delay is over, or when the session ends, whichever comes first
// (3.1.3.2.2). Closing a session without a connection changes nothing and says nothing.
func (s *Session) Close(now int64, cause DisconnectCause) CloseResult {
	if s.state != online {
		return CloseResult{}
	}
	s.state = offline
	s.disconnected()
	if cause == Removed {
		s.setExpiry(0)
	}
	s.beginEnd(now)
	will, ends := s.Expire(now)
	return CloseResult{Will: will, Ends: ends}
}

// beginEnd starts the times that run without a connection: until the session ends, and until the
// will is published.
func (s *Session) beginEnd(now int64) {
	r := s.gets()
	r.endsAt = endless
	if r.expiry != Never {
		r.endsAt = later(now, r.expiry)
	}
	if w := r.will; w != nil {
		w.at = min(later(now, w.Delay), r.endsAt)
	}
}

// later is so many seconds after now.
func later(now int64, seconds uint32) int64 { return now + int64(seconds)*1000 }

// disconnected drops what belongs to the connection and shrinks what belongs to the session.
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
			s.forgetInflow()
		}
	}
}

// Due is the time in Unix milliseconds at which the owner calls Expire, unless the client is back
// before: a will is to be published then, or the session ends. It is not ok when nothing is due
// ever, as with a session that has a connection.
func (s *Session) Due() (at int64, ok bool) {
	if s.state != offline {
		return 0, false
	}
	at = s.has().endsAt
	if w := s.Will(); w != nil {
		at = min(at, w.at)
	}
	return at, at != endless
}

// Schedule is Due for an owner that sets a timer. It is not ok either while a timer is set for that
// time or an earlier one, so that one serves a client however often it comes and goes.
func (s *Session) Schedule() (at int64, ok bool) {
	at, ok = s.Due()
	if set := s.has().scheduled; !ok || set != 0 && set <= at {
		return 0, false
	}
	s.gets().scheduled = at
	return at, true
}

// Fired tells that the timer has run out which was set for a time that Schedule gave.
func (s *Session) Fired(at int64) {
	if r := s.rare; r != nil && r.scheduled == at {
		r.scheduled = 0
	}
}

// Expire does what is due: gives the will when it is time to publish it, and tells whether the
// session has ended. The owner of an ended session calls TakeShared and End.
func (s *Session) Expire(now int64) (will *Will, ends bool) {
	if s.state != offline {
		return nil, false
	}
	if w := s.Will(); w != nil && now >= w.at {
		will = s.takeWill()
	}
	return will, now >= s.has().endsAt
}

// Expires tells whether a session without a connection ends by itself, at the time that Head has.
func (s *Session) Expires() bool { return s.has().endsAt != endless }

// Cut has a session without a connection end at the time now, whatever time it had.
func (s *Session) Cut(now int64) {
	if s.state == offline {
		s.gets().endsAt = now
	}
}

// Ended tells whether the session is over at the time now, so that a client cannot resume it. A
// session that never had a connection counts as ended.
func (s *Session) Ended(now int64) bool {
	switch s.state {
	case online:
		return false
	case offline:
		return now >= s.has().endsAt
	}
	return true
}

// End discards the session: every message is released, and subscriptions are forgotten (All gives
// them before). It returns the will that was still to come, which is published when a session ends
// ([MQTT-3.1.3-9], 3.1.3.2.2); nil for none. Acknowledge may still be called with earlier tickets
// and does nothing.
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
		s.forgetInflow()
	}
	s.subs = nil
	if r := s.rare; r != nil {
		r.aliases, r.index, r.journal, r.will = nil, nil, nil, nil
	}
	if s.state != fresh {
		s.state = ended
	}
	s.updateLoad()
	return will
}
