package routing

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// A client identifier has at most one connection in the cluster. On CONNECT, the node first sends
// its peers a takeover request for the identifier. Each peer either closes its own connection for
// that client, or responds that the identifier belongs to another user. The node then announces the
// new connection with a connection number, and any node that has a connection with a lower number
// closes it. This second step covers peers that the takeover request did not reach. Most durable
// sessions need no takeover request; see takeoverfilter.go.
//
// A connection number is a timestamp in microseconds. When a node sees a number that is ahead of
// its own clock, it continues from that number. A later connection therefore gets the higher number
// regardless of clock skew. The lowest nodeBits bits hold the node number, to break ties.

const (
	nodeBits   = presence.NodeBits
	recentTime = time.Minute
)

// Frame kinds about clients. Client identifiers and usernames have a uvarint length prefix.
const (
	// frameConnected announces a connection. The body holds the connection number as a uvarint, the
	// client ID and the username. They may be followed by a will message (see appendWill), which is
	// published if the client's node fails.
	frameConnected       = 40
	frameClientsComplete = 41 // all connected clients have been announced
	frameTakeoverRequest = 42 // request ID uvarint | client ID | username | sender's clock uvarint
	// frameTakeoverResponse is the response to frameTakeoverRequest. The body holds the request ID
	// as a uvarint, followed by one byte: 1 if another user holds the client ID, and 0 otherwise.
	frameTakeoverResponse = 43
	// frameEvict closes a connection because another user holds its client ID. The body is the
	// output of appendClient, followed by the number of that user's connection as a uvarint. That
	// last number is 0 in a response to a frameEvict.
	frameEvict = 44
	// frameUnprobed announces a connect that the owner of the client's session has not seen. The
	// body is that of a frameConnected without a will, with the sender's clock as the number.
	frameUnprobed = 53
	// frameTakeoverFilter carries the Bloom filter of the sender's takeover requests, which
	// replaces the receiver's copy. See takeoverFilter.encodeBits for the body.
	frameTakeoverFilter = 48
)

// connectionSequencer assigns connection numbers, which order connections across all nodes.
type connectionSequencer struct {
	began time.Time // the wall clock is read only once, because it can jump
	mu    sync.Mutex
	ahead int64 // guarded by mu; microseconds by which the fastest known clock is ahead of ours
	last  int64 // guarded by mu; time of the last assigned number, in microseconds
}

func (c *connectionSequencer) clock() int64 {
	return c.began.UnixMicro() + time.Since(c.began).Microseconds()
}

func (c *connectionSequencer) next(node uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = max(c.last+1, c.clock()+c.ahead)
	c.last += c.last % 2 // odd values mark the versions of wills
	return uint64(c.last)<<nodeBits | node&(1<<nodeBits-1)
}

// observe takes a connection number from a peer, and ensures that all numbers assigned later are
// higher.
func (c *connectionSequencer) observe(number uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead = max(c.ahead, int64(number>>nodeBits)+1-c.clock())
}

// Connected implements broker.WorkerPeers.
func (w *forwardingWorker) Connected(clientID, user string, will *message.Message) uint64 {
	n := w.n
	number := n.connects.next(n.self)
	n.wills.recordConnection(nil, clientID, user, &remoteWill{number: number})
	w.head = n.appendConnected(w.head[:0], clientID, user, number, will)
	for _, o := range *n.all.Load() {
		if s := o.out.add(frameConnected, w.head); s != nil {
			w.touch(s)
		} else if n.isLiving(o) {
			o.missed.add(n.appendConnected([]byte{frameConnected}, clientID, user, number, nil))
		}
	}
	return number
}

func (n *PeerNodes) isLiving(o *peerNode) bool {
	living := n.living.Load()
	return living != nil && slices.Contains(*living, o.number)
}

