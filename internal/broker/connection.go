package broker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Connection is the netpoll.Handler of one client connection, from accept to close. Only the
// connection's event loop may access its fields.
type Connection struct {
	*ListenerInfo
	conn   *netpoll.Conn
	client *Client // set when the CONNECT is accepted
	rare   *rareConnectionFields
	// lastSeen is the time of the client's last activity, in milliseconds of awake time (a clock
	// that stops while the process is suspended; see package clock). The value wraps around at
	// 2^32, that is, every 49 days. Activity means that a complete packet has arrived, or another
	// partSize bytes of an incomplete packet. Incomplete packets count because a client cannot send
	// PINGREQ in the middle of a large packet.
	lastSeen uint32
	// sinceSeconds and sinceFraction together hold the time on the node's clock at which the
	// CONNECT was accepted. sinceFraction is the fraction of a second, in units of 4 ms. Storing
	// the time as an int64 would make a Connection a third larger.
	sinceSeconds  uint32
	sinceFraction uint8
	// The tracking field does not change while the connection is attached to a client. Any
	// goroutine that holds the client's mutex may therefore read this field and rare.tracker.
	tracking trackingMode
	// parts is the number of bytes of an incomplete packet that had arrived when lastSeen was last
	// updated, divided by partSize. The value wraps around at 65536.
	parts        uint16
	version      mqtt.Version
	state        connectionState
	pauseReasons uint8                   // bit set of reasons why reading is paused
	end          session.DisconnectCause // why the connection ends; session.Lost by default
}

// rareConnectionFields holds the fields that few connections need, or that are needed only briefly.
type rareConnectionFields struct {
	// afterPublisherStop holds the callbacks of whenPublisherStopped.
	afterPublisherStop *[]func(*Worker)

	connector      bool // the client is a Millrace connector (see session.IdentityProperty)
	reattached     bool // another session owner served it earlier; see isRepeated
	pauseRequested bool // proxy.FramePause was sent to the proxy
	lookedUp       bool // the next packet has waited for a lookup, whose result is valid for it
	loginFailed    bool // logFailedLogin has logged the refusal
	isStopped      bool // see endPublisher
	awaitsOrder    bool // reading is paused by awaitsEarlierPublishes

	lastOutboxEntry *qos2OutboxEntry // see followOutbox

	tracker     *connectionTracker // nil unless this node can reattach the connection
	handshake   *handshake         // set between CONNECT and CONNACK
	login       *pendingLogin      // set while Access.Connect runs
	lookup      *sourceLookup      // set while the connection waits for an authorization source
	steps       *filterSteps       // set while a large SUBSCRIBE or UNSUBSCRIBE is handled
	peer        *ClientIdentity    // nil if the broker has no Access
	user        string
	exchange    *session.AuthExchange  // nil unless enhanced authentication is used
	finalPacket []byte                 // delayed final packet; see closeWithPacket
	quota       *quota.ConnectionQuota // nil if no quota applies to the client
	lookahead   pingLookahead
	acks        ackStall
	resend      expectedResend
}

// Client returns the connection's client. It is nil before the CONNECT is accepted and after the
// connection ends.
func (c *Connection) Client() *Client { return c.client }

// Version returns the MQTT protocol version of the connection.
func (c *Connection) Version() mqtt.Version { return c.version }

// Live reports whether the CONNECT was accepted and the connection has not started to close.
func (c *Connection) Live() bool { return c.state == connLive }

// Post posts a task to the connection's event loop. Unlike most methods of Connection, it may be
// called from any goroutine.
func (c *Connection) Post(m netpoll.Task) { c.conn.Loop().Post(m) }

// do posts f to the connection's event loop. It may be called from any goroutine.
func (c *Connection) do(f func(*netpoll.Turn)) { c.conn.Loop().Do(f) }

