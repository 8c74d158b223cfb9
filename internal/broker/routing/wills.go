package routing

import (
	"bytes"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/wire"
)

// The will of a client whose session is not durable would be lost with its node. So all other nodes
// have it, and when the catalog says that the node's epoch is over, one of them publishes it:
// PeerNodes is the replicas.DeadNodeHandler. Who connects anew, to whichever node, has no earlier
// will any more.
//
// Nodes of a program without epochs entrust each will to one other node, by a hash of the client,
// and that one publishes it when their node is away for willPause, or comes back as another
// process. It is so for their clients, and for this node's as long as there are no others.

// willPause is how long a node without epochs may be away before its clients count as lost: a link
// may end although both nodes live.
const willPause = 3 * time.Second

// remoteWills holds the wills of clients that are connected to other nodes.
type remoteWills struct {
	mu    sync.Mutex
	of    map[string]remoteWill    // guarded by mu: by client
	nodes map[*peerNode]*nodeWills // guarded by mu

	own   recentWills // of clients of this node
	heard recentWills // of others, which have come for clients here whose sessions are not durable
	// that successors have published, and that have come for such clients
	inherited recentWills
	stored    storedWills
}

type remoteWill struct {
	number uint64 // of the connection
	will   []byte // the user, and the message: the end of frameConnected; nil: there is none
	by     *peerNode
	round  int // of the trust
}

// nodeWills is what another node has told of its clients.
type nodeWills struct {
	process uint64    // that it is, as far as was heard
	newest  uint64    // the same, or one that starts and has not said any more yet
	whole   uint64    // the process that has told of all
	told    bool      // it has by the link of now
	last    uint64    // the highest number of a connection
	round   int       // of telling: there is one for each link
	old     bool      // it knows no epochs
	away    time.Time // since when there is no link; zero: there is one
}

// ofNode gives that of a node. The caller holds mu.
func (w *remoteWills) ofNode(o *peerNode) *nodeWills {
	t := w.nodes[o]
	if t == nil {
		if w.nodes == nil {
			w.nodes = map[*peerNode]*nodeWills{}
		}
		t = &nodeWills{}
		w.nodes[o] = t
	}
	return t
}

// knowsEpochs tells whether a node begins epochs; none does that there was no link to.
func (w *remoteWills) knowsEpochs(o *peerNode) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.nodes[o]
	return t != nil && !t.old
}

// connected notes the will of a client that has connected to another node; nil: to this one, which
// tells the others.
func (w *remoteWills) connected(o *peerNode, clientID string, e *remoteWill) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if o != nil {
		t := w.ofNode(o)
		t.last = max(t.last, e.number)
		e.by, e.round = o, t.round
	}
	switch {
	case w.of[clientID].number > e.number:
	case e.will == nil:
		delete(w.of, clientID)
	default:
		if w.of == nil {
			w.of = map[string]remoteWill{}
		}
		e.will = bytes.Clone(e.will)
		w.of[clientID] = *e
	}
}

// gone forgets the will of a connection, and of those before.
func (w *remoteWills) gone(clientID string, number uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.of[clientID].number <= number {
		delete(w.of, clientID)
	}
}

// claimed forgets the will of a client who is about to connect again, as the same user.
func (w *remoteWills) claimed(clientID, user string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e, known := w.of[clientID]; known && (&wire.Decoder{Rest: e.will}).Text() == user {
		delete(w.of, clientID)
	}
}

// complete hears that a node has told of all its clients: others have gone.
func (w *remoteWills) complete(o *peerNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.ofNode(o)
	t.whole, t.told = t.process, true
	for id, e := range w.of {
		if e.by == o && e.round != t.round {
			delete(w.of, id)
		}
	}
}

// starting hears of a process of a node that does not serve yet.
func (w *remoteWills) starting(o *peerNode, process uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ofNode(o).newest = process
}

// knowsClientsOf tells whether this node hears who is connected to another one.
func (w *remoteWills) knowsClientsOf(o *peerNode) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.nodes[o]
	return t != nil && (t.told || t.old)
}

