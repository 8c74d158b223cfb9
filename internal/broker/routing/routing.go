// Package routing takes ordinary messages from the node where they are published to the nodes that
// have subscribers. It implements broker.Peers, and talks to the same package on other nodes as a
// cluster.StreamHandler.
//
//	routing.go              the other nodes, and the frames that they exchange
//	filterexchange.go       which node has subscribers for which filters
//	subscriptionsync.go     waiting until the other nodes know a new filter
//	forward.go              a message leaves this node
//	inbound.go              a message comes from another node
//	peerstream.go           what another node is sent, and its acknowledgements
//	inflight.go             what it has not acknowledged yet
//	resendbuffer.go         what waits while the link to it is down
//	unsentfile.go           what the next process must know of that
//	sessionshardroute.go    the owners of durable sessions, and messages that wait for them
//	waitingmessages.go      how many messages may wait, and for how long
//	sharedsubscription.go   which node gets a message of a shared subscription
//	unassignedshare.go      what happens if that node has no member
//	qos2recipientsearch.go  whether a member already has a message of QoS 2
//	clienttakeover.go       one connection for each client identifier on all nodes
//	wills.go                the wills of clients that are lost with their node
//	nodefailure.go          what happens when the nodes agree that one is dead
//	retained.go             retained messages, the same on all nodes
//	tombstones.go           how long it is remembered that a topic was cleared
//	oldpeerprotocol.go      nodes that speak the previous version of the protocol
//
// Each node tells the others which filters it has subscribers for, the first and the last of each
// alone, and so does each shard of durable sessions, by its owner. A message goes once to each node
// that has some, whatever their number, and from there to nobody else.
package routing

import (
	"cmp"
	"context"
	"encoding/binary"
	"iter"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/wire"
	"github.com/millrace-mq/millrace/topic"
)

// PeerNodes are the other nodes of the cluster, as the broker routes messages to them.
type PeerNodes struct {
	b   *broker.Broker
	log *slog.Logger

	all   atomic.Pointer[[]*peerNode] // replaced when one comes
	mu    sync.Mutex                  // guards that
	ready chan struct{}               // closed by Start
	// Start is over: messages may have been published that were held for nobody
	serves atomic.Bool

	self       uint64 // constant after Use
	process    uint64 // a number of its own for each start
	connects   connectionSequencer
	retained   retainedVersions
	tombstones tombstoneSync

	own     [nodeItself + 1]localFilters // what is subscribed to here
	kept    *topic.Router[remoteSubscriber]
	shards  [sessionstore.Shards]sessionShardRoute
	heard   atomic.Uint64 // shards that somebody has served since this node was started, a bit each
	waiting waitingMessageLimits
	groups  unassignedShareQueue
	unsent  unsentFile

	leftovers reassignedShareCounter
	// when Vouch was called last, as a time since connects.began; 0: never
	vouched atomic.Int64
	living  atomic.Pointer[[]uint64] // nodes whose epochs go on, as the nodes have agreed
	wills   remoteWills
	claims  pendingClientIDClaims
}

// peerNode is another node. It stays when its link is lost.
type peerNode struct {
	number uint64
	met    chan struct{} // closed by meet: what the node knows is known, or it knows nothing
	meet   func()
	// it has said that it starts: it had no clients when this node was there already
	startsToo atomic.Bool
	// when the last link ended that the node has taken anything by, as connections are numbered; 0:
	// there was none. It belongs to the goroutine of the link
	lost uint64
	peerFilterReport
	// connections up to this number were lost, and others published their wills
	settled atomic.Uint64
	out     peerStream
	inbound inboundPeerStream
	// guarded by PeerNodes.tombstones.mu: what it has said last; nil: nothing
	tombstones *tombstoneDigests

	// These belong to the goroutine of the link.
	process uint64                          // which one the node is; 0: unknown
	served  bool                            // this node had begun to serve when the link came
	matches topic.Matches[remoteSubscriber] // of messages that were held for it
	done    []outgoingMessage               // that it answers for
	taken   uint64                          // see oldpeerprotocol.go, as for lacks
	lacks   map[uint64]forwardResult
	// the peerStream.receipt for all that was held; 0: none is waited for
	caughtUp uint64
}

// New makes the nodes of a broker that has no clients yet. They are known when there are links to
// them.
func New(b *broker.Broker, log *slog.Logger) *PeerNodes {
	n := newPeerNodes(log)
	n.b = b
	b.UsePeers(n)
	return n
}

