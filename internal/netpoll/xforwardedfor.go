package netpoll

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
)

// client gives the address that a proxy says a WebSocket's client has; nil: the one at the other
// end is no proxy that is believed, or it says none. Each proxy on the way has put the address
// before it at the end of X-Forwarded-For, so the last one that is no known proxy is the client's:
// what stands before it anybody may have written.
func (w *WebSocketOptions) client(r *upgradeRequest, remote net.Addr) net.Addr {
	at, ok := remote.(*net.TCPAddr)
	if !ok || len(w.Proxies) == 0 || !w.proxy(at.AddrPort().Addr()) {
		return nil
	}
	var last netip.Addr
	for rest := r.forwarded; len(rest) > 0; {
		i := bytes.LastIndexByte(rest, ',')
		a, ok := forwardedAddress(string(bytes.Trim(rest[i+1:], " \t")))
		if !ok {
			break
		}
		if last = a; !w.proxy(a) {
			break
		}
		rest = rest[:max(i, 0)]
	}
	if !last.IsValid() {
		return nil
	}
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(last, 0))
}

func (w *WebSocketOptions) proxy(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	return slices.ContainsFunc(w.Proxies, func(p netip.Prefix) bool { return p.Contains(a) })
}

// forwardedAddress reads an address, with a port or without.
func forwardedAddress(text string) (netip.Addr, bool) {
	if a, err := netip.ParseAddr(text); err == nil {
		return a.Unmap().WithZone(""), true
	}
	p, err := netip.ParseAddrPort(text)
	return p.Addr().Unmap().WithZone(""), err == nil
}
