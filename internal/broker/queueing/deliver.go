package queueing

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Deliver implements queues.DeliverySink: it offers a message to the session of a consumer. It is
// called under the lock of the partition, within Pump.
func (w *worker) Deliver(p *queues.Partition, dc *queues.Consumer, d *partition.Delivery) partition.OfferResult {
	cs := dc.Owner.(*consumer)
	m := &w.leased
	qm := &d.Message
	c := cs.client
	c.Lock()
	defer c.Unlock()
	switch {
	case !w.Ready(c):
		return cs.block(p)
	case cs.leased >= cs.member.Window(), len(cs.waiting) > 0 && !cs.serves(p):
		cs.waiting = append(cs.waiting, p)
		return partition.NoRoom
	case !cs.serves(p) && cs.isAwaited():
		return cs.block(p)
	}
	m.Topic, m.Payload, m.QoS, m.Expires = cs.topicOf(w, qm), qm.Payload, qm.QoS, qm.Expires
	m.Props = nil
	if c.Connection().Version() == mqtt.V5 {
		w.user = w.all.describe(w.user[:0], p, d)
		w.user = append(w.user, qm.Props...)
		m.Props = w.user
	}
	s := c.Session().Lease(w.Turn().Now(), m, &cs.sub.SubOptions, queues.Pack(p, d.Token))
	w.Send(c, m, &s)
	m.Return()
	switch {
	case s.Verdict != session.Dropped:
		w.Count(broker.QueueDelivered, 1)
		if s.QoS == 0 {
			return partition.Done
		}
		cs.leased++
		cs.share--
		return partition.Leased
	case s.Reason == session.NoRoom:
		return cs.block(p)
	case s.Reason == session.TooLarge:
		return partition.Unfit
	}
	return queues.Lapsed
}

// topicOf is the topic that a message is delivered on: one that the consumer's filter matches.
func (cs *consumer) topicOf(w *worker, m *partition.Message) []byte {
	t := append(w.topic[:0], cs.topic...)
	if len(m.Topic) > 0 && !cs.whole {
		t = append(append(t, '/'), m.Topic...)
	}
	w.topic = t
	return t
}

// describe appends what a delivery says of itself, as encoded user properties.
func (q *Queues) describe(dst []byte, p *queues.Partition, d *partition.Delivery) []byte {
	dst = broker.AppendNumber(dst, "partition", uint64(p.Number))
	dst = broker.AppendNumber(dst, "offset", d.Offset)
	dst = broker.AppendNumber(dst, "timestamp", uint64(q.o.Clock.Date(d.Time).UnixMilli()))
	if d.Count > 1 {
		dst = broker.AppendNumber(dst, "delivery-count", uint64(d.Count))
	}
	switch m, name := &d.Message, p.Queue().Name; {
	case m.Captured:
		dst = broker.AppendUser(dst, propSource, m.Topic)
	case len(m.Topic) > 0 && len(queues.Prefix)+len(name)+1+len(m.Topic) <= math.MaxUint16:
		// a dead letter's queue has a longer name than the one before
		dst = broker.AppendUser(dst, propSource, nil)
		at := len(dst)
		dst = append(append(append(dst, queues.Prefix...), name...), '/')
		dst = append(dst, m.Topic...)
		binary.BigEndian.PutUint16(dst[at-2:], uint16(len(dst)-at))
	}
	return dst
}

// propSource is the user property with the topic that a message was published to.
const propSource = "source-topic"

// Overdue implements queues.DeliverySink. A client takes one message after the other, as its
// acknowledgements must ([MQTT-4.6.0-2]). So the lease of a message begins when the one before it
// was settled, and one alone pays for a client that does not go on: the one that it was at. If the
// client has settled nothing since, that stays the one, until it is a dead letter.
func (w *worker) Overdue(p *queues.Partition, dc *queues.Consumer, o *partition.ExpiringLease, now int64) (until int64, begun bool) {
	cs := dc.Owner.(*consumer)
	c := cs.client
	c.Lock()
	defer c.Unlock()
	g := consumersOf(c)
	if g == nil {
		return now, false // it goes just now
	}
	if until = g.since + o.Lease; until > now && c.Connection() != nil {
		return until, false
	}
	oldest, known := c.Session().Lapse(cs, queues.Pack(p, o.Token))
	at := blockedMessagePosition{p, o.Offset}
	if begun = g.stuck == at || g.stuck.p == nil && oldest && (c.Connection() != nil || g.lost); begun {
		if g.stuck = at; o.Last {
			g.stuck = blockedMessagePosition{}
		}
	}
	if known {
		if g.stuck == at {
			cs.serveFirst(g, p)
		}
		cs.freed(g)
		g.room(w)
	}
	return now, begun
}

