// Package routing forwards ordinary (non-queue) messages from the node where they are published to
// the nodes that have subscribers. It implements broker.Peers, and communicates with the same
// package on other nodes as a mesh.StreamHandler.
//
//	routing.go              peer state and frame dispatch
//	filterexchange.go       exchange of subscription filters between nodes
//	subscriptionsync.go     waiting for peers to learn of a new filter
//	admission.go            rejecting messages that a peer cannot store
//	forward.go              sending a message to peers
//	inbound.go              receiving a message from a peer
//	inbound_parallel.go     delivering the messages of one peer on several cores
//	peerstream.go           outbound stream to a peer, and its acknowledgements
//	inflight.go             messages that a peer has not acknowledged
//	resendbuffer.go         messages buffered while a link is down
//	unsentfile.go           on-disk record of peers with buffered messages
//	sessionshardroute.go    routing to the owners of session shards
//	ownerlessfilters.go     learning the filters of shards that have no owner
//	waitingmessages.go      size and time limits for waiting messages
//	sharedsubscription.go   choosing a node for a shared subscription message
//	unassignedshare.go      retrying when the chosen node has no group member
//	clienttakeover.go       one connection per client identifier in the cluster
//	takeoverfilter.go       connecting a durable session without waiting for peers
//	wills.go                will messages of clients whose node fails
//	overload.go             lag of peers, and their parked connections
//	vacancy.go              not waiting for a drained node without clients
//	nodefailure.go          handling of nodes that are declared dead
//	retained.go             replication of retained messages
//	retainedsync.go         transfer of missing retained messages on a new link
//	tombstones.go           garbage collection of cleared retained topics
//
// Each node notifies its peers when a filter gains its first subscriber or loses its last. The
// owner of each session shard does the same for the shard's durable sessions. A message is sent
// once to each node that has subscribers, no matter how many. The receiving node does not forward
// the message.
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
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// PeerNodes routes the broker's messages to and from the other nodes of the cluster.
type PeerNodes struct {
	b   *broker.Broker
	log *slog.Logger

	all   atomic.Pointer[[]*peerNode] // copy-on-write list of peers, sorted by node number
	mu    sync.Mutex                  // serializes updates to all
	ready chan struct{}               // closed by Start
	// The field serves is set when Start completes. From then on, this node may publish messages.
	// It does not buffer them for a peer that it has never had a link to, so such a peer may miss
	// them (see handleProcessFrame).
	serves atomic.Bool

	// willFences holds, by node number, the willFence that must be confirmed before this node
	// publishes the wills of that node's clients. Only the goroutine of the epoch tracker, which
	// calls the replicas.DeadNodeHandler methods, accesses the map.
	willFences map[uint64]*willFence

	self           uint64 // this node's number; constant after Use
	process        uint64 // random ID of this process; differs on each start
	connects       connectionSequencer
	releases       pendingReleases
	retained       retainedVersions
	newestRestored atomic.Uint64 // highest version that this node has read from its disk
	tombstones     tombstoneSync
	unsaved        unsavedRetained
	pulling        chan struct{} // semaphore for pullRetained

	own          [nodeItself + 1]localFilters // filters subscribed to on this node, by owner
	shardFilters *topic.Router[remoteSubscriber]
	shards       [sessionstore.Shards]sessionShardRoute
	// knownShards is a bit mask of the shards whose filters have been learned since startup.
	knownShards atomic.Uint64
	waiting     waitingMessageLimits
	groups      unassignedShareQueue
	unsent      unsentFile
	backoff     topicBackoff
	vacancy     vacancy
	diskLow     func() bool   // see WatchDisk
	localShards func() uint64 // bit mask of the shards that this node serves

	leftovers reassignedShareCounter
	// confirmedAliveAt is the time of the last call to ConfirmAlive, in nanoseconds since
	// connects.began. It is 0 before the first call.
	confirmedAliveAt atomic.Int64
	living           atomic.Pointer[[]uint64] // nodes that are alive according to the catalog
	wills            remoteWills
	takeovers        pendingTakeovers
	takenOver        localTakeovers
	copies           filterCopies

	epoch       atomic.Uint64                     // see SetEpochs
	endedEpochs atomic.Pointer[map[uint64]uint64] // see SetEpochs

	reportingParked sync.Mutex    // orders the reports; acquired before peerStream.mu
	parked          atomic.Uint64 // the last report; see frameParked

	onNodeDown func(node uint64) // see OnNodeDown; may be nil
}