// take gives the will of a client that was lost with a node, which nobody else is to publish; nil:
// it is back.
func (w *remoteWills) take(o *peerNode, clientID string) *remoteWill {
	w.mu.Lock()
	defer w.mu.Unlock()
	e, known := w.of[clientID]
	if !known || e.by != o {
		return nil
	}
	delete(w.of, clientID)
	return &e
}

// clients gives those of a node whose connections have the number last at most.
func (w *remoteWills) clients(o *peerNode, last uint64) (list []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, e := range w.of {
		if e.by == o && e.number <= last {
			list = append(list, id)
		}
	}
	return list
}

// hearWill takes a frameWill: a client has gone, or an older node entrusts its will.
func (n *PeerNodes) hearWill(o *peerNode, r *frameReader) {
	switch number, id := r.Uvarint(), r.Text(); {
	case r.Bad:
	case len(r.Rest) == 0:
		n.wills.gone(id, number)
	default:
		// of no user
		n.wills.connected(o, id, &remoteWill{number: number, will: append([]byte{0}, r.Rest...)})
	}
}

// processSeen hears which process a node is that is linked.
func (n *PeerNodes) processSeen(o *peerNode, process uint64) {
	w := &n.wills
	speaks := o.speaks()
	w.mu.Lock()
	t := w.ofNode(o)
	lost := t.old && t.process != process
	t.process, t.newest, t.old, t.away = process, process, !speaks, time.Time{}
	t.round++
	w.mu.Unlock()
	if lost {
		n.publishWills(o, math.MaxUint64)
	}
}

// await begins the time in which a node may come back.
func (n *PeerNodes) await(o *peerNode) {
	n.claims.lost(o)
	w, now := &n.wills, time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.ofNode(o)
	if t.away, t.told = now, false; !t.old {
		return
	}
	time.AfterFunc(willPause, func() { // ends by itself
		w.mu.Lock()
		lost := t.old && t.away.Equal(now)
		w.mu.Unlock()
		if lost {
			n.publishWills(o, math.MaxUint64)
		}
	})
}

// publishWills publishes those of a node's connections up to a number, but for who connects
// meanwhile.
func (n *PeerNodes) publishWills(o *peerNode, last uint64) {
	for _, id := range n.wills.clients(o, last) {
		e := n.wills.take(o, id)
		if e == nil {
			continue
		}
		r := frameReader{wire.Decoder{Rest: e.will}}
		r.Bytes()
		var m message.Message
		if r.message(&m, o.number, n.b.Now()); !r.Bad {
			m.Will, m.Sender = true, message.SenderOf(e.number)|inherited
			n.b.PublishWill(id, &m)
		}
		n.Disconnected(id, e.number)
	}
}

// Disconnected implements broker.Peers: there is no will of a connection any more.
func (n *PeerNodes) Disconnected(clientID string, number uint64) {
	b := appendClient(nil, clientID, number)
	for _, o := range *n.all.Load() {
		o.out.tell(frameWill, b)
	}
}

// hadWill tells whether others have published a will that a node sends: it was cut off when it lost
// the client, and counted as dead.
func (o *peerNode) hadWill(m *message.Message) bool {
	return m.Sender <= message.SenderOf(o.settled.Load())
}

// WillInherited implements broker.Peers. Where this node is sure that it lives, one that looks the
// same was of another client.
func (n *PeerNodes) WillInherited(will *message.Message) bool {
	return !n.Vouched() && n.wills.inherited.has(willKey(will))
}

// inherited is a bit of the Sender of a will that another node than the client's publishes.
const inherited = 1 << (message.SenderBits - 1)

// recentWills are the last wills of some kind, to know them when they come again. A successor that
// has not heard that a client's node has published one, as either was cut off, publishes it too.
type recentWills struct {
	mu   sync.Mutex
	keys [2]map[uint64]struct{} // guarded by mu; the newer ones first
}

// maxRecentWills is how many of them are known at least.
const maxRecentWills = 50_000

// note remembers a will, unless it is inherited.
func (w *recentWills) note(m *message.Message) {
	if m.Sender&inherited == 0 {
		w.add(willKey(m))
	}
}

