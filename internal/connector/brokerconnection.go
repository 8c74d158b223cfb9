package connector

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// brokerConnection is an MQTT client connection to a broker. It is used both for sending and for
// receiving messages.
type brokerConnection struct {
	conn    net.Conn
	r       *bufio.Reader
	version mqtt.Version
	resumed bool // the broker resumed an existing session
	// grantedExpiry is the session expiry interval in seconds if the broker shortened it, or -1.
	grantedExpiry int64
	// hidesRetain is set if the broker clears the retain flag of live messages, as MQTT 3.1.1 does.
	hidesRetain    bool
	maxPacketSize  int           // largest packet that the broker accepts, in bytes
	receiveMaximum int           // maximum number of unacknowledged messages
	qos            byte          // highest QoS that the broker supports
	brokerID       string        // identity of the broker; see connector.dial
	announcedID    bool          // the broker announced its identity in CONNACK
	keepAlive      time.Duration // negotiated keep alive interval
	timeout        time.Duration // limit for a write and for a ping response

	writing  sync.Mutex
	buf      []byte // output buffer; the writing mutex guards it and the fields below
	wrote    time.Time
	writeErr error // error of the last write
}

// keepAlive is the keep alive interval requested from remote brokers. A ping is sent after half of
// it has passed without a write.
const keepAlive = 30 * time.Second

// openConnection connects to the broker at o.URL. It returns the connection and the CONNACK
// properties.
func openConnection(ctx context.Context, o *client.Options) (*brokerConnection, *mqtt.Properties, error) {
	conn, r, ack, err := client.Open(ctx, *o)
	if err != nil {
		return nil, nil, err
	}
	p := &ack.Properties
	l := &brokerConnection{
		conn: conn, r: r, version: o.Version, resumed: ack.SessionPresent, maxPacketSize: 1 << 30, receiveMaximum: 65535, qos: 2, keepAlive: o.KeepAlive, timeout: o.Timeout, wrote: time.Now(),
	}
	if l.grantedExpiry = -1; p.Has.Contains(mqtt.PropSessionExpiry) && p.SessionExpiry < o.Properties.SessionExpiry {
		l.grantedExpiry = int64(p.SessionExpiry)
	}
	l.hidesRetain = o.Version != mqtt.V5 && !o.Bridge
	if p.Has.Contains(mqtt.PropReceiveMaximum) {
		l.receiveMaximum = int(p.ReceiveMaximum)
	}
	if p.Has.Contains(mqtt.PropMaximumQoS) {
		l.qos = p.MaximumQoS
	}
	if p.Has.Contains(mqtt.PropMaximumPacketSize) {
		l.maxPacketSize = int(p.MaximumPacketSize)
	}
	if p.Has.Contains(mqtt.PropServerKeepAlive) {
		l.keepAlive = time.Duration(p.ServerKeepAlive) * time.Second
	}
	return l, p, nil
}

// addIdentity adds a user property to CONNECT that marks the client as a connector and identifies
// the local broker.
func (c *connector) addIdentity(o *client.Options) {
	o.Properties.User = o.Properties.User.Append(session.IdentityProperty, c.set.self)
	o.Properties.Has = o.Properties.Has.With(mqtt.PropUser)
}

// dial connects to the remote broker. The caller sets the client ID and session options in o, and
// dial fills in the rest from the connector's settings.
func (c *connector) dial(ctx context.Context, o *client.Options) (l *brokerConnection, err error) {
	o.URL, o.Username, o.KeepAlive, o.Timeout = c.o.URL, c.o.Username, keepAlive, c.o.Timeout
	c.addIdentity(o)
	if o.TLS, err = c.tlsConfig(); err != nil {
		return nil, err
	}
	if c.o.PasswordFile != "" {
		password, err := readSecret(c.o.PasswordFile)
		if err != nil {
			return nil, err
		}
		o.Password = []byte(password)
	}
	l, p, err := c.negotiateVersion(ctx, o)
	if err != nil {
		return nil, err
	}
	// If the broker announces no identity, derive one from the local broker and the connector name.
	l.brokerID = c.set.self + "@" + c.Name
	if id, ok := p.User.Get(session.IdentityProperty); ok {
		l.brokerID, l.announcedID = shortIdentity(string(id)), true
	}
	switch {
	case l.brokerID == c.set.self:
		err = errors.New("the connector URL points to this broker; set it to the address of a remote broker")
	case l.version != mqtt.V5 && c.o.LoopingRoute() != "":
		err = fmt.Errorf("messages sent by %q would loop forever, because the remote broker supports only MQTT 3.1.1 (no loop detection); use a separate topic prefix for one direction", c.o.LoopingRoute())
	case l.qos == 0:
		err = errors.New("the remote broker supports only QoS 0, but connectors require QoS 1 to confirm delivery")
	}
	if err != nil {
		return nil, errors.Join(err, l.conn.Close())
	}
	return l, nil
}