// Data handles all complete packets in b and returns the number of bytes consumed. The
// acknowledgements for those packets are buffered and sent together at the end.
func (c *Connection) Data(t *netpoll.Turn, b []byte) (int, error) {
	w := c.b.worker(t)
	if c.isUnattachedSocket() {
		return c.readWhileReattaching(w, b)
	}
	w.reading = c
	w.work = connectionWorkMeter{}
	used, err := c.readPackets(w, b)
	c.pumpAfterAcks(w)
	if w.work.usesInboundWindow {
		c.releaseInboundWindow(w)
	}
	if parts := uint16((len(b) - used) / partSize); used > 0 || parts != c.parts {
		c.parts = parts
		c.noteActivity()
	}
	w.Count(BytesReceived, used)
	w.Count(PacketsReceived, w.work.packets)
	c.scanForPings(w, b, used)
	c.watchLogin(used < len(b))
	c.flushAcks(w)
	w.reading = nil
	return used, err
}

const partSize = 64

// noteActivity restarts the keep alive interval. It rounds up the current time, because the input
// may have arrived after the turn began.
func (c *Connection) noteActivity() { c.lastSeen = uint32(c.b.awake() + 1) }

func (c *Connection) readPackets(w *Worker, b []byte) (int, error) {
	used := 0
	for c.state != connWaiting && c.state != connClosing && c.pauseReasons == 0 {
		if c.tracking == publishing {
			if used == len(b) || !isForPublisher(b[used]) {
				break
			}
			c.rare.tracker.notePublish(b[used])
		}
		h, ok, err := mqtt.ParseHeader(b[used:])
		if err != nil && c.acceptPause(b[used:]) {
			used++
			continue
		}
		if err == nil && ok {
			err = c.checkHeader(h)
			if err == nil && c.state == connLive {
				err = h.Check(c.version)
			}
		} else if err == nil && c.state == connNew && len(b) > used && b[used] != byte(mqtt.CONNECT)<<4 {
			err = c.checkHeader(mqtt.Header{Type: mqtt.Type(b[used] >> 4)})
		}
		whole := ok && len(b)-used-h.Size >= int(h.Remaining)
		if err == nil && !whole && c.exceedsUnauthenticatedLimit(len(b)-used) {
			w.Count(ReclaimedInput, 1)
			err = errLowMemory
		}
		if err != nil {
			if err = c.rejectPacket(w, err, h, b[used:]); err != nil {
				return used, err
			}
			break
		}
		if !whole {
			break
		}
		size := h.Size + int(h.Remaining)
		body := b[used+h.Size : used+size]
		w.current.burst.follows, w.work.unread = false, len(b)-used
		c.trackInput(w, b[used:used+size])
		err = c.handlePacket(w, h, body)
		if err != nil && isReadAgain(err) {
			c.leaveUnread(h, err)
			break
		}
		used += size
		w.work.packets++
		if err != nil && err != io.EOF {
			err = c.rejectPacket(w, err, h, b[used-size:])
		}
		if err != nil {
			return used, err
		}
		switch {
		case used == len(b) || c.state != connLive || c.pauseReasons != 0:
		case w.current.burst.follows && c.mayLeadBurst(w.current):
			used += c.publishBurst(w, body, b[used:])
		case isAck(h.Type):
			used += c.handleAckBatch(w, b[used:])
		}
		w.turn.FlushIfFull()
		if w.work.work >= quantum {
			c.yield(w)
		}
	}
	if c.state == connClosing {
		return len(b), nil
	}
	return used, nil
}

// isReadAgain reports whether err means that a packet must stay unread until reading resumes.
func isReadAgain(err error) bool {
	return slices.Contains([]error{session.ErrQuota, errLookupPending, errLeaseExpired, errRateDebt, errMoreSteps, errIntakeWait}, err)
}

// leaveUnread pauses reading before a PUBLISH, SUBSCRIBE or UNSUBSCRIBE that will be parsed again.
func (c *Connection) leaveUnread(h mqtt.Header, cause error) {
	if isQoS0 := h.Type == mqtt.PUBLISH && h.Flags>>1&3 == 0; c.tracking == trackedHere && !isQoS0 {
		c.rare.tracker.RemoveLastRequest()
	}
	if cause == session.ErrQuota { // the other causes have their own reasons to pause
		c.PauseReading(stopQuota)
	}
}

