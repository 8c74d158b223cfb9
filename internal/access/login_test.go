package access_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A client certificate authenticates its user without a password. Once it is revoked, new
// connections are refused and existing ones are closed.
func TestClientCertificateLoginAndRevocation(t *testing.T) {
	a := nodetest.NewAuthority(t)
	cert, key := filepath.Join(a.Dir, "cert.pem"), filepath.Join(a.Dir, "key.pem")
	if err := testcert.WriteFiles(a.Issue("localhost"), cert, key); err != nil {
		t.Fatal(err)
	}
	cfg := nodetest.NewAdminConfig(t)
	cfg.Access.CertificateUser, cfg.Access.CRL = "common_name", a.Revoke()
	cfg.Listeners = map[string]millrace.Listener{"tls": {Type: millrace.MQTTS, Address: "127.0.0.1:0", TLS: millrace.TLS{
		Cert: cert, Key: key,
		ClientCA: filepath.Join(a.Dir, "ca.pem"), ClientAuth: "optional",
	}}}
	open := cfg.Listeners["tls"]
	open.Login, open.TLS.ClientAuth = "off", "require"
	cfg.Listeners["open"] = open
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard())
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(context.Background())
	roots := testcert.Pool(a.Cert)
	connect := func(certs ...tls.Certificate) (*client.Client, error) {
		return client.Dial(t.Context(), client.Options{
			URL: "mqtts://" + n.Addr("tls").String(), TLS: &tls.Config{RootCAs: roots, ServerName: "localhost", Certificates: certs}, Username: "somebody",
		})
	}
	anna, ben := a.Issue("anna"), a.Issue("ben")
	if _, err := connect(); err == nil {
		t.Error("a client without certificate and password")
	}
	hers, err := connect(anna)
	if err != nil {
		t.Fatal(err)
	}
	defer hers.Disconnect(nil)
	his, err := connect(ben)
	if err != nil {
		t.Fatal(err)
	}
	defer his.Disconnect(nil)
	a.Revoke(anna)
	if err := n.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	if _, err := hers.Receive(t.Context()); err == nil || !strings.Contains(err.Error(), "revoked") {
		t.Errorf("anna after her certificate was revoked: %v", err)
	}
	if _, err := connect(anna); err == nil {
		t.Error("a revoked certificate lets anna in")
	}
	if err := his.Publish(t.Context(), &mqtt.Publish{QoS: 1, Topic: []byte("x")}); err != nil {
		t.Errorf("ben: %v", err)
	}

	// A listener with login: off also checks the CRL, with and without a custom Access.
	custom, err := millrace.Start(t.Context(), cfg, nodetest.Discard(), millrace.InMemory(), millrace.WithAccess(nodetest.AcceptAllAccess{}))
	if err != nil {
		t.Fatal(err)
	}
	defer custom.Stop(context.Background())
	for i, server := range []*millrace.Node{n, custom} {
		for name, cert := range map[string]tls.Certificate{"anna": anna, "ben": ben} {
			c, err := client.Dial(t.Context(), client.Options{
				URL: "mqtts://" + server.Addr("open").String(), TLS: &tls.Config{RootCAs: roots, ServerName: "localhost", Certificates: []tls.Certificate{cert}},
			})
			if err == nil {
				c.Close()
			}
			if (err != nil) != (name == "anna") {
				t.Errorf("node %d, login: off, %s: %v", i, name, err)
			}
		}
	}
}

// dialFrom connects like a load balancer that forwards a client from the address from.
func dialFrom(t *testing.T, to, from string, version byte) *wire.Conn {
	t.Helper()
	s, err := net.Dial("tcp", to)
	if err != nil {
		t.Fatal(err)
	}
	header := append([]byte("\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c"), net.ParseIP(from).To4()...)
	if _, err := s.Write(append(header, 127, 0, 0, 1, 0, 7, 7, 91)); err != nil {
		t.Fatal(err)
	}
	return wire.New(t, s, version, "client from "+from)
}

// A node with default settings accepts only local clients, and gives remote clients the reason for
// the refusal. The test sets client addresses with the PROXY protocol.
func TestNewNodeAcceptsOnlyLocalClients(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0", ProxyProtocol: true}}
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard())
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(context.Background())
	answer := func(from string, c wire.Connect) byte {
		t.Helper()
		w := dialFrom(t, n.Addr("tcp").String(), from, c.Version)
		w.Write(c.Bytes())
		return w.Expect(wire.CONNACK).Code
	}
	anonymous := wire.Connect{Version: 5, ClientID: "c", Clean: true}
	anna, name, password := anonymous, "anna", "sesame"
	anna.Username, anna.Password = &name, &password
	if here, outside := answer("127.0.0.1", anonymous), answer("192.0.2.1", anonymous); here != 0 || outside != byte(mqtt.NotAuthorized) {
		t.Errorf("without users: %#x here, %#x from elsewhere", here, outside)
	}
	file := filepath.Join(cfg.Node.DataDir, "users")
	edit := func(change func(f *users.File) error) {
		if err := errors.Join(users.Edit(file, change), n.ReloadFiles()); err != nil {
			t.Fatal(err)
		}
	}
	edit(func(f *users.File) error {
		return f.Set(&users.User{Name: "anna", Hash: users.HashSecret([]byte("sesame"))})
	})
	if here, outside := answer("127.0.0.1", anonymous), answer("192.0.2.1", anna); here != byte(mqtt.NotAuthorized) || outside != 0 {
		t.Errorf("with a user: %#x for nobody here, %#x for anna from elsewhere", here, outside)
	}
}