// serveFirst has a partition go before all that wait: the client is stuck at one of its messages.
// What a client that hangs is sent fills its window for good, so the other partitions would fill it
// before that message has used up its deliveries. The caller holds the client's mutex.
func (cs *consumer) serveFirst(g *clientConsumers, p *queues.Partition) {
	cs.waiting = slices.DeleteFunc(cs.waiting, func(o *queues.Partition) bool { return o == p })
	g.blocked = slices.Insert(g.blocked, 0, blockedConsumer{cs, p})
}

// Settling implements broker.QueueLeaseSource.
func (cs *consumer) Settling(oldest bool, now int64) {
	g := consumersOf(cs.client)
	if g == nil {
		return
	}
	if g.stuck = (blockedMessagePosition{}); oldest {
		g.since = now
	}
	cs.freed(g)
}

// freed notes that the client has one message less. The caller holds the client's mutex.
func (cs *consumer) freed(g *clientConsumers) {
	cs.leased--
	cs.goOn(g)
}

// goOn lets the next partition that waits for this consumer have its room, if there are any. The
// caller holds the client's mutex.
func (cs *consumer) goOn(g *clientConsumers) {
	if len(cs.waiting) > 0 && cs.leased < cs.member.Window() {
		g.blocked = append(g.blocked, blockedConsumer{cs, cs.waiting[0]})
		cs.waiting = cs.waiting[1:]
	}
}

// A partition has a turn of leastTurn messages or more, since a turn costs as much as some of them,
// and its next one after about a round of all.
const (
	leastTurn = 16
	round     = 1 << 14
)

// serves tells whether it is a partition's turn. The caller holds the client's mutex, as for
// isAwaited.
func (cs *consumer) serves(p *queues.Partition) bool { return cs.turn == p && cs.share > 0 }

// isAwaited tells whether partitions wait for the client's room.
func (cs *consumer) isAwaited() bool {
	g := consumersOf(cs.client)
	return g != nil && len(g.blocked) > 0
}

// Settled implements broker.QueueLeaseSource: it tells the partition what a client said of a
// delivery.
func (cs *consumer) Settled(bw *broker.Worker, s session.SettledDelivery) {
	w := bw.Queues().(*worker)
	p, token := cs.partition(s.Token)
	if p == nil {
		return
	}
	how := queues.Done
	if s.Code.IsError() {
		then := "it is delivered again"
		if how = queues.Again; s.Code == mqtt.PayloadFormatInvalid || s.Code == mqtt.TopicNameInvalid {
			how, then = queues.Rejected, "it is not delivered again"
		}
		if cs.stream {
			then = "the next one follows"
		}
		bw.Rejected(cs.client, queues.Prefix+p.Queue().Name, s.Code, then)
	}
	w.Count(broker.QueueSettled, 1)
	now := w.Turn().Now()
	cs.member.Settled(now)
	p.Settle(token, how, now)
	w.pumpLater(p)
}

// block notes that a partition had something for a consumer, whose client had no room. The caller
// holds the client's mutex.
func (cs *consumer) block(p *queues.Partition) partition.OfferResult {
	if g := consumersOf(cs.client); g != nil {
		g.blocked = append(g.blocked, blockedConsumer{cs, p})
	}
	return partition.NoRoom
}

// Room implements broker.QueueConsumers: blocked partitions are served when the turn ends.
func (g *clientConsumers) Room(w *broker.Worker) { g.room(w.Queues().(*worker)) }

func (g *clientConsumers) room(w *worker) {
	if len(g.blocked) > 0 && !g.hungry && g.client.Connection() != nil {
		g.hungry = true
		w.hungry = append(w.hungry, g)
		w.MarkDirty()
	}
}

// feed serves the partitions that wait for a client's room, one after the other, as far as the room
// goes.
func (w *worker) feed(g *clientConsumers) {
	c := g.client
	c.Lock()
	defer c.Unlock()
	g.hungry = false
	// else the next acknowledgement goes on, or Drained
	for len(g.blocked) > 0 && w.Ready(c) && c.Session().Room() > 0 {
		b := g.blocked[0]
		g.blocked = g.blocked[1:]
		b.cs.turn, b.cs.share = b.p, max(leastTurn, round/len(b.p.Queue().Partitions))
		c.Unlock()
		b.cs.member.Room(b.p)
		w.pumpNow(b.p)
		c.Lock()
		b.cs.turn = nil
		b.cs.goOn(g)
	}
}