// peerNode holds the state for one peer. It persists when the link to the peer closes.
type peerNode struct {
	number uint64
	// synced is closed by markSynced when the initial sync with the peer has finished or is not
	// possible.
	synced     chan struct{}
	markSynced func()
	// isStarting is set if the peer has reported that it is starting. Such a peer had no clients
	// before this node was running.
	isStarting atomic.Bool
	// silent is set from the start of a link until the peer's frameDigest. The peer may be
	// restoring its data, and reads no frames meanwhile, so no client waits for it. It catches up
	// on the stream and pulls the retained messages before it serves clients.
	silent   atomic.Bool
	isVacant atomic.Bool // as reported on the current link; see vacancy.go
	diskLow  atomic.Bool // the peer has reported low disk space on the current link
	// memoryRefusal is the last refusal that the peer has reported on the current link, or nil.
	memoryRefusal atomic.Pointer[broker.MemoryRefusal]
	// The field lost is the time at which the link to the peer last closed, expressed as a
	// connection number. The clients that connected after that time are announced on the next link.
	// The field is 0 if no link has closed yet.
	//
	// If a link closes before the peer has confirmed its initial frames, the peer may have missed
	// those announcements, so a nonzero value is left unchanged. The field is accessed only by the
	// link's goroutine.
	lost uint64
	peerFilterReport
	// takenOver holds the identifiers that the peer has taken over. It is nil until the peer has
	// sent its takeover filter on the current link.
	takenOver atomic.Pointer[takeoverFilter]
	// The field settled is a connection number. The peer was declared dead, and another node has
	// published the wills of the peer's connections up to this number. The field is 0 if that has
	// never happened.
	settled atomic.Uint64
	// isSettling is set while this node publishes the wills of the peer's clients.
	isSettling atomic.Bool
	parked     atomic.Uint64           // see frameParked
	lag        atomic.Pointer[linkLag] // replaced for each link
	owesDigest atomic.Bool             // retained messages must be compared; see beginRetainedSync
	isPulling  atomic.Bool             // frameDigest was sent, and frameComplete has not arrived
	watermark  atomic.Uint64           // see frameWatermark
	linkedAt   atomic.Uint64           // a connection number from the start of the last link
	// greetingDeadline is the time, as a connection number, until which reattachments wait for the
	// peer to confirm a new link. It is 0 if they need not wait.
	greetingDeadline atomic.Uint64
	missed           missedConnections
	out              peerStream
	inbound          inboundPeerStream
	// tombstones is the peer's latest tombstone report, or nil. It is guarded by
	// PeerNodes.tombstones.mu.
	tombstones *tombstoneDigests

	// The following fields are accessed only by the link's goroutine.
	process uint64        // the peer's process ID; 0 if unknown
	pulled  chan struct{} // tells pullRetained that the peer has sent frameComplete
	// served is set if this node was already serving clients when the link opened.
	served  bool
	matches topic.Matches[remoteSubscriber] // scratch space for catchUp
	done    []outgoingMessage               // scratch space for handleReceived
	// caughtUp is the receipt number that confirms delivery of all buffered messages (see
	// peerStream.requestReceipt), or 0 if none is outstanding.
	caughtUp uint64
}

// responds reports whether the peer is linked and reads its frames.
func (n *peerNode) responds() bool { return n.out.linked.Load() && !n.silent.Load() }

