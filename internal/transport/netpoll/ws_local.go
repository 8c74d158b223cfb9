package netpoll

import (
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// clientAddress returns the address that replaces that of the peer, or nil. A loopback address
// grants rights, but a proxy or a browser on this machine can act for anyone. Such a client gets
// the unspecified address, so that no check on any node takes it for a local one.
func (w *WebSocketOptions) clientAddress(r *upgradeRequest, peer net.Addr) net.Addr {
	forwarded, isBehindProxy := w.forwardedClient(r, peer), r.proxied
	if at, ok := forwarded.(*net.TCPAddr); ok {
		// The client is known, unless the trusted proxies have reported only one another.
		peer, isBehindProxy = at, w.isTrustedProxy(at.AddrPort().Addr())
	}
	if at, ok := peer.(*net.TCPAddr); ok && at.IP.IsLoopback() && (isBehindProxy || !w.hasLocalOrigin(r)) {
		return &net.TCPAddr{IP: net.IPv4zero, Port: at.Port}
	}
	return forwarded
}

// hasLocalOrigin reports whether a request has no origin, a loopback origin, or one that Origins
// names. Any website can produce the origin "null" with a sandboxed frame.
func (w *WebSocketOptions) hasLocalOrigin(r *upgradeRequest) bool {
	if r.origins != 1 {
		return r.origins == 0
	}
	u, err := url.Parse(string(r.origin))
	if err != nil || u.Host == "" {
		return false
	}
	// RFC 6761, section 6.3, reserves the names below localhost for loopback addresses.
	host := strings.ToLower(u.Hostname())
	address, _ := netip.ParseAddr(host) // a name gives the zero address, which is not loopback
	return address.IsLoopback() || host == "localhost" || strings.HasSuffix(host, ".localhost") ||
		slices.ContainsFunc(w.Origins, func(o string) bool { return equalFold(r.origin, o) })
}
