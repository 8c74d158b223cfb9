package broker

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/status"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Worker holds the broker's scratch state for a turn. Its decoded packets, match results and
// buffers are reused so that the hot path does not allocate. Each event loop owns one Worker; turns
// outside the loops borrow one from a pool. Other goroutines may read only its atomic counters.
type Worker struct {
	b       *Broker
	turn    *netpoll.Turn
	index   int // index of the event loop, or noLoop
	stats   workerStats
	latency workerLatency
	// retaining is odd while the worker is storing and routing a retained message. It is
	// incremented once before and once after that work; see retainedReplayBarrier.
	retaining atomic.Uint64

	// Reusable packets, one of each type.
	connect     mqtt.Connect
	handshake   handshake
	connack     mqtt.Connack
	publish     mqtt.Publish
	ack         mqtt.Ack
	subscribe   mqtt.Subscribe
	unsubscribe mqtt.Unsubscribe
	disconnect  mqtt.Disconnect

	mergedLimits mergedLimits
	auth         mqtt.Auth
	suback       mqtt.Suback
	unsuback     mqtt.Unsuback

	found  []retained.WalkResult // scratch buffer for retainedWalk.step
	stored message.Message       // the retained message being sent

	address netpoll.AddrBuffer // scratch buffer for addressOf

	reading *Connection // connection whose packets are being processed
	closing *Connection // connection whose last packets are being read; see readLastPackets
	acks    []byte      // acknowledgements buffered for w.reading; see sendAck
	settled bool        // an acknowledgement freed an in-flight slot; see pumpAfterAcks
	work    connectionWorkMeter
	intake  intake
	// leases holds the queue deliveries that the current connection has acknowledged, until
	// afterAcks settles them.
	leases []session.SettledDelivery

	delivery deliveryContext // see durableSession.beginDelivery
	// changedHeaders lists the sessions whose header EndTurn must store; see Client.markHeader.
	changedHeaders []*durableSession

	current *Publication
	inbound message.Message // the message most recently received from a client
	props   []byte
	global  []byte        // scratch buffer for globalizeMessage
	usage   []TenantUsage // counts of this turn; see usageOf

	visible, localProps []byte // scratch buffers for selectFields

	emit    session.SendAckFunc
	emitTo  *Connection // connection that emit writes to
	emitFor *Client     // client that owns emitTo

	broadcast broadcastScratch
	// peerResumed, if not nil, is closed when the PeerReceiver that owns the worker may continue.
	peerResumed chan struct{}

	queues WorkerQueues // nil if the node has no queues
	peers  WorkerPeers  // nil on a standalone node
	dirty  bool         // whether EndTurn has buffered work to submit
	user   []byte       // encoded user properties of an acknowledgement

	// The slow field implements back pressure from the session store; see throttleStored.
	slow []*Connection // connections paused until fewer writes are pending

	unsampled    int    // number of messages without a trace context to skip before one is sampled
	sampledProps []byte // user properties of the sampled message, with the trace context added

	reattaching    map[*Connection]struct{}     // connections that wait for their next owner
	parked         map[uint64]*parkedConnection // by token
	reattachedAt   int64                        // awake time of the last reattachment, or 0
	reattachQueues [sessionstore.Shards]*reattachQueue
	publishers     []*connectionTracker // see watchPublisher
	flushes        []pendingFlush
	propagating    map[*Connection]int // number of SUBACKs that wait for the peers
	trackedPublish mqtt.Publish        // scratch space for connectionTracker

	detailedAck mqtt.Ack
	events      eventSubscriberScratch
	status      status.Scratch
	// spare is a rareConnectionFields value, including its identity, that the next CONNECT can
	// reuse instead of allocating one. It may be nil.
	spare *rareConnectionFields
	// spareAddress is reusable storage for the next client's address. It may be nil.
	spareAddress *netpoll.AddrBuffer

	// The last client that NotePublisher saw, and the hash of its ID.
	notedPublisher *Client
	notedHash      uint32
}

// noLoop is the index of a worker that runs outside the event loops.
const noLoop = -1

func (b *Broker) newWorker(index int) *Worker {
	w := &Worker{b: b, index: index}
	w.intake.w, w.intake.sessions.PublishWindow = w, NewPublishWindow()
	if b.queues != nil {
		w.queues = b.queues.Worker(w)
	}
	if b.peers != nil {
		w.peers = b.peers.Worker(w)
	}
	if b.o.Tracer != nil {
		w.unsampled = b.o.Tracer.NextSampleGap()
	}
	w.current, w.broadcast.p = newPublication(w), newPublication(w)
	w.emit = func(kind mqtt.Type, id uint16, v session.PublishAck) { w.emitTo.answerPublish(w, kind, id, v) }
	b.registerWorker(w)
	return w
}

// worker returns the worker for a turn, creating it on first use.
func (b *Broker) worker(t *netpoll.Turn) *Worker {
	if w, ok := t.State.(*Worker); ok {
		return w
	}
	index := noLoop
	if l := t.Loop(); l != nil {
		index = l.Index()
	}
	w := b.newWorker(index)
	w.turn, t.State = t, w
	return w
}

// MarkDirty records that there is buffered work for the session store, queues or peers, which
// EndTurn must submit.
func (w *Worker) MarkDirty() { w.dirty = true }

// EndTurn implements netpoll.EndOfTurnHook. It submits the buffered work. Submitting can buffer
// more work, so it repeats until none is left.
func (w *Worker) EndTurn() {
	for w.dirty {
		w.dirty = false
		w.flushHeaders()
		w.b.flushState()
		if w.queues != nil {
			w.queues.EndTurn()
		}
		if w.peers != nil {
			w.peers.EndTurn()
		}
	}
	if len(w.usage) > 0 {
		w.flushUsage()
	}
	w.endLatencyTurn()
	w.intake.spent = 0
}

// flushState proposes the commands buffered in the session and retained message shards. A shard
// whose commands can all be delayed is skipped.
func (b *Broker) flushState() {
	if b.sessions != nil {
		b.sessions.FlushDue()
	}
	if b.Retained.shards != b.sessions {
		b.Retained.shards.FlushDue()
	}
}

// Turn returns the worker's current turn.
func (w *Worker) Turn() *netpoll.Turn { return w.turn }

// Outside reports whether the worker runs outside the event loops.
func (w *Worker) Outside() bool { return w.index == noLoop }

// Queues returns the worker's interface to durable queues, or nil if the node has none.
func (w *Worker) Queues() WorkerQueues { return w.queues }

// Limits returns the broker's current limits.
func (w *Worker) Limits() *Limits { return w.b.limits.Load() }

// Count adds n to counter c.
func (w *Worker) Count(c Counter, n int) { w.stats.add(c, uint64(n)) }