// AnnounceUnprobed implements broker.ConnectionReports.
func (n *PeerNodes) AnnounceUnprobed(clientID, user string) {
	clock := n.connects.next(n.self)
	n.b.RecordUnprobedConnect(clientID, user, clock)
	frame := n.appendConnected([]byte{frameUnprobed}, clientID, user, clock, nil)
	for _, o := range *n.all.Load() {
		if s := o.out.add(frameUnprobed, frame[1:]); s != nil {
			s.Flush()
		} else if n.isLiving(o) {
			o.missed.add(frame)
		}
	}
}

// AwaitsAnnouncements implements broker.ConnectionReports.
func (n *PeerNodes) AwaitsAnnouncements() bool {
	return slices.ContainsFunc(*n.all.Load(), func(o *peerNode) bool {
		deadline := o.greetingDeadline.Load()
		return deadline != 0 && n.connects.next(n.self) < deadline
	})
}

func appendClient(b []byte, clientID string, number uint64) []byte {
	return wire.AppendBytes(binary.AppendUvarint(b, number), clientID)
}

func (n *PeerNodes) appendConnected(b []byte, clientID, user string, number uint64, will *message.Message) []byte {
	b = wire.AppendBytes(appendClient(b, clientID, number), user)
	if will == nil {
		return b
	}
	return appendWill(b, will, n.b.Now())
}

// announceClients sends a peer the clients that connected to this node while the link was down, and
// the clients whose will messages the peer must hold.
func (n *PeerNodes) announceClients(o *peerNode) {
	since := o.lost
	if since == 0 {
		since = n.connects.next(n.self) - uint64(recentTime.Microseconds())<<nodeBits
	}
	for _, frame := range o.missed.take() {
		o.out.add(frame[0], frame[1:])
	}
	n.b.EachConnected(func(clientID, user string, number uint64, will *message.Message) {
		if will != nil || number >= since {
			o.out.add(frameConnected, n.appendConnected(nil, clientID, user, number, will))
		}
	})
	o.out.sendFrame(frameClientsComplete, nil)
}

// handleClientFrame handles a frame from a peer about client connections or takeover requests.
func (n *PeerNodes) handleClientFrame(o *peerNode, kind byte, r *frameReader) {
	switch kind {
	case frameConnected:
		number, id := r.Uvarint(), r.Text()
		will := r.Rest
		user := r.Text()
		if r.Bad {
			return
		}
		if len(r.Rest) == 0 {
			will = nil
		}
		n.connects.observe(number)
		n.wills.recordConnection(o, id, user, &remoteWill{number: number, will: will})
		if holder := n.b.TakeOver(id, user, number); holder != 0 {
			o.sendEviction(id, number, holder)
		}
	case frameUnprobed:
		if clock, id, user := r.Uvarint(), r.Text(), r.Text(); !r.Bad {
			n.connects.observe(clock)
			n.b.RecordUnprobedConnect(id, user, clock)
		}
	case frameClientsComplete:
		n.wills.finishClientList(o)
	case frameTakeoverRequest:
		question, id, user, clock := r.Uvarint(), r.Text(), r.Text(), r.Uvarint()
		if r.Bad {
			return
		}
		if f := o.takenOver.Load(); f != nil {
			f.setBit(hashClientID(id))
		}
		n.wills.removeIfSameUser(id, user)
		end := n.releases.begin(session.SenderOf(id), clock)
		n.b.ReleaseClientID(id, user, func(contested bool) {
			end()
			o.out.sendFrame(frameTakeoverResponse, appendBool(binary.AppendUvarint(nil, question), contested))
		})
	case frameTakeoverResponse:
		if question, contested := r.Uvarint(), r.Byte() != 0; !r.Bad {
			n.takeovers.recordResponse(o, question, contested)
		}
	case frameTakeoverFilter:
		o.takenOver.Store(r.readTakeoverFilter())
	case frameEvict:
		if number, id, holder := r.Uvarint(), r.Text(), r.Uvarint(); holder != 0 && !r.Bad {
			n.b.Evict(id, number, func() { o.sendEviction(id, holder, 0) })
		} else if !r.Bad {
			n.b.Evict(id, number, nil)
		}
	}
}