// New returns a PeerNodes and registers it with b, which must not have clients yet. Peers are added
// as links to them open.
func New(b *broker.Broker, log *slog.Logger) *PeerNodes {
	n := newPeerNodes(log)
	n.localShards = b.Shards.ServedShards
	n.b = b
	b.UsePeers(n)
	return n
}

func newPeerNodes(log *slog.Logger) *PeerNodes {
	n := &PeerNodes{log: log, ready: make(chan struct{}), process: rand.Uint64(), connects: connectionSequencer{began: time.Now()}}
	n.pulling = make(chan struct{}, 1)
	n.diskLow = func() bool { return false }
	n.localShards = func() uint64 { return 0 }
	n.all.Store(new([]*peerNode))
	n.shardFilters = topic.NewRouter[remoteSubscriber]()
	n.groups = unassignedShareQueue{n: n, more: make(chan struct{}, 1)}
	n.own[nodeItself].counts, n.own[nodeItself].announced = map[string]int{}, true
	n.own[nodeItself].online = map[string]int{}
	for i := range n.shards {
		s := &n.shards[i]
		s.n, s.number, s.remoteFilters = n, i, remoteFilters{router: n.shardFilters, subscriber: &remoteSubscriber{uint8(i)}}
	}
	return n
}

// Use sets this node's number and whether durable sessions are enabled. It must be called before
// any link opens.
func (n *PeerNodes) Use(self uint64, keeps bool) {
	n.self = self
	if !keeps {
		n.knownShards.Store(allShards)
	}
}

// allShards is the bit mask of all session shards.
const allShards = 1<<sessionstore.Shards - 1

