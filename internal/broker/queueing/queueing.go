// Package queueing exposes a node's durable queues to MQTT clients. It stores messages that are
// published to $queue/<name>/... or captured by a queue, and delivers them to subscribers of
// $queue/<name>/... and $stream/<name>/...
//
//	publish.go         conversion of a PUBLISH to a queue message
//	publishbatch.go    per-partition batches, their proposal and acknowledgement
//	publishwindow.go   limits on the messages that are not stored yet
//	batchretry.go      in-order retry of outbox batches with an unknown outcome
//	backlogroute.go    the order of messages while a backlog gets new partitions
//	queuefilter.go     parsing of queue and stream filters
//	subscribe.go       SUBSCRIBE handling: creating and joining consumer groups
//	consumer.go        consumer state across connections and sessions
//	deliver.go         delivery and settlement
//	turns.go           sharing a session's window among its subscriptions
//	consumerrejoin.go  rejoining after a queue or group is deleted
//	backlog.go         members of shared subscription groups, as consumers of their backlog
//	memberwindow.go    the window of such a member
//	streamcursor.go    stream cursors, which are deleted with their sessions
//
// The package implements broker.Queues and queues.PumpScheduler. An event loop collects its work
// for each partition and submits it at the end of the turn. It proposes one batch for all published
// messages, and makes one Pump call for all acknowledgements.
//
// Lock order: a partition delivers messages with its own mutex held, and then acquires the client's
// mutex. Code that holds a client's mutex must therefore not call a partition. If the broker calls
// a method of this package with a client's mutex held, the method only records what to do. The work
// is done at the end of the turn.
package queueing

import (
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/topic"
)

// Queues connects a broker's clients to the node's durable queues.
type Queues struct {
	b       *broker.Broker
	o       Options
	set     *queues.Set
	absent  consumersAwaitingQueue
	origins resendOrigins
}

// Options configures Queues.
type Options struct {
	Log   *slog.Logger
	Clock *clock.Clock
	// MaxUnderWay is the maximum number of bytes that one event loop may have in flight to queues.
	// Above it, publishers are paused.
	MaxUnderWay int
}

// New returns a Queues and registers it with b, which must not have clients yet. Call Use to supply
// the queue set.
func New(b *broker.Broker, o Options) *Queues {
	q := &Queues{b: b, o: o}
	b.UseQueues(q)
	return q
}

// Use supplies the queue set. It must be called before clients connect. It is safe for the set to
// call the queues.PumpScheduler methods of q before then.
func (q *Queues) Use(set *queues.Set) {
	q.set = set
	if node, isClustered := set.ClusterNode(); isClustered {
		q.origins.init(node)
	}
}

// Has implements broker.Queues.
func (q *Queues) Has(filter string) bool {
	_, ok := parseFilter(filter)
	return ok
}

// Worker implements broker.Queues.
func (q *Queues) Worker(w *broker.Worker) broker.WorkerQueues {
	return &worker{
		Worker: w, all: q, open: map[*queues.Partition]*publishBatch{}, orderedBatches: map[*queues.Partition][]*publishBatch{},
		windows: publishWindows{byQueue: map[*queues.Queue]*publishWindow{}},
	}
}

// worker holds the queue state of one broker worker. It implements broker.WorkerQueues.
type worker struct {
	*broker.Worker
	all *Queues

	// The following fields are used for publishing.
	open map[*queues.Partition]*publishBatch // batches that have not been proposed yet
	last *publishBatch                       // most recently used open batch
	// order lists the batches to propose at the end of the turn, oldest first.
	order          []*publishBatch
	orderedBatches map[*queues.Partition][]*publishBatch // ordered batches; see batchretry.go
	spare          []*publishBatch                       // pool of batches
	// bufs is a pool of command buffers, limited to spareBytes.
	bufs     [][]byte
	bufBytes int // total capacity of bufs
	windows  publishWindows
	capture  capturedMessage // the message being published
	matches  topic.Matches[queues.Queue]

	// The following fields are used for delivery.
	//
	// pump lists the partitions that must deliver their messages at the end of the turn.
	pump         []*queues.Partition
	readyClients []*clientConsumers // clients with free capacity and blocked partitions
	leased       message.Message
	shared       message.Message    // like leased, for a message from a backlog
	options      session.SubOptions // options for delivering the message in shared
	topic        []byte
	user         []byte
	props        []byte // scratch space for the properties of a captured message
}

// worker returns the worker of the event loop that runs t.
func (q *Queues) worker(t *netpoll.Turn) *worker { return q.b.Worker(t).Queues().(*worker) }

// EndTurn implements broker.WorkerQueues. It proposes the turn's batches and runs the pending
// deliveries.
func (w *worker) EndTurn() {
	for i := 0; i < len(w.order); i++ { //nolint:intrange // a failure can release held messages
		w.propose(w.order[i])
	}
	clear(w.order)
	w.order, w.last = w.order[:0], nil
	for i := 0; i < len(w.pump); i++ { //nolint:intrange // the slice may grow
		w.pumpNow(w.pump[i])
	}
	clear(w.pump)
	w.pump = w.pump[:0]
	for i := 0; i < len(w.readyClients); i++ { //nolint:intrange // it may grow during the loop
		w.feed(w.readyClients[i])
	}
	clear(w.readyClients)
	w.readyClients = w.readyClients[:0]
}

// Wake implements queues.PumpScheduler. It schedules delivery of the partition's messages on the
// event loop that is assigned to the partition.
func (q *Queues) Wake(p *queues.Partition) { q.b.Loop(p.Serial).Post(&partitionPumpTask{q, p}) }

// Lag implements queues.PumpScheduler.
func (q *Queues) Lag() time.Duration { return q.b.Overload.DeliveryLag() }

type partitionPumpTask struct {
	q *Queues
	p *queues.Partition
}

func (p *partitionPumpTask) RunTask(t *netpoll.Turn) { p.q.worker(t).pumpNow(p.p) }

func (w *worker) pumpNow(p *queues.Partition) {
	t := w.Turn()
	if p.Pump(t.Now(), w) {
		p.Wake()
	}
	t.FlushIfFull()
}

// pumpLater schedules delivery of p's messages for the end of the turn.
func (w *worker) pumpLater(p *queues.Partition) {
	if n := len(w.pump); n > 0 && w.pump[n-1] == p {
		return
	}
	for _, o := range w.pump {
		if o == p {
			return
		}
	}
	w.pump = append(w.pump, p)
	w.MarkDirty()
}
