package session

import "net/netip"

// LastSeen describes a client's most recent connection. It has a compact form, because
// every persistent session has one. The zero value means that nothing is known.
type LastSeen struct {
	// At is when the connection ended, in milliseconds on the node's clock. It is 0 while the
	// connection is open. Cause is then NodeDown, which applies if no disconnect is ever stored.
	At int64
	// ConnectedAt is when the connection was accepted, in seconds on the node's clock. It stays the
	// same if the connection is reattached.
	ConnectedAt uint32
	Cause       DisconnectCause

	hasAddress bool
	port       uint16
	ip         [16]byte
}

// SetAddress sets the client's address, without its IPv6 zone. An invalid address clears it.
func (l *LastSeen) SetAddress(a netip.AddrPort) {
	l.hasAddress, l.port, l.ip = a.IsValid(), a.Port(), a.Addr().As16()
}

// Address returns the client's address. It is invalid if it is unknown or not an IP address.
func (l *LastSeen) Address() netip.AddrPort {
	if !l.hasAddress {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(netip.AddrFrom16(l.ip).Unmap(), l.port)
}
