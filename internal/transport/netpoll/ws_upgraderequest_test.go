package netpoll

import (
	"bufio"
	"bytes"
	"net/http"
	"strings"
	"testing"
)

const goodRequest = "GET /mqtt?x=1 HTTP/1.1\r\nHost: broker.example\r\nUpgrade: foo, WebSocket\r\nConnection: keep-alive\r\nconnection: Upgrade\r\n" +
	"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqttv3.1, mqtt\r\nOrigin: https://a.example"

func TestRequest(t *testing.T) {
	with := func(old, new string) string { return strings.Replace(goodRequest, old, new, 1) }
	for _, c := range []struct {
		name, request string
		status        int // expected HTTP status; 400 also for a parse error; 0 if accepted
	}{
		{"good", goodRequest, 0},
		{"path escaped", with("/mqtt", "/%6dqtt"), 0},
		{"absolute", with("/mqtt", "http://broker.example/mqtt"), 0},
		{"value folded in spaces", with("13\r\n", " \t13 \r\n"), 0},
		{"HTTP/1.2", with("HTTP/1.1", "HTTP/1.2"), 0},
		{"no length", with("Origin", "Content-Length: 0\r\nOrigin"), 0},
		{"prefix of the path", with("/mqtt", "/mqt"), 404},
		{"more than the path", with("/mqtt", "/mqtt/"), 404},
		{"query without a path", with("/mqtt?x=1", "?x=1"), 404},
		{"asterisk", with("/mqtt?x=1", "*"), 404},
		{"bad escape", with("/mqtt", "/%mqtt"), 404},
		{"HTTP/1.0", with("HTTP/1.1", "HTTP/1.0"), 405},
		{"chunked", with("Origin", "Transfer-Encoding: chunked\r\nOrigin"), 400},
		{"length that is none", with("Origin", "Content-Length: 0, 0\r\nOrigin"), 400},
		{"two versions", with("Origin", "Sec-WebSocket-Version: 13\r\nOrigin"), 426},
		{"two keys", with("Origin", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nOrigin"), 400},
		{"key of 17 bytes", with("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZWE="), 400},
		{"key of 15 bytes", with("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25j"), 400},
		{"name with a space before the colon", with("Origin:", "Origin :"), 400},
		{"field that goes on", with("Origin", "X: a\r\n b\r\nOrigin"), 400},
		{"field without a name", with("Origin", ": a\r\nOrigin"), 400},
		{"field without a colon", with("Origin", "X\r\nOrigin"), 400},
		{"newline alone", with("Origin", "X: a\nY: b\r\nOrigin"), 400},
		{"carriage return alone", with("Origin", "X: a\rb\r\nOrigin"), 400},
		{"NUL", with("Origin", "X: a\x00\r\nOrigin"), 400},
		{"two hosts", with("Origin", "Host: other.example\r\nOrigin"), 400},
		{"two spaces", with("GET /", "GET  /"), 400},
		{"no version", with(" HTTP/1.1", ""), 400},
		{"space in the target", with("/mqtt", "/m qtt"), 400},
		{"version of two digits", with("HTTP/1.1", "HTTP/1.10"), 400},
		{"method that is no token", with("GET", "G(T"), 400},
		{"nothing", "", 400},
	} {
		r, err := parseRequest([]byte(c.request))
		status := http.StatusBadRequest
		if err == nil {
			status, _ = (&WebSocketOptions{}).check(&r)
		}
		if status != c.status {
			t.Errorf("%s: status %d, want %d", c.name, status, c.status)
		}
	}
}

func TestRequestAllocatesNothing(t *testing.T) {
	b, w := []byte(goodRequest), &WebSocketOptions{Origins: []string{"https://a.example"}}
	if n := testing.AllocsPerRun(100, func() {
		r, err := parseRequest(b)
		if status, _ := w.check(&r); err != nil || status != 0 {
			t.Fatal(status, err)
		}
	}); n != 0 {
		t.Errorf("%v allocations for each request", n)
	}
}

// Any request that this parser accepts must also be accepted by net/http, with the same values.
func FuzzRequest(f *testing.F) {
	f.Add([]byte(goodRequest))
	f.Add([]byte("GET http://x/mqtt HTTP/1.1\r\nUpgrade:websocket"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if bytes.Contains(b, []byte("\r\n\r\n")) {
			return // upgradeHandler ends the request at the first empty line
		}
		r, err := parseRequest(b)
		if err != nil {
			return
		}
		status, _ := (&WebSocketOptions{Origins: []string{"https://a.example"}}).check(&r)
		std, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(append(bytes.Clone(b), "\r\n\r\n"...))))
		if status != 0 {
			return
		}
		if err != nil {
			t.Fatalf("granted, but net/http says %v", err)
		}
		h := std.Header
		if std.URL.Path != "/mqtt" || std.Method != http.MethodGet || !std.ProtoAtLeast(1, 1) || std.ContentLength != 0 || len(std.TransferEncoding) > 0 {
			t.Fatalf("granted, but net/http sees %+v", std)
		}
		if o := h["Origin"]; len(o) > 1 || len(o) == 1 && !strings.EqualFold(o[0], "https://a.example") {
			t.Fatalf("granted to the origins %q", o)
		}
		if k := h["Sec-Websocket-Key"]; len(k) != 1 || k[0] != string(r.key) {
			t.Fatalf("the key is %q, net/http sees %q", r.key, k)
		}
	})
}
