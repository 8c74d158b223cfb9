// Package fairshare shares limited room, such as connections or entries of a table, fairly among
// clients: it says which address a client counts for, and whose entries go first when the room is
// full.
package fairshare

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
)

// Origin is whom an address counts for where clients are told apart by theirs: itself, of IPv6 its
// network of 64 bits, which one machine has for itself. Unix sockets have none.
func Origin(remote net.Addr) netip.Addr {
	a := AddressOf(remote)
	if a.Is6() {
		p, _ := a.Prefix(64)
		return p.Addr()
	}
	return a
}

// AddressOf is the IP address of a client, without zone and port; a unix socket has none.
func AddressOf(remote net.Addr) netip.Addr {
	if tcp, ok := remote.(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	return netip.Addr{}
}

// MakeWay gives the places of a list, which begins with the oldest, in the order in which they are
// to fall free: each time whoever holds most of them loses his oldest. A flood pushes out itself.
func MakeWay[T any, K comparable](list []T, who func(T) K) []int {
	holds := make(map[K]int)
	for _, e := range list {
		holds[who(e)]++
	}
	order, held := make([]int, len(list)), make([]int, len(list))
	for i, e := range list {
		order[i], held[i] = i, holds[who(e)]
		holds[who(e)]--
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(held[b], held[a]) })
	return order
}
