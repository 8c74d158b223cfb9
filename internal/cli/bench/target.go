package bench

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strings"
	"time"
)

const (
	// localAddresses is the number of source addresses used for a loopback target, so that open and
	// TIME_WAIT sockets do not exhaust the ephemeral ports.
	localAddresses = 64
	maxPending     = 256
	dialTimeout    = 20 * time.Second
)

var defaultPorts = map[string]string{"tcp": "1883", "tls": "8883", "ws": "8080", "wss": "8443"}

// ParseTarget parses a broker address: host, host:port, or a URL with the scheme tcp, mqtt, tls,
// ssl, mqtts, ws or wss. Further cluster nodes may follow as a comma-separated list of host or
// host:port. Each of these entries may repeat the scheme and path of the first address. Clients are
// assigned to the nodes round-robin.
func ParseTarget(s string) (Target, error) {
	at := strings.LastIndexByte(s, '@') + 1 // a password may contain commas
	hosts := strings.Split(s[at:], ",")
	s = s[:at] + hosts[0]
	t := Target{Transport: "tcp", Host: s}
	if strings.Contains(s, "://") {
		u, err := url.Parse(s)
		if err != nil {
			return t, err
		}
		t.Host, t.Path = u.Host, u.Path
		if u.User != nil {
			t.Username = u.User.Username()
			t.Password, _ = u.User.Password()
		}
		switch u.Scheme {
		case "tcp", "mqtt":
		case "tls", "ssl", "mqtts":
			t.Transport = "tls"
		case "ws", "wss":
			t.Transport = u.Scheme
		default:
			return t, fmt.Errorf("broker %q: unknown scheme %q; use mqtt, mqtts, ws or wss", s, u.Scheme)
		}
	}
	hosts[0] = t.Host
	scheme, _, _ := strings.Cut(s, "://")
	for i, h := range hosts {
		h = strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(h), scheme+"://"), t.Path)
		if strings.Contains(h, "/") {
			return t, fmt.Errorf("broker %q: all nodes must use the same scheme and path as the first node; list the other nodes as HOST:PORT", hosts[i])
		}
		host, port, err := net.SplitHostPort(h)
		if err != nil {
			host, port = strings.Trim(h, "[]"), defaultPorts[t.Transport]
		}
		host = cmp.Or(host, "127.0.0.1")
		hosts[i] = net.JoinHostPort(host, port)
	}
	t.Host, t.OtherHosts = hosts[0], hosts[1:]
	return t, nil
}

// resolve looks up the hosts' addresses and fills in defaults.
func (t *Target) resolve() error {
	t.Addresses = nil
	local := true
	for _, host := range append([]string{t.Host}, t.OtherHosts...) {
		a, err := lookUp(host)
		if err != nil {
			return err
		}
		t.Addresses = append(t.Addresses, a.String())
		local = local && a.Addr().Is4() && a.Addr().IsLoopback()
	}
	t.MaxPending = cmp.Or(t.MaxPending, maxPending)
	t.Timeout = cmp.Or(t.Timeout, dialTimeout)
	if local && len(t.Locals) == 0 {
		for i := range localAddresses {
			t.Locals = append(t.Locals, fmt.Sprintf("127.0.%d.%d", 2+i/200, 1+i%200))
		}
	}
	return nil
}

// lookUp resolves host:port, preferring an IPv4 address.
func lookUp(host string) (a netip.AddrPort, err error) {
	host, port, err := net.SplitHostPort(host)
	if err != nil {
		return a, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return a, err
	}
	number, err := net.DefaultResolver.LookupPort(ctx, "tcp", port)
	if err != nil {
		return a, err
	}
	addr := addrs[0].Unmap()
	for _, a := range addrs {
		if a.Unmap().Is4() {
			addr = a.Unmap()
			break
		}
	}
	return netip.AddrPortFrom(addr, uint16(number)), nil
}