// checkHeader validates a packet's fixed header before its body is buffered. It returns an error if
// the first packet is not a CONNECT or if the packet is too large.
func (c *Connection) checkHeader(h mqtt.Header) error {
	var limit uint32
	setting := "limits.max_packet_size"
	switch c.state {
	case connLive:
		limit = c.client.sess.Limits().MaxPacketSize // the limit announced in CONNACK
	case connNew, connAuth:
		now := c.b.limits.Load()
		limit = now.Session.MaxPacketSize
		if now.MaxConnectSize < limit {
			limit, setting = now.MaxConnectSize, "limits.max_connect_size"
		}
	default:
		limit = c.b.limits.Load().Session.MaxPacketSize
	}
	if c.state == connNew {
		if h.Type != mqtt.CONNECT {
			// [MQTT-3.1.0-1]
			return &mqtt.Error{Code: mqtt.ProtocolError, Reason: "the first packet must be CONNECT"}
		}
	}
	if uint64(h.Size)+uint64(h.Remaining) > uint64(limit) {
		return &mqtt.Error{Code: mqtt.PacketTooLarge, Reason: nameSetting(fmt.Sprintf("packet size of %d bytes exceeds the maximum", h.Len()), setting, limit)}
	}
	if h.Len() > maxControlPacket && !mayBeLarge(h.Type) {
		return errControlPacket
	}
	return nil
}

func (c *Connection) handlePacket(w *Worker, h mqtt.Header, body []byte) error {
	if c.state == connAuth && h.Type != mqtt.AUTH && h.Type != mqtt.DISCONNECT {
		// [MQTT-3.1.2-30]
		return &mqtt.Error{Code: mqtt.ProtocolError, Reason: "only AUTH or DISCONNECT is allowed until enhanced authentication completes"}
	}
	w.work.usesInboundWindow = w.work.usesInboundWindow || h.Type == mqtt.PUBLISH && h.Flags>>1&3 > 0
	if isAck(h.Type) {
		c.noteWindowUse(w)
		return c.onAck(w, h, body)
	}
	c.pumpAfterAcks(w)
	switch h.Type {
	case mqtt.PUBLISH:
		return c.onPublish(w, h, body)
	case mqtt.SUBSCRIBE, mqtt.UNSUBSCRIBE:
		return c.onFilters(w, h, body)
	case mqtt.PINGREQ:
		return c.onPing(w, h, body)
	case mqtt.DISCONNECT:
		return c.onDisconnect(w, h, body)
	case mqtt.AUTH:
		return c.onAuth(w, h, body)
	case mqtt.CONNECT:
		if c.state == connNew {
			c.conn.MarkActive()
			c.onConnect(w, body)
			return nil
		}
		// [MQTT-3.1.0-2].
		return &mqtt.Error{Code: mqtt.ProtocolError, Reason: "the client sent a second CONNECT"}
	default:
		return &mqtt.Error{Code: mqtt.ProtocolError, Reason: "the client sent a packet type that only a server may send"}
	}
}

func (c *Connection) onPing(w *Worker, h mqtt.Header, body []byte) error {
	var p mqtt.Pingreq
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	if c.rare != nil && c.rare.lookahead.pings > 0 {
		c.rare.lookahead.pings--
		return nil
	}
	c.sendPingresp(w)
	return nil
}

func (c *Connection) sendPingresp(w *Worker) {
	buf := w.turn.Begin(2)
	c.write(w, w.turn.End((*mqtt.Pingresp)(nil).Append(buf, c.version)))
	w.Count(PacketsSent, 1)
}

// Fail closes the connection because of a client error, and returns err. An accepted MQTT 5.0
// client is sent a DISCONNECT with the reason code. For an MQTT 3.1.1 client the connection is just
// closed ([MQTT-4.13.1-1], [MQTT-4.8.0-1]).
func (c *Connection) Fail(w *Worker, err error) error {
	w.Count(ProtocolErrors, 1)
	code, reason := codeAndReason(err)
	c.recordRefusal(w, "connection refused", c.clientID(), code, false, "detail", reason)
	c.closeWithReason(w, code, reason, "")
	return err
}

