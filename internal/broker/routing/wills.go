package routing

import (
	"bytes"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// The will message of a non-durable session would be lost if its node failed, so all peers hold a
// copy. When the catalog records that the node's epoch has ended, one of the peers publishes the
// will; see nodefailure.go. If the client reconnects to any node as the same user, its earlier will
// is discarded.

// remoteWills holds the wills of clients that are connected to other nodes.
type remoteWills struct {
	mu sync.Mutex
	// byClient is keyed by client ID and guarded by mu. An ID has several wills only if different
	// users have connected with it; see blocks.
	byClient map[string][]remoteWill
	nodes    map[*peerNode]*nodeWills // guarded by mu

	own       recentWills // wills that this node published for its own clients
	delivered recentWills // wills from peers that were delivered to local non-durable sessions
	// The inherited field holds the wills that a peer published on behalf of a dead node and that
	// were delivered to this node's non-durable sessions.
	inherited recentWills
	stored    storedWills
}

type remoteWill struct {
	number uint64 // connection number
	// will is the encoded username and will message, as in frameConnected. It is nil if the client
	// has no will.
	will  []byte
	by    *peerNode
	round int // value of nodeWills.round when the will was received
	// displaced means that another user has since connected with the same client ID.
	displaced bool
}

// blocks reports whether the will belongs to a user other than the given one, and therefore
// survives that user's connection with the same client ID. The rule is that of a takeover.
func (e *remoteWill) blocks(user string) bool {
	return broker.BlocksTakeover(e.user(), user)
}

func (e *remoteWill) user() string { return (&wire.Decoder{Rest: e.will}).Text() }

// deleteIf deletes the wills of a client ID for which match returns true. The caller must hold
// w.mu.
func (w *remoteWills) deleteIf(clientID string, match func(remoteWill) bool) {
	if list := slices.DeleteFunc(w.byClient[clientID], match); len(list) > 0 {
		w.byClient[clientID] = list
	} else {
		delete(w.byClient, clientID)
	}
}

// nodeWills tracks how complete and current this node's copy of a peer's client list is.
type nodeWills struct {
	process         uint64    // process ID from the peer's latest frameProcess
	newest          uint64    // like process, but also set by frameStarting
	completeProcess uint64    // last process that sent its complete client list
	listReceived    bool      // the complete client list was received on the current link
	last            uint64    // highest connection number seen
	round           int       // incremented for each new link
	downSince       time.Time // when the link closed; zero while it is up
}

// ofNode returns the state for peer o, creating it if necessary. The caller must hold w.mu.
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

// hasSeen reports whether this node has ever had a link to o.
func (w *remoteWills) hasSeen(o *peerNode) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.nodes[o] != nil
}

// recordConnection records a client's connection to peer o, or to this node if o is nil. It
// replaces or deletes the will message of an earlier connection, unless that is another user's.
func (w *remoteWills) recordConnection(o *peerNode, clientID, user string, e *remoteWill) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if o != nil {
		t := w.ofNode(o)
		t.last = max(t.last, e.number)
		e.by, e.round = o, t.round
	}
	w.deleteIf(clientID, func(old remoteWill) bool { return old.number <= e.number && !old.blocks(user) })
	list := w.byClient[clientID]
	for i := range list {
		switch other := &list[i]; {
		case other.number <= e.number:
			other.displaced = true
		case e.blocks(other.user()):
			e.displaced = true
		default:
			e.will = nil // the client has reconnected since
		}
	}
	if e.will != nil {
		if w.byClient == nil {
			w.byClient = map[string][]remoteWill{}
		}
		e.will = bytes.Clone(e.will)
		w.byClient[clientID] = append(list, *e)
	}
}

// remove deletes the will message of the connection with the given number, and those of the same
// client's earlier connections.
func (w *remoteWills) remove(clientID string, number uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deleteIf(clientID, func(e remoteWill) bool { return e.number == number || e.number < number && !e.displaced })
}

// hasWill reports whether this node holds the will message of a client of another node.
func (w *remoteWills) hasWill(clientID string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, known := w.byClient[clientID]
	return known
}

