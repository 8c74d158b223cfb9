//go:build !linux

package access

import (
	"errors"
	"net/netip"
)

// ownerOf is not supported on this platform.
func ownerOf(netip.AddrPort, netip.AddrPort) (user int, err error) { return 0, errors.ErrUnsupported }
