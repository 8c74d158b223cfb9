//go:build !linux

package access

import (
	"errors"
	"net/netip"
)

// ownerOf cannot tell whose a connection is.
func ownerOf(netip.AddrPort, netip.AddrPort) (user int, err error) { return 0, errors.ErrUnsupported }