func newPeerNodes(log *slog.Logger) *PeerNodes {
	n := &PeerNodes{log: log, ready: make(chan struct{}), process: rand.Uint64(), connects: connectionSequencer{began: time.Now()}}
	n.all.Store(new([]*peerNode))
	n.kept = topic.NewRouter[remoteSubscriber]()
	n.groups = unassignedShareQueue{n: n, more: make(chan struct{}, 1)}
	n.own[nodeItself].counts, n.own[nodeItself].told = map[string]int{}, true
	for i := range n.shards {
		s := &n.shards[i]
		s.n, s.number, s.remoteFilters = n, i, remoteFilters{in: n.kept, as: &remoteSubscriber{uint8(i)}}
	}
	return n
}

// Use says which number this node has, and whether sessions are durable, before there are links.
func (n *PeerNodes) Use(self uint64, keeps bool) {
	if n.self = self; !keeps {
		n.heard.Store(allShards)
	}
}

// allShards has a bit for each.
const allShards = 1<<sessionstore.Shards - 1

// Start has messages come and go: the broker has all that it had when it ended. It returns when
// this node knows what is subscribed to at all nodes that live, however long that takes: else it
// would acknowledge messages as being for nobody. For the rest of what others know, such as what is
// retained, it waits firstTime at most. It fails only when ctx ends.
func (n *PeerNodes) Start(ctx context.Context) error {
	close(n.ready)
	for began := time.Now(); ; {
		unknown, unmet := n.strangers()
		var met chan struct{}
		switch {
		case unmet != nil && time.Since(began) < firstTime:
			met = unmet.met
		case unknown:
		default:
			if unmet != nil {
				n.log.Warn("another node has not said yet what is retained", "node", unmet.number)
			}
			n.serves.Store(true)
			return nil
		}
		select {
		case <-met:
		case <-time.After(strangerPause): // it may count as dead by now
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// strangers tells whether a node lives whose subscribers are unknown. unmet is one that lives, or
// is linked, and has not said all that it knows; nil: there is none.
func (n *PeerNodes) strangers() (unknown bool, unmet *peerNode) {
	var living []uint64
	if l := n.living.Load(); l != nil {
		living = *l
	}
	for _, number := range living {
		if number != n.self {
			o := n.node(number)
			unknown = unknown || o.now.Load() == nil && !o.startsToo.Load()
		}
	}
	for _, o := range *n.all.Load() {
		select {
		case <-o.met:
		default:
			if o.out.linked.Load() || slices.Contains(living, o.number) {
				return unknown, o
			}
		}
	}
	return unknown, nil
}

const (
	// firstTime is how long a node that starts waits for what others know.
	firstTime = 5 * time.Second
	// strangerPause is the time between two looks at who they are.
	strangerPause = 50 * time.Millisecond
)

// Kinds of frames.
const (
	frameFilter  = 1 // owner u8 | see appendFilter
	frameFilters = 2 // see localFilters.appendAll
	frameKnown   = 3 // number uvarint: so many changes of filters are known here
	framePublish = 4 // see appendMessage
	frameTaken   = 5 // see cumulative
	// see appendClient: it has connected. To older nodes; others get the frames of
	// clienttakeover.go
	frameClient   = 6
	frameRetained = 7 // as framePublish: a retained message that the node may lack
	frameDigest   = 8 // see retainedVersions.digest
	frameComplete = 9 // what the node may lack was sent
	// the node knows nothing yet: number uvarint of its process, which older ones leave out
	frameStarting = 10
	// number uvarint of the process, which comes first on each link | that of the other node, as
	// last heard uvarint | how many messages for clients without a durable session have come from
	// it uvarint
	frameProcess = 11
	// see appendClient | a message, as appendHead has it, or nothing: there is no will any more
	frameWill          = 12
	frameLeft          = 13 // shards uvarint, a bit each: the node does not serve them any more
	frameFiltersDigest = 15 // owner u8 | digest u64 of its filters, see mark
	frameAskFilters    = 16 // owner u8: its filters are not known here as they are
	// version uvarint | digests u64 of what was cleared up to it, see tombstones
	frameCleared = 24
	// shards uvarint, a bit each: what follows for them is all that the node did not take, and what
	// comes after
	frameResume = 14
	// number uvarint: so many messages of QoS 1 and 2 have come by this link. The node answers for
	// some of them alone:
	frameReceived = 20
	frameDone     = 21 // number uvarint of a message | see answer
	// topic name, or broker.AllTopics: messages for clients without a durable session were dropped
	frameMissed = 22
)

func (n *PeerNodes) node(number uint64) *peerNode {
	n.mu.Lock()
	defer n.mu.Unlock()
	if o := n.known(number); o != nil {
		return o
	}
	old := *n.all.Load()
	o := &peerNode{number: number, met: make(chan struct{})}
	o.meet = sync.OnceFunc(func() { close(o.met) })
	o.inbound.init(n, o)
	list := append(append(make([]*peerNode, 0, len(old)+1), old...), o)
	slices.SortFunc(list, func(a, b *peerNode) int { return cmp.Compare(a.number, b.number) })
	n.all.Store(&list)
	return o
}

// Linked implements cluster.StreamHandler.
func (n *PeerNodes) Linked(number uint64, s *cluster.Stream) {
	o := n.node(number)
	o.served = n.serves.Load()
	select {
	case <-n.ready:
	default:
		s.Add(frameStarting, binary.AppendUvarint(nil, n.process))
		s.Flush()
	}
	select {
	case <-n.ready:
	case <-s.Ended():
		return
	}
	o.seen, o.told, o.taken, o.lacks = 0, 0, 0, nil
	o.inbound.begin(s)
	o.out.link(s)
	o.out.tell(frameProcess, binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(nil, n.process), o.process), o.inbound.clean))
	n.sendFilters(o)
	go n.sendDigests(o, s) // ends with the link
	n.announceClients(o)
	n.entrustAll()
	o.out.tell(frameDigest, n.retained.digest())
	o.out.endGreeting()
}

// Lost implements cluster.StreamHandler.
func (n *PeerNodes) Lost(number uint64) {
	o := n.node(number)
	o.meet()
	n.left(o, allShards)
	if o.process != 0 {
		n.unsent.add(number, o.process) // before anything that is held is acknowledged
	}
	o.caughtUp = 0
	n.lose(o)
	n.await(o)
	n.entrustAll()
	n.b.Unlinked(number)
}

// Frames implements cluster.StreamHandler.
func (n *PeerNodes) Frames(number uint64, frames iter.Seq2[byte, []byte]) {
	o := n.node(number)
	o.inbound.turn(func() {
		for kind, body := range frames {
			r := frameReader{wire.Decoder{Rest: body}}
			switch kind {
			case frameFilter:
				n.hearChange(o, &r)
			case frameFilters:
				n.hearAll(o, &r)
			case frameFiltersDigest:
				n.hearDigest(o, &r)
			case frameAskFilters:
				n.tellAgain(o, int(r.Byte()))
			case frameLeft:
				n.left(o, r.Uvarint())
			case frameResume:
				o.inbound.refusing.And(^r.Uvarint())
			case frameKnown:
				known := r.Uvarint()
				if o.out.knows(known); o.caughtUp != 0 && known >= o.caughtUp {
					o.caughtUp = 0
					n.unsent.remove(number)
				}
			case framePublish:
				o.inbound.take(&r, true)
			case frameRetained:
				o.inbound.take(&r, false)
			case frameStarting:
				if len(r.Rest) > 0 {
					n.wills.starting(o, r.Uvarint())
				}
				o.startsToo.Store(true)
				o.meet()
			case frameComplete:
				o.meet()
			case frameDigest:
				n.compare(o, &r)
			case frameCleared:
				n.receiveTombstones(o, &r)
			case frameProcess:
				process := r.Uvarint()
				n.processSeen(o, process)
				n.resume(o, process, &r)
			case frameWill:
				n.hearWill(o, &r)
			case frameClient, frameConnected, frameEntrusted, frameClaim, frameClaimed, frameEvict:
				n.hearClient(o, kind, &r)
			case frameTaken:
				n.taken(o, &r)
			case frameReceived:
				n.received(o, r.Uvarint())
			case frameDone:
				n.done(o, r.Uvarint(), r.answer())
			case frameMissed:
				o.inbound.Missed(string(r.Rest))
			}
			if r.Bad {
				n.log.Error("another node sent what this one does not understand", "node", number, "kind", kind)
			}
		}
	})
	o.report(&o.out)
}