// A client authenticates with SCRAM without sending its password. It can reauthenticate while
// connected, but only as the same user.
func TestSCRAM(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	if err := users.Edit(filepath.Join(cfg.Node.DataDir, "users"), func(f *users.File) (err error) {
		for _, name := range []string{"anna", "ben"} {
			h, e := users.HashSCRAM([]byte("sesame of " + name))
			err = errors.Join(err, e, f.Set(&users.User{Name: name, Hash: h}))
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard())
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(context.Background())
	dial := func() *wire.Conn {
		s, err := net.Dial("tcp", n.Addr("tcp").String())
		if err != nil {
			t.Fatal(err)
		}
		return wire.New(t, s, 5, "client")
	}
	const method = "SCRAM-SHA-256"
	prove := func(w *wire.Conn, user, password string, begin func(data string) []byte) wire.Packet {
		t.Helper()
		c, err := scram.SHA256.NewClient(user, password, "")
		if err != nil {
			t.Fatal(err)
		}
		run := c.NewConversation()
		step := func(challenge string) string {
			text, err := run.Step(challenge)
			if err != nil {
				t.Fatal(err)
			}
			return text
		}
		w.Write(begin(step("")))
		challenge := w.Expect(wire.AUTH).Props.Text(wire.AuthData)
		w.Write(wire.Auth(0x18, wire.Text(wire.AuthMethod, method), wire.Text(wire.AuthData, step(challenge))))
		last := w.Read()
		if last.Code == 0 && (step(last.Props.Text(wire.AuthData)) != "" || !run.Valid()) {
			t.Errorf("%s: the node has not proven that it knows the password", user)
		}
		return last
	}
	connect := func(data string) []byte {
		return wire.Connect{Version: 5, ClientID: "c", Clean: true, Props: []wire.Prop{wire.Text(wire.AuthMethod, method), wire.Text(wire.AuthData, data)}}.Bytes()
	}
	for _, invalid := range [][2]string{{"anna", "sesame of ben"}, {"carl", "x"}} {
		if p := prove(dial(), invalid[0], invalid[1], connect); p.Type != wire.CONNACK || p.Code != byte(mqtt.BadUserNameOrPassword) {
			t.Errorf("%v: %v %#x", invalid, p.Type, p.Code)
		}
	}
	w := dial()
	if p := prove(w, "anna", "sesame of anna", connect); p.Type != wire.CONNACK || p.Code != 0 {
		t.Fatalf("anna: %v %#x", p.Type, p.Code)
	}
	again := func(data string) []byte {
		return wire.Auth(0x19, wire.Text(wire.AuthMethod, method), wire.Text(wire.AuthData, data))
	}
	if p := prove(w, "anna", "sesame of anna", again); p.Type != wire.AUTH || p.Code != 0 {
		t.Errorf("anna again: %v %#x", p.Type, p.Code)
	}
	if p := prove(w, "ben", "sesame of ben", again); p.Type != wire.DISCONNECT || p.Code != byte(mqtt.NotAuthorized) {
		t.Errorf("ben in anna's place: %v %#x", p.Type, p.Code)
	}
	c, err := client.Dial(t.Context(), client.Options{URL: "mqtt://" + n.Addr("tcp").String(), Username: "ben", Password: []byte("sesame of ben")})
	if err != nil {
		t.Fatalf("with the password itself: %v", err)
	}
	c.Disconnect(nil)
}

// A session belongs to its user. Another user with the same client ID can neither take over the
// connection nor receive its queued messages, even after a restart.
func TestSessionBelongsToItsUser(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	if err := users.Edit(filepath.Join(cfg.Node.DataDir, "users"), func(f *users.File) error {
		return errors.Join(f.Set(&users.User{Name: "anna", Hash: users.HashSecret([]byte("a"))}), f.Set(&users.User{Name: "ben", Hash: users.HashSecret([]byte("b"))}))
	}); err != nil {
		t.Fatal(err)
	}
	var n *millrace.Node
	start := func() {
		var err error
		if n, err = millrace.Start(t.Context(), cfg, nodetest.Discard()); err != nil {
			t.Fatal(err)
		}
	}
	join := func(user, password string) *wire.Conn {
		t.Helper()
		s, err := net.Dial("tcp", n.Addr("tcp").String())
		if err != nil {
			t.Fatal(err)
		}
		w := wire.New(t, s, 5, user)
		w.Write(wire.Connect{Version: 5, ClientID: "c", Username: &user, Password: &password, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 1000)}}.Bytes())
		return w
	}
	start()
	hers := join("anna", "a")
	hers.Expect(wire.CONNACK)
	hers.Subscribe("x", 1)
	if p := join("ben", "b").Expect(wire.CONNACK); p.Code != byte(mqtt.ClientIdentifierNotValid) {
		t.Errorf("ben while anna is connected: %#x", p.Code)
	}
	hers.Publish(wire.Publish{Topic: "y", QoS: 1, ID: 2}) // anna is still connected
	for _, stopped := range []bool{false, true} {
		hers.Leave()
		if stopped {
			if err := n.Stop(t.Context()); err != nil {
				t.Fatal(err)
			}
			start()
		}
		his := join("ben", "b")
		if p := his.Expect(wire.CONNACK); p.Code != 0 || p.Present != 0 {
			t.Errorf("ben after anna (stopped: %t): %#x, session present %d", stopped, p.Code, p.Present)
		}
		his.Leave()
		hers = join("anna", "a")
		if p := hers.Expect(wire.CONNACK); p.Code != 0 || p.Present != 0 {
			t.Errorf("anna after ben: %#x, session present %d", p.Code, p.Present)
		}
	}
	hers.Leave()
	hers = join("anna", "a")
	if p := hers.Expect(wire.CONNACK); p.Present != 1 {
		t.Error("anna does not get her own session")
	}
	if err := n.Stop(context.Background()); err != nil {
		t.Error(err)
	}
}

