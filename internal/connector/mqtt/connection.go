package mqtt

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// brokerConnection is an MQTT client connection to a broker. It is used both for sending and for
// receiving messages.
type brokerConnection struct {
	conn net.Conn
	r    *bufio.Reader
	// The connection has these layers: TLS and WebSocket, if used, run on top of the tcp field,
	// which runs on top of the batched field. Both fields are nil for a connection to the local
	// broker.
	tcp     *progress.SlidingConn
	batched *batchedReadConn
	version mqtt.Version
	resumed bool // the broker resumed an existing session
	// grantedExpiry is the session expiry interval in seconds if the broker shortened it, or -1.
	grantedExpiry int64
	// hidesRetain is set if the broker clears the retain flag of live messages, as MQTT 3.1.1 does.
	hidesRetain    bool
	maxPacketSize  int  // largest packet that the broker accepts, in bytes
	receiveMaximum int  // maximum number of unacknowledged messages
	qos            byte // highest QoS that the broker supports
	// Each field is true unless the broker's CONNACK declared that feature unavailable.
	retain, wildcards, subscriptionIDs bool
	hasWill                            bool          // CONNECT carried a will
	brokerID                           string        // identity of the broker; see connector.dial
	announcedID                        bool          // the broker announced its identity in CONNACK
	keepAlive                          time.Duration // negotiated keep alive interval
	timeout                            time.Duration // limit for a write and for a ping response

	writing  sync.Mutex
	buf      []byte // output buffer; the writing mutex guards it and the fields below
	writeErr error  // error of the last write
	pings    uint64 // number of PINGREQ packets sent

	// Packets that the reading goroutine sends, such as acknowledgements, go to a separate buffer,
	// the control field. Reading therefore never has to wait for a long write.
	controlMu    sync.Mutex
	control      []byte        // guarded by controlMu
	flushRequest chan struct{} // asks flushLoop to write control

	pongs   uint64 // number of PINGRESP packets; used by the reading goroutine only
	closing sync.Once
}

// keepAlive is the keep alive interval requested from remote brokers. A ping is sent whenever half
// of it has passed.
const keepAlive = 30 * time.Second

// openConnection connects to the broker at o.URL. It returns the connection and the CONNACK
// properties.
func openConnection(ctx context.Context, o *client.Options) (*brokerConnection, *mqtt.Properties, error) {
	remote := &brokerConnection{
		version: o.Version, maxPacketSize: 1 << 30, receiveMaximum: 65535, qos: 2, keepAlive: o.KeepAlive, timeout: o.Timeout,
		hasWill: o.Will != nil, flushRequest: make(chan struct{}, 1),
	}
	options := *o
	if options.Dial == nil {
		scheme, _ := client.Scheme(o.URL) // client.Open reports an invalid URL
		options.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
			return remote.dialTCP(ctx, address, scheme == "mqtts" || scheme == "wss")
		}
	}
	conn, r, ack, err := client.Open(ctx, options)
	if err != nil {
		return nil, nil, err
	}
	p := &ack.Properties
	remote.conn = conn
	remote.r = r
	remote.resumed = ack.SessionPresent
	remote.retain = p.RetainAvailable || !p.Has.Contains(mqtt.PropRetainAvailable)
	remote.wildcards = p.WildcardAvailable || !p.Has.Contains(mqtt.PropWildcardAvailable)
	remote.subscriptionIDs = o.Version == mqtt.V5 && (p.SubscriptionIDAvailable || !p.Has.Contains(mqtt.PropSubscriptionIDAvailable))
	remote.grantedExpiry = -1
	if p.Has.Contains(mqtt.PropSessionExpiry) && p.SessionExpiry < o.Properties.SessionExpiry {
		remote.grantedExpiry = int64(p.SessionExpiry)
	}
	remote.hidesRetain = o.Version != mqtt.V5 && !o.Bridge
	if p.Has.Contains(mqtt.PropReceiveMaximum) {
		remote.receiveMaximum = int(p.ReceiveMaximum)
	}
	if p.Has.Contains(mqtt.PropMaximumQoS) {
		remote.qos = p.MaximumQoS
	}
	if p.Has.Contains(mqtt.PropMaximumPacketSize) {
		remote.maxPacketSize = int(p.MaximumPacketSize)
	}
	if p.Has.Contains(mqtt.PropServerKeepAlive) {
		remote.keepAlive = time.Duration(p.ServerKeepAlive) * time.Second
	}
	return remote, p, nil
}