// closeWithReason closes the connection. An accepted MQTT 5.0 client is first sent a DISCONNECT
// with the code, the reason string and, if server is not empty, a server reference.
func (c *Connection) closeWithReason(w *Worker, code mqtt.ReasonCode, reason, server string) {
	if c.state == connClosing {
		return
	}
	c.flushAcks(w)
	c.recordCause(w, code)
	if c.state == connLive && c.version == mqtt.V5 && !c.hidesReason(code) {
		c.sendDisconnect(w, code, reason, server)
	}
	c.becomeClosing()
	c.conn.Close(w.turn)
}

// recordCause records why the broker ends the connection, unless an earlier cause is known.
func (c *Connection) recordCause(w *Worker, code mqtt.ReasonCode) {
	if c.end == session.Lost {
		c.end = session.CauseOf(code)
	}
	switch c.tracking {
	case trackedByProxy:
		proxy.Send(w.turn, c.conn, []byte{proxy.FrameClosing, byte(c.end)})
	case publishing:
		c.rare.tracker.Cause, c.rare.tracker.HasWillGrace = c.end, c.client.hasFlag(willInGrace)
	}
}

// hidesReason reports whether the connection closes without a DISCONNECT for this reason code. The
// DISCONNECT is omitted for a shutdown and for a publish with an unknown outcome, unless
// Limits.OutageReasonCodes is set or the client is a connector.
//
// In both situations the client must reconnect, but libmosquitto 2.0.11 never reconnects after a
// DISCONNECT from the server. A connector does reconnect, and it needs the code to tell an outage
// from a bad message.
func (c *Connection) hidesReason(code mqtt.ReasonCode) bool {
	isOutage := code == mqtt.ServerShuttingDown || code == mqtt.ImplementationSpecificError
	return isOutage && !c.b.limits.Load().OutageReasonCodes && (c.rare == nil || !c.rare.connector)
}

// sendDisconnect sends a DISCONNECT. No packet follows it ([MQTT-3.14.4-1]), even if another event
// loop is delivering messages to the client.
func (c *Connection) sendDisconnect(w *Worker, code mqtt.ReasonCode, reason, server string) {
	s := c.encodeDisconnect(w, code, reason, server)
	w.Count(PacketsSent, 1)
	switch c.tracking {
	case publishing, replaced: // only this event loop sends
		c.writeNow(w, s)
		return
	case trackedHere:
		c.rare.tracker.ObserveOutput(s.Bytes())
	}
	w.Count(BytesSent, s.Len())
	c.conn.SendLast(w.turn, s)
}

func (c *Connection) encodeDisconnect(w *Worker, code mqtt.ReasonCode, reason, server string) netpoll.ArenaSlice {
	d := mqtt.Disconnect{Code: code}
	if reason != "" {
		d.Properties.ReasonString = message.TextProperty(reason)
		d.Properties.Has = d.Properties.Has.With(mqtt.PropReasonString)
	}
	if server != "" {
		d.Properties.ServerReference = message.TextProperty(server)
		d.Properties.Has = d.Properties.Has.With(mqtt.PropServerReference)
	}
	s := w.turn.End(d.Append(w.turn.Begin(smallPacket), c.version))
	if !c.fits(s.Len()) { // too large for the client: send only the code ([MQTT-3.14.2-3])
		d = mqtt.Disconnect{Code: code}
		s = w.turn.End(d.Append(w.turn.Begin(smallPacket), c.version))
	}
	return s
}