// Start begins exchanging messages with peers. It must be called after the broker has restored its
// state.
//
// Start blocks, without a timeout, until this node has the subscriptions of all live peers.
// Otherwise the node would acknowledge messages as having no subscribers. It also waits for their
// retained messages, unless a peer has had no link for initialSyncTimeout. It returns an error only
// if ctx is done.
func (n *PeerNodes) Start(ctx context.Context) error {
	close(n.ready)
	for began := time.Now(); ; {
		unknown, unmet := n.unsyncedPeers()
		if unmet != nil && unmet.out.linked.Load() {
			began = time.Now()
		}
		var met chan struct{}
		switch {
		case unmet != nil && time.Since(began) < initialSyncTimeout:
			met = unmet.synced
		case unknown:
		default:
			if unmet != nil {
				n.log.Warn("timed out waiting for retained messages from a peer; continuing startup", "node", unmet.number)
			}
			n.serves.Store(true)
			return nil
		}
		select {
		case <-met:
		case <-time.After(syncPollInterval): // the peer may have been declared dead by now
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// unsyncedPeers reports whether the subscriptions of any live peer are still unknown. The second
// result is a peer that is live or linked but has not finished its initial sync, or nil if there is
// none.
func (n *PeerNodes) unsyncedPeers() (unknown bool, unmet *peerNode) {
	var living []uint64
	if l := n.living.Load(); l != nil {
		living = *l
	}
	for _, number := range living {
		if number != n.self {
			o := n.node(number)
			unknown = unknown || o.filters.Load() == nil && !o.isStarting.Load()
		}
	}
	for i := range n.shards {
		owner, _ := n.shards[i].currentOwner()
		unknown = unknown || owner != nil && !n.KnowsFilters(i)
	}
	for _, o := range *n.all.Load() {
		select {
		case <-o.synced:
		default:
			if o.out.linked.Load() || unmet == nil && slices.Contains(living, o.number) {
				unmet = o
			}
		}
	}
	return unknown, unmet
}

const (
	// initialSyncTimeout is how long a starting node waits for a link to pull retained messages.
	initialSyncTimeout = 5 * time.Second
	// syncPollInterval is how often Start checks which peers it is still waiting for.
	syncPollInterval = 50 * time.Millisecond
)

// Frame kinds. Never reuse a number.
const (
	frameFilter   = 1  // one filter change: owner u8 | entry (see appendFilter)
	frameFilters  = 2  // complete filter set; see localFilters.appendAll
	frameKnown    = 3  // acknowledges filter changes: total count uvarint
	framePublish  = 4  // see appendDestination and appendHead
	frameRetained = 7  // a retained message that the receiver may lack; encoded like framePublish
	frameRelayed  = 51 // mask uvarint | like framePublish; see relayToGroup
	frameDigest   = 8  // see retainedVersions.digest
	frameComplete = 9  // all retained messages that the receiver may lack have been sent
	// frameAskReceipt requests a frameKnown, in which it counts like a filter change. It has no
	// body.
	frameAskReceipt = 5
	// frameStarting reports that the sender is starting and has no state to send yet. The body is
	// the sender's process ID as a uvarint.
	frameStarting = 10
	// frameProcess begins each link once the sender has started. The body holds three uvarints:
	//   - the sender's process ID
	//   - the receiver's process ID, as the sender last saw it
	//   - the number of messages for non-durable sessions that the sender has received from the
	//     process with that second ID
	frameProcess = 11
	// frameWill reports that a connection has closed and its will message must be deleted. See
	// appendClient for the body.
	frameWill          = 12
	frameLeft          = 13 // bit mask uvarint of the shards that the sender no longer serves
	frameFiltersDigest = 15 // owner u8 | digest u64 of its filters (see filterHash)
	frameAskFilters    = 16 // requests a complete filter set: owner u8
	// frameCleared carries tombstone digests (see tombstones.go). The body holds a version as a
	// uvarint, followed by one u64 digest per bucket. The digests cover the topics cleared up to
	// that version.
	frameCleared = 24
	// frameResume restarts delivery to shards that have rejected messages. After this frame, the
	// sender resends the rejected messages, followed by newer ones. The body is a bit mask of the
	// shards, encoded as a uvarint.
	frameResume = 14
	// frameReceived acknowledges numbered messages. The body is a uvarint: the total number of
	// such messages received on this link. Some messages also get an individual result in a
	// frameDone.
	frameReceived = 20
	frameDone     = 21 // message number uvarint | result (see forwardResult.append)
	// frameMissed reports that messages for non-durable sessions were dropped. Body: a topic name
	// or broker.AllTopics.
	frameMissed = 22
	// frameFence is like a frameMissed for all topics, but applies only while the receiver is in an
	// epoch that the cluster has ended. Body: the number of that epoch as a uvarint.
	frameFence = 52
	// frameDiskState reports whether the sender is low on disk space, and whether its memory is
	// full. The body has one byte for each, which is 1 if so, followed by
	// broker.MemoryRefusal.Tenant.
	frameDiskState = 25
	// frameAskCopies requests the receiver's copies of the filters of shards that have no owner.
	// The body is a bit mask of those shards, encoded as a uvarint.
	frameAskCopies = 30
	// frameCopies is the response to frameAskCopies. The body starts with a bit mask of the shards
	// that the response covers, encoded as a uvarint. One entry per filter follows: the shard (u8),
	// the filter's length (uvarint) and the filter.
	frameCopies         = 31
	frameConnectionLost = 32 // token uvarint; see broker.ConnectionReports.ReportLostConnection
	frameReattach       = 33 // shard u8 | token uvarint; see broker.ShardRoutes.RequestReattach
	frameOwner          = 34 // the sender serves a shard; see localFilters.appendHeader
	frameAskOwner       = 35 // requests a frameOwner: shard u8
	frameDiffering      = 36 // bucket u8 each; see retainedsync.go
	frameSliceDigests   = 37 // bucket u8 and its length-prefixed digests each
	// frameDisconnect reports the version at which a connection with a retained will has ended. The
	// body is that of frameWill, followed by the version as a uvarint.
	frameDisconnect = 38
	frameParked     = 39 // result of broker.Shards.ParkedShards, as a uvarint
	frameHandOver   = 54 // number of the receiving node uvarint | like framePublish; see HandOver
	frameAskLag     = 49 // requests a frameLag
	frameLag        = 50 // result of broker.Overload.LocalLag, as a uvarint
	frameBehind     = 56 // see ReportSessionsBehind
)

func (n *PeerNodes) node(number uint64) *peerNode {
	n.mu.Lock()
	defer n.mu.Unlock()
	if o := n.findPeer(number); o != nil {
		return o
	}
	old := *n.all.Load()
	o := &peerNode{number: number, synced: make(chan struct{})}
	o.markSynced = sync.OnceFunc(func() { close(o.synced) })
	o.inbound.init(n, o)
	list := append(append(make([]*peerNode, 0, len(old)+1), old...), o)
	slices.SortFunc(list, func(a, b *peerNode) int { return cmp.Compare(a.number, b.number) })
	n.all.Store(&list)
	return o
}

// Linked implements mesh.StreamHandler.
func (n *PeerNodes) Linked(number uint64, s *mesh.Stream) {
	o := n.node(number)
	o.served = n.serves.Load()
	o.silent.Store(o.served)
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
	o.changesSeen, o.changesAcked = 0, 0
	o.inbound.begin(s)
	o.lag.Store(new(linkLag))
	o.linkedAt.Store(n.connects.next(n.self))
	o.greetingDeadline.Store(o.linkedAt.Load() + uint64(takeoverTimeout.Microseconds())<<nodeBits)
	o.out.link(s)
	o.out.sendFrame(frameProcess, binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(nil, n.process), o.process), o.inbound.clean))
	o.out.repeatFence()
	n.ReportParked()
	n.repeatVacancy(o)
	n.sendFilters(o)
	go n.sendDigests(o, s)       // exits when the link closes
	go n.learnOwnerlessShards(s) // exits when all shards are known or the link closes
	go n.reportDiskState(s)      // exits when the link closes
	n.announceClients(o)
	go n.sendWatermarks(s) // exits when the link closes
	n.takenOver.sendFilter(o)
	o.isPulling.Store(false)
	o.owesDigest.Store(true)
	n.beginRetainedSync(o)
	o.out.endGreeting()
}

// Lost implements mesh.StreamHandler.
func (n *PeerNodes) Lost(number uint64) {
	o := n.node(number)
	o.diskLow.Store(false)
	o.isVacant.Store(false)
	o.greetingDeadline.Store(0)
	o.memoryRefusal.Store(nil)
	n.handleShardsLeft(o, allShards)
	if o.process != 0 {
		// From now on, messages for this peer are buffered in memory and acknowledged to their
		// publishers. Record the peer on disk first, so that the loss of those messages is detected
		// if this node restarts (see unsentFile).
		n.unsent.add(number, o.process)
	}
	o.caughtUp = 0
	n.handleLinkLoss(o)
	n.recordLinkLoss(o)
	o.takenOver.Store(nil)
	n.copies.forgetPeer(number)
	n.b.Unlinked(number)
	n.b.SetLastAlive(number, n.wills.findLastAlive(o, n.NextConnectionNumber()))
}

// Frames implements mesh.StreamHandler.
func (n *PeerNodes) Frames(number uint64, frames iter.Seq2[byte, []byte]) {
	o := n.node(number)
	o.inbound.runTurn(func() {
		for kind, body := range frames {
			r := frameReader{wire.Decoder{Rest: body}}
			if kind != framePublish && kind != frameReceived && kind != frameDone {
				o.inbound.deliverBatch() // the frame may depend on earlier messages
			}
			n.handleFrame(o, kind, &r)
			if r.Bad {
				n.log.Error("received a malformed frame from a peer", "node", number, "kind", kind)
			}
		}
	})
	o.ackChanges(&o.out)
	n.beginRetainedSync(o)
}

func (n *PeerNodes) handleFrame(o *peerNode, kind byte, r *frameReader) {
	switch kind {
	case frameFilter:
		n.handleFilterChange(o, r)
	case frameAskReceipt:
		o.changesSeen++
	case frameOwner:
		n.handleOwnership(o, r)
	case frameAskOwner:
		n.sendOwnership(o, int(r.Byte()))
	case frameReattach:
		n.b.Shards.HastenReattach(int(r.Byte()%sessionstore.Shards), r.Uvarint())
	case frameVacant:
		o.isVacant.Store(r.Byte() != 0)
	case frameParked:
		o.parked.Store(r.Uvarint())
	case frameAskLag:
		o.out.sendFrame(frameLag, binary.AppendUvarint(nil, uint64(n.b.Overload.LocalLag())))
	case frameBehind:
		n.b.Overload.NoteSessionsBehind()
	case frameLag:
		o.lag.Load().recordResponse(r.Uvarint())
	case frameFilters:
		n.handleFilterSet(o, r)
	case frameFiltersDigest:
		n.handleFilterDigest(o, r)
	case frameAskFilters:
		n.sendOwnerFilters(o, int(r.Byte()))
	case frameAskCopies:
		o.out.sendFrame(frameCopies, n.encodeCopies(r.Uvarint()))
	case frameCopies:
		n.handleCopies(o, r)
	case frameLeft:
		n.handleShardsLeft(o, r.Uvarint())
	case frameResume:
		o.inbound.refusing.And(^r.Uvarint())
	case frameKnown:
		known := r.Uvarint()
		if o.out.handleFilterAck(known) {
			o.greetingDeadline.Store(0)
		}
		if o.caughtUp != 0 && known >= o.caughtUp {
			o.caughtUp = 0
			n.unsent.remove(o.number)
		}
	case framePublish:
		o.inbound.handlePublishFrame(r, true, 0)
	case frameRetained:
		o.inbound.handlePublishFrame(r, false, 0)
	case frameHandOver:
		n.handleHandOver(r)
	case frameRelayed:
		o.inbound.handlePublishFrame(r, false, r.Uvarint())
	case frameStarting:
		n.wills.recordStarting(o, r.Uvarint())
		o.isStarting.Store(true)
		o.greetingDeadline.Store(0)
		o.parked.Store(0)
		o.markSynced()
	case frameDigest, frameDiffering, frameSliceDigests, frameComplete:
		n.handleSyncFrame(o, kind, r)
	case frameCleared:
		n.receiveTombstones(o, r)
	case frameProcess:
		process := r.Uvarint()
		n.reconcileProxied(o, process)
		n.processSeen(o, process)
		n.handleProcessFrame(o, process, r)
	case frameConnectionLost:
		n.handleLostConnection(r.Uvarint())
	case frameDisconnect:
		n.handleDisconnectFrame(r)
	case frameWill:
		n.handleWillFrame(r)
	case frameConnected, frameClientsComplete, frameTakeoverRequest, frameTakeoverResponse, frameTakeoverFilter, frameEvict, frameUnprobed:
		n.handleClientFrame(o, kind, r)
	case frameReceived:
		n.handleReceived(o, r.Uvarint())
	case frameDone:
		n.handleResult(o, r.Uvarint(), r.readResult())
	case frameWatermark:
		n.handleWatermark(o, r.Uvarint())
	case frameDiskState:
		n.handleDiskState(o, r.Byte() != 0)
		isFull := r.Byte() != 0
		o.memoryRefusal.Store(&broker.MemoryRefusal{IsFull: isFull, Tenant: tenant.ID(r.Rest)})
	case frameMissed:
		o.inbound.DisconnectSubscribers(string(r.Rest))
	case frameFence:
		if r.Uvarint() == n.epoch.Load() {
			o.inbound.DisconnectSubscribers(broker.AllTopics)
		}
	}
}
