package listener_test

import (
	"context"
	"crypto/tls"
	"crypto/x509/pkix"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/listener"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"

	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// greeter is a handler that replies to any input with a greeting containing the listener's name.
type greeter struct {
	c *netpoll.Conn
	l *listener.Listener
}

func (g *greeter) Data(t *netpoll.Turn, b []byte) (int, error) {
	g.c.Send(t, t.End(append(t.Begin(100), g.l.Name()...)))
	return len(b), nil
}
func (*greeter) Drained(*netpoll.Turn)       {}
func (g *greeter) Alarm(*netpoll.Turn)       { g.c.Abort() }
func (*greeter) Closed(*netpoll.Turn, error) {}

func greeting(c *netpoll.Conn, l *listener.Listener) netpoll.Handler { return &greeter{c, l} }

func open(t *testing.T, limits listener.Limits, options ...listener.Options) *listener.Set {
	t.Helper()
	p, err := netpoll.New(netpoll.Options{Loops: 2})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Stop(context.Background()) })
	s, err := listener.Open(p, options, limits, greeting, nil)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// greet sends a message on conn and returns the reply.
func greet(conn net.Conn, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("x")); err != nil {
		return "", err
	}
	b := make([]byte, 100)
	n, err := conn.Read(b)
	return string(b[:n]), err
}

// authority is a test CA that issues certificates and writes them to files.
type authority struct {
	t    *testing.T
	dir  string
	cert tls.Certificate
	file string
}

func newAuthority(t *testing.T, name string) *authority {
	a := &authority{t: t, dir: t.TempDir(), cert: testcert.NewCA(name)}
	a.file, _ = a.writeFiles(name, a.cert)
	return a
}

// issue creates a certificate for a host name and returns the paths of its files.
func (a *authority) issue(name string) (certFile, keyFile string) {
	a.t.Helper()
	return a.writeFiles(name, testcert.Issue(a.cert, pkix.Name{CommonName: name}, name))
}

func (a *authority) writeFiles(name string, c tls.Certificate) (certFile, keyFile string) {
	a.t.Helper()
	certFile, keyFile = filepath.Join(a.dir, name+".crt"), filepath.Join(a.dir, name+".key")
	if err := testcert.WriteFiles(c, certFile, keyFile); err != nil {
		a.t.Fatal(err)
	}
	return certFile, keyFile
}

func TestReloadReplacesTheCertificateOrKeepsIt(t *testing.T) {
	ca := newAuthority(t, "ca")
	cert, key := ca.issue("localhost")
	s := open(t, listener.Limits{}, listener.Options{Type: listener.MQTTS, Address: "127.0.0.1:0", TLS: &listener.TLS{CertFile: cert, KeyFile: key}})
	serial := func() string {
		conn, err := tls.Dial("tcp", s.Listeners()[0].Addr().String(), &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		return conn.ConnectionState().PeerCertificates[0].SerialNumber.String()
	}
	first := serial()
	ca.issue("localhost") // overwrites the certificate files
	if got := serial(); got != first {
		t.Error("the certificate was replaced without a reload")
	}
	if names, err := s.Reload(); err != nil || len(names) != 1 {
		t.Fatal(err)
	}
	second := serial()
	if second == first {
		t.Error("the reload did not replace the certificate")
	}
	if err := os.WriteFile(key, []byte("nonsense"), 0o600); err != nil {
		t.Fatal(err)
	}
	if names, err := s.Reload(); err == nil || len(names) > 0 || !strings.Contains(err.Error(), "mqtts") {
		t.Errorf("a reload of a broken key says %v", err)
	}
	if got := serial(); got != second {
		t.Error("a failed reload did not keep the certificate")
	}
}

func TestClientCertificates(t *testing.T) {
	ca, other := newAuthority(t, "ca"), newAuthority(t, "other")
	cert, key := ca.issue("localhost")
	for _, c := range []struct {
		name     string
		optional bool
		from     *authority
		welcome  bool
	}{
		{"required and good", false, ca, true},
		{"required and missing", false, nil, false},
		{"required and foreign", false, other, false},
		{"optional and missing", true, nil, true},
		{"optional and foreign", true, other, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := open(t, listener.Limits{}, listener.Options{Name: "secure", Type: listener.MQTTS, Address: "127.0.0.1:0", TLS: &listener.TLS{
				CertFile: cert, KeyFile: key, ClientCAFile: ca.file, ClientOptional: c.optional, MinVersion: "1.3"}})
			cfg := &tls.Config{InsecureSkipVerify: true}
			if c.from != nil {
				pair, err := tls.LoadX509KeyPair(c.from.issue("client"))
				if err != nil {
					t.Fatal(err)
				}
				cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
			}
			conn, err := tls.Dial("tcp", s.Listeners()[0].Addr().String(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := greet(conn, nil); (got == "secure") != c.welcome {
				t.Errorf("got %q, %v", got, err)
			}
		})
	}
}

func TestOldTLSIsRefused(t *testing.T) {
	cert, key := newAuthority(t, "ca").issue("localhost")
	s := open(t, listener.Limits{}, listener.Options{Type: listener.MQTTS, Address: "127.0.0.1:0", TLS: &listener.TLS{CertFile: cert, KeyFile: key, MinVersion: "1.3"}})
	conn, err := tls.Dial("tcp", s.Listeners()[0].Addr().String(), &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12})
	if err == nil {
		conn.Close()
		t.Error("TLS 1.2 was accepted by a listener that wants 1.3")
	}
}

// A list of cipher suites replaces the defaults, and must fit the certificate.
func TestCipherSuites(t *testing.T) {
	const usual, legacy = tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256
	cert, key := newAuthority(t, "ca").issue("localhost")
	for accepted, list := range map[uint16][]uint16{usual: nil, legacy: {legacy}} {
		s := open(t, listener.Limits{}, listener.Options{Type: listener.MQTTS, Address: "127.0.0.1:0", TLS: &listener.TLS{CertFile: cert, KeyFile: key, CipherSuites: list}})
		for _, offered := range []uint16{usual, legacy} {
			_, err := greet(tls.Dial("tcp", s.Listeners()[0].Addr().String(), &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{offered}}))
			if (err == nil) != (offered == accepted) {
				t.Errorf("suites %x, client with %s: error %v", list, tls.CipherSuiteName(offered), err)
			}
		}
	}
	if _, err := listener.NewCertificates(listener.TLS{CertFile: cert, KeyFile: key, CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_128_GCM_SHA256}}); err == nil {
		t.Error("an ECDSA certificate was accepted with only an RSA suite")
	}
}

