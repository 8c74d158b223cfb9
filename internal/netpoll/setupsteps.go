package netpoll

import (
	"io"
	"net"
)

// rareConnFields holds the fields that only some connections need.
type rareConnFields struct {
	std    *portableConn
	tls    *tlsLayer
	ws     *wsLayer
	stream *muxStream // by a mux, instead of a descriptor
	remote *net.Addr  // from a PROXY header
}

// setupStep is one of the steps (PROXY header, TLS, WebSocket) that a connection goes through
// before its handler gets it. Each is a Handler of its own, so they share the buffering of
// incomplete input, the alarm that bounds all of them together, and the ways in which a connection
// ends.
type setupStep byte

const (
	stepAccepted setupStep = iota
	stepProxied
	stepSecured
	stepUpgraded
)

// setupStepHandler is what the handlers of the steps have in common.
type setupStepHandler struct {
	c       *Conn
	refusal RefusalCause // when the step fails
}

func (setupStepHandler) Drained(*Turn) {}

// Closed tells of a peer that was refused. One that has gone by itself has no descriptor any more.
func (p setupStepHandler) Closed(_ *Turn, err error) {
	if p.c.flags.Load()&flagClosed == 0 {
		p.c.loop.poller.listener(p.c).refuse(p.refusal, p.c.RemoteAddr(), err)
	}
}

// Alarm ends a connection that has not come through a step within ListenConfig.ConnectTimeout. What
// has come meanwhile is read first, as the loop may be late itself.
func (p setupStepHandler) Alarm(t *Turn) {
	late := p.c.handler
	p.c.ReadNow()
	switch p.c.handler {
	case nil:
	case late:
		p.c.loop.poller.listener(p.c).refuse(TooLate, p.c.RemoteAddr(), nil)
		p.c.Abort()
	default:
		p.c.handler.Alarm(t)
	}
}

// proceed gives c the handler of what comes after a step: nil if it is not wanted.
func (l *Loop) proceed(c *Conn, done setupStep) {
	l.moved = true
	cfg := &l.poller.listener(c).cfg
	switch {
	case done < stepProxied && cfg.ProxyProtocol:
		c.handler = &proxyHeaderHandler{setupStepHandler{c, BadProxy}}
	case done < stepSecured && cfg.TLS != nil:
		c.handler = startTLS(c, cfg)
	case done < stepUpgraded && cfg.WebSocket != nil:
		c.handler = &upgradeHandler{setupStepHandler{c, BadUpgrade}, cfg.WebSocket}
	default:
		c.handler = cfg.Open(c)
	}
}

// extend returns the extra state of c. Only before its handler gets the connection, so that others
// may read it.
func (c *Conn) extend() *rareConnFields {
	if c.ext == nil {
		c.ext = new(rareConnFields)
	}
	return c.ext
}

// extendWebSocket makes c a WebSocket connection. One of plain TCP, of which there may be a
// million, has all its extra state in one object.
func (c *Conn) extendWebSocket(limit uint32) {
	if c.ext != nil {
		c.ext.ws = &wsLayer{limit: limit}
		return
	}
	both := &struct {
		rareConnFields
		layer wsLayer
	}{layer: wsLayer{limit: limit}}
	both.ws = &both.layer
	c.ext = &both.rareConnFields
}

// received takes bytes as they came from the network; b is valid during the call only.
func (l *Loop) received(c *Conn, b []byte) {
	if c.ext.tls != nil && c.ext.tls.active {
		l.decrypt(c, b)
		return
	}
	dst, have := l.room(c, len(b))
	l.arrived(c, dst, have, copy(dst[have:], b))
}

// arrived takes n more bytes at b[have:], where b[:have] was not used before; b is from room.
func (l *Loop) arrived(c *Conn, b []byte, have, n int) {
	var wrong *wsError
	if c.ext != nil && c.ext.ws != nil {
		n, wrong = c.ext.ws.decode(c, &l.turn, b[have:have+n])
	}
	if in := c.in.Load(); in != nil {
		in.buf = b[:have+n]
	}
	if n > 0 {
		l.present(c, b[:have+n])
	} else {
		l.unread(c, b, have)
	}
	if wrong != nil && c.handler != nil && c.flags.Load()&flagsMute == 0 {
		c.ext.ws.code = wrong.code
		if wrong.closing {
			if c.ext.ws.over = c.adjourn(); !c.ext.ws.over {
				l.fail(c, io.EOF)
			}
			return
		}
		l.fail(c, wrong)
	}
}

// unread undoes room.
func (l *Loop) unread(c *Conn, b []byte, have int) {
	if c.in.Load() == nil && have > 0 {
		c.keepInput(b[:have])
	}
}

// sendClose sends what the layers say at the end of the stream, and reports whether it did.
func (l *Loop) sendClose(c *Conn) bool {
	said := false
	if x := c.ext; x != nil && x.ws != nil && !x.ws.left {
		x.ws.left = true
		said = true
		c.sendRaw(&l.turn, x.ws.closeFrame())
	}
	if x := c.ext; x != nil && x.tls != nil && x.tls.active && !x.tls.left {
		x.tls.left = true
		said = true
		x.tls.notify(&l.turn)
	}
	return said
}

// sendRaw sends b as it is, after what was sent before; for frames of the layers themselves.
func (c *Conn) sendRaw(t *Turn, b []byte) {
	c.flush(t)
	if c.ext != nil && c.ext.tls != nil && c.ext.tls.active {
		c.ext.tls.encrypt(t, b)
		return
	}
	c.push(t, b)
}

// dropLayers lets go of what the layers hold.
func (c *Conn) dropLayers() {
	if c.ext != nil && c.ext.tls != nil {
		c.ext.tls.end()
	}
}
