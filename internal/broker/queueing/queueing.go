// Package queueing gives MQTT clients the durable queues of a node: it takes what they publish to
// $queue/<name>/... and what queues capture, and hands out to those who subscribe to
// $queue/<name>/... or read $stream/<name>/...
//
//	publish.go         a PUBLISH becomes the message of a queue
//	publishbatch.go    what a turn publishes to one partition, on its way to the log and back
//	batchretry.go      batches from outboxes, proposed again in order if the outcome is unknown
//	queuefilter.go     what a subscription to a queue asks for
//	subscribe.go       SUBSCRIBE: groups are made, and consumers join them
//	consumer.go        what a client has that consumes, while connections and sessions come and go
//	deliver.go         deliveries, and how they are settled
//	consumerrejoin.go  consumers whose queue or group was deleted
//	streamcursor.go    cursors of streams, which end with their sessions
//
// It is the broker's port broker.Queues, and the queues' queues.PumpScheduler. Everything that a
// turn of a loop has for a partition is handed over once, at its end: the messages as one batch,
// and after all acknowledgements one Pump.
//
// A partition hands messages out under its mutex, and takes that of a client meanwhile. So nobody
// who holds a client's mutex calls a partition: methods that the broker calls with it only note
// what is to be done, and the end of the turn does it.
package queueing

import (
	"log/slog"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/topic"
)

// Queues are the durable queues of a node, as the clients of its broker have them.
type Queues struct {
	b      *broker.Broker
	o      Options
	set    *queues.Set
	absent consumersAwaitingQueue
}

// Options are what Queues are told once.
type Options struct {
	Log   *slog.Logger
	Clock *clock.Clock
	// MaxUnderWay is the number of bytes that may be on their way into queues by one loop. Beyond,
	// publishers are not read.
	MaxUnderWay int
	// Open has queues made for everybody who uses them. Else clients that nobody knows have to be
	// on the same machine.
	Open bool
}

// New makes the queues of a broker that has no clients yet. Use says which they are.
func New(b *broker.Broker, o Options) *Queues {
	q := &Queues{b: b, o: o}
	b.UseQueues(q)
	return q
}

// Use gives it the queues, before clients come. They may have called q, as their
// queues.PumpScheduler, before.
func (q *Queues) Use(set *queues.Set) { q.set = set }

// Has implements broker.Queues.
func (q *Queues) Has(filter string) bool {
	_, ok := parseFilter(filter)
	return ok
}

// Worker implements broker.Queues.
func (q *Queues) Worker(w *broker.Worker) broker.WorkerQueues {
	return &worker{Worker: w, all: q, open: map[*queues.Partition]*publishBatch{}, lines: map[*queues.Partition][]*publishBatch{}}
}

// worker is what a worker of the broker does with queues, and keeps for it.
type worker struct {
	*broker.Worker
	all *Queues

	// of publishes
	open        map[*queues.Partition]*publishBatch   // not proposed yet
	last        *publishBatch                         // the one of them that was used last
	order       []*publishBatch                       // of opening
	lines       map[*queues.Partition][]*publishBatch // see batchretry.go
	spare       []*publishBatch                       // for reuse
	bufs        [][]byte                              // for reuse, spareBytes at most
	bufBytes    int                                   // their capacity
	outstanding int                                   // bytes proposed that have no outcome
	throttled   []*broker.Connection                  // not read until there are fewer
	capture     capturedMessage                       // the message on its way
	matches     topic.Matches[queues.Queue]

	// of deliveries
	pump   []*queues.Partition // to be pumped when the turn ends
	hungry []*clientConsumers  // have room again, and partitions with something for them
	leased message.Message
	topic  []byte
	user   []byte
	props  []byte // of a message that is captured
}

// worker finds the worker of a turn.
func (q *Queues) worker(t *netpoll.Turn) *worker { return q.b.Worker(t).Queues().(*worker) }

// EndTurn implements broker.WorkerQueues: it hands over what the turn has gathered.
func (w *worker) EndTurn() {
	for _, t := range w.order {
		w.propose(t)
	}
	clear(w.order)
	w.order, w.last = w.order[:0], nil
	for i := 0; i < len(w.pump); i++ { //nolint:intrange // it may grow meanwhile
		w.pumpNow(w.pump[i])
	}
	clear(w.pump)
	w.pump = w.pump[:0]
	for i := 0; i < len(w.hungry); i++ { //nolint:intrange // likewise
		w.feed(w.hungry[i])
	}
	clear(w.hungry)
	w.hungry = w.hungry[:0]
}

// Wake implements queues.PumpScheduler: the partition is pumped on a loop of its own.
func (q *Queues) Wake(p *queues.Partition) { q.b.Loop(p.Serial).Post(&partitionPumpMail{q, p}) }

type partitionPumpMail struct {
	q *Queues
	p *queues.Partition
}

func (m *partitionPumpMail) Mail(t *netpoll.Turn) { m.q.worker(t).pumpNow(m.p) }

func (w *worker) pumpNow(p *queues.Partition) {
	t := w.Turn()
	if p.Pump(t.Now(), w) {
		p.Wake()
	}
	t.Cycle()
}

// pumpLater has a partition pumped when the turn ends.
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