func TestLimitsOfConnections(t *testing.T) {
	s := open(t, listener.Limits{MaxConnections: 3},
		listener.Options{Name: "a", Type: listener.MQTT, Address: "127.0.0.1:0", MaxConnections: 2},
		listener.Options{Name: "b", Type: listener.MQTT, Address: "127.0.0.1:0"})
	addr := func(i int) string { return s.Listeners()[i].Addr().String() }
	stay := func(i int) bool {
		conn, err := net.Dial("tcp", addr(i))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		conn.Write([]byte("x"))
		_, err = io.ReadFull(conn, make([]byte, 1))
		return err == nil
	}
	for i, want := range []bool{true, true, false} {
		if stay(0) != want {
			t.Errorf("connection %d of the listener with a limit of 2: welcome is %v", i, !want)
		}
	}
	for i, want := range []bool{true, false} {
		if stay(1) != want {
			t.Errorf("connection %d to the other listener, total limit 3: welcome is %v", i, !want)
		}
	}
	if a, b := s.Listeners()[0].Refused()[netpoll.OverLimit], s.Listeners()[1].Refused()[netpoll.OverLimit]; a != 1 || b != 1 {
		t.Errorf("refused %d and %d, want 1 and 1", a, b)
	}
}

func TestAcceptRateDelaysButServesAll(t *testing.T) {
	s := open(t, listener.Limits{AcceptRate: 100, AcceptBurst: 5}, listener.Options{Type: listener.MQTT, Address: "127.0.0.1:0"})
	start := time.Now()
	for range 25 {
		if got, err := greet(net.Dial("tcp", s.Listeners()[0].Addr().String())); got != "mqtt" {
			t.Fatalf("got %q, %v", got, err)
		}
	}
	// The 20 connections beyond the burst are limited to 100 per second. Check only a lower bound
	// on the time, so that a slow machine cannot fail the test.
	if d := time.Since(start); d < 180*time.Millisecond {
		t.Errorf("25 connections took %v", d)
	}
}

func TestUnixSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	stale, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	stale.(*net.UnixListener).SetUnlinkOnClose(false)
	stale.Close() // leaves the file, as a killed server does
	s := open(t, listener.Limits{}, listener.Options{Type: listener.Unix, Address: path, UnixMode: 0o600})
	if got, err := greet(net.Dial("unix", path)); got != "unix" {
		t.Errorf("got %q, %v", got, err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("permission %v, %v", info.Mode(), err)
	}
	p, err := netpoll.New(netpoll.Options{Loops: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Stop(context.Background())
	if _, err := listener.Open(p, []listener.Options{{Type: listener.Unix, Address: path}}, listener.Limits{}, greeting, nil); err == nil {
		t.Error("the socket of a living server was taken away")
	}
	s.Close()
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Errorf("the socket is still there after Close: %v", err)
	}
}

func TestOpenAllOrNone(t *testing.T) {
	p, err := netpoll.New(netpoll.Options{Loops: 2})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Stop(context.Background())
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for name, bad := range map[string]listener.Options{
		"address taken":   {Type: listener.MQTT, Address: taken.Addr().String(), Name: "x"},
		"no certificate":  {Type: listener.WSS, Address: "127.0.0.1:0", Name: "x"},
		"unknown type":    {Type: "mqtt5", Address: "127.0.0.1:0", Name: "x"},
		"same name":       {Type: listener.MQTT, Address: "127.0.0.1:0", Name: "good"},
		"path on mqtt":    {Type: listener.MQTT, Address: "127.0.0.1:0", Path: "/x", Name: "x"},
		"missing files":   {Type: listener.MQTTS, Address: "127.0.0.1:0", TLS: &listener.TLS{CertFile: "/nowhere"}, Name: "x"},
		"no port":         {Type: listener.MQTT, Address: "127.0.0.1", Name: "x"},
		"address missing": {Type: listener.MQTT, Name: "x"},
	} {
		addr := wire.FreeAddress(t)
		_, got := listener.Open(p, []listener.Options{{Name: "good", Type: listener.MQTT, Address: addr}, bad}, listener.Limits{}, greeting, nil)
		if got == nil || !strings.Contains(got.Error(), bad.Name) {
			t.Errorf("%s: error %v", name, got)
		}
		waitClosed(t, addr)
	}
}

// waitClosed waits until addr no longer accepts connections.
func waitClosed(t *testing.T, addr string) {
	t.Helper()
	for range 2000 {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}
		conn.Close()
		time.Sleep(5 * time.Millisecond)
	}
	t.Fatal("the listener that was opened before stays open")
}
