package broker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Connection is one connection: the handler that its loop calls, from accept to close. All its
// fields belong to that loop.
type Connection struct {
	*ListenerInfo
	conn   *netpoll.Conn
	client *Client // set when the CONNECT was accepted
	rare   *rareConnectionFields
	// seen is when the client last showed that it is there, in time awake modulo 49 days: by a
	// packet, or by a part of one, since it cannot send PINGREQ in the middle of a large packet. A
	// part has partSize bytes; whoever sends fewer in all of the keep alive never finishes.
	seen uint32
	// When it was accepted, in node time. An int64 would make a Connection a third larger.
	sinceSeconds uint32
	sinceMillis  uint16
	// parts are those that the unfinished packet had when the client was seen, modulo 65536.
	parts   uint16
	version mqtt.Version
	state   connectionState
	stops   uint8                   // why it is not read, bits
	end     session.DisconnectCause // why it ends, once somebody has said so
}

// rareConnectionFields holds the fields that few connections need, or only for a moment.
type rareConnectionFields struct {
	connect  *pendingConnect // between CONNECT and CONNACK
	login    *pendingLogin   // Access thinks about it
	peer     *ClientIdentity // nil without an Access
	user     string
	exchange *session.AuthExchange   // enhanced authentication, nil without
	last     []byte                  // a packet that is held back, see part
	share    *access.ConnectionQuota // in the client's quota; nil: it has none
	ahead    pingLookahead
	acks     ackStall
	resend   expectedResend
}

type connectionState uint8

const (
	linkNew  connectionState = iota // waits for CONNECT
	linkAuth                        // has sent CONNECT, and has to send AUTH
	// has sent CONNECT, and waits until Access has answered, and its client can be had
	linkWaiting
	linkLive
	linkEnding // we have said goodbye; whatever arrives is not read
)

// Client is the one that the connection is of, nil unless it is live.
func (c *Connection) Client() *Client { return c.client }

// Version is that of the protocol which the client speaks.
func (c *Connection) Version() mqtt.Version { return c.version }

// Live tells whether the client is connected: its CONNECT was accepted, and nobody has said
// goodbye.
func (c *Connection) Live() bool { return c.state == linkLive }

// Post sends mail to the loop of the connection. Any goroutine may call it; all else belongs to
// that loop.
func (c *Connection) Post(m netpoll.Mail) { c.conn.Loop().Post(m) }

// do is Post of a function: see netpoll.Loop.Do.
func (c *Connection) do(f func(*netpoll.Turn)) { c.conn.Loop().Do(f) }

// Data takes the packets of b, as many as are whole. What is acknowledged meanwhile goes to the
// connection in one piece at the end.
func (c *Connection) Data(t *netpoll.Turn, b []byte) (int, error) {
	w := c.b.worker(t)
	w.reading = c
	w.work = connectionWorkMeter{}
	used, err := c.readPackets(w, b)
	c.pumpSettled(w)
	if parts := uint16((len(b) - used) / partSize); used > 0 || parts != c.parts {
		c.seen, c.parts = uint32(t.Awake()), parts
	}
	w.Count(BytesReceived, used)
	w.Count(PacketsReceived, w.work.packets)
	c.hear(w, b, used)
	c.putAcks(w)
	w.reading = nil
	return used, err
}

const partSize = 64

func (c *Connection) readPackets(w *Worker, b []byte) (int, error) {
	used := 0
	for c.state != linkWaiting && c.state != linkEnding && c.stops == 0 {
		h, ok, err := mqtt.ParseHeader(b[used:])
		if err == nil && ok {
			if err = c.admit(h); err == nil && c.state == linkLive {
				err = h.Check(c.version)
			}
		} else if err == nil && c.state == linkNew && len(b) > used && b[used] != byte(mqtt.CONNECT)<<4 {
			err = c.admit(mqtt.Header{Type: mqtt.Type(b[used] >> 4)})
		}
		whole := ok && len(b)-used-h.Size >= int(h.Remaining)
		if err == nil && !whole && c.holdsTooMuch(len(b)-used) {
			w.Count(ReclaimedInput, 1)
			err = errShort
		}
		if err != nil {
			if err = c.reject(w, err, h, b[used:]); err != nil {
				return used, err
			}
			break
		}
		if !whole {
			break
		}
		size := h.Size + int(h.Remaining)
		body := b[used+h.Size : used+size]
		w.current.burst.follows = false
		if err = c.packet(w, h, body); err == session.ErrQuota {
			c.PauseReading(stopQuota) // the packet comes again
			break
		}
		used += size
		w.work.packets++
		if err != nil && err != io.EOF {
			err = c.reject(w, err, h, b[used-size:])
		}
		if err != nil {
			return used, err
		}
		switch {
		case used == len(b) || c.state != linkLive || c.stops != 0:
		case w.current.burst.follows && c.mayLeadBurst(w.current):
			used += c.takeBurst(w, body, b[used:])
		case isAck(h.Type):
			used += c.takeAcks(w, b[used:])
		}
		w.turn.Cycle()
		if w.work.spent() {
			c.giveWay(w)
		}
	}
	if c.state == linkEnding {
		return len(b), nil
	}
	return used, nil
}

