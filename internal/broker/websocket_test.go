package broker_test

import (
	"context"
	"net"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A node without users accepts only local clients. A proxy or a foreign page on the node's machine
// is not one.
func TestLocalWebSocketClients(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	cfg.Listeners = map[string]millrace.Listener{
		"default": {Type: millrace.WS, Address: "127.0.0.1:0"},
		"listed":  {Type: millrace.WS, Address: "127.0.0.1:0", AllowedOrigins: []string{"https://app.example", "null", "*"}},
		"proxied": {Type: millrace.WS, Address: "127.0.0.1:0", ForwardedBy: []string{"127.0.0.1"}},
	}
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard())
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(context.Background())
	for _, c := range []struct {
		listener string
		headers  []string
		isLocal  bool
	}{
		{"default", nil, true},
		{"default", []string{"Origin: http://localhost:8000"}, true},
		{"default", []string{"Origin: https://App.Localhost"}, true},
		{"default", []string{"Origin: http://127.0.0.1:18083"}, true},
		{"default", []string{"Origin: http://[::1]:8000"}, true},
		{"default", []string{"Origin: https://news.example"}, false},
		{"default", []string{"Origin: http://localhost.news.example"}, false},
		{"default", []string{"Origin: http://127.0.0.1.news.example"}, false},
		{"default", []string{"Origin: null"}, false},
		{"default", []string{"Origin: file://"}, false},
		{"default", []string{"Origin: https://news.example", "Origin: http://localhost"}, false},
		{"default", []string{"X-Forwarded-For: 192.0.2.1"}, false},
		{"default", []string{"Forwarded: for=192.0.2.1", "Origin: http://localhost"}, false},
		{"default", []string{"x-real-ip: 192.0.2.1"}, false},
		{"default", []string{"X-Forwarded-Proto: https"}, false},
		{"default", []string{"Via: 1.1 proxy"}, false},
		{"listed", []string{"Origin: https://app.example"}, true},
		{"listed", []string{"Origin: https://news.example"}, false},
		{"listed", []string{"Origin: null"}, false},
		{"proxied", nil, true},
		{"proxied", []string{"X-Forwarded-For: 192.0.2.1"}, false},
		{"proxied", []string{"X-Forwarded-For: 127.0.0.1"}, false},
		{"proxied", []string{"X-Forwarded-For: 127.0.0.9"}, true},
		{"proxied", []string{"X-Forwarded-For: 127.0.0.9", "Origin: https://news.example"}, false},
		{"proxied", []string{"X-Forwarded-For: unknown"}, false},
	} {
		w := dialWebSocket(t, n.Addr(c.listener).String(), c.headers)
		want := byte(mqtt.NotAuthorized)
		if c.isLocal {
			want = 0
		}
		if code := w.Expect(wire.CONNACK).Code; code != want {
			t.Errorf("listener %s, headers %q: %#x, want %#x", c.listener, c.headers, code, want)
		}
	}
}

// dialWebSocket sends an anonymous CONNECT over a new WebSocket connection.
func dialWebSocket(t *testing.T, at string, headers []string) *wire.Conn {
	t.Helper()
	s, err := net.Dial("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	ws, err := wire.Upgrade(s, at, "/mqtt", []string{"mqtt"}, headers)
	if err != nil {
		t.Fatal(err)
	}
	w := wire.New(t, ws, wire.V5, "client")
	w.Write(wire.Connect{Version: wire.V5, ClientID: "c", Clean: true}.Bytes())
	return w
}

// A proxy that is trusted in the settings passes the client's address in a header.
func TestTrustedProxyForwardsClientAddress(t *testing.T) {
	for proxies, want := range map[string]string{"127.0.0.0/8": "192.0.2.1:", "10.0.0.1": "0.0.0.0:"} {
		cfg := nodetest.NewAdminConfig(t)
		cfg.Access.Anonymous = "true"
		cfg.Listeners = map[string]millrace.Listener{"ws": {Type: millrace.WS, Address: "127.0.0.1:0", ForwardedBy: []string{proxies}}}
		n, err := millrace.Start(t.Context(), cfg, nodetest.Discard())
		if err != nil {
			t.Fatal(err)
		}
		defer n.Stop(context.Background())
		dialWebSocket(t, n.Addr("ws").String(), []string{"X-Forwarded-For: 192.0.2.1"}).Expect(wire.CONNACK)
		r := &nodetest.Admin{T: t, Base: "http://" + n.AdminAddr().String()}
		if got, _ := r.Want(200, "GET", "/api/v1/clients/c", nil)["address"].(string); !strings.HasPrefix(got, want) {
			t.Errorf("forwarded_by %s: the client has the address %q, want %s", proxies, got, want)
		}
	}
}