// sendAck sends a PUBACK, PUBREC, PUBREL or PUBCOMP.
//
// While the worker is reading this connection, acknowledgements are buffered until all packets from
// that read have been handled. Otherwise the acknowledgements would be interleaved with the
// messages for subscribers in the turn's arena, the buffer in which outgoing packets are encoded.
// With buffering, those messages stay adjacent and can be sent as one contiguous slice.
// Acknowledgements keep their order, but a PUBLISH to the same client may overtake them.
func (c *Connection) sendAck(w *Worker, kind mqtt.Type, id uint16, code mqtt.ReasonCode) {
	w.Count(PacketsSent, 1)
	if w.reading == c {
		w.acks = mqtt.AppendAck(w.acks, c.version, kind, id, code)
		return
	}
	c.writeResponse(w, w.turn.End(mqtt.AppendAck(w.turn.Begin(maxAck), c.version, kind, id, code)))
}

// flushAcks writes the acknowledgements buffered by sendAck to the connection.
func (c *Connection) flushAcks(w *Worker) {
	if len(w.acks) == 0 || w.reading != c {
		return
	}
	s := w.turn.End(append(w.turn.Begin(len(w.acks)), w.acks...))
	w.acks = w.acks[:0]
	c.writeResponse(w, s)
}

// maxAck is the maximum size in bytes of an acknowledgement without properties.
const maxAck = 5

// write sends a response to the connection, after any buffered acknowledgements.
func (c *Connection) write(w *Worker, s netpoll.ArenaSlice) {
	c.flushAcks(w)
	c.writeResponse(w, s)
}

// writeLast sends the connection's last packet, after all other output.
func (c *Connection) writeLast(w *Worker, s netpoll.ArenaSlice) {
	c.flushAcks(w)
	c.writeNow(w, s)
}

// writeResponse is like writeNow, but s goes ahead of the deliveries that wait for a slow link.
func (c *Connection) writeResponse(w *Worker, s netpoll.ArenaSlice) {
	if c.observeOutput(w, s) {
		c.conn.SendUrgent(w.turn, s)
	}
}

// writeNow sends encoded bytes to the connection, ahead of any buffered acknowledgements.
func (c *Connection) writeNow(w *Worker, s netpoll.ArenaSlice) {
	if c.observeOutput(w, s) {
		c.conn.Send(w.turn, s)
	}
}

// observeOutput records packets that are about to be sent. It returns false if they must not be.
func (c *Connection) observeOutput(w *Worker, s netpoll.ArenaSlice) bool {
	switch c.tracking {
	case trackedHere:
		c.rare.tracker.ObserveOutput(s.Bytes())
	case replaced: // drop a late response; the session's next owner sends it again
		return false
	case publishing:
		if c.rare.tracker.HoldOutput(s.Bytes()) {
			return false
		}
	}
	w.Count(BytesSent, s.Len())
	return true
}

// writeWithPayload is like writeNow for a PUBLISH in two parts. payload must never be modified.
func (c *Connection) writeWithPayload(w *Worker, header netpoll.ArenaSlice, payload []byte) {
	switch c.tracking {
	case trackedHere:
		c.rare.tracker.ObserveOutput(header.Bytes())
	case replaced:
		return
	}
	w.Count(BytesSent, header.Len()+len(payload))
	c.conn.SendPair(w.turn, header, netpoll.ShareBytes(payload))
}

// encodablePacket is a packet that is encoded for a single connection.
type encodablePacket interface {
	Append(dst []byte, v mqtt.Version) []byte
}

// sendPacket sends any packet other than PUBLISH, PUBACK, PUBREC, PUBREL and PUBCOMP. Such a packet
// cannot be dropped, so the connection is closed if the packet exceeds the client's Maximum Packet
// Size ([MQTT-3.1.2-24]).
func (c *Connection) sendPacket(w *Worker, p encodablePacket) {
	if c.tracking != untracked && (c.client == nil || c.client.hasFlag(dead)) {
		return // the session's next owner responds
	}
	s := w.turn.End(p.Append(w.turn.Begin(smallPacket), c.version))
	if !c.fits(s.Len()) {
		c.Log(slog.LevelInfo, "response exceeds the client's maximum packet size", "bytes", s.Len())
		c.closeWithReason(w, mqtt.PacketTooLarge, "a response exceeds the client's Maximum Packet Size", "")
		return
	}
	c.write(w, s)
	w.Count(PacketsSent, 1)
}