// admit refuses a packet by its fixed header, before its body is waited for: what is
// not a CONNECT first, and what is larger than allowed.
func (c *Connection) admit(h mqtt.Header) error {
	var limit uint32
	switch c.state {
	case linkLive:
		limit = c.client.sess.Limits().MaxPacketSize // what it was told
	case linkNew, linkAuth:
		now := c.b.limits.Load()
		limit = min(now.Session.MaxPacketSize, now.MaxConnectSize)
	default:
		limit = c.b.limits.Load().Session.MaxPacketSize
	}
	if c.state == linkNew {
		if h.Type != mqtt.CONNECT {
			// [MQTT-3.1.0-1]
			return &mqtt.Error{Code: mqtt.ProtocolError, Reason: "the first packet must be CONNECT"}
		}
	}
	if uint64(h.Size)+uint64(h.Remaining) > uint64(limit) {
		return &mqtt.Error{Code: mqtt.PacketTooLarge, Reason: fmt.Sprintf("a packet of %d bytes, where %d are allowed", h.Len(), limit)}
	}
	return nil
}

func (c *Connection) packet(w *Worker, h mqtt.Header, body []byte) error {
	if c.state == linkAuth && h.Type != mqtt.AUTH && h.Type != mqtt.DISCONNECT {
		// [MQTT-3.1.2-30]
		return &mqtt.Error{Code: mqtt.ProtocolError, Reason: "enhanced authentication is not over"}
	}
	if isAck(h.Type) {
		return c.onAck(w, h, body)
	}
	c.pumpSettled(w)
	switch h.Type {
	case mqtt.PUBLISH:
		return c.onPublish(w, h, body)
	case mqtt.SUBSCRIBE:
		return c.onSubscribe(w, h, body)
	case mqtt.UNSUBSCRIBE:
		return c.onUnsubscribe(w, h, body)
	case mqtt.PINGREQ:
		return c.onPing(w, h, body)
	case mqtt.DISCONNECT:
		return c.onDisconnect(w, h, body)
	case mqtt.AUTH:
		return c.onAuth(w, h, body)
	case mqtt.CONNECT:
		if c.state == linkNew {
			c.conn.Heard()
			return c.onConnect(w, body)
		}
		return &mqtt.Error{Code: mqtt.ProtocolError, Reason: "second CONNECT"} // [MQTT-3.1.0-2]
	default:
		return &mqtt.Error{Code: mqtt.ProtocolError, Reason: "packet that only a server may send"}
	}
}

func (c *Connection) onPing(w *Worker, h mqtt.Header, body []byte) error {
	var p mqtt.Pingreq
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	if c.rare != nil && c.rare.ahead.pings > 0 {
		c.rare.ahead.pings--
		return nil
	}
	c.pong(w)
	return nil
}

func (c *Connection) pong(w *Worker) {
	buf := w.turn.Begin(2)
	c.put(w, w.turn.End((*mqtt.Pingresp)(nil).Append(buf, c.version)))
	w.Count(PacketsSent, 1)
}

// Fail ends the connection for a reason that is the client's: a 5.0 client that has been
// accepted is told with DISCONNECT, one that has not with CONNACK where CONNECT was
// understood; a 3.1.1 client sees the connection close ([MQTT-4.13.1-1], [MQTT-4.8.0-1]).
func (c *Connection) Fail(w *Worker, err error) error {
	w.Count(ProtocolErrors, 1)
	code, reason := consequence(err)
	c.refused(w, "connection refused", c.clientID(), code, false, "detail", reason)
	c.quit(w, code, reason, "")
	return err
}

// quit says goodbye with a code where the protocol allows it, and perhaps the server to go to.
func (c *Connection) quit(w *Worker, code mqtt.ReasonCode, reason, server string) {
	if c.state == linkEnding {
		return
	}
	if c.state == linkLive && c.version == mqtt.V5 {
		c.sendDisconnect(w, code, reason, server)
	}
	c.putAcks(w)
	if c.state = linkEnding; c.end == session.Lost { // nobody has said why
		c.end = session.CauseOf(code)
	}
	c.conn.Close(w.turn)
}

