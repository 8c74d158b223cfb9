package routing

import (
	"bytes"
	"cmp"
	"encoding/binary"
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
	byClient   map[string][]remoteWill
	nodes      map[*peerNode]*nodeWills   // guarded by mu
	lostTokens sessionstore.RecentNumbers // guarded by mu; see ReportLostConnection
}

type remoteWill struct {
	number uint64 // connection number
	// will is the encoded username and will message, as in frameConnected. It is nil if the client
	// has no will.
	will  []byte
	by    *peerNode
	round int // value of nodeWills.round when the will was received
	// endedAt is the version at which the connection ended, or 0 if its node has not reported that.
	endedAt uint64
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
	lostAt          uint64    // connection number at which the last link with a client list closed
	endedLast       uint64    // value of last when the peer's epoch ended
	previousLostAt  uint64    // value of lostAt when the newest process replaced another one
}

func (t *nodeWills) setNewest(process uint64) {
	if t.newest != 0 && t.newest != process {
		t.previousLostAt = t.lostAt
	}
	t.newest = process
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
		// A node that was declared dead announces its connections again. A will that is missing
		// here has been published, or its client has reconnected.
		isHeld := func(held remoteWill) bool { return held.number == e.number }
		if e.number <= t.endedLast && !slices.ContainsFunc(w.byClient[clientID], isHeld) {
			e.will = nil
		}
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

// recordEpochEnd records that the catalog has ended the epoch of o.
func (w *remoteWills) recordEpochEnd(o *peerNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if t := w.nodes[o]; t != nil && t.completeProcess == t.process {
		t.endedLast = t.last
	}
}

// recordStarting records the ID of a peer's process that is starting and not yet serving clients.
func (w *remoteWills) recordStarting(o *peerNode, process uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ofNode(o).setNewest(process)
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
	t.setNewest(process)
	t.process, t.downSince = process, time.Time{}
	t.round++
}

// recordLinkLoss records that the link to a peer has closed, and stops waiting for its responses to
// takeover requests.
func (n *PeerNodes) recordLinkLoss(o *peerNode) {
	n.takeovers.removePeer(o)
	w := &n.wills
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.ofNode(o)
	if t.listReceived || t.lostAt == 0 {
		t.lostAt = n.connects.next(n.self)
	}
	t.downSince, t.listReceived = time.Now(), false
}

// willsPerStep is the number of inherited wills per paced task.
const willsPerStep = 16

// inheritedWills publishes the wills of a failed node's clients as the lag allows. It skips clients
// that reconnect in the meantime. Its steps run one at a time.
type inheritedWills struct {
	n          *PeerNodes
	of         *peerNode
	process    uint64   // the one that was declared dead
	clientIDs  []string // those that remain
	lastNumber uint64   // later connections belong to the node's next epoch
	// The clients disconnected between these versions; see willFence.
	lastAlive, fence uint64
}

// schedule runs the next step. It clears peerNode.isSettling at the end, unless this node stops.
func (w *inheritedWills) schedule() {
	// Without the client list of a peer, it is unknown which clients have reconnected.
	if len(w.clientIDs) == 0 || w.n.awaitsClientLists() || w.hasReturned() {
		w.of.isSettling.Store(false)
		return
	}
	factor := 1
	if w.isAwaited() {
		factor = awaitedSpeedup
	}
	step := w.clientIDs[:min(len(w.clientIDs), factor*willsPerStep)]
	w.clientIDs = w.clientIDs[len(step):]
	w.n.b.Wills.Pace(min(len(step), willsPerStep), func() {
		if w.publishAll(step) {
			w.schedule()
		}
	})
}

// hasReturned reports whether the process is running after all. The wills must not be paced then:
// until they are all published, it keeps serving their clients, and accepts new ones.
func (w *inheritedWills) hasReturned() bool {
	w.n.wills.mu.Lock()
	defer w.n.wills.mu.Unlock()
	return w.of.out.linked.Load() && w.n.wills.ofNode(w.of).newest == w.process
}

// awaitedSpeedup multiplies the rate of the wills of a node that has restarted.
const awaitedSpeedup = 16

// isAwaited reports whether the node has a new process, which accepts no clients until the wills
// have been published.
func (w *inheritedWills) isAwaited() bool {
	w.n.wills.mu.Lock()
	defer w.n.wills.mu.Unlock()
	return w.n.wills.ofNode(w.of).newest != w.process
}

// publishAll is like publish for several clients.
func (w *inheritedWills) publishAll(clientIDs []string) bool {
	for _, id := range clientIDs {
		if !w.publish(id) {
			return false
		}
	}
	return true
}

// publish publishes one client's will. It returns false if this node is stopping.
func (w *inheritedWills) publish(clientID string) bool {
	e := w.n.wills.pop(w.of, clientID, w.lastNumber)
	if e == nil {
		return true
	}
	r := frameReader{wire.Decoder{Rest: e.will}}
	r.Bytes()
	var m message.Message
	r.readMessage(&m, w.n.b.Now())
	if r.Bad {
		return true
	}
	disconnect := message.DisconnectWindow{Earliest: max(e.number, w.lastAlive), Latest: w.fence}
	if e.endedAt != 0 {
		disconnect = message.DisconnectWindow{Earliest: e.endedAt, Latest: e.endedAt}
	}
	return w.n.b.Wills.Publish(broker.GuardedWill{Message: &m, ClientID: clientID, Connection: e.number, Disconnect: disconnect, Inherited: true})
}

// Disconnected implements broker.ConnectionReports. It tells all peers to delete the connection's
// will message.
func (n *PeerNodes) Disconnected(clientID string, number uint64) {
	b := appendClient(nil, clientID, number)
	for _, o := range *n.all.Load() {
		o.out.sendFrame(frameWill, b)
	}
}

// findLastAlive returns a version at which the failed node o still served its clients. now is the
// current version.
func (w *remoteWills) findLastAlive(o *peerNode, now uint64) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return cmp.Or(w.ofNode(o).lostAt, now) - broker.DetectionMargin
}

