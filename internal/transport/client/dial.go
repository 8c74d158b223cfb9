package client

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// brokerURL is a parsed broker URL.
type brokerURL struct {
	scheme     string // mqtt, mqtts, ws, wss, unix
	network    string // tcp or unix
	dial       string // HOST:PORT or a path
	host       string // host name for TLS verification
	url        *url.URL
	user, pass string
	hasPass    bool
}

var ports = map[string]string{"mqtt": "1883", "mqtts": "8883", "ws": "8083", "wss": "8084"}

// parseURL parses a broker URL; see Options.URL.
func parseURL(s string) (brokerURL, error) {
	if !strings.Contains(s, "://") {
		s = "mqtt://" + s
	}
	u, err := url.Parse(s)
	if err != nil {
		return brokerURL{}, err
	}
	a := brokerURL{scheme: u.Scheme, url: u}
	switch u.Scheme {
	case "tcp":
		a.scheme = "mqtt"
	case "ssl", "tls":
		a.scheme = "mqtts"
	case "unix":
		a.network, a.dial = "unix", u.Host+u.Path
		if a.dial == "" {
			return brokerURL{}, fmt.Errorf("invalid broker URL %q: missing socket path; use unix:///path/to/socket", s)
		}
		return a, nil
	}
	port, ok := ports[a.scheme]
	if !ok {
		return brokerURL{}, fmt.Errorf("invalid broker URL %q: unsupported scheme; use mqtt, mqtts, ws, wss or unix", s)
	}
	if u.Port() != "" {
		port = u.Port()
	}
	a.host = cmp.Or(u.Hostname(), "localhost")
	a.network, a.dial = "tcp", net.JoinHostPort(a.host, port)
	if u.User != nil {
		a.user = u.User.Username()
		a.pass, a.hasPass = u.User.Password()
	}
	if a.scheme == "ws" || a.scheme == "wss" {
		u.User, u.Host = nil, a.dial
		u.Path = cmp.Or(u.Path, "/mqtt")
	} else if u.Path != "" && u.Path != "/" {
		return brokerURL{}, fmt.Errorf("invalid broker URL %q: a path is allowed only with ws and wss", s)
	}
	return a, nil
}

// CheckURL validates a broker URL without connecting.
func CheckURL(s string) error {
	_, err := parseURL(s)
	return err
}

// Scheme validates a broker URL and returns its canonical scheme: mqtt, mqtts, ws, wss or unix.
func Scheme(s string) (string, error) {
	a, err := parseURL(s)
	return a.scheme, err
}

// Dial connects, sends CONNECT and waits for the CONNACK. If the broker refuses the connection, the
// error is a *ConnectRefusedError. The context applies only to connecting, not to the returned
// Client.
func Dial(ctx context.Context, o Options) (*Client, error) {
	c, err := connect(ctx, o)
	if err == nil {
		c.start()
	}
	return c, err
}

// Open is like Dial but returns the raw connection, for callers that handle packets themselves. The
// reader r holds any data already read after the CONNACK.
func Open(ctx context.Context, o Options) (conn net.Conn, r *bufio.Reader, connack *mqtt.Connack, err error) {
	c, err := connect(ctx, o)
	if err != nil {
		return nil, nil, nil, err
	}
	return c.conn, c.reader, &c.connack, nil
}

func connect(ctx context.Context, o Options) (*Client, error) {
	o.setDefaults()
	a, err := parseURL(o.URL)
	if err != nil {
		return nil, err
	}
	if o.Username == "" && a.user != "" {
		o.Username = a.user
		if a.hasPass {
			o.Password = []byte(a.pass)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	conn, err := dialTransport(ctx, a, &o)
	if err != nil {
		return nil, err
	}
	// Interrupt the read if the context ends while waiting for the CONNACK.
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	c, err := handshake(conn, o)
	if !stop() && ctx.Err() != nil {
		err = ctx.Err()
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	conn.SetDeadline(time.Time{})
	return c, nil
}

// DialSystem connects with net.Dialer. If "localhost" cannot be resolved, as on minimal systems
// without /etc/hosts, it falls back to 127.0.0.1 (RFC 6761, section 6.3).
func DialSystem(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	port, local := strings.CutPrefix(address, "localhost:")
	if _, isUnknown := errors.AsType[*net.DNSError](err); local && isUnknown {
		return new(net.Dialer).DialContext(ctx, network, "127.0.0.1:"+port)
	}
	return conn, err
}

// dialTransport opens the connection and performs the TLS and WebSocket handshakes, if the URL
// requires them.
func dialTransport(ctx context.Context, a brokerURL, o *Options) (net.Conn, error) {
	dial := o.Dial
	if dial == nil {
		dial = DialSystem
	}
	conn, err := dial(ctx, a.network, a.dial)
	if err != nil {
		return nil, err
	}
	if a.scheme == "mqtts" || a.scheme == "wss" {
		conf := new(tls.Config)
		if o.TLS != nil {
			conf = o.TLS.Clone()
		}
		conf.ServerName = cmp.Or(conf.ServerName, a.host)
		secure := tls.Client(conn, conf)
		if err := secure.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, fmt.Errorf("%w handshake with %s failed: %w", ErrTLS, a.dial, err)
		}
		conn = secure
	}
	if a.scheme == "ws" || a.scheme == "wss" {
		web, err := upgrade(ctx, conn, a.url, o.Header)
		if err != nil {
			conn.Close()
			return nil, fmt.Errorf("WebSocket handshake with %s failed: %w", a.url, err)
		}
		conn = web
	}
	return conn, nil
}

// handshake sends CONNECT and reads CONNACK.
func handshake(conn net.Conn, o Options) (*Client, error) {
	c := newClient(conn, bufio.NewReaderSize(conn, 16<<10), o)
	connect := &mqtt.Connect{
		CleanStart: o.CleanStart,
		Bridge:     o.Bridge && o.Version == mqtt.V311,
		KeepAlive:  uint16(min(o.KeepAlive/time.Second, 65535)),
		Properties: o.Properties,
		ClientID:   []byte(o.ClientID),
	}
	if o.Will != nil {
		connect.HasWill, connect.Will = true, *o.Will
	}
	if o.Username != "" {
		connect.HasUsername, connect.Username = true, []byte(o.Username)
	}
	if o.Password != nil {
		connect.HasPassword, connect.Password = true, o.Password
	}
	if err := c.write(connect.Append(nil, o.Version)); err != nil {
		return nil, err
	}
	head, body, err := mqtt.ReadPacket(c.reader, 0)
	if err != nil {
		return nil, fmt.Errorf("waiting for CONNACK: %w", err)
	}
	c.traceReceived(head, body)
	if head.Type != mqtt.CONNACK {
		return nil, fmt.Errorf("protocol error: expected CONNACK, but the broker sent %s", head.Type)
	}
	if err := c.connack.Decode(o.Version, head.Flags, body); err != nil {
		return nil, fmt.Errorf("the broker sent an invalid CONNACK: %w", err)
	}
	if c.connack.Code.IsError() {
		return nil, &ConnectRefusedError{c.connack}
	}
	c.negotiate()
	return c, nil
}