func (c *Connection) sendDisconnect(w *Worker, code mqtt.ReasonCode, reason, server string) {
	c.put(w, c.disconnect(w, code, reason, server))
	w.Count(PacketsSent, 1)
}

func (c *Connection) disconnect(w *Worker, code mqtt.ReasonCode, reason, server string) netpoll.ArenaSlice {
	d := mqtt.Disconnect{Code: code}
	if reason != "" {
		d.Properties.ReasonString = []byte(reason)
		d.Properties.Has = d.Properties.Has.With(mqtt.PropReasonString)
	}
	if server != "" {
		d.Properties.ServerReference = []byte(server)
		d.Properties.Has = d.Properties.Has.With(mqtt.PropServerReference)
	}
	s := w.turn.End(d.Append(w.turn.Begin(smallPacket), c.version))
	if !c.fits(s.Len()) { // the code alone says enough ([MQTT-3.14.2-3])
		d = mqtt.Disconnect{Code: code}
		s = w.turn.End(d.Append(w.turn.Begin(smallPacket), c.version))
	}
	return s
}

// sendAck sends one of the four acknowledgements. While packets of the client are taken it is held
// until all of them are: else it would lie between two messages that they led to, in the arena of
// the turn, and each of these be a piece of its own for whoever gets both. The order of
// acknowledgements stays; a PUBLISH to the same client may overtake them.
func (c *Connection) sendAck(w *Worker, kind mqtt.Type, id uint16, code mqtt.ReasonCode) {
	w.Count(PacketsSent, 1)
	if w.reading == c {
		w.acks = mqtt.AppendAck(w.acks, c.version, kind, id, code)
		return
	}
	c.putNow(w, w.turn.End(mqtt.AppendAck(w.turn.Begin(maxAck), c.version, kind, id, code)))
}

// putAcks hands what sendAck has held to the connection.
func (c *Connection) putAcks(w *Worker) {
	if len(w.acks) == 0 || w.reading != c {
		return
	}
	s := w.turn.End(append(w.turn.Begin(len(w.acks)), w.acks...))
	w.acks = w.acks[:0]
	c.putNow(w, s)
}

// maxAck is the size of an acknowledgement without properties.
const maxAck = 5

// put hands encoded bytes to the connection, behind the acknowledgements of what came before.
func (c *Connection) put(w *Worker, s netpoll.ArenaSlice) {
	c.putAcks(w)
	c.putNow(w, s)
}

// putNow hands encoded bytes to the connection, before acknowledgements that are held.
func (c *Connection) putNow(w *Worker, s netpoll.ArenaSlice) {
	w.Count(BytesSent, s.Len())
	c.conn.Send(w.turn, s)
}

// encodablePacket is a packet that is encoded for a single connection.
type encodablePacket interface {
	Append(dst []byte, v mqtt.Version) []byte
}

// sendPacket sends a packet other than PUBLISH and its acknowledgements, which as a rule is small.
// One that the client does not take, and that cannot be left out, ends the connection
// ([MQTT-3.1.2-24]).
func (c *Connection) sendPacket(w *Worker, p encodablePacket) {
	s := w.turn.End(p.Append(w.turn.Begin(smallPacket), c.version))
	if !c.fits(s.Len()) {
		c.Log(slog.LevelInfo, "packet too large for the client", "bytes", s.Len())
		c.quit(w, mqtt.PacketTooLarge, "an answer is larger than the client takes", "")
		return
	}
	c.put(w, s)
	w.Count(PacketsSent, 1)
}

// fits tells whether the client takes a packet of so many bytes.
func (c *Connection) fits(size int) bool {
	switch {
	case c.client != nil:
		return c.client.sess.Fits(size)
	case c.rare != nil && c.rare.connect != nil:
		return fits(c.rare.connect.packet, size)
	}
	return true
}

// fits tells the same of a client that has sent no more than its CONNECT.
func fits(p *mqtt.Connect, size int) bool {
	return !p.Properties.Has.Contains(mqtt.PropMaximumPacketSize) || size <= int(p.Properties.MaximumPacketSize)
}

// smallPacket is the size that most packets other than PUBLISH are below; a longer one costs a
// copy.
const smallPacket = 128

