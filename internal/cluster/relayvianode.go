package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// Two nodes that do not reach each other talk over a third one that reaches both. It connects to
// the other node for them and copies bytes, of which it understands none: hello, TLS and token are
// between the two ends, as by the direct way. It knows only direct ways itself, so that no detour
// leads over another one.

const (
	// detourPause is how long the direct way may take, or be gone, before others are asked.
	detourPause = 200 * time.Millisecond
	// askPause is the time between two rounds in which they are, while the direct way still says
	// nothing.
	askPause = 500 * time.Millisecond
	// directPause is the time between two attempts to do without a detour.
	directPause = 3 * time.Second
	// carryTime is how long an end of a detour may not answer, or not read.
	carryTime = time.Minute
	// mostAsked bounds how many nodes are asked in a round. They are chosen anew for each.
	mostAsked = 2
)

// errNoWay: no other node could help.
var errNoWay = errors.New("no other node reaches it")

// id gives the node's number; 0: p is nil, and stands for the direct way.
func (p *peer) id() uint64 {
	if p == nil {
		return 0
	}
	return p.number
}

// reach gives a connection with the node on which nothing was said yet.
func (p *peer) reach(ctx context.Context, over *peer) (net.Conn, error) {
	if over == nil {
		return p.call(ctx, p.mesh.o.TLS)
	}
	c, err := over.openBy(ctx, nil, connectRequest{For: forDetour, Onward: p.number})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, helloTime)
	defer cancel()
	return secure(ctx, c, p.mesh.o.TLS)
}

// dialResult is what came of an attempt.
type dialResult[T any] struct {
	got T
	err error
}

// anyWay makes something with a node by the direct way and, when that does not work for
// detourPause, by detours at the same time. It gives what is there first.
func anyWay[T io.Closer](p *peer, try func(ctx context.Context, over *peer) (T, error)) (none T, err error) {
	ctx, cancel := context.WithCancel(p.gone)
	defer cancel()
	if l := p.link.Load(); l != nil && l.over != 0 {
		if over := p.mesh.peer(l.over); over != nil {
			if got, err := try(ctx, over); err == nil {
				return got, nil
			}
		}
	}
	begin := func(try func() (T, error)) <-chan dialResult[T] {
		c := make(chan dialResult[T])
		go func() { // ends soon after ctx
			got, err := try()
			select {
			case c <- dialResult[T]{got, err}:
			case <-ctx.Done():
				if err == nil {
					_ = got.Close()
				}
			}
		}()
		return c
	}
	var detour <-chan dialResult[T]
	direct, ask := begin(func() (T, error) { return try(ctx, nil) }), time.After(detourPause)
	for {
		select {
		case <-ctx.Done(): // nobody says any more what came of it
			return none, ctx.Err()
		case r := <-direct:
			if r.err == nil || errors.Is(r.err, errRefused) {
				return r.got, r.err
			}
			direct, err = nil, r.err
			if detour == nil {
				// it may be about to start
				if p.direct() || p.missing() < detourPause && p.link.Load() == nil {
					return none, err
				}
				ask = time.After(0)
			}
		case <-ask:
			detour = begin(func() (T, error) { return detours(ctx, p, try) })
		case r := <-detour:
			if r.err == nil {
				return r.got, nil
			}
			if direct == nil {
				return none, errors.Join(err, r.err)
			}
			detour, ask = nil, time.After(askPause)
		}
	}
}

// detours does a round.
func detours[T any](ctx context.Context, p *peer, try func(ctx context.Context, over *peer) (T, error)) (got T, err error) {
	err = errNoWay
	for _, over := range p.others() {
		if got, err = try(ctx, over); err == nil {
			break
		}
	}
	return got, err
}

// others gives some nodes that may lead to this one.
func (p *peer) others() (list []*peer) {
	for _, o := range p.mesh.all() {
		if o != p && o.direct() && o.newest.Load() >= detourProtocol {
			list = append(list, o)
		}
	}
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(len(list), mostAsked)]
}

// direct tells whether there is a link that is no detour.
func (p *peer) direct() bool {
	l := p.link.Load()
	return l != nil && l.over == 0
}

// serve serves a link to its end. If it was a detour, and the direct way works again, it gives a
// link by that.
func (p *peer) serve(l *link) (next *link) {
	if l.over == 0 {
		l.run()
		return nil
	}
	ctx, cancel := context.WithCancel(p.gone)
	var looking sync.WaitGroup
	looking.Go(func() { next = p.straighten(ctx, l) })
	l.run()
	cancel()
	looking.Wait()
	return next
}

// straighten tries the direct way now and then, until ctx ends or it works.
func (p *peer) straighten(ctx context.Context, l *link) *link {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(directPause):
		}
		if direct, err := p.connect(ctx, nil); err == nil {
			l.end("the direct way works again")
			return direct
		}
	}
}

// carry is a detour for the node at the other end of a connection, until one of the ends closes it.
func (m *Mesh) carry(near net.Conn, to uint64) error {
	p := m.peer(to)
	if p == nil || !p.direct() {
		return fmt.Errorf("%w: there is no direct way from here to node %d", errRefused, to)
	}
	far, err := p.call(p.gone, nil)
	if err != nil {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	defer endWithoutProof(near, far)()
	// An end that has given up says nothing, and the other end hears this node's answers.
	giveUpAfter(near, carryTime)
	giveUpAfter(far, carryTime)
	var both sync.WaitGroup
	pass := func(to, from net.Conn) {
		_, _ = io.Copy(bare(to), bare(from)) // whatever ends it, it ends for both
		_ = near.Close()
		_ = far.Close()
	}
	both.Go(func() { pass(far, near) })
	both.Go(func() { pass(near, far) })
	both.Wait()
	return nil
}
