package client

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// Client is an established MQTT connection to a broker. Create one with Dial.
type Client struct {
	// These fields are immutable after Dial.
	o             Options
	conn          net.Conn
	reader        *bufio.Reader // used only by the reader goroutine
	connack       mqtt.Connack
	pingInterval  time.Duration // negotiated keep alive; 0 disables pings
	maxPacketSize uint32        // the broker's Maximum Packet Size in bytes; 0 means no limit

	// window is a semaphore that limits unacknowledged QoS 1 and 2 publishes to the broker's
	// Receive Maximum.
	window   chan struct{}
	messages chan *mqtt.Publish // received messages waiting for Receive
	pongs    chan struct{}
	sent     chan struct{} // signaled after each write, to postpone the next ping

	quit    chan struct{} // closed by Close and Disconnect; the reader then discards messages
	ended   chan struct{} // closed when the connection ends; mu.err holds the reason
	threads sync.WaitGroup

	// writing is a semaphore that serializes writes. It is not a mutex because a write can block,
	// and the fake clock of testing/synctest does not advance while a goroutine waits for a mutex.
	writing chan struct{}

	// mu guards the fields inside it.
	mu struct {
		sync.Mutex
		err     error // why the connection ended; nil while it is open
		quitted bool  // quit is closed
		id      uint16
		pending map[uint16]*Token
		aliases map[uint16][]byte // topic aliases defined by the broker
	}
}

func newClient(conn net.Conn, reader *bufio.Reader, o Options) *Client {
	c := &Client{
		o: o, conn: conn, reader: reader,
		messages: make(chan *mqtt.Publish, o.Buffer),
		writing:  make(chan struct{}, 1),
		pongs:    make(chan struct{}, 1),
		sent:     make(chan struct{}, 1),
		quit:     make(chan struct{}),
		ended:    make(chan struct{}),
	}
	c.mu.pending = map[uint16]*Token{}
	c.mu.aliases = map[uint16][]byte{}
	return c
}

// negotiate applies the limits and session state from the CONNACK.
func (c *Client) negotiate() {
	p := &c.connack.Properties
	window, keep := uint16(65535), uint16(min(c.o.KeepAlive/time.Second, 65535))
	if c.o.Version == mqtt.V5 {
		if p.Has.Contains(mqtt.PropReceiveMaximum) {
			window = p.ReceiveMaximum
		}
		if p.Has.Contains(mqtt.PropServerKeepAlive) { // [MQTT-3.2.2-21]
			keep = p.ServerKeepAlive
		}
		if p.Has.Contains(mqtt.PropMaximumPacketSize) {
			c.maxPacketSize = p.MaximumPacketSize
		}
	}
	c.window = make(chan struct{}, window)
	c.pingInterval = time.Duration(keep) * time.Second
	if !c.connack.SessionPresent {
		c.o.Session.reset() // [MQTT-3.2.2-5]
	}
}

// start starts the reader and keep-alive goroutines. Both exit when the connection ends; Close and
// Disconnect wait for them.
func (c *Client) start() {
	c.threads.Go(c.read) // exits when the connection is closed
	if c.pingInterval > 0 {
		c.threads.Go(c.keepAlive) // exits when c.ended is closed
	}
}

// Connack returns the CONNACK that the broker sent.
func (c *Client) Connack() *mqtt.Connack { return &c.connack }

// ClientID returns the client identifier assigned by the broker, if any, and otherwise
// Options.ClientID.
func (c *Client) ClientID() string {
	if c.connack.Properties.Has.Contains(mqtt.PropAssignedClientID) {
		return string(c.connack.Properties.AssignedClientID)
	}
	return c.o.ClientID
}

// LocalAddr returns the local network address.
func (c *Client) LocalAddr() net.Addr { return c.conn.LocalAddr() }

// Done returns a channel that is closed when the connection ends. Err then returns the reason.
func (c *Client) Done() <-chan struct{} { return c.ended }

// Err returns why the connection ended, or nil while it is open. The error is ErrClosed after Close
// or Disconnect, a *DisconnectError if the broker sent DISCONNECT, an error wrapping io.EOF if the
// broker closed the connection without one, or a network or protocol error.
func (c *Client) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.err
}

// Close closes the connection without sending DISCONNECT, so the broker publishes the will message.
func (c *Client) Close() error {
	c.stopDelivery()
	c.fail(ErrClosed)
	c.conn.Close()
	c.threads.Wait()
	return nil
}

// Disconnect sends d, or a normal DISCONNECT if d is nil, and closes the connection. Before
// closing, it waits up to one second for the broker to close its side, so that no sent data is
// lost.
func (c *Client) Disconnect(d *mqtt.Disconnect) error {
	if d == nil {
		d = new(mqtt.Disconnect)
	}
	return c.sendAndClose(d.Append(nil, c.o.Version))
}

// sendAndClose sends packets, the last of which is a DISCONNECT, and closes the connection.
func (c *Client) sendAndClose(packets ...[]byte) error {
	err := c.write(packets...)
	c.stopDelivery()
	if err == nil {
		if half, ok := c.conn.(interface{ CloseWrite() error }); ok {
			_ = half.CloseWrite() // the broker closes the connection in any case
		}
		select {
		case <-c.ended:
		case <-time.After(time.Second):
		}
	}
	c.fail(ErrClosed)
	c.conn.Close()
	c.threads.Wait()
	return err
}

