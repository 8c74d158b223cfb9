package netpoll

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// The PROXY protocol (haproxy.org/download/2.9/doc/proxy-protocol.txt) sends a header at the very
// start of a connection. Version 2 is binary:
//
//	signature (12)  version+command (1)  family+protocol (1)  length (2)  addresses  TLVs
//
// Version 1, the only one that nginx sends, is a line of text:
//
//	PROXY TCP4 192.0.2.1 198.51.100.2 12345 1883
const (
	proxySignature = "\r\n\r\n\x00\r\nQUIT\n"
	proxyFixed     = 16
	maxProxyHeader = 4 << 10
	proxyWord      = "PROXY "
	maxProxyLine   = 107
)

var errProxy = errors.New("netpoll: missing or invalid PROXY protocol header")

// proxyHeaderHandler is the setup step that reads the header of the PROXY protocol.
type proxyHeaderHandler struct{ setupStepHandler }

func (p *proxyHeaderHandler) Data(t *Turn, b []byte) (int, error) {
	remote, n, err := parseProxy(b)
	if err != nil || n == 0 {
		return 0, err
	}
	if remote != nil {
		p.c.extend().remote = &remote
	}
	t.loop.nextStep(p.c, stepProxied)
	return n, nil
}

// parseProxy parses a PROXY header and returns the client's address and the header length. A nil
// address means that the socket's peer address applies. The length is 0 if the header is
// incomplete.
func parseProxy(b []byte) (net.Addr, int, error) {
	if len(b) > 0 && b[0] == proxyWord[0] {
		return parseProxyLine(b)
	}
	if n := min(len(b), len(proxySignature)); string(b[:n]) != proxySignature[:n] {
		return nil, 0, errProxy
	}
	if len(b) < proxyFixed {
		return nil, 0, nil
	}
	size := proxyFixed + int(binary.BigEndian.Uint16(b[14:]))
	if b[12]>>4 != 2 || b[12]&15 > 1 || size > maxProxyHeader {
		return nil, 0, errProxy
	}
	if len(b) < size {
		return nil, 0, nil
	}
	if b[12]&15 == 0 { // LOCAL command: the proxy's own connection, such as a health check
		return nil, size, nil
	}
	addr, err := proxyAddress(b[13], b[proxyFixed:size])
	return addr, size, err
}

// proxyAddress parses the source address of a version 2 header.
func proxyAddress(family byte, b []byte) (net.Addr, error) {
	switch {
	case family == 0x11 && len(b) >= 12: // TCP over IPv4
		return &net.TCPAddr{IP: net.IP(b[:4:4]).To16(), Port: int(binary.BigEndian.Uint16(b[8:]))}, nil
	case family == 0x21 && len(b) >= 36: // TCP over IPv6
		ip := append(net.IP(nil), b[:16]...)
		return &net.TCPAddr{IP: ip, Port: int(binary.BigEndian.Uint16(b[32:]))}, nil
	case family == 0x31 && len(b) >= 216: // unix stream
		name := b[:108]
		for i, c := range name {
			if c == 0 {
				name = name[:i]
				break
			}
		}
		return &net.UnixAddr{Name: string(name), Net: "unix"}, nil
	case family == 0: // unspecified family: the header has no address
		return nil, nil
	}
	return nil, errProxy
}

// parseProxyLine is like parseProxy, for a version 1 header.
func parseProxyLine(b []byte) (net.Addr, int, error) {
	if n := min(len(b), len(proxyWord)); string(b[:n]) != proxyWord[:n] {
		return nil, 0, errProxy
	}
	end := bytes.Index(b[:min(len(b), maxProxyLine)], []byte("\r\n"))
	if end < 0 && len(b) < maxProxyLine {
		return nil, 0, nil
	}
	if end < 0 {
		return nil, 0, errProxy
	}
	f := strings.Split(string(b[len(proxyWord):end]), " ")
	if f[0] == "UNKNOWN" { // the proxy's own connection, or an unknown client address
		return nil, end + 2, nil
	}
	if len(f) != 5 || f[0] != "TCP4" && f[0] != "TCP6" {
		return nil, 0, errProxy
	}
	ip, err := netip.ParseAddr(f[1])
	port, portErr := strconv.ParseUint(f[3], 10, 16)
	if err != nil || portErr != nil || ip.Is4() != (f[0] == "TCP4") {
		return nil, 0, errProxy
	}
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(ip, uint16(port))), end + 2, nil
}