// removeIfSameUser deletes the will message of a client that is about to reconnect, provided that
// it connects as the same user.
func (w *remoteWills) removeIfSameUser(clientID, user string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deleteIf(clientID, func(e remoteWill) bool { return e.user() == user })
}

// finishClientList records that o has announced all its clients. It deletes the will messages of
// o's clients that were not announced, because they have disconnected.
func (w *remoteWills) finishClientList(o *peerNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.ofNode(o)
	t.completeProcess, t.listReceived = t.process, true
	for id := range w.byClient {
		w.deleteIf(id, func(e remoteWill) bool { return e.by == o && e.round != t.round })
	}
}

// recordStarting records the ID of a peer's process that is starting and not yet serving clients.
func (w *remoteWills) recordStarting(o *peerNode, process uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ofNode(o).newest = process
}

// knowsClientsOf reports whether this node has received o's complete client list on the current
// link.
func (w *remoteWills) knowsClientsOf(o *peerNode) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.nodes[o]
	return t != nil && t.listReceived
}

// pop removes and returns the will message of a client of the failed node o. The caller becomes
// responsible for publishing it. It returns nil if the client has reconnected.
func (w *remoteWills) pop(o *peerNode, clientID string, lastNumber uint64) *remoteWill {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.IndexFunc(w.byClient[clientID], func(e remoteWill) bool { return e.by == o && e.number <= lastNumber })
	if i < 0 {
		return nil
	}
	e := w.byClient[clientID][i]
	w.deleteIf(clientID, func(other remoteWill) bool { return other.number == e.number })
	return &e
}

// clients returns the IDs of o's clients that have a will message and a connection number of at
// most lastNumber.
func (w *remoteWills) clients(o *peerNode, lastNumber uint64) (list []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, wills := range w.byClient {
		for _, e := range wills {
			if e.by == o && e.number <= lastNumber {
				list = append(list, id)
			}
		}
	}
	return list
}

// handleWillFrame handles a frameWill: the connection has ended, so its will is deleted.
func (n *PeerNodes) handleWillFrame(r *frameReader) {
	if number, id := r.Uvarint(), r.Text(); !r.Bad {
		n.wills.remove(id, number)
	}
}

// processSeen records the process number that a node announced on a new link.
func (n *PeerNodes) processSeen(o *peerNode, process uint64) {
	w := &n.wills
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.ofNode(o)
	t.process, t.newest, t.downSince = process, process, time.Time{}
	t.round++
}

// recordLinkLoss records that the link to a peer has closed, and stops waiting for its responses to
// claims.
func (n *PeerNodes) recordLinkLoss(o *peerNode) {
	n.claims.removePeer(o)
	w := &n.wills
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.ofNode(o)
	t.downSince, t.listReceived = time.Now(), false
}

// publishWills publishes the will messages of o's connections with numbers up to lastNumber. It
// skips clients that reconnect in the meantime. Retained wills get the given version; see
// willFence.
func (n *PeerNodes) publishWills(o *peerNode, lastNumber, version uint64) {
	for _, id := range n.wills.clients(o, lastNumber) {
		e := n.wills.pop(o, id, lastNumber)
		if e == nil {
			continue
		}
		r := frameReader{wire.Decoder{Rest: e.will}}
		r.Bytes()
		var m message.Message
		if r.readMessage(&m, n.b.Now()); !r.Bad {
			m.Will, m.Sender = true, message.SenderOf(e.number)|inherited
			n.b.PublishWill(id, &m, version)
		}
		n.Disconnected(id, e.number)
	}
}

// Disconnected implements broker.Peers. It tells all peers to delete the connection's will message.
func (n *PeerNodes) Disconnected(clientID string, number uint64) {
	b := appendClient(nil, clientID, number)
	for _, o := range *n.all.Load() {
		o.out.sendFrame(frameWill, b)
	}
}

