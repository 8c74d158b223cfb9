//go:build linux

package bench

import (
	"crypto/tls"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/gobwas/ws"
	"github.com/gobwas/ws/wsutil"

	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// certificate returns a self-signed certificate for 127.0.0.1 and the path of a CA file that trusts
// it.
func certificate(t *testing.T) (tls.Certificate, string) {
	t.Helper()
	c, file := testcert.SelfSigned("127.0.0.1"), filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(file, testcert.PEM(c), 0o644); err != nil {
		t.Fatal(err)
	}
	return c, file
}

// serveTransport accepts connections and proxies them to the tools/bench/floor broker.
func serveTransport(t *testing.T, l net.Listener, floor string, socket bool) {
	t.Helper()
	t.Cleanup(func() { l.Close() })
	go func() { // ends when the listener is closed
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { // ends with the connection
				defer c.Close()
				s, err := net.Dial("tcp", floor)
				if err != nil {
					return
				}
				defer s.Close()
				if socket {
					throughWebSocket(c, s)
					return
				}
				go io.Copy(s, c) // ends with the connection
				_, _ = io.Copy(c, s)
			}()
		}
	}()
}

// throughWebSocket sends each chunk from the broker as two frames with a ping between them, to
// exercise the frame reader.
func throughWebSocket(c, s net.Conn) {
	u := ws.Upgrader{Protocol: func(p []byte) bool { return string(p) == "mqtt" }}
	if h, err := u.Upgrade(c); err != nil || h.Protocol != "mqtt" {
		return
	}
	go func() { // ends with the connection
		defer s.Close()
		for {
			b, _, err := wsutil.ReadClientData(c)
			if err != nil {
				return
			}
			_, _ = s.Write(b)
		}
	}()
	b := make([]byte, 70_000)
	for {
		n, err := s.Read(b)
		if err != nil {
			return
		}
		for _, part := range [][]byte{b[:n/3], b[n/3 : n]} {
			if wsutil.WriteServerBinary(c, part) != nil || ws.WriteFrame(c, ws.NewPingFrame([]byte("x"))) != nil {
				return
			}
		}
	}
}

func TestTransports(t *testing.T) {
	tier.SkipInGate(t, "runs many workloads")
	pair, ca := certificate(t)
	floor, _ := startFloor(t)
	for _, scheme := range []string{"tls", "ws", "wss"} {
		t.Run(scheme, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			if scheme != "ws" {
				l = tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{pair}})
			}
			serveTransport(t, l, floor, scheme != "tls")
			for _, payload := range []int{16, 1000, 100_000} {
				s := Scenario{Kind: KindFlow, Publishers: 5, Subscribers: 20, Messages: 40, Window: 8, QoS: 1, Payload: payload}
				r := mustRun(t, scheme+"://"+l.Addr().String(), s, func(o *Options) { o.Target.CA = ca })
				wantClean(t, r)
			}
		})
	}
	t.Run("not trusted", func(t *testing.T) {
		l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}})
		if err != nil {
			t.Fatal(err)
		}
		serveTransport(t, l, floor, false)
		r := mustRun(t, "tls://"+l.Addr().String(), Scenario{Kind: KindIdle, Clients: 3})
		if r.Stages[0].Counts.Failed != 3 || r.Stages[0].Counts.Opened != 0 {
			t.Errorf("counts %+v, errors %v", r.Stages[0].Counts, r.Errors)
		}
	})
}
