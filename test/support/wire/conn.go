package wire

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"
)

// Timeout is how long a read waits before it fails the test. It is generous because the machine may
// be busy, and only a failing test waits this long. Tests that depend on timing pass their own
// duration.
const Timeout = 60 * time.Second

// Conn is a network connection to a server. It is not safe for concurrent use. On an error, its
// methods fail the test and print a transcript of the connection.
type Conn struct {
	tb      testing.TB
	net     net.Conn
	in      *bufio.Reader
	Version byte // protocol version for parsing packets: V311 or V5
	Limit   int  // maximum size in bytes of a received packet; 0 means no limit
	Name    string

	held   []Packet // packets that arrived while waiting for another packet type
	nextID uint16

	mu  sync.Mutex // guards log, which the test's cleanup function prints
	log []string
}

// New wraps an open connection. It is closed when the test ends.
func New(tb testing.TB, c net.Conn, version byte, name string) *Conn {
	w := &Conn{tb: tb, net: c, in: bufio.NewReader(c), Version: version, Name: name}
	tb.Cleanup(func() {
		c.Close()
		if tb.Failed() {
			tb.Logf("transcript of %s:\n%s", name, w.transcript())
		}
	})
	return w
}

// Net returns the underlying connection, for tests that bypass MQTT.
func (c *Conn) Net() net.Conn { return c.net }

func (c *Conn) addToTranscript(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.log) < 400 {
		c.log = append(c.log, fmt.Sprintf(format, args...))
	}
}

func (c *Conn) transcript() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return "  " + strings.Join(c.log, "\n  ")
}

func (c *Conn) fatal(format string, args ...any) {
	c.tb.Helper()
	c.tb.Fatalf("%s: %s", c.Name, fmt.Sprintf(format, args...))
}

// Write sends raw bytes.
func (c *Conn) Write(b ...[]byte) {
	c.tb.Helper()
	if err := c.TryWrite(b...); err != nil {
		c.fatal("write: %v", err)
	}
}

// TryWrite is like Write, but returns the error. Use it if the server may already have closed the
// connection.
func (c *Conn) TryWrite(bs ...[]byte) error {
	var all []byte
	for _, b := range bs {
		all = append(all, b...)
	}
	c.addToTranscript("-> %s %.120x", TypeName(all[0]>>4), all)
	c.net.SetWriteDeadline(time.Now().Add(Timeout))
	_, err := c.net.Write(all)
	return err
}

// ReadWithin returns the next packet. It returns io.EOF if the server closed or reset the
// connection, and a timeout error if no packet arrived within d.
func (c *Conn) ReadWithin(d time.Duration) (Packet, error) {
	c.tb.Helper()
	if len(c.held) > 0 {
		p := c.held[0]
		c.held = c.held[1:]
		return p, nil
	}
	return c.readFromNetwork(d)
}

func (c *Conn) readFromNetwork(d time.Duration) (Packet, error) {
	c.tb.Helper()
	if c.in == nil {
		return Packet{}, io.EOF
	}
	c.net.SetReadDeadline(time.Now().Add(d))
	raw, err := c.raw()
	if err != nil {
		var ne net.Error
		if !errors.As(err, &ne) || !ne.Timeout() {
			c.addToTranscript("<- closed (%v)", err)
			err = io.EOF
		}
		return Packet{}, err
	}
	p, err := Parse(c.Version, raw)
	c.addToTranscript("<- %v", p)
	if c.Limit > 0 && len(raw) > c.Limit {
		c.fatal("received a packet of %d bytes, but the limit is %d: %v", len(raw), c.Limit, p)
	}
	if err != nil {
		c.fatal("the server sent an invalid packet: %v", err)
	}
	return p, nil
}

// raw reads the bytes of one packet, using its Remaining Length field.
func (c *Conn) raw() ([]byte, error) {
	var head []byte
	n, shift := 0, 0
	for {
		b, err := c.in.ReadByte()
		if err != nil {
			return nil, err
		}
		head = append(head, b)
		if len(head) == 1 {
			continue
		}
		n |= int(b&0x7f) << shift
		shift += 7
		if b < 0x80 {
			break
		}
		if shift > 21 {
			c.fatal("remaining length of the server's packet has five bytes: %x", head)
		}
	}
	raw := append(head, make([]byte, n)...)
	_, err := io.ReadFull(c.in, raw[len(head):])
	return raw, err
}

// Read returns the next packet.
func (c *Conn) Read() Packet {
	c.tb.Helper()
	p, err := c.ReadWithin(Timeout)
	if err != nil {
		c.fatal("waiting for a packet: %v", err)
	}
	return p
}

// Expect reads the next packet, which must be of this type.
func (c *Conn) Expect(kind byte) Packet {
	c.tb.Helper()
	p, err := c.ReadWithin(Timeout)
	if err != nil {
		c.fatal("waiting for %s: %v", TypeName(kind), err)
	}
	if p.Type != kind {
		c.fatal("want %s, got %v", TypeName(kind), p)
	}
	return p
}

// Await reads until a packet of this type arrives. PUBLISH packets that arrive first are buffered
// for later reads. Any other packet fails the test.
func (c *Conn) Await(kind byte) Packet {
	c.tb.Helper()
	for {
		p, err := c.readFromNetwork(Timeout)
		if err != nil {
			c.fatal("waiting for %s: %v", TypeName(kind), err)
		}
		if p.Type == kind {
			return p
		}
		if p.Type != PUBLISH {
			c.fatal("want %s, got %v", TypeName(kind), p)
		}
		c.held = append(c.held, p)
	}
}

// Closed reads until the server closes the connection, and returns the packets that it read.
func (c *Conn) Closed() []Packet {
	c.tb.Helper()
	var before []Packet
	for deadline := time.Now().Add(Timeout); ; {
		p, err := c.ReadWithin(time.Until(deadline))
		if err == io.EOF {
			c.net.Close()
			c.in = nil
			return before
		}
		if err != nil {
			c.fatal("the server did not close the connection; before that it sent %v", before)
		}
		before = append(before, p)
	}
}

// Refused expects the server to close the connection because of an invalid packet. With MQTT 5.0,
// the server must first send only a DISCONNECT with one of the codes. With MQTT 3.1.1, it must send
// nothing.
func (c *Conn) Refused(codes ...byte) {
	c.tb.Helper()
	before := c.Closed()
	if c.Version != V5 {
		if len(before) > 0 {
			c.fatal("want the connection closed without a packet, got %v", before)
		}
		return
	}
	if len(before) != 1 || before[0].Type != DISCONNECT {
		c.fatal("want DISCONNECT with a code in %#02x and then a closed connection, got %v", codes, before)
	}
	c.oneOf(before[0], codes)
}

// Rejected expects a CONNACK with one of the codes and Session Present 0, after which the server
// must close the connection.
func (c *Conn) Rejected(codes ...byte) Packet {
	c.tb.Helper()
	before := c.Closed()
	if len(before) != 1 || before[0].Type != CONNACK {
		c.fatal("want CONNACK with a code in %#02x and then a closed connection, got %v", codes, before)
	}
	if before[0].Present != 0 {
		c.fatal("CONNACK with an error has acknowledge flags %#02x", before[0].Present)
	}
	c.oneOf(before[0], codes)
	return before[0]
}

func (c *Conn) oneOf(p Packet, codes []byte) {
	c.tb.Helper()
	for _, code := range codes {
		if p.Code == code {
			return
		}
	}
	c.fatal("want a code in %#02x, got %v", codes, p)
}

// Close closes the connection without sending DISCONNECT, like a network failure.
func (c *Conn) Close() {
	c.addToTranscript("-> closed")
	c.net.Close()
	c.in, c.held = nil, nil // free the buffers; a test may hold thousands of closed connections
}

// Ping sends PINGREQ and waits for PINGRESP. Messages that the server sent before the response are
// buffered for later reads.
func (c *Conn) Ping() {
	c.tb.Helper()
	c.Write(Pingreq())
	c.Await(PINGRESP)
}

// Quiet sends PINGREQ and fails the test unless the next packet is PINGRESP.
func (c *Conn) Quiet() {
	c.tb.Helper()
	c.Write(Pingreq())
	if p := c.Read(); p.Type != PINGRESP {
		c.fatal("want nothing before PINGRESP, got %v", p)
	}
}

// ID returns the next packet identifier of this client.
func (c *Conn) ID() uint16 {
	c.nextID++
	return c.nextID
}

// Answer returns the next packet, or io.EOF if the server closed the connection. A timeout fails
// the test.
func (c *Conn) Answer() (Packet, error) {
	c.tb.Helper()
	p, err := c.ReadWithin(Timeout)
	if err != nil && err != io.EOF {
		c.fatal("the server neither responded nor closed the connection: %v", err)
	}
	return p, err
}
