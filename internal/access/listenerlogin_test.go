package access_test

import (
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Each listener can have its own login mode. ACL rules do not apply on a listener with
// authentication disabled.
func TestLoginModePerListener(t *testing.T) {
	dir := t.TempDir()
	usersPath, rules := filepath.Join(dir, "users"), filepath.Join(dir, "rules")
	for path, text := range map[string]string{usersPath: "anna:" + string(users.HashSecret([]byte("sesame"))) + "\n", rules: "topic a\n"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cfg := nodetest.NewAdminConfig(t)
	cfg.Access.Users, cfg.Access.Rules, cfg.Access.Anonymous = usersPath, rules, "true"
	for name, login := range map[string]string{"auto": "auto", "required": "required", "off": "off"} {
		cfg.Listeners[name] = millrace.Listener{Type: millrace.WS, Address: "127.0.0.1:0", Path: "/*", Login: login}
	}
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard(), millrace.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(t.Context())
	// The ACL rule applies only to anonymous clients.
	for _, c := range []struct{ listener, user, password, topic, want string }{
		{"auto", "", "", "a", "may"}, {"auto", "", "", "b", "may not"}, {"auto", "anna", "wrong", "a", "refused"},
		{"required", "", "", "a", "refused"}, {"required", "anna", "sesame", "a", "may not"},
		{"off", "", "", "b", "may"}, {"off", "anna", "wrong", "b", "may"},
	} {
		got := "refused"
		o := client.Options{URL: "ws://" + n.Addr(c.listener).String() + "/any/where", Username: c.user}
		if c.password != "" {
			o.Password = []byte(c.password)
		}
		if k, err := client.Dial(t.Context(), o); err == nil {
			if got = "may"; k.Publish(t.Context(), &mqtt.Publish{Topic: []byte(c.topic), QoS: 1}) != nil {
				got = "may not"
			}
			k.Close()
		}
		if got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

// With `login: certificate`, neither a password nor SCRAM replaces the certificate.
func TestListenerAcceptsOnlyCertificates(t *testing.T) {
	dir := t.TempDir()
	cert, key, usersPath := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"), filepath.Join(dir, "users")
	hash, err := users.HashSCRAM([]byte("sesame"))
	if err := errors.Join(err, testcert.WriteFiles(testcert.SelfSigned("127.0.0.1"), cert, key), os.WriteFile(usersPath, []byte("anna:"+string(hash)+"\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	own, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	cfg := nodetest.NewAdminConfig(t)
	cfg.Access.Users, cfg.Access.Anonymous, cfg.Access.CertificateUser = usersPath, "true", "common_name"
	l := millrace.Listener{Type: millrace.MQTTS, Address: "127.0.0.1:0", Login: "certificate"}
	l.TLS.Cert, l.TLS.Key, l.TLS.ClientCA, l.TLS.ClientAuth = cert, key, cert, "optional"
	cfg.Listeners["tls"] = l
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard(), millrace.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(t.Context())
	user, password := "anna", "sesame"
	scram := []wire.Prop{wire.Text(wire.AuthMethod, "SCRAM-SHA-256"), wire.Text(wire.AuthData, "n,,n=anna,r=nonce")}
	for name, c := range map[string]struct {
		certificates []tls.Certificate
		connect      wire.Connect
		want         mqtt.ReasonCode
	}{
		"certificate": {certificates: []tls.Certificate{own}},
		"anonymous":   {want: mqtt.NotAuthorized},
		"password":    {connect: wire.Connect{Username: &user, Password: &password}, want: mqtt.NotAuthorized},
		"SCRAM":       {connect: wire.Connect{Props: scram}, want: mqtt.NotAuthorized},
	} {
		conn, err := tls.Dial("tcp", n.Addr("tls").String(), &tls.Config{InsecureSkipVerify: true, Certificates: c.certificates})
		if err != nil {
			t.Fatal(err)
		}
		w := wire.New(t, conn, wire.V5, name)
		c.connect.Version, c.connect.ClientID, c.connect.Clean = wire.V5, name, true
		w.Write(c.connect.Bytes())
		if p := w.Read(); p.Type != wire.CONNACK || p.Code != byte(c.want) {
			t.Errorf("%s: got %v, want CONNACK %#x", name, p, byte(c.want))
		}
		w.Close()
	}
}
