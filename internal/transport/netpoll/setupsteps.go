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
	stream *muxStream // set for a Mux stream, which has no descriptor
	remote *net.Addr  // overrides the peer address, for example from a PROXY header
}

// setupStep identifies a step (PROXY header, TLS handshake, WebSocket upgrade) that a connection
// completes before it reaches the application's handler. Each step is implemented as a Handler, so
// the steps reuse the loop's input buffering and close handling, and share one timeout.
type setupStep byte

const (
	stepAccepted setupStep = iota
	stepProxied
	stepSecured
	stepUpgraded
)

// setupStepHandler is the common base of the setup step handlers.
type setupStepHandler struct {
	c       *Conn
	refusal RefusalCause // cause to report if the step fails
}

func (setupStepHandler) Drained(*Turn) {}

// Closed records a refusal if the step failed. If the peer disconnected on its own, the connection
// is already released and nothing is recorded.
func (h setupStepHandler) Closed(_ *Turn, err error) {
	if h.c.flags.Load()&flagClosed == 0 {
		h.c.loop.poller.listener(h.c).refuse(h.refusal, h.c.RemoteAddr(), err)
	}
}

// Alarm closes a connection that has not completed its setup within ListenConfig.ConnectTimeout. It
// first reads any pending input, because the peer may have sent its data in time while the loop was
// too busy to read it.
func (h setupStepHandler) Alarm(t *Turn) {
	late := h.c.handler
	h.c.ReadNow()
	switch h.c.handler {
	case nil:
	case late:
		h.c.loop.poller.listener(h.c).refuse(TimedOut, h.c.RemoteAddr(), nil)
		h.c.Abort()
	default:
		h.c.handler.Alarm(t)
	}
}

// nextStep installs the handler of the next setup step, given the step that was just completed.
// After the last step it installs the application's handler, which is nil if ListenConfig.Open
// refuses the connection.
func (l *Loop) nextStep(c *Conn, done setupStep) {
	l.handlerReplaced = true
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

// extend returns c.ext, allocating it if necessary. It may be called only before the application's
// handler has the connection, because other goroutines then read c.ext without a lock.
func (c *Conn) extend() *rareConnFields {
	if c.ext == nil {
		c.ext = new(rareConnFields)
	}
	return c.ext
}

// extendWebSocket adds the WebSocket layer to c. If c.ext does not exist yet, it is allocated
// together with the layer as one object. The saving matters with a million connections.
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

// handlePortableInput processes raw bytes read by the portable back end. The slice is valid only
// during the call.
func (l *Loop) handlePortableInput(c *Conn, b []byte) {
	if c.ext.tls != nil && c.ext.tls.active {
		l.decrypt(c, b)
		return
	}
	dst, have := l.readBuffer(c, len(b))
	l.processInput(c, dst, have, copy(dst[have:], b))
}

// processInput decodes any WebSocket framing in newly read bytes and passes the input to the
// handler. The buffer b comes from readBuffer: b[:have] is earlier unconsumed input, and the next n
// bytes are new.
func (l *Loop) processInput(c *Conn, b []byte, have, n int) {
	var wsErr *wsError
	if c.ext != nil && c.ext.ws != nil {
		n, wsErr = c.ext.ws.decode(c, &l.turn, b[have:have+n])
	}
	if in := c.in.Load(); in != nil {
		in.buf = b[:have+n]
	}
	if n > 0 {
		l.deliverInput(c, b[:have+n])
	} else {
		l.restoreInput(c, b, have)
	}
	if wsErr != nil && c.handler != nil && c.flags.Load()&flagsNoSend == 0 {
		c.ext.ws.code = wsErr.code
		if wsErr.closing {
			c.ext.ws.closeReceived = l.deferHangup(c)
			if !c.ext.ws.closeReceived {
				l.fail(c, io.EOF)
			}
			return
		}
		l.fail(c, wsErr)
	}
}

// restoreInput is called after a read that added no data. Before the read, readBuffer may have
// moved the connection's unconsumed input, b[:have], to the loop's buffer. If so, restoreInput
// saves that input in the connection again.
func (l *Loop) restoreInput(c *Conn, b []byte, have int) {
	if c.in.Load() == nil && have > 0 {
		c.keepInput(b[:have])
	}
}

// sendClose sends the WebSocket close frame and the TLS close_notify alert, if they apply and have
// not been sent yet. It reports whether it sent either.
func (l *Loop) sendClose(c *Conn) bool {
	sent := false
	if x := c.ext; x != nil && x.ws != nil && !x.ws.closeSent {
		x.ws.closeSent = true
		sent = true
		c.sendRaw(&l.turn, x.ws.closeFrame())
	}
	if x := c.ext; x != nil && x.tls != nil && x.tls.active && !x.tls.closeSent {
		x.tls.closeSent = true
		sent = true
		x.tls.sendCloseNotify(&l.turn)
	}
	return sent
}

// sendRaw sends b without WebSocket framing, after all previously sent output. It is used for
// control frames and HTTP responses.
func (c *Conn) sendRaw(t *Turn, b []byte) {
	c.flush(t)
	if c.ext != nil && c.ext.tls != nil && c.ext.tls.active {
		c.ext.tls.encrypt(t, b)
		return
	}
	c.writeBytes(t, b)
}

// dropLayers frees the resources of the TLS layer, if there is one.
func (c *Conn) dropLayers() {
	if c.ext != nil && c.ext.tls != nil {
		c.ext.tls.close()
	}
}
