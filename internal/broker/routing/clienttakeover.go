package routing

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/wire"
)

// One client identifier has one connection on all nodes. Who connects claims it: the others end
// what they have of that client, or say that it is another user's. Then each hears that the client
// is connected, with a number, and whoever has a connection with a lower one ends it: so it is for
// nodes that could not be asked, too. Numbers are microseconds by the fastest clock of all nodes,
// as far as this one has heard, so that whoever connects after another one wins whatever their
// nodes take the time to be. The lowest bits are the node's, since two may connect at once.

const (
	nodeBits   = 8
	recentTime = time.Minute
)

// Kinds of frames about clients, for nodes that speak cluster.ResumeProtocol. Identifiers and
// users have their length before them, as a uvarint.
const (
	// number uvarint | identifier | user | message, as appendHead has it, that is to be published
	// if the node is lost with the client; or nothing
	frameConnected = 40
	frameEntrusted = 41 // the node has told of all its clients
	frameClaim     = 42 // question uvarint | identifier | user
	frameClaimed   = 43 // question uvarint | 1 if another user has the client, else 0: u8
	frameEvict     = 44 // see appendClient: that connection ends, as another user has the client
)

// connectionSequencer gives each connection a number that orders it among those of all nodes.
type connectionSequencer struct {
	began time.Time // the date is looked at once: it may be set
	mu    sync.Mutex
	ahead int64 // guarded by mu: microseconds that the fastest clock is ahead of this one
	last  int64 // guarded by mu
}

func (c *connectionSequencer) clock() int64 {
	return c.began.UnixMicro() + time.Since(c.began).Microseconds()
}

func (c *connectionSequencer) next(node uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = max(c.last+1, c.clock()+c.ahead)
	return uint64(c.last)<<nodeBits | node&(1<<nodeBits-1)
}

// observe has all numbers from now on be higher than one of another node.
func (c *connectionSequencer) observe(number uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead = max(c.ahead, int64(number>>nodeBits)+1-c.clock())
}

// version is that of the protocol which the node speaks; 0: there is no link.
func (o *peerStream) version() int {
	if s := o.current(); s != nil {
		return s.Version()
	}
	return 0
}

// speaks tells whether there is a link to a node that knows the frames of this file.
func (o *peerNode) speaks() bool { return o.out.version() >= cluster.ResumeProtocol }