func (w *recentWills) add(key uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.keys[0] == nil || len(w.keys[0]) == maxRecentWills {
		w.keys[0], w.keys[1] = map[uint64]struct{}{}, w.keys[0]
	}
	w.keys[0][key] = struct{}{}
}

// willKey tells wills apart. Clients that connect in the same moment have the same Sender, and a
// fleet may have one topic for all its wills.
func willKey(m *message.Message) uint64 {
	return hash(hash(hashOf(m.Topic)^m.Sender&^inherited) ^ hashOf(m.Payload))
}

// repeats tells whether a will is inherited, and one of them.
func (w *recentWills) repeats(m *message.Message) bool {
	return m.Sender&inherited != 0 && w.has(willKey(m))
}

func (w *recentWills) has(key uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, newer := w.keys[0][key]
	_, older := w.keys[1][key]
	return newer || older
}

// storedWills are the last wills of other nodes that shards here were given. The answer for one may
// be lost with its link, and then it comes again.
type storedWills struct {
	recent  recentWills // that they have on disk
	pending sync.Map    // keys of those on their way there, to struct{}
}

// storedKey tells apart wills that are for shards. It has their bit inherited.
func storedKey(m *message.Message, shards uint64) uint64 {
	return hash(willKey(m)^shards)&^inherited | m.Sender&inherited
}

// willProgress is how far shards are with a will.
type willProgress int

const (
	willIsNew willProgress = iota
	willIsPending
	willIsStored
)

// admit looks for a will that is sent again, and for the original of one that is inherited. Any
// other that looks the same is of another client. One that is new is pending until settle.
func (w *storedWills) admit(key uint64, again bool) willProgress {
	var same []uint64
	if again {
		same = append(same, key)
	}
	if key&inherited != 0 {
		same = append(same, key&^inherited)
	}
	for _, k := range same {
		if _, pending := w.pending.Load(k); pending {
			return willIsPending
		}
		if w.recent.has(k) {
			return willIsStored
		}
	}
	w.pending.Store(key, struct{}{})
	return willIsNew
}

// settle hears whether shards have a will that was pending.
func (w *storedWills) settle(key uint64, stored bool) {
	if stored {
		w.recent.add(key)
	}
	w.pending.Delete(key)
}

func appendWill(b []byte, will *message.Message, now int64) []byte {
	b = appendHead(b, will, will.Author, now)
	return append(append(append(b, will.Topic...), will.Props...), will.Payload...)
}

// entrust gives a will, nil for none, to one of the nodes without epochs if there are no others,
// and has the rest of them forget it.
func (n *PeerNodes) entrust(clientID string, number uint64, will *message.Message) {
	if will == nil {
		return
	}
	var to *peerNode
	var old []*peerNode
	best, modern := uint64(0), false
	for _, o := range *n.all.Load() {
		switch v := o.out.version(); {
		case v == 0:
		case v >= cluster.ResumeProtocol:
			modern = true
		default:
			old = append(old, o)
			if h := hash(hashOf([]byte(clientID)) ^ o.number); to == nil || h > best {
				to, best = o, h
			}
		}
	}
	b := appendClient(nil, clientID, number)
	for _, o := range old {
		if modern || o != to {
			o.out.tell(frameWill, b)
		} else {
			o.out.tell(frameWill, appendWill(b, will, n.b.Now()))
		}
	}
}

// entrustAll does so for all clients, since a node has come or gone.
func (n *PeerNodes) entrustAll() {
	for _, o := range *n.all.Load() {
		if v := o.out.version(); v != 0 && v < cluster.ResumeProtocol {
			n.b.EachConnected(func(clientID, _ string, number uint64, will *message.Message) { n.entrust(clientID, number, will) })
			return
		}
	}
}

// KnowAuthors implements broker.Peers: those that speak an older version do not.
func (n *PeerNodes) KnowAuthors() bool {
	return !slices.ContainsFunc(*n.all.Load(), func(o *peerNode) bool {
		v := o.out.version()
		return v != 0 && v < cluster.ResumeProtocol
	})
}