// willAlreadyPublished reports whether the will message m, which peer n has sent, was already
// published by another node. That happens after a network partition in which the client
// disconnected from n. The cluster declared n dead, so another node published the will on its
// behalf.
func (n *peerNode) willAlreadyPublished(m *message.Message) bool {
	return m.Sender <= message.SenderOf(n.settled.Load())
}

// WillPublishedByPeer implements broker.Peers. It always returns false while this node is confirmed
// to be alive, because peers publish a node's wills only after declaring it dead. Even if a peer
// has published an identical will in that situation, the peer's will must belong to a different
// client.
func (n *PeerNodes) WillPublishedByPeer(will *message.Message) bool {
	return !n.IsConfirmedAlive() && n.wills.inherited.has(willKey(will))
}

// willMemoryTime is how long a session shard can recognize a repeated QoS 2 will.
const willMemoryTime = 5 * time.Minute

// NewWillOrigin implements broker.Peers.
func (n *PeerNodes) NewWillOrigin() sessionstore.OutboxOrigin {
	const window = uint64(willMemoryTime/time.Microsecond) << nodeBits
	number := n.connects.next(n.self)
	return sessionstore.NewWillOrigin(number, number-min(number, window))
}

// inherited is a bit in a will message's Sender. It is set if the will is published by another node
// because the client's own node was declared dead.
const inherited = 1 << (message.SenderBits - 1)

// recentWills is a bounded set of recently seen will messages, used to detect duplicates. After a
// network partition, another node may publish a will that the client's node has already published.
type recentWills struct {
	mu   sync.Mutex
	keys [2]map[uint64]struct{} // guarded by mu; current and previous generation
}

// maxRecentWills is the number of entries after which recentWills starts a new generation and
// discards the generation before the previous one. The set therefore holds at least this many of
// the most recent wills.
const maxRecentWills = 50_000

// record adds a will message to the set if it was published by the client's own node.
func (w *recentWills) record(m *message.Message) {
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

// willKey returns a hash that identifies a will message. The hash covers the sender, topic and
// payload. Fewer fields would not be enough: clients that connect at the same instant have the same
// Sender, and many clients may share one will topic.
func willKey(m *message.Message) uint64 {
	return hash(hash(hashOf(m.Topic)^m.Sender&^inherited) ^ hashOf(m.Payload))
}

// isDuplicate reports whether m duplicates a will in the set. That is the case if m was published
// on behalf of a dead node, and that node had already published the will itself.
func (w *recentWills) isDuplicate(m *message.Message) bool {
	return m.Sender&inherited != 0 && w.has(willKey(m))
}

func (w *recentWills) has(key uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, newer := w.keys[0][key]
	_, older := w.keys[1][key]
	return newer || older
}

// storedWills tracks the will messages from peers that were recently delivered to local shards. If
// a link closes before the peer has received the result for a will, the peer sends the will again.
type storedWills struct {
	recent  recentWills // wills that the shards have on disk
	pending sync.Map    // set of the keys of wills that are being written
}

// storedKey returns a hash that identifies a will message and its destination shards. It preserves
// the inherited bit of the message's Sender.
func storedKey(m *message.Message, shards uint64) uint64 {
	return hash(willKey(m)^shards)&^inherited | m.Sender&inherited
}

// willProgress is the storage state of a will message in its destination shards.
type willProgress int

const (
	willIsNew willProgress = iota
	willIsPending
	willIsStored
)

// admit returns the state of the will message with the given key. A new will stays pending until
// recordResult is called.
//
// The will can be a duplicate only if isResend is true or if it was published on behalf of a dead
// node, so admit checks for an earlier copy only then. In any other case, an earlier will with the
// same key must belong to a different client.
func (w *storedWills) admit(key uint64, isResend bool) willProgress {
	var same []uint64
	if isResend {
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

// recordResult records whether the shards have stored a pending will message.
func (w *storedWills) recordResult(key uint64, stored bool) {
	if stored {
		w.recent.add(key)
	}
	w.pending.Delete(key)
}

func appendWill(b []byte, will *message.Message, now int64) []byte {
	b = appendHead(b, will, will.Author, now)
	return append(append(append(b, will.Topic...), will.Props...), will.Payload...)
}
