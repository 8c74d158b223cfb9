package wire

import (
	"crypto/tls"
	"net"
	"testing"
	"time"
)

// The transports that Dial supports.
const (
	TCP = "tcp"
	WS  = "ws"
	TLS = "tls" // closes with a TLS close_notify alert
	WSS = "wss" // closes without close_notify, like a broken connection
)

// Path is the URL path of MQTT over WebSocket.
const Path = "/mqtt"

// Dial connects to addr over the given transport. It does not verify the server's certificate. Each
// TLS write is split in two, to test the handling of partial records.
func Dial(tb testing.TB, transport, addr string, version byte, name string) *Conn {
	tb.Helper()
	c, err := net.DialTimeout("tcp", addr, Timeout)
	if err != nil {
		tb.Fatalf("%s: %v", name, err)
	}
	if transport == TLS || transport == WSS {
		if c, err = handshake(c, transport == WSS); err != nil {
			tb.Fatalf("%s: TLS: %v", name, err)
		}
	}
	if transport == TCP || transport == TLS {
		return New(tb, c, version, name)
	}
	ws, err := Upgrade(c, addr, Path, []string{"mqtt"}, nil)
	if err != nil {
		c.Close()
		tb.Fatalf("%s: WebSocket: %v", name, err)
	}
	return New(tb, ws, version, name)
}

func handshake(c net.Conn, abrupt bool) (net.Conn, error) {
	t := tls.Client(splitConn{c}, &tls.Config{InsecureSkipVerify: true})
	c.SetDeadline(time.Now().Add(Timeout))
	if err := t.Handshake(); err != nil {
		c.Close()
		return nil, err
	}
	c.SetDeadline(time.Time{})
	if abrupt {
		return abruptConn{t, c}, nil
	}
	return t, nil
}

// splitConn splits each write in two, so that the server often reads partial TLS records.
type splitConn struct{ net.Conn }

func (c splitConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b[:min(len(b), 3)])
	if err != nil || n == len(b) {
		return n, err
	}
	more, err := c.Conn.Write(b[n:])
	return n + more, err
}

// abruptConn closes the underlying connection without sending a TLS close_notify alert.
type abruptConn struct {
	*tls.Conn
	below net.Conn
}

func (c abruptConn) Close() error { return c.below.Close() }
