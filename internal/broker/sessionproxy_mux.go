package broker

import (
	"encoding/binary"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// muxClient goes from one loop to another node, and carries its clients whose sessions are owned
// there. It is made when the first one comes, and belongs to the loop.
type muxClient struct {
	b       *Broker
	loop    *netpoll.Loop
	node    uint64
	version int                 // of the protocol between nodes
	mux     *netpoll.Mux        // nil: it is being made
	waits   []*forwardedConnect // for that
	asked   map[uint32]*forwardedConnect
	last    uint32 // question
	old     bool   // it is of a time before the nodes lost each other, and takes no more clients
}

// What the ends of a mux tell each other: questions, and answers to them.
const (
	// number uint32 | client identifier: does the node keep a session of that client?
	askDurable = 1
	saidNo     = 2 // number uint32
	saidYes    = 3 // number uint32
	saidAway   = 4 // number uint32: another node would know
	saidHead   = 5 // bytes before the identifier
	leaves     = 5 // server reference: the node whose clients these are stops
)

// muxTo gives the mux to a node.
func (w *Worker) muxTo(node uint64) *muxClient {
	if i := slices.IndexFunc(w.muxes, func(k *muxClient) bool { return k.node == node && !k.old }); i >= 0 {
		return w.muxes[i]
	}
	k := &muxClient{b: w.b, loop: w.turn.Loop(), node: node, asked: map[uint32]*forwardedConnect{}}
	w.muxes = append(w.muxes, k)
	go k.dial() // ends when the node has answered, or does not
	return k
}

func (k *muxClient) dial() {
	conn, version, err := k.b.owners.Connect(k.node)
	if err == nil {
		err = k.loop.Multiplex(conn, func(way *netpoll.Mux) netpoll.MuxHandler {
			k.mux, k.version = way, version
			k.loop.Post(k)
			return k
		})
	}
	if err != nil {
		k.loop.Do(k.Closed)
	}
}

// Mail goes on with those who have waited for the mux.
func (k *muxClient) Mail(t *netpoll.Turn) {
	w, waits := k.b.worker(t), k.waits
	k.waits = nil
	for _, j := range waits {
		k.forward(w, j)
	}
	if k.old {
		k.closeWhenIdle(t)
	}
}

// forward has a client go to the node, or asks there about it.
func (k *muxClient) forward(w *Worker, j *forwardedConnect) {
	switch {
	case !j.waits():
		j.timeout.Stop()
	case k.mux == nil:
		k.waits = append(k.waits, j)
	case j.probe:
		k.last++
		k.asked[k.last] = j
		k.mux.Tell(w.turn, append(binary.LittleEndian.AppendUint32([]byte{askDurable}, k.last), j.connect.id()...))
	default:
		j.send(w, k.mux, k.version)
	}
}

// Opened implements netpoll.MuxHandler. Only who has made a mux opens connections on it.
func (k *muxClient) Opened(*netpoll.Conn, []byte) netpoll.Handler { return nil }

// Told implements netpoll.MuxHandler.
func (k *muxClient) Told(t *netpoll.Turn, what []byte) {
	if len(what) < saidHead {
		return
	}
	number := binary.LittleEndian.Uint32(what[1:])
	j := k.asked[number]
	delete(k.asked, number)
	if j == nil || !j.waits() {
		return
	}
	w := k.b.worker(t)
	switch what[0] {
	case saidYes:
		j.probe = false
		k.forward(w, j)
	case saidNo:
		j.connect.local = true
		j.serveHere(w)
	default:
		j.retry()
	}
}

// Closed implements netpoll.MuxHandler. It is also called when the mux could not be made.
func (k *muxClient) Closed(t *netpoll.Turn) {
	w := k.b.worker(t)
	w.muxes = slices.DeleteFunc(w.muxes, func(other *muxClient) bool { return other == k })
	k.sendOn(func(int) bool { return true })
}

// sendOn has forwarded CONNECTs to some shards begin anew that have not come to their owner.
func (k *muxClient) sendOn(shard func(int) bool) {
	anew := func(j *forwardedConnect) bool {
		if shard(j.shard) {
			j.retry()
			return true
		}
		return false
	}
	k.waits = slices.DeleteFunc(k.waits, anew)
	maps.DeleteFunc(k.asked, func(_ uint32, j *forwardedConnect) bool { return anew(j) })
}

// Unlinked says that there is no link to a node any more. When there is one again, the connection
// of a mux that was made before may take minutes to notice.
func (b *Broker) Unlinked(node uint64) {
	for _, l := range b.loops {
		l.Do(func(t *netpoll.Turn) { b.worker(t).retireMuxes(t, node) })
	}
}

// retireMuxes has a loop use its muxes to a node no more.
func (w *Worker) retireMuxes(t *netpoll.Turn, node uint64) {
	for _, k := range w.muxes {
		if k.node != node || k.old {
			continue
		}
		k.old = true
		k.sendOn(func(int) bool { return true })
		if k.mux == nil {
			continue
		}
		k.mux.Each(func(h netpoll.Handler) {
			if e := h.(*proxyUpstream); e.forwarded != nil {
				e.upstream.Abort()
			}
		})
		k.closeWhenIdle(t)
	}
}

// retiredPause is the time between two looks whether an old mux still carries anybody.
const retiredPause = 10 * time.Second

// closeWhenIdle ends an old mux as soon as it carries nobody any more.
func (k *muxClient) closeWhenIdle(*netpoll.Turn) {
	carries := false
	if k.mux.Each(func(netpoll.Handler) { carries = true }); !carries {
		k.mux.Close()
		return
	}
	time.AfterFunc(retiredPause, func() { k.loop.Do(k.closeWhenIdle) }) // ends with the mux
}

// movedPause is how long an earlier owner has to end its clients itself, after the last that it has
// to say to them.
const movedPause = 250 * time.Millisecond

// Moved says that a shard has another owner: this node or another one, by its number. The one
// before may stand still or be cut off, and tell nobody.
func (b *Broker) Moved(shard int, node uint64) {
	b.moved[shard].Store(node)
	for _, l := range b.loops {
		l.Do(func(t *netpoll.Turn) { b.worker(t).ownerMoved(shard, false) })
		time.AfterFunc(movedPause, func() { // ends by itself
			l.Do(func(t *netpoll.Turn) { b.worker(t).ownerMoved(shard, true) })
		})
	}
}

// ownerMoved sends those to a shard's owner who are on their way to an earlier one. With all it
// ends what others of the loop's clients still have there.
func (w *Worker) ownerMoved(moved int, all bool) {
	node := w.b.moved[moved].Load()
	for _, k := range w.muxes {
		if k.node == node {
			continue
		}
		k.sendOn(func(shard int) bool { return shard == moved })
		if k.mux != nil {
			k.mux.Each(func(h netpoll.Handler) {
				if e := h.(*proxyUpstream); e.shard == moved && (all || e.forwarded != nil) {
					e.upstream.Abort()
				}
			})
		}
	}
}

// announceStop tells the owners of clients that are connected here that this node stops. They tell
// the clients, as they know where a packet ends.
func (b *Broker) announceStop(t *netpoll.Turn) {
	for _, k := range b.worker(t).muxes {
		if k.mux != nil {
			k.mux.Tell(t, append([]byte{leaves}, b.o.ServerReference...))
		}
	}
}

// ServeMux serves the clients that another node brings on a connection for a mux, see
// SessionOwners.Connect.
func (b *Broker) ServeMux(conn net.Conn) error {
	return b.loops[rand.N(len(b.loops))].Multiplex(conn, func(way *netpoll.Mux) netpoll.MuxHandler { return &muxServer{b, way} })
}

// muxServer is the end of a mux at the owner of sessions.
type muxServer struct {
	b   *Broker
	mux *netpoll.Mux
}

// forwardedClient is the handler of a client of another node, confirmed or not.
type forwardedClient interface {
	leaveWithNode(w *Worker, server string)
}

// leaveWithNode ends a connection because the node that it comes through stops.
func (c *Connection) leaveWithNode(w *Worker, server string) {
	if c.state == linkWaiting {
		c.turnAway(w)
	}
	c.dismiss(w, server)
}

// Told implements netpoll.MuxHandler.
func (k *muxServer) Told(t *netpoll.Turn, what []byte) {
	if len(what) > 0 && what[0] == leaves {
		w, server := k.b.worker(t), string(what[1:])
		k.mux.Each(func(h netpoll.Handler) {
			h.(forwardedClient).leaveWithNode(w, server)
		})
		return
	}
	if len(what) < saidHead || what[0] != askDurable {
		return
	}
	loop, number, id := t.Loop(), binary.LittleEndian.Uint32(what[1:]), string(what[saidHead:])
	k.b.owners.Serves(sessionstore.ShardOf(id), func(here bool) {
		loop.Do(func(t *netpoll.Turn) { k.answer(t, number, id, here) })
	})
}

// answer says whether a client has a durable session here.
func (k *muxServer) answer(t *netpoll.Turn, number uint32, id string, here bool) {
	said := byte(saidAway)
	if here {
		said = saidNo
		if c := k.b.clients.find(id); c != nil && c.is(isDurable) {
			said = saidYes
		}
	}
	k.mux.Tell(t, binary.LittleEndian.AppendUint32([]byte{said}, number))
}

// Closed implements netpoll.MuxHandler.
func (k *muxServer) Closed(*netpoll.Turn) {}

// Opened implements netpoll.MuxHandler: a client comes that the other node has let in.
func (k *muxServer) Opened(c *netpoll.Conn, hello []byte) netpoll.Handler {
	b := k.b
	var v forwardedConnectHeader
	err := v.decode(hello)
	packet := new(mqtt.Connect)
	if err == nil {
		err = packet.Decode(v.Connect)
	}
	pending := &pendingConnect{packet: packet, body: v.Connect, assigned: v.Assigned, step: v.Step, asked: b.reviews.Load(), paused: true, owned: true, forwarded: true}
	packet.HasWill = v.HasWill
	var peer *ClientIdentity
	if who, ok := b.o.Access.(IdentityCodec); ok && err == nil {
		peer, pending.rights, err = who.Decode(v.Peer)
	} else if b.o.Access != nil {
		err = errors.Join(err, errPeerCodec)
	}
	if err != nil {
		b.o.Log.Warn("a client that another node has let in is not served", "error", err)
		return nil
	}
	l := &Connection{ListenerInfo: b.Listener("relay"), conn: c, version: packet.Version, state: linkWaiting}
	l.rare = &rareConnectionFields{connect: pending}
	if peer != nil {
		l.listener, l.rare.peer, l.rare.user = peer.Listener, peer, peer.User
		c.SetRemote(peer.Remote)
	}
	b.links.Add(1)
	c.Pause()
	b.owners.Serves(sessionstore.ShardOf(pending.id()), func(here bool) {
		l.do(func(t *netpoll.Turn) { l.resumeForwarded(t, pending, here, v.Confirms) })
	})
	return l
}

// resumeForwarded goes on with a client of another node when it is clear whether its session is
// served here. confirms: that node knows ownerAsks.
func (c *Connection) resumeForwarded(t *netpoll.Turn, pending *pendingConnect, here, confirms bool) {
	if !c.awaits(pending) {
		return // the client has gone
	}
	switch w := c.b.worker(t); {
	case !here || c.b.closing.Load(): // the other node tries again, until there is a next owner
		c.turnAway(w)
	case confirms:
		c.conn.Send(t, t.End(append(t.Begin(1), ownerAsks)))
		c.conn.Hand(unconfirmedConnection{c})
		c.conn.Resume()
	default:
		c.conn.Send(t, t.End(append(t.Begin(1), ownerTakes)))
		c.resumeWith(w, pending)
	}
}

// unconfirmedConnection is the handler of a forwarded client until the answer to ownerAsks comes.
type unconfirmedConnection struct{ *Connection }

// Data implements netpoll.Handler.
func (c unconfirmedConnection) Data(t *netpoll.Turn, _ []byte) (int, error) {
	c.conn.Pause() // until the client is accepted
	c.conn.Hand(c.Connection)
	c.resumeWith(c.b.worker(t), c.rare.connect)
	return 1, nil
}