// dialTCP opens the TCP connection to a remote broker. secure is true if TLS will be used.
func (c *brokerConnection) dialTCP(ctx context.Context, address string, secure bool) (net.Conn, error) {
	conn, socket, err := dialWithProxy(ctx, address, secure)
	if err != nil {
		return nil, err
	}
	c.batched = &batchedReadConn{Conn: conn, r: bufio.NewReaderSize(conn, 16<<10), maxWait: driver.AckBatchDelay}
	c.tcp = &progress.SlidingConn{Conn: c.batched, Socket: socket}
	return c.tcp, nil
}

// bottom returns the connection on which deadlines are set.
func (c *brokerConnection) bottom() net.Conn {
	if c.tcp != nil {
		return c.tcp
	}
	return c.conn
}

// dial connects to the remote broker. The caller sets the client ID and session options in o, and
// dial fills in the rest from the connector's settings.
func (c *connector) dial(ctx context.Context, o *client.Options) (conn *brokerConnection, err error) {
	o.Username = c.Settings.Username
	o.KeepAlive = keepAlive
	o.Timeout = c.Settings.Timeout
	c.AddIdentity(o)
	if o.TLS, err = c.TLSConfig(); err != nil {
		return nil, err
	}
	if c.Settings.PasswordFile != "" {
		password, err := textfile.ReadSecret(c.Settings.PasswordFile)
		if err != nil {
			return nil, err
		}
		o.Password = []byte(password)
	}
	given := *o
	err = c.WithFailover(ctx, func(address config.URL) (err error) {
		*o = given // negotiateVersion may have changed it for the previous address
		o.URL = string(address)
		conn, err = c.dialAddress(ctx, o)
		return err
	})
	return conn, err
}

// dialAddress connects to the broker at o.URL, and checks that the connector can use that broker.
func (c *connector) dialAddress(ctx context.Context, o *client.Options) (*brokerConnection, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Settings.Timeout)
	defer cancel()
	conn, p, err := c.negotiateVersion(ctx, o)
	if err != nil {
		return nil, err
	}
	// If the broker announces no identity, derive one from the local broker and the connector name.
	conn.brokerID = c.Self() + "@" + c.Name
	if id, ok := p.User.Get(session.IdentityProperty); ok {
		conn.brokerID, conn.announcedID = driver.ShortIdentity(string(id)), true
	}
	switch {
	case conn.brokerID == c.Self():
		err = errors.New("the connector URL points to this broker; set it to the address of a remote broker, or to local:// to republish on this broker")
	case conn.version != mqtt.V5 && c.Settings.LoopingRoute() != "":
		err = fmt.Errorf("messages sent by the route %q would loop forever, because the remote broker supports only MQTT 3.1.1 (no loop detection); use a separate topic prefix for one direction", c.Settings.LoopingRoute())
	}
	if err != nil {
		return nil, errors.Join(err, conn.conn.Close())
	}
	return conn, nil
}

// write sends the buffered output. After an error, all later writes fail too, because their data
// would follow a truncated packet. The caller must hold the writing mutex.
func (c *brokerConnection) write() error {
	c.controlMu.Lock()
	c.buf, c.control = append(c.buf, c.control...), c.control[:0]
	c.controlMu.Unlock()
	if len(c.buf) > 0 && c.writeErr == nil {
		_ = c.bottom().SetWriteDeadline(time.Now().Add(c.timeout))
		_, c.writeErr = c.conn.Write(c.buf)
	}
	c.buf = driver.ReuseBuffer(c.buf, 4*progress.WriteSize)
	return c.writeErr
}

// packet is an MQTT packet that can be encoded.
type packet interface {
	Append(dst []byte, v mqtt.Version) []byte
}

// bufferControl adds p to the next write. It does not wait for a write in progress.
func (c *brokerConnection) bufferControl(p packet) {
	c.controlMu.Lock()
	c.control = p.Append(c.control, c.version)
	c.controlMu.Unlock()
}

// bufferAck is like bufferControl for an acknowledgement. It copies only the acknowledgement's type
// and packet identifier, not its reason code or properties.
func (c *brokerConnection) bufferAck(a *mqtt.Ack) {
	c.controlMu.Lock()
	c.control = append(c.control, byte(a.Type)<<4, 2, byte(a.PacketID>>8), byte(a.PacketID))
	if a.Type == mqtt.PUBREL {
		c.control[len(c.control)-4] |= 2 // [MQTT-3.6.1-1]
	}
	c.controlMu.Unlock()
}

// requestFlush makes flushLoop write the buffered control packets.
func (c *brokerConnection) requestFlush() {
	c.controlMu.Lock()
	defer c.controlMu.Unlock()
	if len(c.control) > 0 {
		wake.Signal(c.flushRequest)
	}
}