// Stored messages are withheld once an ACL rule forbids their publisher to publish them. This
// covers retained messages, and wills published after a restart, but not the messages queued for
// offline clients. Retained messages reappear when the permission is restored.
func TestStoredMessagesAreRecheckedAgainstPublisherRights(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	if err := users.Edit(filepath.Join(cfg.Node.DataDir, "users"), func(f *users.File) error {
		return errors.Join(f.Set(&users.User{Name: "anna", Hash: users.HashSecret([]byte("a"))}), f.Set(&users.User{Name: "ben", Hash: users.HashSecret([]byte("b"))}),
			f.Set(&users.User{Name: "carl", Hash: users.HashSecret([]byte("c"))}))
	}); err != nil {
		t.Fatal(err)
	}
	var n *millrace.Node
	restart := func(rules string) {
		t.Helper()
		if n != nil {
			if err := n.Stop(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if rules != "" {
			cfg.Access.Rules = filepath.Join(t.TempDir(), "rules.yaml")
			if err := os.WriteFile(cfg.Access.Rules, []byte(rules), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		var err error
		if n, err = millrace.Start(t.Context(), cfg, nodetest.Discard()); err != nil {
			t.Fatal(err)
		}
	}
	join := func(user, password string, p wire.Connect) *wire.Conn {
		t.Helper()
		s, err := net.Dial("tcp", n.Addr("tcp").String())
		if err != nil {
			t.Fatal(err)
		}
		w := wire.New(t, s, wire.V5, user)
		p.ClientID, p.Username, p.Password = user, &user, &password
		w.Join(p)
		return w
	}
	restart("")
	anna := join("anna", "a", wire.Connect{
		Props: []wire.Prop{wire.Num(wire.SessionExpiry, 1000)},
		Will:  &wire.Will{Topic: "left/will", Payload: "x", QoS: 1, Retain: true, Props: []wire.Prop{wire.Num(wire.WillDelay, 1)}},
	})
	away := []wire.Prop{wire.Num(wire.SessionExpiry, 1000)}
	carl := join("carl", "c", wire.Connect{Props: away})
	carl.Subscribe("sent/#", 1)
	carl.Close()
	anna.Publish(wire.Publish{Topic: "left/plain", Payload: "x", QoS: 1, Retain: true})
	anna.Publish(wire.Publish{Topic: "sent/early", Payload: "x", QoS: 1})
	restart("")
	carl = join("carl", "c", wire.Connect{Props: away})
	carl.Deliver("sent/early", "x")
	carl.Close()
	join("anna", "a", wire.Connect{Clean: true}).Publish(wire.Publish{Topic: "sent/late", Payload: "x", QoS: 1})
	join("ben", "b", wire.Connect{Clean: true}).Publish(wire.Publish{Topic: "sent/ben", Payload: "x", QoS: 1})
	ben := join("ben", "b", wire.Connect{Clean: true})
	for _, topic := range []string{"left/plain", "left/will"} { // these can arrive in any order
		ben.Subscribe(topic, 1)
		ben.Deliver(topic, "x")
	}
	const others = "  - {users: \"*\", allow: all}\n"
	restart("rules:\n  - {users: anna, deny: publish}\n" + others)
	ben = join("ben", "b", wire.Connect{Clean: true})
	ben.Subscribe("left/#", 1)
	ben.Quiet()
	carl = join("carl", "c", wire.Connect{Props: away})
	carl.Deliver("sent/late", "x")
	carl.Deliver("sent/ben", "x")
	carl.Quiet()
	restart("rules:\n" + others)
	defer n.Stop(context.Background())
	ben = join("ben", "b", wire.Connect{Clean: true})
	ben.Subscribe("left/#", 1)
	if a, b := ben.Message(), ben.Message(); a.Topic == b.Topic {
		t.Errorf("%v and %v", a, b)
	}
}