// Connected implements broker.WorkerPeers.
func (w *forwardingWorker) Connected(clientID, user string, will *message.Message) uint64 {
	n := w.n
	number := n.connects.next(n.self)
	n.wills.connected(nil, clientID, &remoteWill{number: number})
	w.head = n.appendConnected(w.head[:0], clientID, user, number, will)
	for _, o := range *n.all.Load() {
		var s *cluster.Stream
		if o.speaks() {
			s = o.out.add(frameConnected, w.head)
		} else {
			s = o.out.add(frameClient, appendClient(nil, clientID, number))
		}
		if s != nil {
			w.touch(s)
		}
	}
	n.entrust(clientID, number, will)
	return number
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

// announceClients tells a node who is connected here: those who came while there was no link to it,
// and those whose wills it is to have.
func (n *PeerNodes) announceClients(o *peerNode) {
	since := o.lost
	if since == 0 {
		since = n.connects.next(n.self) - uint64(recentTime.Microseconds())<<nodeBits
	}
	speaks := o.speaks()
	n.b.EachConnected(func(clientID, user string, number uint64, will *message.Message) {
		switch {
		case speaks && (will != nil || number >= since):
			o.out.add(frameConnected, n.appendConnected(nil, clientID, user, number, will))
		case !speaks && number >= since:
			o.out.tell(frameClient, appendClient(nil, clientID, number))
		}
	})
	if speaks {
		o.out.tell(frameEntrusted, nil)
	}
}

// hearClient takes a frame about clients from a node.
func (n *PeerNodes) hearClient(o *peerNode, kind byte, r *frameReader) {
	switch kind {
	case frameClient: // of an older node, which does not say of which user
		if number, id := r.Uvarint(), r.Bytes(); !r.Bad {
			n.connects.observe(number)
			n.b.TakeOver(string(id), "", number, false)
		}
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
		n.wills.connected(o, id, &remoteWill{number: number, will: will})
		if !n.b.TakeOver(id, user, number, true) {
			o.out.tell(frameEvict, appendClient(nil, id, number))
		}
	case frameEntrusted:
		n.wills.complete(o)
	case frameClaim:
		question, id, user := r.Uvarint(), r.Text(), r.Text()
		if r.Bad {
			return
		}
		n.wills.claimed(id, user)
		n.b.Yield(id, user, func(contested bool) {
			o.out.tell(frameClaimed, appendBool(binary.AppendUvarint(nil, question), contested))
		})
	case frameClaimed:
		if question, contested := r.Uvarint(), r.Byte() != 0; !r.Bad {
			n.claims.answered(o, question, contested)
		}
	case frameEvict:
		if number, id := r.Uvarint(), r.Bytes(); !r.Bad {
			n.b.Evict(string(id), number)
		}
	}
}

// claimTime bounds how long a CONNECT waits for nodes that there is a link to. Those who let a
// client in without an answer settle it afterwards.
const claimTime = time.Second

// pendingClientIDClaims are the claims of client identifiers that other nodes have not answered
// yet.
type pendingClientIDClaims struct {
	mu   sync.Mutex
	last uint64                           // guarded by mu: question
	open map[uint64]*pendingClientIDClaim // guarded by mu: by question
}

type pendingClientIDClaim struct {
	asked []*peerNode // who have not answered
	then  func(contested bool)
	timer *time.Timer
}

// Claim implements broker.WorkerPeers.
func (w *forwardingWorker) Claim(clientID, user string, then func(contested bool)) bool {
	var asked []*peerNode
	for _, o := range *w.n.all.Load() {
		if o.speaks() {
			asked = append(asked, o)
		}
	}
	if len(asked) == 0 {
		return false
	}
	question := w.n.claims.begin(slices.Clone(asked), then)
	w.head = wire.AppendBytes(wire.AppendBytes(binary.AppendUvarint(w.head[:0], question), clientID), user)
	for _, o := range asked {
		if s := o.out.add(frameClaim, w.head); s != nil {
			w.touch(s)
		} else {
			w.n.claims.answered(o, question, false) // it was lost just now
		}
	}
	return true
}

// begin gives the number of a question to nodes.
func (k *pendingClientIDClaims) begin(asked []*peerNode, then func(contested bool)) uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.open == nil {
		k.open = map[uint64]*pendingClientIDClaim{}
	}
	k.last++
	question := k.last
	k.open[question] = &pendingClientIDClaim{asked, then, time.AfterFunc(claimTime, func() { k.end(question, false) })}
	return question
}

func (k *pendingClientIDClaims) end(question uint64, contested bool) {
	k.mu.Lock()
	q := k.open[question]
	delete(k.open, question)
	k.mu.Unlock()
	if q != nil {
		q.timer.Stop()
		q.then(contested)
	}
}

// answered hears a node's answer.
func (k *pendingClientIDClaims) answered(by *peerNode, question uint64, contested bool) {
	k.mu.Lock()
	q := k.open[question]
	if q != nil {
		q.asked = slices.DeleteFunc(q.asked, func(o *peerNode) bool { return o == by })
	}
	done := q != nil && (contested || len(q.asked) == 0)
	k.mu.Unlock()
	if done {
		k.end(question, contested)
	}
}

// lost has nobody wait for a node.
func (k *pendingClientIDClaims) lost(o *peerNode) {
	k.mu.Lock()
	var open []uint64
	for question := range k.open {
		open = append(open, question)
	}
	k.mu.Unlock()
	for _, question := range open {
		k.answered(o, question, false)
	}
}
