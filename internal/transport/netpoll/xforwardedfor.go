package netpoll

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
)

// forwardedClient returns the client address from X-Forwarded-For. It returns nil if the peer is
// not a trusted proxy or the header has no valid address. Each proxy appends the address of its own
// peer to the header, so the client is the last entry that is not a trusted proxy. Earlier entries
// could be forged.
func (w *WebSocketOptions) forwardedClient(r *upgradeRequest, remote net.Addr) net.Addr {
	at, ok := remote.(*net.TCPAddr)
	if !ok || len(w.Proxies) == 0 || !w.isTrustedProxy(at.AddrPort().Addr()) {
		return nil
	}
	var last netip.Addr
	for rest := r.forwarded; len(rest) > 0; {
		i := bytes.LastIndexByte(rest, ',')
		a, ok := forwardedAddress(string(bytes.Trim(rest[i+1:], " \t")))
		if !ok {
			break
		}
		last = a
		if !w.isTrustedProxy(a) {
			break
		}
		rest = rest[:max(i, 0)]
	}
	if !last.IsValid() {
		return nil
	}
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(last, 0))
}

func (w *WebSocketOptions) isTrustedProxy(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	return slices.ContainsFunc(w.Proxies, func(p netip.Prefix) bool { return p.Contains(a) })
}

// forwardedAddress parses an IP address with an optional port.
func forwardedAddress(text string) (netip.Addr, bool) {
	if a, err := netip.ParseAddr(text); err == nil {
		return a.Unmap().WithZone(""), true
	}
	p, err := netip.ParseAddrPort(text)
	return p.Addr().Unmap().WithZone(""), err == nil
}
