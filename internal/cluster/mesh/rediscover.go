package mesh

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// This file finds peers whose addresses have changed. Any number of nodes may change address at
// once, and two may swap addresses. The node list in the catalog is not enough: updating the list
// requires a quorum, and the address changes may have broken the quorum.
//
// A node that has no link to a peer therefore probes every address at which a node might be. If a
// cluster member answers, both sides learn each other's current address. A node also probes
// immediately when it starts. Its peers may be unable to dial it, because they have cached a failed
// DNS lookup of its host name.

const (
	// probeInterval is the time between two rounds of probes for unreachable peers. It is also how
	// long a peer must be down before it is probed.
	probeInterval = time.Second
	// After a peer has been down for probeBackoffAfter, it is probed only once every
	// probeBackoffRounds rounds.
	probeBackoffAfter  = time.Minute
	probeBackoffRounds = 10
)

// rediscoverLoop probes for unreachable peers every probeInterval, until Close is called.
func (m *Mesh) rediscoverLoop() {
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for round := 0; ; round++ {
		var all sync.WaitGroup
		for _, door := range m.probeTargets(round) {
			// Errors are expected: the address may be unused.
			all.Go(func() { _ = m.probe(door) })
		}
		all.Wait()
		select {
		case <-m.closing.Done():
			return
		case <-tick.C:
		}
	}
}

// probeTargets returns the addresses to probe in a round: the addresses of unreachable peers plus
// Options.Contacts, without the addresses of this node and of linked peers. It returns nil if no
// peer is due to be probed.
func (m *Mesh) probeTargets(round int) []string {
	var doors, known []string
	for _, p := range m.allPeers() {
		if t := p.downtime(); t == 0 {
			known = append(known, p.addresses()...)
		} else if round == 0 || t > probeInterval && (round%probeBackoffRounds == 0 || t < probeBackoffAfter) {
			doors = append(doors, p.addresses()...)
		}
	}
	if len(doors) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(m.closing, helloTimeout)
	defer cancel()
	for _, door := range m.o.Contacts {
		doors = append(doors, resolveAll(ctx, door)...)
	}
	slices.Sort(doors)
	own := m.o.AdvertisedAddress()
	return slices.DeleteFunc(slices.Compact(doors), func(a string) bool { return a == own || slices.Contains(known, a) })
}

// resolveAll resolves a HOST:PORT to all of its IP addresses, each of which may be a different
// node.
func resolveAll(ctx context.Context, door string) []string {
	host, port, err := net.SplitHostPort(door)
	if err != nil {
		return nil
	}
	list, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return nil // the name may resolve in a later round
	}
	for i, ip := range list {
		list[i] = net.JoinHostPort(ip, port)
	}
	return list
}

// probe announces this node's address to the node at the given address. If that node is a valid
// peer, its address is recorded too.
func (m *Mesh) probe(address string) error {
	c, err := dial(m.closing, m.o.Network, address, m.o.TLS, m.checkOwner)
	if err != nil {
		return err
	}
	defer context.AfterFunc(m.closing, func() { _ = c.Close() })()
	_ = c.SetDeadline(time.Now().Add(helloTimeout))
	mine := m.hello(0)
	mine.For, mine.Token = forContact, m.o.Token
	if err := writeHello(c, mine); err != nil {
		return errors.Join(err, c.Close())
	}
	theirs, err := readHello(c)
	if err == nil {
		m.checkRemoval(theirs)
		if p, why := m.validateHello(theirs); why == "" {
			p.setAddress(theirs.Address)
			p.wakeDialer()
		}
	}
	return errors.Join(err, c.Close())
}

// wakeDialer makes dialLoop retry immediately. It has no effect if the peer is the side that dials.
func (p *peer) wakeDialer() {
	wake.Signal(p.found)
}

// addresses returns the peer's most recent known address and its address from the node list.
func (p *peer) addresses() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return []string{p.address, p.listed}
}
