package broker

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/retained"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Worker is the broker's scratch state for a turn: decoded packets, matches and lists that are used
// again and again, so that the hot path makes no garbage. It belongs to a loop (or is borrowed from
// a pool for a turn outside the loops), and nobody else touches it but to read stats.
type Worker struct {
	b      *Broker
	turn   *netpoll.Turn
	index  int // of the loop; outside when the turn belongs to none
	stats  workerStats
	losses droppedMessageStats
	// retaining is odd while a message is on its way from the store of retained ones to its
	// subscribers.
	retaining atomic.Uint64

	// packets as decoded, one of each kind
	connect     mqtt.Connect
	pending     pendingConnect
	connack     mqtt.Connack
	publish     mqtt.Publish
	ack         mqtt.Ack
	subscribe   mqtt.Subscribe
	unsubscribe mqtt.Unsubscribe
	disconnect  mqtt.Disconnect
	auth        mqtt.Auth
	suback      mqtt.Suback
	unsuback    mqtt.Unsuback

	found  []retained.WalkResult // of a step of a replay
	stored message.Message       // the retained message that it sends

	reading *Connection // whose packets are taken
	acks    []byte      // acknowledgements to it that are held, see sendAck
	settled bool        // it has acknowledged something since it was pumped
	work    connectionWorkMeter
	leases  []session.SettledDelivery // that it has settled, until afterAcks

	current *Publication
	inbound message.Message // one just received
	props   []byte

	emit    session.SendAckFunc
	emitTo  *Connection // whom emit sends to
	emitFor *Client     // whose link that is

	queues WorkerQueues // nil: there are none
	peers  WorkerPeers  // nil: the node is alone
	muxes  []*muxClient
	dirty  bool   // something is to be handed over when the turn ends
	user   []byte // encoded user properties of an acknowledgement

	// of durable sessions; see durable.go
	slow []*Connection // not read until less is on its way to the disk

	unsampled int    // messages without a context until one has a span
	rooted    []byte // its user properties, with the context

	noted  mqtt.Ack
	events eventSubscriberScratch
	spare  *rareConnectionFields // for the next CONNECT, with its peer; nil: there is none
	// spareAddress is for the address of that peer; nil: there is none.
	spareAddress *netpoll.AddrRoom
}

// outside is the index of a worker whose turn belongs to no loop.
const outside = -1

func (b *Broker) newWorker(index int) *Worker {
	w := &Worker{b: b, index: index}
	if b.queues != nil {
		w.queues = b.queues.Worker(w)
	}
	if b.peers != nil {
		w.peers = b.peers.Worker(w)
	}
	if b.o.Tracer != nil {
		w.unsampled = b.o.Tracer.Pause()
	}
	w.current = newPublication(w)
	w.emit = func(kind mqtt.Type, id uint16, v session.PublishAck) { w.emitTo.answerPublish(w, kind, id, v) }
	b.keepWorker(w)
	return w
}

// worker finds the worker of a turn.
func (b *Broker) worker(t *netpoll.Turn) *Worker {
	if w, ok := t.State.(*Worker); ok {
		return w
	}
	index := outside
	if l := t.Loop(); l != nil {
		index = l.Index()
	}
	w := b.newWorker(index)
	w.turn, t.State = t, w
	return w
}

// MarkDirty notes that there is something for the disk, for queues or for other nodes, to be handed
// over when the turn ends.
func (w *Worker) MarkDirty() { w.dirty = true }

// EndTurn implements netpoll.EndOfTurnHook. What is handed over may lead to more.
func (w *Worker) EndTurn() {
	for w.dirty {
		w.dirty = false
		w.b.flushState()
		if w.queues != nil {
			w.queues.EndTurn()
		}
		if w.peers != nil {
			w.peers.EndTurn()
		}
	}
}

// flushState proposes what was appended to the shards of sessions and retained messages, unless it
// rests.
func (b *Broker) flushState() {
	if b.sessions == nil {
		return
	}
	b.sessions.FlushDue()
	if b.retainedState != b.sessions {
		b.retainedState.FlushDue()
	}
}

// Turn is the turn of the loop, or outside of them, that the worker is in.
func (w *Worker) Turn() *netpoll.Turn { return w.turn }

// Outside tells whether that is outside the loops.
func (w *Worker) Outside() bool { return w.index == outside }

// Queues is what the worker does with queues.
func (w *Worker) Queues() WorkerQueues { return w.queues }

// Limits are those of now.
func (w *Worker) Limits() *Limits { return w.b.limits.Load() }

// Count adds to one of the counts that the broker keeps of its work.
func (w *Worker) Count(c Counter, n int) { w.stats.add(c, uint64(n)) }