// fits reports whether a packet of size bytes is within the client's Maximum Packet Size.
func (c *Connection) fits(size int) bool {
	switch {
	case c.client != nil:
		return c.client.sess.Fits(size)
	case c.rare != nil && c.rare.handshake != nil:
		return fits(c.rare.handshake.packet, size)
	}
	return true
}

// fits reports whether a packet of size bytes is within the Maximum Packet Size of the CONNECT p.
func fits(p *mqtt.Connect, size int) bool {
	return !p.Properties.Has.Contains(mqtt.PropMaximumPacketSize) || size <= int(p.Properties.MaximumPacketSize)
}

// smallPacket is the buffer size reserved for encoding a packet other than PUBLISH. Most such
// packets fit; a larger one needs an extra copy.
const smallPacket = 128

// asRefusal converts err to the form in which another node receives it. It returns nil for nil.
func asRefusal(err error) *mqtt.Error {
	if err == nil {
		return nil
	}
	code, reason := codeAndReason(err)
	return &mqtt.Error{Code: code, Reason: reason}
}

// codeAndReason returns the MQTT reason code and reason string for err.
func codeAndReason(err error) (mqtt.ReasonCode, string) {
	if e, ok := errors.AsType[*mqtt.Error](err); ok {
		return e.Code, e.Reason
	}
	if r, ok := errors.AsType[*session.Redirect](err); ok {
		return r.Code(), r.Reference
	}
	if n, ok := errors.AsType[*authUnavailableError](err); ok {
		return mqtt.ServerUnavailable, n.cause
	}
	return mqtt.UnspecifiedError, ""
}

// Drained is called when the outbound buffer has drained. It resumes sending queued and retained
// messages.
func (c *Connection) Drained(t *netpoll.Turn) {
	if c.state != connLive {
		return
	}
	w := c.b.worker(t)
	c.pump(w)
}

// Alarm is called when the connection's timer fires. It closes a connection that has not sent
// CONNECT in time, or has been silent for 1.5 times its keep alive ([MQTT-3.1.2-22] of 5.0,
// [MQTT-3.1.2-24] of 3.1.1). It first reads any pending input, because a client's packets may have
// arrived while the event loop was stalled. A stall would otherwise time out hundreds of healthy
// clients.
func (c *Connection) Alarm(t *netpoll.Turn) {
	w := c.b.worker(t)
	if c.state == connClosing {
		c.closeWithPacket(w, c.rare.finalPacket, 0)
		return
	}
	was := c.state
	if was != connLive || c.keepAlive() > 0 && c.keepAliveRemaining(t) <= 0 {
		c.conn.ReadNow()
	}
	switch c.state {
	case connNew, connAuth, connWaiting:
		if p := c.pacedConnect(); p != nil && c.state == was {
			p.checkDeadline(w)
			return
		}
		if c.state != was || c.isLoginQueued() || c.expectsOwner(w) { // it waits for the broker
			c.conn.SetAlarm(connectGracePeriod)
			return
		}
		c.Log(slog.LevelInfo, "timed out waiting for CONNECT")
		w.Count(ConnectsRefused, 1)
		c.becomeClosing()
		c.conn.Abort()
	case connLive:
		if err := c.b.Access.checkExpiry(t, c.client.readRare().full); err != nil {
			c.revoke(w, err)
			return
		}
		if c.checkAckStall(w) {
			return
		}
		c.releaseIdleWindows(t)
		if left := c.keepAliveRemaining(t); c.keepAlive() == 0 || left > 0 {
			c.resetTimer(t, max(0, left))
			return
		}
		c.timeOut(w)
	}
}

// timeOut closes a connection whose keep alive has expired.
func (c *Connection) timeOut(w *Worker) {
	c.Log(slog.LevelInfo, "keep alive timeout")
	c.closeWithReason(w, mqtt.KeepAliveTimeout, "no packet received within 1.5 times the keep alive interval", "")
}

// connectGracePeriod is the extra time allowed to process a CONNECT or an authentication step, so
// that a packet that arrives just before the deadline does not time out.
const connectGracePeriod = 10 * time.Second

