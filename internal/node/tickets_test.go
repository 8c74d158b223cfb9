package node_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// ticketClient is a client with a certificate that always presents the first ticket it received.
type ticketClient struct {
	t       *testing.T
	version uint16
	cert    tls.Certificate
	ticket  *tls.ClientSessionState
}

func (c *ticketClient) Get(string) (*tls.ClientSessionState, bool) { return c.ticket, c.ticket != nil }

func (c *ticketClient) Put(_ string, s *tls.ClientSessionState) {
	if c.ticket == nil {
		c.ticket = s
	}
}

// connect reports whether the TLS session was resumed and whether the CONNECT was accepted.
func (c *ticketClient) connect(n *millrace.Node, listener string) (resumed, accepted bool) {
	c.t.Helper()
	conn, err := tls.Dial("tcp", n.Addr(listener).String(), &tls.Config{
		InsecureSkipVerify: true, MaxVersion: c.version, Certificates: []tls.Certificate{c.cert}, ClientSessionCache: c,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close()
	conn.Write((&mqtt.Connect{CleanStart: true}).Append(nil, mqtt.V311))
	var connack [4]byte
	_, err = io.ReadFull(conn, connack[:])
	return conn.ConnectionState().DidResume, err == nil && connack[3] == 0
}

func startTicketNode(t *testing.T, cfg *millrace.Config, l millrace.Listener) *millrace.Node {
	t.Helper()
	cfg.Listeners = map[string]millrace.Listener{"tls": l, "other": l}
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Stop(context.Background()) })
	return n
}

func TestTLSSessionResumption(t *testing.T) {
	a, cfg := nodetest.NewAuthority(t), nodetest.NewAdminConfig(t)
	l, anna := a.WriteServerKey(), a.Issue("anna")
	cfg.Access.CertificateUser, cfg.Access.CRL = "common_name", a.Revoke()
	clients := []*ticketClient{{t: t, version: tls.VersionTLS12, cert: anna}, {t: t, version: tls.VersionTLS13, cert: anna}}
	n := startTicketNode(t, cfg, l)
	expect := func(when, listener string, wantResumed, wantAccepted bool) {
		t.Helper()
		for _, c := range clients {
			if resumed, accepted := c.connect(n, listener); resumed != wantResumed || accepted != wantAccepted {
				t.Errorf("%s, %s: resumed %v, accepted %v", when, tls.VersionName(c.version), resumed, accepted)
			}
		}
	}
	restart := func(l millrace.Listener) {
		n.Stop(context.Background())
		n = startTicketNode(t, cfg, l)
	}
	expect("first connection", "tls", false, true)
	if info, err := os.Stat(filepath.Join(cfg.Node.DataDir, datadir.TicketsFile)); err != nil || runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		t.Errorf("file of the secrets: %v, %v", info, err)
	}
	twoCAs := a.WriteFile("two.pem", bytes.Join([][]byte{testcert.PEM(a.Cert), testcert.PEM(testcert.NewCA("second"))}, nil))
	for name, change := range map[string]func(*millrace.TLS){
		"other client_auth": func(s *millrace.TLS) { s.ClientAuth = "optional" },
		"other client_ca":   func(s *millrace.TLS) { s.ClientCA = twoCAs },
		"keys in memory":    func(s *millrace.TLS) { s.TicketKeys = "memory" },
	} {
		changed := l
		change(&changed.TLS)
		restart(changed)
		expect(name, "tls", false, true)
	}
	restart(l)
	expect("after a restart", "tls", true, true)
	expect("on another listener", "other", false, true)

	a.WriteServerKey()
	a.Revoke(anna)
	if err := n.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	expect("with a reloaded server key and a revoked certificate", "tls", true, false)
	a.Revoke()
	restart(l)
	expect("after a restart with a new server key", "tls", false, true)
}

func TestTLSSessionResumesOnAnotherNode(t *testing.T) {
	a, first, second := nodetest.NewAuthority(t), nodetest.NewAdminConfig(t), nodetest.NewAdminConfig(t)
	l := a.WriteServerKey()
	first.Cluster.Address, second.Cluster.Address = wire.FreeAddress(t), wire.FreeAddress(t)
	second.Node.Name, second.Cluster.Join = "second", []string{first.Cluster.Address}
	c := &ticketClient{t: t, version: tls.VersionTLS12, cert: a.Issue("anna")}
	c.connect(startTicketNode(t, first, l), "tls")
	n := startTicketNode(t, second, l)
	// On a slow machine the exchange at startup can time out. The node then repeats it.
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if resumed, _ := c.connect(n, "tls"); resumed {
			return
		}
	}
	t.Error("the second node does not accept the ticket of the first")
}
