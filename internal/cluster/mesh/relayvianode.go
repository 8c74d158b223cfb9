package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// Two nodes that cannot reach each other communicate through a third node that can reach both. The
// relay connects to the target and copies bytes without interpreting them: the hello, TLS and the
// token check are end to end, as on a direct connection. A relay uses only direct connections, so
// relays are never chained.

const (
	// relayDelay is how long a direct connection may be pending or down before relays are tried, in
	// addition to the round trips of its handshake.
	relayDelay = 200 * time.Millisecond
	// relayRetryDelay is the delay between two rounds of relay attempts while the direct attempt is
	// still pending.
	relayRetryDelay = 500 * time.Millisecond
	// directRetryInterval is how often a relayed link tries to switch to a direct connection.
	directRetryInterval = 3 * time.Second
	// relayTimeout is how long either end of a relayed connection may be unresponsive or stop
	// reading. After that time, the relay closes the connection.
	relayTimeout = time.Minute
	// maxRelayAttempts is the number of relays tried per round. They are chosen at random for each
	// round.
	maxRelayAttempts = 2
)

// errNoRelay means that no node is available as a relay.
var errNoRelay = errors.New("no other node is available to relay the connection")

// id returns the peer's node number. It returns 0 for a nil peer, which stands for no relay.
func (p *peer) id() uint64 {
	if p == nil {
		return 0
	}
	return p.number
}

// dialVia returns a connection to the peer on which no hello has been sent yet. relayNode is the
// node that relays the connection, or nil for a direct connection.
func (p *peer) dialVia(ctx context.Context, relayNode *peer) (net.Conn, error) {
	if relayNode == nil {
		return p.dialDirect(ctx, p.mesh.o.TLS)
	}
	c, err := relayNode.openVia(ctx, nil, connectRequest{For: forRelay, RelayTarget: p.number})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	return startTLS(ctx, c, p.mesh.o.TLS)
}

// dialResult is the result of one connection attempt.
type dialResult[T any] struct {
	got T
	err error
}

// dialAnyRoute connects to a peer directly or through a relay, and returns the first successful
// result. Each attempt is a call of the function try, whose second argument is the relay node, or
// nil for the direct route.
//
// If the current link is relayed, dialAnyRoute tries that relay first. Then it tries the direct
// route. If the direct route has not worked for relayDelay, it also tries other relays in parallel.
func dialAnyRoute[T io.Closer](p *peer, try func(ctx context.Context, over *peer) (T, error)) (none T, err error) {
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()
	if l := p.link.Load(); l != nil && l.via != 0 {
		if over := p.mesh.peer(l.via); over != nil {
			if got, err := try(ctx, over); err == nil {
				return got, nil
			}
		}
	}
	begin := func(try func() (T, error)) <-chan dialResult[T] {
		c := make(chan dialResult[T])
		go func() { // exits when try returns, soon after ctx is canceled at the latest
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
	direct, ask := begin(func() (T, error) { return try(ctx, nil) }), time.After(relayDelay+4*p.roundTrip.get())
	for {
		select {
		case <-ctx.Done(): // after cancellation the attempts may never send a result
			return none, ctx.Err()
		case r := <-direct:
			if r.err == nil || errors.Is(r.err, errRefused) {
				return r.got, r.err
			}
			direct, err = nil, r.err
			if detour == nil {
				// Skip relays if a direct link exists, or if the peer has only just gone down and
				// may be restarting.
				if p.hasDirectLink() || p.downtime() < relayDelay && p.link.Load() == nil {
					return none, err
				}
				ask = time.After(0)
			}
		case <-ask:
			detour = begin(func() (T, error) { return tryRelays(ctx, p, try) })
		case r := <-detour:
			if r.err == nil {
				return r.got, nil
			}
			if direct == nil {
				return none, errors.Join(err, r.err)
			}
			detour, ask = nil, time.After(relayRetryDelay)
		}
	}
}

// tryRelays calls the try callback with each relay candidate in turn, until one succeeds.
func tryRelays[T any](ctx context.Context, p *peer, try func(ctx context.Context, over *peer) (T, error)) (got T, err error) {
	err = errNoRelay
	for _, over := range p.relayCandidates() {
		got, err = try(ctx, over)
		if err == nil {
			break
		}
	}
	return got, err
}

// relayCandidates returns up to maxRelayAttempts randomly chosen, directly linked nodes that might
// relay to this peer.
func (p *peer) relayCandidates() (list []*peer) {
	for _, o := range p.mesh.allPeers() {
		if o != p && o.hasDirectLink() {
			list = append(list, o)
		}
	}
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(len(list), maxRelayAttempts)]
}

// hasDirectLink reports whether the peer has a link that is not relayed.
func (p *peer) hasDirectLink() bool {
	l := p.link.Load()
	return l != nil && l.via == 0
}

// serve runs a link until it ends. If the link was relayed and a direct connection became possible,
// it returns the direct link that replaces it.
func (p *peer) serve(l *link) (next *link) {
	if l.via == 0 {
		l.run()
		return nil
	}
	ctx, cancel := context.WithCancel(p.ctx)
	var looking sync.WaitGroup
	looking.Go(func() { next = p.retryDirect(ctx, l) })
	l.run()
	cancel()
	looking.Wait()
	return next
}

// retryDirect periodically dials a direct link to replace the relayed link l. On success it ends l
// and returns the new link. It returns nil when ctx is done.
func (p *peer) retryDirect(ctx context.Context, l *link) *link {
	for {
		if !clock.Sleep(ctx, directRetryInterval) {
			return nil
		}
		if direct, err := p.connect(ctx, nil); err == nil {
			l.end("switching from a relay to a direct connection")
			return direct
		}
	}
}

// relay dials the given node and copies bytes between that node and the accepted connection, until
// either side closes.
func (m *Mesh) relay(near net.Conn, to uint64) error {
	p := m.peer(to)
	if p == nil || !p.hasDirectLink() {
		return fmt.Errorf("%w: the relay node has no direct connection to node %d", errRefused, to)
	}
	far, err := p.dialDirect(p.ctx, nil)
	if err != nil {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	defer closeOnStall(near, far)()
	// One of the two nodes may vanish without closing its connection. The other node cannot detect
	// that, because this relay's kernel keeps acknowledging its data. So set TCP timeouts here,
	// which make the relay close the connections.
	setTCPTimeout(near, relayTimeout)
	setTCPTimeout(far, relayTimeout)
	var both sync.WaitGroup
	pass := func(to, from net.Conn) {
		// When either direction ends, close both connections.
		_, _ = io.Copy(unwrapSocket(to), unwrapSocket(from))
		_ = near.Close()
		_ = far.Close()
	}
	both.Go(func() { pass(far, near) })
	both.Go(func() { pass(near, far) })
	both.Wait()
	return nil
}
