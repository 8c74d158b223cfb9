package listener_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/listener"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// logBuffer collects log output and may be read while it is being written.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// A connection that fails before CONNECT is counted by cause and logged with its address and error.
// A client that simply disconnects, such as a health check, is not counted as refused.
func TestRefusalsAreCountedAndLoggedByCause(t *testing.T) {
	cert, key := newAuthority(t, "ca").issue("localhost")
	var log logBuffer
	p, err := netpoll.New(netpoll.Options{Loops: 1, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Stop(context.Background()) })
	s, err := listener.Open(p, []listener.Options{
		{Name: "tls", Type: listener.MQTTS, Address: "127.0.0.1:0", TLS: &listener.TLS{CertFile: cert, KeyFile: key}},
		{Name: "slow", Type: listener.MQTTS, Address: "127.0.0.1:0", TLS: &listener.TLS{CertFile: cert, KeyFile: key}, ConnectTimeout: 100 * time.Millisecond},
		{Name: "web", Type: listener.WS, Address: "127.0.0.1:0"},
		{Name: "proxy", Type: listener.MQTT, Address: "127.0.0.1:0", ProxyProtocol: true},
	}, listener.Limits{}, greeting, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	say := func(text string) func(net.Conn) {
		return func(c net.Conn) {
			fmt.Fprint(c, text)
			_, _ = io.Copy(io.Discard, c) // read until the connection is closed or reset
		}
	}
	for _, c := range []struct {
		listener int
		client   func(net.Conn)
		why      netpoll.RefusalCause
		says     string
	}{
		{0, say("\x10\x0c\x00\x04MQTT\x04\x02\x00\x00\x00\x00"), netpoll.BadHandshake, "does not look like a TLS handshake"},
		{0, func(c net.Conn) {
			if tls.Client(c, &tls.Config{ServerName: "localhost", RootCAs: x509.NewCertPool()}).Handshake() == nil {
				t.Error("a client without the authority trusts the certificate")
			}
		}, netpoll.BadHandshake, "remote error: tls: "},
		{1, say(""), netpoll.TimedOut, "handshake timed out"},
		{2, say("GET /other HTTP/1.1\r\nHost: x\r\n\r\n"), netpoll.BadUpgrade, "MQTT is served at"},
		{3, say("\x10\x0c\x00\x04MQTT\x04\x02\x00\x00\x00\x00"), netpoll.BadProxy, "PROXY"},
	} {
		l := s.Listeners()[c.listener]
		dial := func() net.Conn {
			conn, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			return conn
		}
		if c.why != netpoll.TimedOut {
			dial().Close()
		}
		before, conn := l.Refused(), dial()
		peer := conn.LocalAddr().String()
		c.client(conn)
		conn.Close()
		before[c.why]++
		line := ""
		for end := time.Now().Add(20 * time.Second); line == "" && time.Now().Before(end); time.Sleep(time.Millisecond) {
			for text := range strings.Lines(log.String()) {
				if strings.Contains(text, "peer="+peer) {
					line = text
				}
			}
		}
		if !strings.Contains(line, "listener="+l.Name()) || !strings.Contains(line, c.says) {
			t.Errorf("%s: the log says %q, want %q", l.Name(), line, c.says)
		}
		if got := l.Refused(); got != before {
			t.Errorf("%s: refused %v, want %v", l.Name(), got, before)
		}
	}
}
