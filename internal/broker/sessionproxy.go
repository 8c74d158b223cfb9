package broker

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// Relays.
//
// A client may connect to any node of a cluster. Where its session is owned by another one, the
// node that it is connected to finds out who it is, and from then on carries its bytes there and
// back, on a mux that all such clients of a loop share. The owner serves it like a client of its
// own.

// SessionOwners finds and reaches the node that serves a durable session. What it calls is called
// by any goroutine, once at most, and must not block.
type SessionOwners interface {
	// Owner calls then as soon as a shard has an owner, with the node; 0: it is this one, which
	// serves it now.
	Owner(shard int, then func(node uint64))
	// Serves calls then when this node serves a shard, or another one is to.
	Serves(shard int, then func(here bool))
	// Connect makes a connection to the ServeMux of another node, and says which version of the
	// protocol between nodes it speaks.
	Connect(node uint64) (c net.Conn, version int, err error)
	// Term gives the term in which this node leads a shard that it opens.
	Term(shard int) uint64
}

// IdentityCodec is an Access that can pass an authenticated ClientIdentity on to another node.
type IdentityCodec interface {
	// Encode encodes a peer that was let in; plain: for a node that speaks version plainHellos of
	// the protocol between nodes.
	Encode(p *ClientIdentity, plain bool) ([]byte, error)
	// Decode decodes it at another node, and gives what the client may do, as Connect does.
	Decode(peer []byte) (*ClientIdentity, Rights, error)
}

const (
	// forwardTime is how long a CONNECT waits for the owner of its session. After that it is closed
	// without an answer, as many clients never come back after a refusal.
	forwardTime = 5 * time.Second
	// askTime is how long one that begins anew waits to hear whether there is a session to end.
	askTime = time.Second
	// forwardPause is the time between two attempts to reach an owner that did not take a client.
	forwardPause = 50 * time.Millisecond
)

// errPeerCodec: whoever decides about clients at this node cannot tell others of them.
var errPeerCodec = errors.New("access cannot be told to other nodes")

// errLongConnect takes a limits.max_connect_size far above the default.
var errLongConnect = errors.New("a CONNECT of 16 MiB or more cannot be passed on: shorten its will")

// forwardedConnect is a CONNECT on its way to the owner of its session.
type forwardedConnect struct {
	l       *Connection
	connect *pendingConnect
	shard   int
	// the client begins anew, and leaves nothing: it goes there if there is a session to end
	probe   bool
	timeout *time.Timer   // ends the forwarded CONNECT
	node    uint64        // where it goes next
	owner   *netpoll.Conn // to there, as long as it has not said whether it takes the client
}

// forwardToOwner tells whether a CONNECT is for another node, and sees to it that it gets there.
func (c *Connection) forwardToOwner(w *Worker, pending *pendingConnect) bool {
	b, p := c.b, pending.packet
	if b.owners == nil || pending.local {
		return false
	}
	anew := p.CleanStart && b.limits.Load().Session.ExpiryOf(p) == 0
	shard := sessionstore.ShardOf(pending.id())
	switch {
	case b.sessions.Shard(shard) != nil, anew && pending.assigned != "":
		return false
	case pending.forwarded:
		c.turnAway(w)
		return true
	}
	own := c.suspend(pending)
	c.conn.SetAlarm(forwardTime + answerPatience)
	j := &forwardedConnect{l: c, connect: own, shard: shard, probe: anew}
	patience := forwardTime
	if anew {
		patience = askTime
	}
	j.timeout = time.AfterFunc(patience, func() { c.do(j.giveUp) })
	j.find()
	return true
}

// waits tells whether the client is still there, and waits for this.
func (j *forwardedConnect) waits() bool { return j.l.awaits(j.connect) && !j.connect.local }

// find has the forwarded CONNECT go on when its shard has an owner.
func (j *forwardedConnect) find() {
	j.l.b.owners.Owner(j.shard, func(node uint64) {
		j.node = node
		j.l.Post(j)
	})
}

// retry has it go on later, as the owner did not take the client.
func (j *forwardedConnect) retry() { time.AfterFunc(forwardPause, j.find) }

// Mail goes on to the owner.
func (j *forwardedConnect) Mail(t *netpoll.Turn) {
	switch w := j.l.b.worker(t); {
	case !j.waits():
		j.timeout.Stop()
	case j.node == 0:
		j.serveHere(w)
	default:
		w.muxTo(j.node).forward(w, j)
	}
}

// serveHere serves the client here.
func (j *forwardedConnect) serveHere(w *Worker) {
	j.timeout.Stop()
	j.l.resumeWith(w, j.connect)
}

// giveUp ends a forwarded CONNECT that has taken too long.
func (j *forwardedConnect) giveUp(t *netpoll.Turn) {
	if j.owner != nil {
		j.owner.Abort() // it may never say
	}
	if !j.waits() {
		return
	}
	w := j.l.b.worker(t)
	if j.probe {
		j.connect.local = true
		j.serveHere(w)
		return
	}
	j.l.Log(slog.LevelInfo, "no node serves the client's session at the moment", "client", j.connect.id())
	w.Count(ConnectsRefused, 1)
	j.l.turnAway(w)
}

