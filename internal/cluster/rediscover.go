package cluster

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"
)

// Nodes may move: one, all of them, two to each other's places. The list of nodes follows when a
// majority is there, which may be what is missing. So a node that has no link with another one
// knocks wherever nodes may be. Whoever opens, and belongs to the cluster, knows from then on where
// the one is that knocked, and the other way round. One that starts knocks at once, as others may
// have been told that there is nobody of its name.

const (
	// contactPause is how long a node may be missing before the others knock, and the time between
	// two rounds.
	contactPause = time.Second
	// eagerTime is how long they do so in each round, and later in one of lazyRounds.
	eagerTime  = time.Minute
	lazyRounds = 10
)

func (m *Mesh) contact() {
	tick := time.NewTicker(contactPause)
	defer tick.Stop()
	for round := 0; ; round++ {
		var all sync.WaitGroup
		for _, door := range m.unreachable(round) {
			all.Go(func() { _ = m.contactAt(door) }) // nobody may be there
		}
		all.Wait()
		select {
		case <-m.closing.Done():
			return
		case <-tick.C:
		}
	}
}

// unreachable gives where to knock in a round: nowhere, if no node is missing or, but for one of
// lazyRounds, none since eagerTime.
func (m *Mesh) unreachable(round int) []string {
	var doors, known []string
	for _, p := range m.all() {
		if t := p.missing(); t == 0 {
			known = append(known, p.addresses()...)
		} else if round == 0 || t > contactPause && (round%lazyRounds == 0 || t < eagerTime) {
			doors = append(doors, p.addresses()...)
		}
	}
	if len(doors) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(m.closing, helloTime)
	defer cancel()
	for _, door := range m.o.Contacts {
		doors = append(doors, behind(ctx, door)...)
	}
	slices.Sort(doors)
	own := m.o.Where()
	return slices.DeleteFunc(slices.Compact(doors), func(a string) bool { return a == own || slices.Contains(known, a) })
}

// behind gives all addresses that a name stands for: there may be a node at each.
func behind(ctx context.Context, door string) []string {
	host, port, err := net.SplitHostPort(door)
	if err != nil {
		return nil
	}
	list, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return nil // the name may stand for something later
	}
	for i, ip := range list {
		list[i] = net.JoinHostPort(ip, port)
	}
	return list
}

// contactAt says at an address where this node is, and hears who is there.
func (m *Mesh) contactAt(address string) error {
	c, err := dial(m.closing, m.o.Network, address, m.o.TLS, m.owned)
	if err != nil {
		return err
	}
	defer context.AfterFunc(m.closing, func() { _ = c.Close() })()
	_ = c.SetDeadline(time.Now().Add(helloTime))
	mine := m.hello(0)
	mine.For, mine.Token = forContact, m.o.Token
	if err := writeHello(c, mine); err != nil {
		return errors.Join(err, c.Close())
	}
	theirs, err := readHello(c)
	if err == nil {
		if p, why := m.judge(theirs); why == "" {
			p.setAddress(theirs.Address)
			p.find()
		}
	}
	return errors.Join(err, c.Close())
}

// find has the node dialled at once, if it is this one that does so.
func (p *peer) find() {
	select {
	case p.found <- struct{}{}:
	default:
	}
}

// addresses gives where the node may be.
func (p *peer) addresses() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return []string{p.address, p.listed}
}