// keepAliveRemaining returns the milliseconds until the keep alive timeout.
func (c *Connection) keepAliveRemaining(t *netpoll.Turn) int64 {
	if c.pauseReasons != 0 || c.keepAlive() == 0 || c.tracking == trackedByProxy {
		return c.keepAliveTimeout() // reading is paused, or this node does not enforce a keep alive
	}
	return c.keepAliveTimeout() - c.quietTime(t)
}

// quietTime returns the milliseconds since the client's last activity.
func (c *Connection) quietTime(t *netpoll.Turn) int64 {
	return int64(int32(uint32(t.Awake()) - c.lastSeen))
}

// keepAlive returns the negotiated keep alive in seconds. It returns 0 if keep alive is disabled or
// the connection has no client.
func (c *Connection) keepAlive() uint16 {
	if c.client == nil {
		return 0
	}
	return c.client.sess.KeepAlive()
}

// keepAliveTimeout returns how long the client may be silent, in milliseconds: 1.5 times its keep
// alive ([MQTT-3.1.2-24]). It returns 0 if there is no limit.
func (c *Connection) keepAliveTimeout() int64 { return int64(c.keepAlive()) * 1500 }

// Closed is called when the connection has been closed by either side. It detaches the client.
func (c *Connection) Closed(t *netpoll.Turn, err error) {
	w := c.b.worker(t)
	c.b.connections.Add(-1)
	if c.conn.Multiplexed() {
		c.b.relayed.Add(-1)
	}
	if c.state == connLive && err != nil && !errors.Is(err, io.EOF) {
		c.Log(slog.LevelDebug, "connection lost", "error", err)
	}
	if c.tracking == reattaching && !c.conn.Multiplexed() {
		w.endReattach(c)
		w.Count(ReattachFailures, 1)
	}
	if c.rare != nil && c.state != connClosing && (c.client == nil || c.client.hasFlag(dead)) {
		c.rare.tracker.reportSocketClosed(err)
	}
	// The connection's former publisher has closed the socket, for example because one of its
	// messages failed. Use the cause that the publisher recorded in the tracker.
	if c.tracking == trackedHere && c.rare.tracker.Cause != session.Lost {
		ownedSessions{c.b}.Closing(c, c.rare.tracker.Cause, c.rare.tracker.HasWillGrace)
	}
	interrupted := c.state == connLive && c.conn.MuxFailed()
	c.becomeClosing()
	c.cancelLogin()
	c.detachClient(w, interrupted)
	if c.rare != nil {
		c.rare.tracker.announceUnattachedClose(t, c.conn, err)
		c.rare.tracker.noteClosed(w)
		c.finishPublisherStop(t)
	}
}

// debugEnabled reports whether debug logging is enabled. Callers use it to avoid building log
// arguments needlessly.
func (c *Connection) debugEnabled() bool {
	return c.b.o.Log.Enabled(context.Background(), slog.LevelDebug)
}

// Log writes a log record with the connection's listener, remote address, client identifier and
// user as fields.
func (c *Connection) Log(level slog.Level, msg string, args ...any) {
	log := c.b.o.Log
	if !log.Enabled(context.Background(), level) {
		return
	}
	attrs := []any{"listener", c.listener, "peer", c.conn.RemoteAddr()}
	if c.client != nil {
		attrs = append(attrs, "client", c.client.id())
	}
	if user := c.user(); user != "" {
		attrs = append(attrs, "user", user)
	}
	log.Log(context.Background(), level, msg, append(attrs, args...)...)
}

// user returns the connection's username, which may be unauthenticated. Once the connection is
// attached, an authenticated username is stored only in the Client, so that most connections need
// no rareConnectionFields.
func (c *Connection) user() string {
	switch {
	case c.rare != nil && c.rare.user != "":
		return c.rare.user
	case c.client != nil:
		return c.client.user()
	}
	return ""
}

func (c *Connection) ensureRare() *rareConnectionFields {
	if c.rare == nil {
		c.rare = new(rareConnectionFields)
	}
	return c.rare
}

func milliseconds(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }
