package connect

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// brokerConnection is a connection to a broker as its client. Who reads and writes it says what it
// is for.
type brokerConnection struct {
	conn    net.Conn
	r       *bufio.Reader
	version mqtt.Version
	resumed bool          // the broker has the session of before
	most    int           // bytes of a packet that it takes
	room    int           // messages that may be without an answer
	qos     byte          // the highest that it takes
	there   string        // identity of the broker, see connector.dial
	named   bool          // it has told that itself
	keep    time.Duration // without a packet of ours that the broker bears
	timeout time.Duration // for a write, and for the answer to a ping

	writing sync.Mutex
	buf     []byte // guarded by writing, as are
	wrote   time.Time
	broken  error // of the last write
}

// keepAlive is told to other brokers. A ping goes out after half of it.
const keepAlive = 30 * time.Second

// open makes a link of what answers at the URL.
func open(ctx context.Context, o *client.Options) (*brokerConnection, *mqtt.Properties, error) {
	conn, r, ack, err := client.Open(ctx, *o)
	if err != nil {
		return nil, nil, err
	}
	p := &ack.Properties
	l := &brokerConnection{
		conn: conn, r: r, version: o.Version, resumed: ack.SessionPresent, most: 1 << 30, room: 65535, qos: 2, keep: o.KeepAlive, timeout: o.Timeout, wrote: time.Now(),
	}
	if p.Has.Contains(mqtt.PropReceiveMaximum) {
		l.room = int(p.ReceiveMaximum)
	}
	if p.Has.Contains(mqtt.PropMaximumQoS) {
		l.qos = p.MaximumQoS
	}
	if p.Has.Contains(mqtt.PropMaximumPacketSize) {
		l.most = int(p.MaximumPacketSize)
	}
	if p.Has.Contains(mqtt.PropServerKeepAlive) {
		l.keep = time.Duration(p.ServerKeepAlive) * time.Second
	}
	return l, p, nil
}

// introduce has a CONNECT say that it is that of a connector, and whose.
func (c *connector) introduce(o *client.Options) {
	o.Properties.User = o.Properties.User.Append(session.IdentityProperty, c.set.self)
	o.Properties.Has = o.Properties.Has.With(mqtt.PropUser)
}

// dial connects to the other broker. o says as what.
func (c *connector) dial(ctx context.Context, o *client.Options) (l *brokerConnection, err error) {
	o.URL, o.Username, o.KeepAlive, o.Timeout, o.Version = c.o.URL, c.o.Username, keepAlive, c.o.Timeout, mqtt.V5
	if c.o.Version == "3.1.1" {
		o.Version = mqtt.V311
	}
	c.introduce(o)
	if o.TLS, err = c.tls(); err != nil {
		return nil, err
	}
	if c.o.PasswordFile != "" {
		password, err := secret(c.o.PasswordFile)
		if err != nil {
			return nil, err
		}
		o.Password = []byte(password)
	}
	l, p, err := open(ctx, o)
	if err != nil && c.o.Version == "5" && speaksOlder(err) {
		o.Version = mqtt.V311
		l, p, err = open(ctx, o)
	}
	if err != nil {
		return nil, err
	}
	// a broker that does not tell its identity gets one: it is what this connector leads to
	l.there = c.set.self + "@" + c.Name
	if id, ok := p.User.Get(session.IdentityProperty); ok {
		l.there, l.named = brief(string(id)), true
	}
	switch {
	case l.there == c.set.self:
		err = errors.New("the URL leads to this broker itself")
	case l.version != mqtt.V5 && c.o.GoesRound() != "":
		err = fmt.Errorf("the broker speaks MQTT 3.1.1 alone, which does not carry where a message has been: what %q sends would go round for ever; give one direction a prefix", c.o.GoesRound())
	case l.qos == 0:
		err = errors.New("the broker takes messages of QoS 0 alone, and would not say whether it has one")
	}
	if err != nil {
		return nil, errors.Join(err, l.conn.Close())
	}
	return l, nil
}

// speaksOlder tells whether a broker does not know MQTT 5.0: it says so, or answers in the words of
// 3.1.1. One that just closes the connection may be starting, or the link is bad. If it were asked
// by 3.1.1 then, its session would change hands: RabbitMQ 4.2 may lose the subscriptions that way.
func speaksOlder(err error) bool {
	if refused, ok := errors.AsType[*client.ConnectRefusedError](err); ok {
		return refused.Connack.Code == mqtt.UnsupportedProtocolVersion
	}
	_, network := errors.AsType[*net.OpError](err)
	return !network && !closed(err) && !errors.Is(err, client.ErrTLS) && !errors.Is(err, context.DeadlineExceeded)
}

func closed(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) }

// tryBroker connects, and says what the other broker announces.
func (c *connector) tryBroker(ctx context.Context) (string, error) {
	l, err := c.dial(ctx, &client.Options{ClientID: c.receiverID() + "-try", CleanStart: true})
	if closed(err) && c.o.Version == "5" {
		err = fmt.Errorf("%w: it closed the connection; if it knows MQTT 3.1.1 alone, set version: 3.1.1", err)
	}
	if err != nil {
		return "", err
	}
	says := "it speaks MQTT 3.1.1"
	if l.version == mqtt.V5 {
		says = fmt.Sprintf("it speaks MQTT 5.0, takes %d messages at a time", l.room)
	}
	if l.most < 1<<30 {
		says += fmt.Sprintf(", packets up to %d bytes", l.most)
	}
	l.leave()
	return says, nil
}

// writeSize is about how much goes out with one write.
const writeSize = 64 << 10

// write sends what has gathered. After an error nothing more may follow: it would stand within the
// packet that was cut. The caller holds writing.
func (l *brokerConnection) write() error {
	if len(l.buf) == 0 || l.broken != nil {
		return l.broken
	}
	l.wrote = time.Now()
	_ = l.conn.SetWriteDeadline(l.wrote.Add(l.timeout))
	_, l.broken = l.conn.Write(l.buf)
	l.buf = l.buf[:0]
	return l.broken
}

// flush is write for who does not hold writing.
func (l *brokerConnection) flush() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	return l.write()
}

// leave says goodbye and ends the connection, within a second.
func (l *brokerConnection) leave() {
	timer := time.AfterFunc(time.Second, func() { _ = l.conn.Close() })
	defer timer.Stop()
	l.writing.Lock()
	l.buf = new(mqtt.Disconnect).Append(l.buf, l.version)
	_ = l.write() // it may be gone
	l.writing.Unlock()
	_ = l.conn.Close()
}

// pings keeps the connection alive until over is closed, and finds out that it is dead while
// nothing is sent.
func (l *brokerConnection) pings(over <-chan struct{}) {
	if l.keep == 0 {
		return
	}
	tick := time.NewTicker(l.keep / 4)
	defer tick.Stop()
	for {
		select {
		case <-over:
			return
		case <-tick.C:
			l.writing.Lock()
			if time.Since(l.wrote) >= l.keep/2 {
				l.buf = append(l.buf, byte(mqtt.PINGREQ)<<4, 0)
				_ = l.write() // who reads hears of it
			}
			l.writing.Unlock()
		}
	}
}

// next reads a packet. The caller's buffer is used again.
func (l *brokerConnection) next(buf []byte) (head mqtt.Header, body []byte, err error) {
	if l.r.Buffered() == 0 && l.keep > 0 {
		_ = l.conn.SetReadDeadline(time.Now().Add(l.keep + l.timeout))
	}
	head, body, err = mqtt.ReadPacketInto(l.r, 0, buf)
	if errors.Is(err, io.EOF) {
		err = errors.New("the broker closed the connection")
	}
	return head, body, err
}

// beside takes a packet that is about no message. The error ends the connection.
func (l *brokerConnection) beside(head mqtt.Header, body []byte) error {
	switch head.Type {
	case mqtt.PINGRESP:
		return nil
	case mqtt.DISCONNECT:
		var d mqtt.Disconnect
		if err := d.Decode(l.version, head.Flags, body); err != nil {
			return err
		}
		why := &client.DisconnectError{Disconnect: d}
		switch d.Code { // no message is to blame
		case mqtt.SessionTakenOver, mqtt.ServerShuttingDown, mqtt.ServerBusy:
			return &retryAfterError{why, 0}
		}
		return why
	}
	return fmt.Errorf("the broker sent %s, which nobody asked for", head.Type)
}
