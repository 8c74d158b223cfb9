// Package fairshare helps to divide a limited resource, such as connections or table entries,
// fairly among clients. It determines the address that a client's usage is charged to, and the
// order in which entries are evicted when the resource is exhausted. Its Semaphore queues clients
// for CPU time.
package fairshare

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
)

// Origin returns the address that a client's usage is charged to: the IPv4 address, or the /64
// prefix of an IPv6 address, since one machine can control a whole /64. It returns the zero Addr
// for a Unix socket.
func Origin(remote net.Addr) netip.Addr {
	a := AddressOf(remote)
	if a.Is6() {
		p, _ := a.Prefix(64)
		return p.Addr()
	}
	return a
}

// AddressOf returns a client's IP address without zone and port, or the zero Addr for a Unix
// socket.
func AddressOf(remote net.Addr) netip.Addr {
	if tcp, ok := remote.(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	return netip.Addr{}
}

// EvictionOrder returns the indexes of list in the order in which the entries should be evicted.
// The list must be sorted oldest first, and the function who returns the owner of an entry. The
// next entry in the order is always the oldest one of the owner with the most remaining entries. A
// client that floods the list therefore evicts its own entries first.
func EvictionOrder[T any, K comparable](list []T, who func(T) K) []int {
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
