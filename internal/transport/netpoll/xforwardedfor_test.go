package netpoll

import (
	"net"
	"net/netip"
	"strings"
	"testing"
)

// The client address is the last X-Forwarded-For entry that is not a trusted proxy. The header is
// ignored if the peer is not trusted.
func TestForwardedFor(t *testing.T) {
	w := &WebSocketOptions{Proxies: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")}}
	for _, c := range []struct{ from, says, client string }{
		{"10.0.0.1", "192.0.2.7", "192.0.2.7"},
		{"10.0.0.1", "192.0.2.7:5123", "192.0.2.7"},
		{"fd00::1", "[2001:db8::1]:443", "2001:db8::1"},
		{"10.0.0.1", "203.0.113.9, 192.0.2.7", "192.0.2.7"}, // the client forged the first entry
		{"10.0.0.1", "192.0.2.7, 10.0.0.2", "192.0.2.7"},
		{"10.0.0.1", "10.0.0.3, 10.0.0.2", "10.0.0.3"},
		{"10.0.0.1", "192.0.2.7, nonsense", ""},
		{"10.0.0.1", "", ""},
		{"192.0.2.1", "203.0.113.9", ""}, // the peer is not a trusted proxy
	} {
		r, err := parseRequest([]byte(strings.TrimSuffix(goodRequest, "\r\n") + "\r\nX-Forwarded-For: " + c.says))
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if a := w.forwardedClient(&r, &net.TCPAddr{IP: net.ParseIP(c.from), Port: 1}); a != nil {
			got = a.(*net.TCPAddr).IP.String()
		}
		if got != c.client {
			t.Errorf("%s says %q: client %q, want %q", c.from, c.says, got, c.client)
		}
	}
}