func (n *peerNode) sendEviction(clientID string, number, holder uint64) {
	n.out.sendFrame(frameEvict, binary.AppendUvarint(appendClient(nil, clientID, number), holder))
}

// takeoverTimeout is the maximum time that a CONNECT waits for linked peers to respond to a
// takeover request. If the client is accepted without a response, any conflict is resolved later by
// connection number.
const takeoverTimeout = time.Second

// pendingTakeovers tracks the takeover requests that are waiting for responses from peers.
type pendingTakeovers struct {
	mu   sync.Mutex
	last uint64                      // guarded by mu; most recent request ID
	open map[uint64]*pendingTakeover // guarded by mu; keyed by request ID
}

type pendingTakeover struct {
	asked []*peerNode // peers that have not responded yet
	done  func(contested bool)
	timer *time.Timer
	// If needsAll is set, the takeover request counts as contested when any peer fails to respond.
	needsAll bool
}

// RequestTakeover implements broker.WorkerPeers.
func (w *forwardingWorker) RequestTakeover(clientID, user string, durable bool, done func(contested bool)) bool {
	if durable && !w.n.needsTakeoverRequest(clientID) {
		return false
	}
	w.n.takenOver.record(clientID)
	var asked []*peerNode
	clock := w.n.connects.next(w.n.self)
	for _, o := range *w.n.all.Load() {
		if o.isAwaited() {
			asked = append(asked, o)
		} else if o.out.linked.Load() { // no response is awaited; updates the peer's filter
			o.out.sendFrame(frameTakeoverRequest, appendTakeoverRequest(nil, 0, clientID, user, clock))
		}
	}
	if len(asked) == 0 {
		return false
	}
	question := w.n.takeovers.begin(&pendingTakeover{asked: slices.Clone(asked), done: done}, takeoverTimeout)
	w.head = appendTakeoverRequest(w.head[:0], question, clientID, user, clock)
	for _, o := range asked {
		if s := o.out.add(frameTakeoverRequest, w.head); s != nil {
			w.touch(s)
		} else {
			w.n.takeovers.recordResponse(o, question, false) // the link has just closed
		}
	}
	return true
}

func appendTakeoverRequest(b []byte, question uint64, clientID, user string, clock uint64) []byte {
	return binary.AppendUvarint(wire.AppendBytes(appendClient(b, clientID, question), user), clock)
}

// begin registers a takeover request and returns its ID. Its callback runs once:
// when all peers have responded, when one contests it, or after the timeout.
func (c *pendingTakeovers) begin(request *pendingTakeover, timeout time.Duration) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil {
		c.open = map[uint64]*pendingTakeover{}
	}
	c.last++
	question := c.last
	c.open[question], request.timer = request, time.AfterFunc(timeout, func() { c.end(question, request.needsAll) })
	return question
}

func (c *pendingTakeovers) end(question uint64, contested bool) {
	c.mu.Lock()
	q := c.open[question]
	delete(c.open, question)
	c.mu.Unlock()
	if q != nil {
		q.timer.Stop()
		q.done(contested)
	}
}

// recordResponse records a peer's response to a takeover request. The request is complete
// once it is contested or all peers have responded.
func (c *pendingTakeovers) recordResponse(by *peerNode, question uint64, contested bool) {
	c.mu.Lock()
	q := c.open[question]
	if q != nil {
		q.asked = slices.DeleteFunc(q.asked, func(o *peerNode) bool { return o == by })
	}
	done := q != nil && (contested || len(q.asked) == 0)
	c.mu.Unlock()
	if done {
		c.end(question, contested)
	}
}

// removePeer removes o from the peers whose responses the pending takeover requests are waiting
// for.
func (c *pendingTakeovers) removePeer(o *peerNode) {
	c.mu.Lock()
	failed := map[uint64]bool{} // by request ID
	for question, request := range c.open {
		failed[question] = request.needsAll && slices.Contains(request.asked, o)
	}
	c.mu.Unlock()
	for question, contested := range failed {
		c.recordResponse(o, question, contested)
	}
}