// stopDelivery lets the reader discard incoming messages, so that a full receive buffer cannot
// block shutdown.
func (c *Client) stopDelivery() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.quitted {
		c.mu.quitted = true
		close(c.quit)
	}
}

// fail marks the connection as ended and fails all pending requests with err. Only the first call
// has an effect.
func (c *Client) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.err != nil {
		return
	}
	if c.mu.quitted {
		err = ErrClosed
	}
	c.mu.err = err
	for id, t := range c.mu.pending {
		delete(c.mu.pending, id)
		t.finish(err)
	}
	close(c.ended)
}

// write sends packets in a single network write.
func (c *Client) write(packets ...[]byte) error {
	for _, p := range packets {
		if c.maxPacketSize > 0 && uint32(len(p)) > c.maxPacketSize { // [MQTT-3.2.2-15]
			return fmt.Errorf("packet of %d bytes exceeds the broker's maximum packet size of %d bytes", len(p), c.maxPacketSize)
		}
	}
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	if !c.o.NoWriteTimeout {
		c.conn.SetWriteDeadline(time.Now().Add(c.o.Timeout))
	}
	if c.o.Trace != nil {
		for _, p := range packets {
			c.o.Trace(true, p)
		}
	}
	all := packets[0]
	if len(packets) > 1 {
		all = slices.Concat(packets...)
	}
	if _, err := c.conn.Write(all); err != nil {
		return err
	}
	select {
	case c.sent <- struct{}{}:
	default:
	}
	return nil
}

// WriteRaw sends b unmodified. Tests use it to send invalid packets.
func (c *Client) WriteRaw(b []byte) error { return c.write(b) }

// read is the reader goroutine. It handles incoming packets until the connection is closed.
func (c *Client) read() {
	for {
		head, body, err := mqtt.ReadPacket(c.reader, 0)
		if err == nil {
			c.traceReceived(head, body)
			err = head.Check(c.o.Version)
			if err == nil {
				err = c.handlePacket(head, body)
			}
		}
		if err != nil {
			if errors.Is(err, net.ErrClosed) || err == io.EOF {
				err = closedError{c.o.Version}
			}
			c.fail(err)
			c.conn.Close()
			return
		}
	}
}

// traceReceived passes a received packet to Options.Trace.
func (c *Client) traceReceived(head mqtt.Header, body []byte) {
	if c.o.Trace == nil {
		return
	}
	packet := []byte{byte(head.Type)<<4 | head.Flags}
	n := head.Remaining
	for more := true; more; {
		b := byte(n & 0x7F)
		n >>= 7
		more = n > 0
		if more {
			b |= 0x80
		}
		packet = append(packet, b)
	}
	c.o.Trace(false, append(packet, body...))
}

// handlePacket handles one packet from the broker. An error closes the connection.
func (c *Client) handlePacket(head mqtt.Header, body []byte) error {
	v := c.o.Version
	switch head.Type {
	case mqtt.PUBLISH:
		p := new(mqtt.Publish)
		if err := p.Decode(v, head.Flags, body); err != nil {
			return err
		}
		return c.handlePublish(p)
	case mqtt.PUBACK, mqtt.PUBREC, mqtt.PUBREL, mqtt.PUBCOMP:
		a := mqtt.Ack{Type: head.Type}
		if err := a.Decode(v, head.Flags, body); err != nil {
			return err
		}
		return c.handleAck(&a)
	case mqtt.SUBACK:
		s := new(mqtt.Suback)
		if err := s.Decode(v, head.Flags, body); err != nil {
			return err
		}
		return c.completeRequest(s.PacketID, mqtt.SUBSCRIBE, s.Codes, &s.Properties)
	case mqtt.UNSUBACK:
		u := new(mqtt.Unsuback)
		if err := u.Decode(v, head.Flags, body); err != nil {
			return err
		}
		return c.completeRequest(u.PacketID, mqtt.UNSUBSCRIBE, u.Codes, &u.Properties)
	case mqtt.PINGRESP:
		if err := new(mqtt.Pingresp).Decode(v, head.Flags, body); err != nil {
			return err
		}
		select {
		case c.pongs <- struct{}{}:
		default:
		}
		return nil
	case mqtt.DISCONNECT:
		d := new(DisconnectError)
		if err := d.Disconnect.Decode(v, head.Flags, body); err != nil {
			return err
		}
		return d
	}
	return fmt.Errorf("protocol error: the broker sent an unexpected %s packet", head.Type)
}

// keepAlive sends PINGREQ when nothing has been sent for one keep alive interval. Unless
// Options.NoPingTimeout is set, it closes the connection if no PINGRESP arrives within another
// interval. It exits when the connection ends.
func (c *Client) keepAlive() {
	timer := time.NewTimer(c.pingInterval)
	defer timer.Stop()
	for waits := false; ; {
		select {
		case <-c.ended:
			return
		case <-c.pongs:
			waits = false
			continue
		case <-c.sent:
			if waits {
				continue
			}
		case <-timer.C:
			if waits {
				c.fail(errNoPong)
				c.conn.Close()
				return
			}
			if err := c.write(new(mqtt.Pingreq).Append(nil, c.o.Version)); err != nil {
				c.fail(err)
				c.conn.Close()
				return
			}
			waits = !c.o.NoPingTimeout
		}
		timer.Reset(c.pingInterval)
	}
}