// bufferPing appends a PINGREQ to the output buffer and returns its number, counted from 1. The
// caller must hold the writing mutex.
func (c *brokerConnection) bufferPing() uint64 {
	c.buf = append(c.buf, byte(mqtt.PINGREQ)<<4, 0)
	c.pings++
	return c.pings
}

// flush is like write, but acquires the writing mutex itself.
func (c *brokerConnection) flush() error {
	c.writing.Lock()
	defer c.writing.Unlock()
	return c.write()
}

// disconnect sends DISCONNECT and closes the connection. It takes at most one second, and can be
// called repeatedly and concurrently. A connection with a will is closed without DISCONNECT, so
// that the broker publishes the will.
func (c *brokerConnection) disconnect() { c.disconnectWith(new(mqtt.Disconnect)) }

// endSession is like disconnect, and makes an MQTT 5.0 broker delete the session.
func (c *brokerConnection) endSession() {
	var d mqtt.Disconnect
	d.Properties.Has = d.Properties.Has.With(mqtt.PropSessionExpiry)
	c.disconnectWith(&d)
}

func (c *brokerConnection) disconnectWith(d *mqtt.Disconnect) { c.end(d, c.conn.Close) }

// end sends the DISCONNECT packet d, unless the connection has a will, and then calls closeConn.
// Only the first call has an effect.
func (c *brokerConnection) end(d *mqtt.Disconnect, closeConn func() error) {
	c.closing.Do(func() {
		timer := time.AfterFunc(time.Second, func() { _ = c.bottom().Close() })
		defer timer.Stop()
		if !c.hasWill {
			c.bufferControl(d)
		}
		_ = c.flush() // the connection may already be broken
		_ = closeConn()
	})
}

// closeWrite is like disconnect, but keeps a TCP connection open for reading; the caller must then
// call closeAfter. Closing a socket with unread data resets the connection, which can make the
// broker discard the last acknowledgements and resend their messages.
func (c *brokerConnection) closeWrite() {
	if c.tcp != nil {
		if tcp, ok := c.tcp.Socket.(*net.TCPConn); ok {
			c.end(new(mqtt.Disconnect), tcp.CloseWrite)
		}
	}
	c.disconnect()
}

// closeAfter closes the connection when done is closed, or after one second.
func (c *brokerConnection) closeAfter(done <-chan struct{}) {
	select {
	case <-done:
	case <-time.After(time.Second):
	}
	_ = c.bottom().Close()
}

// flushLoop writes the buffered control packets each time requestFlush is called, until the given
// channel is closed. It also sends PINGREQ periodically, which keeps the connection alive and lets
// the reader detect a dead peer.
func (c *brokerConnection) flushLoop(over <-chan struct{}) {
	var ticks <-chan time.Time
	if c.keepAlive > 0 {
		tick := time.NewTicker(c.keepAlive / 4)
		defer tick.Stop()
		ticks = tick.C
	}
	for pinged := time.Now(); ; {
		var err error
		select {
		case <-over:
			return
		case <-c.flushRequest:
			err = c.flush()
		case <-ticks:
			c.writing.Lock()
			if time.Since(pinged) >= c.keepAlive/2 {
				c.bufferPing()
				pinged, err = time.Now(), c.write()
			}
			c.writing.Unlock()
		}
		if err != nil {
			_ = c.bottom().Close() // the reader reports the failure
		}
	}
}

// readPacket reads the next packet, reusing buf for its body.
func (c *brokerConnection) readPacket(buf []byte) (head mqtt.Header, body []byte, err error) {
	if c.r.Buffered() == 0 && c.keepAlive > 0 {
		_ = c.bottom().SetReadDeadline(time.Now().Add(c.keepAlive + c.timeout))
	}
	head, body, err = mqtt.ReadPacketInto(c.r, 0, driver.ReuseBuffer(buf, 4*progress.WriteSize))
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
		c.pongs++
		return nil
	case mqtt.DISCONNECT:
		var d mqtt.Disconnect
		if err := d.Decode(c.version, head.Flags, body); err != nil {
			return err
		}
		why := &client.DisconnectError{Disconnect: d}
		switch d.Code { // these reason codes are not the fault of a message
		case mqtt.SessionTakenOver, mqtt.ServerShuttingDown, mqtt.ServerBusy:
			return &driver.OutageError{Err: why}
		}
		return why
	}
	return fmt.Errorf("the broker sent an unexpected %s packet", head.Type)
}