// tryBroker opens a test connection and returns a description of the remote broker's capabilities.
func (c *connector) tryBroker(ctx context.Context) (string, error) {
	l, err := c.dial(ctx, &client.Options{ClientID: c.probeID(), CleanStart: true})
	if isClosedByPeer(err) && c.o.Version == "5" {
		err = fmt.Errorf("%w: the remote broker closed the connection; if it supports only MQTT 3.1.1, set version: 3.1.1", err)
	}
	if err != nil {
		return "", err
	}
	says := "connected with MQTT 3.1.1"
	if l.version == mqtt.V5 {
		says = fmt.Sprintf("connected with MQTT 5.0, up to %d messages in flight", l.receiveMaximum)
	}
	if l.maxPacketSize < 1<<30 {
		says += fmt.Sprintf(", packets up to %d bytes", l.maxPacketSize)
	}
	if l.disconnect(); len(c.in) > 0 || c.o.ExactlyOnce {
		says += c.trySession(ctx)
	}
	return says, nil
}

// writeSize is the number of buffered bytes that triggers a write.
const writeSize = 64 << 10

// write sends the buffered output. After an error, all later writes fail too, because their data
// would follow a truncated packet. The caller must hold the writing mutex.
func (c *brokerConnection) write() error {
	if len(c.buf) == 0 || c.writeErr != nil {
		return c.writeErr
	}
	c.wrote = time.Now()
	_ = c.conn.SetWriteDeadline(c.wrote.Add(c.timeout))
	_, c.writeErr = c.conn.Write(c.buf)
	c.buf = c.buf[:0]
	return c.writeErr
}

// flush is like write, but acquires the writing mutex itself.
func (c *brokerConnection) flush() error {
	c.writing.Lock()
	defer c.writing.Unlock()
	return c.write()
}

// disconnect sends DISCONNECT and closes the connection. It takes at most one second.
func (c *brokerConnection) disconnect() { c.disconnectWith(new(mqtt.Disconnect)) }

// endSession is like disconnect, and makes an MQTT 5.0 broker delete the session.
func (c *brokerConnection) endSession() {
	var d mqtt.Disconnect
	d.Properties.Has = d.Properties.Has.With(mqtt.PropSessionExpiry)
	c.disconnectWith(&d)
}

func (c *brokerConnection) disconnectWith(d *mqtt.Disconnect) {
	timer := time.AfterFunc(time.Second, func() { _ = c.conn.Close() })
	defer timer.Stop()
	c.writing.Lock()
	c.buf = d.Append(c.buf, c.version)
	_ = c.write() // the connection may already be broken
	c.writing.Unlock()
	_ = c.conn.Close()
}

// pingLoop sends PINGREQ on an idle connection until over is closed. This keeps the connection
// alive and lets the reader detect a dead peer.
func (c *brokerConnection) pingLoop(over <-chan struct{}) {
	if c.keepAlive == 0 {
		return
	}
	tick := time.NewTicker(c.keepAlive / 4)
	defer tick.Stop()
	for {
		select {
		case <-over:
			return
		case <-tick.C:
			c.writing.Lock()
			if time.Since(c.wrote) >= c.keepAlive/2 {
				c.buf = append(c.buf, byte(mqtt.PINGREQ)<<4, 0)
				_ = c.write() // the reader detects a broken connection
			}
			c.writing.Unlock()
		}
	}
}

// readPacket reads the next packet, reusing buf for its body.
func (c *brokerConnection) readPacket(buf []byte) (head mqtt.Header, body []byte, err error) {
	if c.r.Buffered() == 0 && c.keepAlive > 0 {
		_ = c.conn.SetReadDeadline(time.Now().Add(c.keepAlive + c.timeout))
	}
	head, body, err = mqtt.ReadPacketInto(c.r, 0, buf)
	if errors.Is(err, io.EOF) {
		err = errors.New("the broker closed the connection")
	}
	return head, body, err
}

// handleControlPacket handles a packet that is not part of a message exchange. If it returns an
// error, the caller must close the connection.
func (c *brokerConnection) handleControlPacket(head mqtt.Header, body []byte) error {
	switch head.Type {
	case mqtt.PINGRESP:
		return nil
	case mqtt.DISCONNECT:
		var d mqtt.Disconnect
		if err := d.Decode(c.version, head.Flags, body); err != nil {
			return err
		}
		why := &client.DisconnectError{Disconnect: d}
		switch d.Code { // these reason codes are not the fault of a message
		case mqtt.SessionTakenOver, mqtt.ServerShuttingDown, mqtt.ServerBusy:
			return &retryAfterError{why, 0}
		}
		return why
	}
	return fmt.Errorf("the broker sent an unexpected %s packet", head.Type)
}
