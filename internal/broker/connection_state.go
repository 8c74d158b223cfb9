package broker

// connectionState is the phase of a Connection. Only the methods in this file change it.
//
//	connNew <-> connAuth, connWaiting
//	connNew  -> connLive
//	any      -> connClosing
type connectionState uint8

const (
	connNew  connectionState = iota // waiting for CONNECT
	connAuth                        // CONNECT received, waiting for AUTH
	// connWaiting means that a CONNECT was received, and is waiting for authentication or for the
	// client's session to become available.
	connWaiting
	connLive
	connClosing // closing; further input is discarded
)

// becomeAuthenticating suspends a handshake until the client sends AUTH.
func (c *Connection) becomeAuthenticating(h *handshake) {
	c.ensureRare().handshake = h
	c.state = connAuth
	c.conn.Resume()
}

// becomeWaiting suspends a handshake that waits for the broker, and pauses the input.
func (c *Connection) becomeWaiting(h *handshake) {
	c.ensureRare().handshake = h
	c.state = connWaiting
	c.conn.Pause()
	if c.isUnattachedSocket() {
		c.rare.tracker.lookAhead()
	}
}

// becomeNew ends the suspension of a handshake.
func (c *Connection) becomeNew() {
	c.rare.handshake = nil
	c.state = connNew
}

// becomeLive records that the CONNECT was accepted.
func (c *Connection) becomeLive(client *Client) {
	c.client = client
	c.state = connLive
}

// becomeClosing makes the connection discard its further input.
func (c *Connection) becomeClosing() { c.state = connClosing }