// turnAway ends a connection whose session is not owned here, without a word, so that the client
// comes again.
func (c *Connection) turnAway(w *Worker) {
	c.Log(slog.LevelDebug, "the client's session has moved to another node")
	c.state = linkEnding
	c.conn.Close(w.turn)
}

// tell encodes the client for its owner, which speaks a version of the protocol.
func (j *forwardedConnect) tell(version int) (hello []byte, err error) {
	c := j.connect
	v := forwardedConnectHeader{Assigned: c.assigned, Step: c.step, HasWill: c.packet.HasWill, Confirms: true, Connect: c.body}
	who, ok := j.l.b.o.Access.(IdentityCodec)
	if !ok && j.l.b.o.Access != nil {
		return nil, errPeerCodec
	}
	if ok {
		if v.Peer, err = who.Encode(j.l.rare.peer, version >= plainHellos); err != nil {
			return nil, err
		}
	}
	if hello, err = v.encode(version); len(hello) > netpoll.MaxMuxFrame {
		return nil, errLongConnect
	}
	return hello, err
}

// send sends the client to its owner by a mux.
func (j *forwardedConnect) send(w *Worker, mux *netpoll.Mux, version int) {
	hello, err := j.tell(version)
	if err != nil {
		j.l.Log(slog.LevelError, "the client's session is at another node, which cannot be told of it", "client", j.connect.id(), "error", err)
		j.l.turnAway(w)
		return
	}
	mux.Open(w.turn, hello, func(owner *netpoll.Conn) netpoll.Handler {
		j.owner = owner
		return &proxyUpstream{proxiedConnection: &proxiedConnection{j.l.b, j.l.conn, owner}, forwarded: j, shard: j.shard}
	})
}

// proxiedConnection joins a client's connection to a stream to the node that owns its session. Both
// are of one loop.
type proxiedConnection struct {
	b                *Broker
	client, upstream *netpoll.Conn
}

// proxyBacklog is how many bytes may wait for one end before the other is not read.
const proxyBacklog = 64 << 10

func pass(t *netpoll.Turn, from, to *netpoll.Conn, b []byte) (int, error) {
	if to.Backlog() >= proxyBacklog {
		from.Pause() // until Drained
		return 0, nil
	}
	to.Send(t, t.End(append(t.Begin(len(b)), b...)))
	return len(b), nil
}

// proxyDownstream is the handler of the client's side.
type proxyDownstream proxiedConnection

func (e *proxyDownstream) Data(t *netpoll.Turn, b []byte) (int, error) {
	return pass(t, e.client, e.upstream, b)
}
func (e *proxyDownstream) Drained(*netpoll.Turn) { e.upstream.Resume() }
func (e *proxyDownstream) Alarm(*netpoll.Turn)   {}
func (e *proxyDownstream) Closed(t *netpoll.Turn, _ error) {
	e.b.links.Add(-1)
	e.b.proxied.Add(-1)
	e.upstream.Close(t)
}

// proxyUpstream is the handler of the connection to the owner. When that ends, so does the
// client's: it comes again, and finds the next owner.
type proxyUpstream struct {
	*proxiedConnection
	forwarded *forwardedConnect // nil: the owner has taken the client
	shard     int               // of its session
}

// The first byte of an owner, before what it says to the client.
const (
	ownerTakes = 1 // it has taken the client: so it is between nodes of which one is older
	// ownerAsks: it takes the client when the byte comes back. A CONNECT that was held up by a cut
	// link, and has been sent again since, must not count as a second one: that would end the
	// client's connection, and publish a will of who lives.
	ownerAsks = 2
)

// Data implements netpoll.Handler. After the owner's first byte the CONNECT is never sent again.
func (e *proxyUpstream) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	if j := e.forwarded; j != nil {
		e.forwarded, j.owner = nil, nil
		j.timeout.Stop()
		if !j.waits() || e.b.closing.Load() {
			return len(b), io.EOF
		}
		if b[0] == ownerAsks {
			e.upstream.Send(t, t.End(append(t.Begin(1), ownerAsks)))
		}
		j.l.rare.connect = nil // if it is overdue just now, nobody waits for it any more
		e.client.Hand((*proxyDownstream)(e.proxiedConnection))
		e.client.SetAlarm(0)
		e.client.Resume()
		e.b.proxied.Add(1)
		used = 1
	}
	n, err := pass(t, e.upstream, e.client, b[used:])
	return used + n, err
}
func (e *proxyUpstream) Drained(*netpoll.Turn) {
	if e.forwarded == nil {
		e.client.Resume()
	}
}

// Alarm ends a client that reads nothing, and that its owner has ended.
func (e *proxyUpstream) Alarm(*netpoll.Turn) { e.upstream.Abort() }

func (e *proxyUpstream) Closed(t *netpoll.Turn, _ error) {
	if j := e.forwarded; j != nil {
		j.retry()
		return
	}
	e.client.Close(t)
}