// LastHadSocket implements broker.ConnectionReports.
func (n *PeerNodes) LastHadSocket(node uint8, age time.Duration) uint64 {
	if node == uint8(n.self) {
		if age < time.Since(n.connects.began) {
			return 0
		}
		return max(unversioned, n.newestRestored.Load())
	}
	connectedAt := n.connects.next(n.self) - uint64(age.Microseconds())<<nodeBits
	w := &n.wills
	w.mu.Lock()
	defer w.mu.Unlock()
	for o, t := range w.nodes {
		switch {
		case uint8(o.number) != node:
		case connectedAt < t.previousLostAt:
			return t.previousLostAt - broker.DetectionMargin
		case connectedAt < t.lostAt && o.out.declaredDead.Load():
			return t.lostAt - broker.DetectionMargin
		}
	}
	return 0
}

// ReportDisconnect implements broker.ConnectionReports.
func (n *PeerNodes) ReportDisconnect(clientID string, number, version uint64) {
	b := binary.AppendUvarint(appendClient(nil, clientID, number), version)
	for _, o := range *n.all.Load() {
		o.out.sendFrame(frameDisconnect, b)
	}
}

func (n *PeerNodes) handleDisconnectFrame(r *frameReader) {
	number, id, version := r.Uvarint(), r.Text(), r.Uvarint()
	if r.Bad {
		return
	}
	n.connects.observe(version)
	n.wills.mu.Lock()
	defer n.wills.mu.Unlock()
	list := n.wills.byClient[id]
	for i := range list {
		if list[i].number == number {
			list[i].endedAt = version
		}
	}
}

// ReportLostConnection implements broker.ConnectionReports.
func (n *PeerNodes) ReportLostConnection(token uint64) {
	n.handleLostConnection(token)
	for _, o := range *n.all.Load() {
		o.out.sendFrame(frameConnectionLost, binary.AppendUvarint(nil, token))
	}
}

func (n *PeerNodes) handleLostConnection(token uint64) {
	n.wills.addLostToken(token)
	n.b.Shards.ResumeDeadlines(token)
}

func (w *remoteWills) addLostToken(token uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lostTokens.Add(token)
}

// WasConnectionLost implements broker.ConnectionReports.
func (n *PeerNodes) WasConnectionLost(token uint64) bool {
	n.wills.mu.Lock()
	defer n.wills.mu.Unlock()
	return n.wills.lostTokens.Contains(token)
}

// willAlreadyPublished reports whether a message from peer n is the will of one of n's connections
// that another node has settled. That happens after a network partition in which the cluster
// declared n dead. The other node has published the will, unless the client had reconnected.
func (n *peerNode) willAlreadyPublished(origin *sessionstore.OutboxOrigin) bool {
	const nodeMask = 1<<nodeBits - 1
	return origin.IsWill() && origin.Seq&nodeMask == n.number&nodeMask && origin.Seq <= n.settled.Load()
}

func appendWill(b []byte, will *message.Message, now int64) []byte {
	b = appendHead(b, will, will.Author, now)
	return append(append(append(b, will.Topic...), will.Props...), will.Payload...)
}