// consequence is the reason code of an error, for the wire.
func consequence(err error) (mqtt.ReasonCode, string) {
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

// Drained goes on with what waited for the client to read: queued messages and the replay of
// retained ones.
func (c *Connection) Drained(t *netpoll.Turn) {
	if c.state != linkLive {
		return
	}
	w := c.b.worker(t)
	c.pump(w)
}

// Alarm ends a connection that has not sent CONNECT in time, or nothing at all within one and a
// half times its keep alive ([MQTT-3.1.2-24] of 5.0, [MQTT-3.1.2-24] of 3.1.1). Before that it
// hears what has come: the loop may be late itself, and hundreds of clients with it.
func (c *Connection) Alarm(t *netpoll.Turn) {
	w := c.b.worker(t)
	if c.state == linkEnding {
		c.part(w, c.rare.last, 0)
		return
	}
	was := c.state
	if was != linkLive || c.keepAlive() > 0 && c.left(t) <= 0 {
		c.conn.ReadNow()
	}
	switch c.state {
	case linkNew, linkAuth, linkWaiting:
		if c.state != was { // it is our turn
			c.conn.SetAlarm(answerPatience)
			return
		}
		c.Log(slog.LevelInfo, "no CONNECT in time")
		w.Count(ConnectsRefused, 1)
		c.state = linkEnding
		c.conn.Abort()
	case linkLive:
		if c.loginExpired(t) {
			c.expire(w)
			return
		}
		if c.stuck(w) {
			return
		}
		if left := c.left(t); c.keepAlive() == 0 || left > 0 {
			c.watch(t, max(0, left))
			return
		}
		c.Log(slog.LevelInfo, "keep alive timeout")
		c.quit(w, mqtt.KeepAliveTimeout, "nothing came from the client for one and a half times its keep alive", "")
	}
}

// answerPatience is how long a CONNECT, or a step of its authentication, may take that came at the
// last moment.
const answerPatience = 10 * time.Second

// left is for how many milliseconds the client may still be silent.
func (c *Connection) left(t *netpoll.Turn) int64 {
	if c.stops != 0 || c.keepAlive() == 0 {
		return c.patience() // it is we who do not listen, or nobody counts
	}
	return c.patience() - int64(int32(uint32(t.Awake())-c.seen))
}

// keepAlive is what CONNECT or the server said, in seconds; 0 for ever, and without a client.
func (c *Connection) keepAlive() uint16 {
	if c.client == nil {
		return 0
	}
	return c.client.sess.KeepAlive()
}

// patience is for how many milliseconds a client may be silent: one and a half times its keep alive
// ([MQTT-3.1.2-24]); 0: for ever.
func (c *Connection) patience() int64 { return int64(c.keepAlive()) * 1500 }

// Closed is the end of the connection, whoever ended it.
func (c *Connection) Closed(t *netpoll.Turn, err error) {
	w := c.b.worker(t)
	c.b.links.Add(-1)
	if c.state == linkLive && err != nil && !errors.Is(err, io.EOF) {
		c.Log(slog.LevelDebug, "connection lost", "error", err)
	}
	c.state = linkEnding
	c.abandon()
	c.detach(w)
}

// debugs tells whether records of level debug are wanted, so that nobody makes their arguments in
// vain.
func (c *Connection) debugs() bool { return c.b.o.Log.Enabled(context.Background(), slog.LevelDebug) }

// Log writes a record about the connection.
func (c *Connection) Log(level slog.Level, msg string, args ...any) {
	log := c.b.o.Log
	if !log.Enabled(context.Background(), level) {
		return
	}
	attrs := []any{"listener", c.listener, "peer", c.conn.RemoteAddr()}
	if c.client != nil {
		attrs = append(attrs, "client", c.client.id())
	}
	if c.rare != nil && c.rare.user != "" {
		attrs = append(attrs, "user", c.rare.user)
	}
	log.Log(context.Background(), level, msg, append(attrs, args...)...)
}

func (c *Connection) rest() *rareConnectionFields {
	if c.rare == nil {
		c.rare = new(rareConnectionFields)
	}
	return c.rare
}

// awaits tells whether the client is still there, and waits for what a CONNECT comes to.
func (c *Connection) awaits(pending *pendingConnect) bool {
	return c.state == linkWaiting && c.rare.connect == pending
}

func milliseconds(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// suspend stops reading the connection while its CONNECT waits for something. It gives the CONNECT
// with bytes of its own, for awaits and resumeWith.
func (c *Connection) suspend(pending *pendingConnect) *pendingConnect {
	own := pending.own()
	own.paused = true
	c.state = linkWaiting
	c.rest().connect = own
	c.conn.Pause()
	return own
}
