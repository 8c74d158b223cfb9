package routing

import (
	"encoding/binary"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// peerStream is the stream of messages from this node to one process of another node. A link that
// ends does not end it: what clients without a durable session are to have waits for the next link,
// in its order, while their publishers are answered. What shards are to have waits for their
// owners, and what groups are to have goes to members elsewhere.
type peerStream struct {
	serves    atomic.Uint64 // shards whose messages go there at once, a bit each; changed under mu
	linked    atomic.Bool   // there is a link; changed under mu
	buffering atomic.Bool   // messages for clients there wait for a link, whoever they are for

	mu     sync.Mutex
	stream *cluster.Stream // guarded by mu, as are the others; nil: there is no link
	lost   time.Time       // when the last one ended
	sent   inflightForwards
	resend resendBuffer // waits for a link
	// messages for clients without a durable session that the process has, as far as this node
	// knows
	received uint64
	direct   bool                 // nothing is held: messages for clients go there at once
	slow     []*broker.Connection // not read until less waits for the node
	closed   bool                 // more than maxUnsent waits: messages of QoS 0 are dropped

	changes uint64                    // of filters that the node was told
	known   uint64                    // that it knows
	asking  []pendingSubscriptionSync // in order
	// the receipt for what the link began with; 0: that is not sent yet
	greeted uint64
}

// maxUnsent is the number of bytes that may wait for a node. Beyond, messages of QoS 0 are dropped,
// and who publishes others to it is not read.
const maxUnsent = 16 << 20

func (o *peerStream) link(s *cluster.Stream) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.stream, o.changes, o.known = s, 0, 0
	o.sent.begin()
	o.linked.Store(true)
}

// current gives the stream to the node; nil: there is no link.
func (o *peerStream) current() *cluster.Stream {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.stream
}

// away tells whether there is no link to the node, and since when.
func (o *peerStream) away() (bool, time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.stream == nil, o.lost
}

// owes tells whether the node has not got all that it was sent.
func (o *peerStream) owes() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.stream != nil && (len(o.sent.list()) > 0 || o.stream.Waiting() > 0)
}

// receipt gives what known will be at least when the node has taken all that was sent by this link
// so far. It asks by a change of filters, which nodes of all versions confirm, and one that changes
// nothing. The caller holds mu, and flushes the stream.
func (o *peerStream) receipt() uint64 {
	o.stream.Add(frameFilter, appendFilter([]byte{nodeItself}, "$share/", 0))
	o.changes++
	return o.changes
}

// endGreeting says that all is sent which a link begins with.
func (o *peerStream) endGreeting() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.greeted = o.receipt()
	o.stream.Flush()
}

// lose hears that the link has ended. Nobody waits for the node any more. A link may end before it
// was used, or before anything has come by it: then the node is owed all that it was owed before.
func (n *PeerNodes) lose(node *peerNode) {
	o := &node.out
	o.mu.Lock()
	resumed := o.stream != nil && o.stream.Version() >= cluster.ResumeProtocol && node.process != 0
	if o.stream != nil {
		o.buffering.Store(resumed)
	}
	if node.lost == 0 || o.greeted != 0 && o.known >= o.greeted {
		// what was told just before may be lost
		node.lost = n.connects.next(n.self) - uint64(time.Second.Microseconds())<<nodeBits
	}
	o.greeted = 0
	o.resend.untell(o.known)
	// there are no more without a link, and nobody else answers for them
	asking, list, number := o.asking, o.sent.list(), o.sent.number
	o.stream, o.lost, o.asking, o.closed, o.direct = nil, time.Now(), nil, false, false
	o.linked.Store(false)
	if resumed {
		o.resend.putBack(list)
	}
	o.unlock()
	for _, q := range asking {
		q.answered()
	}
	for i := range list {
		if s := &list[i]; s.m != nil {
			n.settle(node, s, number+uint64(i), forwardResult{left: s.shards, unknown: len(s.shares) > 0})
		}
	}
	o.mu.Lock()
	o.sent.begin()
	o.mu.Unlock()
	n.answered(node, allShards)
}

// resume hears which process the node is now, which one of this node it knows, and how many
// messages it had from that. What was held for clients of an earlier process is for nobody. What
// this node has published before it met the process was held for nobody, and what an earlier
// process of this node held is gone: if there are clients that were connected then, as where the
// other node was cut off, they have to know.
func (n *PeerNodes) resume(node *peerNode, process uint64, r *frameReader) {
	o, same := &node.out, node.process == process
	node.process = process
	if !same {
		node.inbound.clean = 0
		node.now.Store(nil)
	}
	had := uint64(0)
	if len(r.Rest) > 0 { // a node of version 5 says no more
		if known, count := r.Uvarint(), r.Uvarint(); known == n.process {
			had = count
		}
	}
	o.mu.Lock()
	defer o.unlock()
	if same {
		o.resend.drop(had - o.received)
	} else {
		o.resend.forget()
		o.buffering.Store(false)
		lacks := node.served || n.unsent.has(node.number, process)
		if lacks && o.stream != nil && o.stream.Version() >= cluster.ResumeProtocol {
			o.resend.missed = map[string]struct{}{broker.AllTopics: {}}
		}
	}
	o.received = had
}

// catchUp sends what was held for clients of a node, whose filters are known now, and has what
// follows go there at once.
func (n *PeerNodes) catchUp(node *peerNode) {
	const batch = 256
	o, f := &node.out, node.now.Load()
	for more := true; more; {
		o.mu.Lock()
		if more = o.stream != nil && !o.direct; more {
			for _, h := range o.resend.take(batch) {
				if f.in.Match(h.m.Topic, &node.matches); len(node.matches.Sets) > 0 {
					n.sendBuffered(o, h)
				} else {
					o.resend.over = append(o.resend.over, h)
				}
			}
			if o.direct = o.resend.empty(); o.direct {
				o.tellMissed()
				node.caughtUp = o.receipt()
				o.buffering.Store(false)
			}
			o.stream.Flush()
		}
		o.unlock()
	}
}

// tellMissed tells the node of which topics it lacks messages. The caller holds mu.
func (o *peerStream) tellMissed() {
	h := &o.resend
	if h.missed == nil {
		return
	}
	for topic := range h.missed {
		o.stream.Add(frameMissed, []byte(topic))
	}
	h.missed, h.told, h.receipt = nil, h.missed, o.receipt()
}

// unlock ends what the resendBuffer has let go: outboxes, which may be told of it, have a lock too.
func (o *peerStream) unlock() {
	over := o.resend.over
	o.resend.over = nil
	o.mu.Unlock()
	for i := range over {
		over[i].end(nil)
	}
}

// sendBuffered has one message wait for Flush. The caller holds mu of the stream.
func (n *PeerNodes) sendBuffered(o *peerStream, h outgoingMessage) {
	b := appendHead(appendDestination(nil, &remoteRecipients{clean: true, place: h.place, stamp: o.stampOf(h.m)}), h.m, h.m.Author, n.b.Now())
	o.stream.Add(framePublish, b, h.m.Topic, h.m.Props, h.m.Payload)
	o.sent.add(unackedForward{outgoingMessage: h, clean: true})
}

// leave has messages for a shard go elsewhere. It tells whether the node has still to answer for
// some.
func (o *peerStream) leave(shard int) (owes bool) {
	bit, count := uint64(1)<<shard, int32(0)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.serves.And(^bit)
	for _, s := range o.sent.list() {
		if s.m != nil && s.shards&bit != 0 {
			count++
		}
	}
	o.sent.leaving[shard] = count
	return count > 0
}

// resume sends what has waited for a shard, and has what follows go there at once; false: there is
// no link.
func (o *peerStream) resume(shard uint64, now int64, waits ...[]outgoingMessage) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.stream == nil {
		return false
	}
	if o.serves.Load()&shard == 0 {
		o.stream.Add(frameResume, binary.AppendUvarint(nil, shard))
	}
	var b []byte
	for _, list := range waits {
		for _, l := range list {
			to := remoteRecipients{shards: shard, place: l.place, asks: l.asks, again: l.refusedBy != nil}
			o.fence(&to)
			to.stamp = o.stampOf(l.m)
			b = appendHead(appendDestination(b[:0], &to), l.m, l.m.Author, now)
			o.stream.Add(framePublish, b, l.m.Topic, l.m.Props, l.m.Payload)
			o.sent.add(unackedForward{outgoingMessage: l, shards: shard, stored: true})
		}
	}
	o.serves.Or(shard)
	o.stream.Flush()
	return true
}

// publish has a message wait for Flush of the stream that it gives; nil: the node is away, or full.
// full also says that the publisher should wait. What the node does not serve any more is left, and
// taken out of to.
func (o *peerStream) publish(head []byte, p *broker.Publication, to *remoteRecipients) (s *cluster.Stream, full bool, left uint64) {
	m := p.Message()
	o.mu.Lock()
	defer o.unlock()
	if left = to.shards; o.stream != nil {
		left &^= o.serves.Load()
	}
	to.shards &^= left
	if to.clean && !o.direct {
		if to.clean = false; m.QoS > 0 {
			l := published(p)
			o.resend.add(l.buffered())
		}
	}
	if o.stream == nil || to.none() {
		return nil, false, left
	}
	droppable := m.QoS == 0 && to.version == 0 // what is retained has to be the same everywhere
	if droppable && !o.room() {
		return nil, true, left
	}
	if m.QoS > 0 {
		o.sent.add(unackedForward{outgoingMessage: newOutgoingMessage(p), clean: to.clean, stored: to.stored(), shards: to.shards, shares: slices.Clone(to.shares)})
	}
	o.fence(to)
	to.stamp = o.stampOf(m)
	var room [64]byte
	if o.stream.Add(framePublish, appendDestination(room[:0], to), head, m.Topic, m.Props, m.Payload) > maxUnsent {
		o.closed = true
	}
	return o.stream, o.closed && !droppable, left
}

// stampOf gives that of a message, if the node can read it. The caller holds mu.
func (o *peerStream) stampOf(m *message.Message) message.NodeTimestamp {
	if m.Stamp == 0 || o.stream.Version() < cluster.StampProtocol {
		return 0
	}
	return m.Stamp
}

// fence has what groups get of an outbox say whose it is. The caller holds mu.
func (o *peerStream) fence(to *remoteRecipients) {
	if (to.asks || len(to.shares) > 0) && o.stream.Version() >= cluster.ResumeProtocol {
		to.term = to.place.Term
	}
}

// offer asks the node to find a member of a group for a message; false: there is no link.
func (o *peerStream) offer(m *unassignedShareMessage, now int64) bool {
	l, to := &m.outgoingMessage, remoteRecipients{shares: []broker.SharedGroupKey{m.with}, place: m.place}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.stream == nil {
		return false
	}
	o.fence(&to)
	o.stream.Add(framePublish, appendHead(appendDestination(nil, &to), l.m, l.m.Author, now), l.m.Topic, l.m.Props, l.m.Payload)
	o.sent.add(unackedForward{outgoingMessage: *l, stored: true, shares: to.shares, seeks: m})
	o.stream.Flush()
	return true
}

// received hears how many messages have come to the node. Those that it does not store are
// answered.
func (n *PeerNodes) received(node *peerNode, count uint64) {
	o, done := &node.out, node.done[:0]
	o.mu.Lock()
	for f := &o.sent; f.heard < count; {
		f.heard++
		s := f.at(f.heard)
		if s == nil {
			break // it was never sent
		}
		if s.clean {
			s.clean = false
			o.received++
		}
		if !s.stored {
			done = append(done, s.outgoingMessage)
			*s = unackedForward{}
		}
	}
	o.sent.trim()
	o.mu.Unlock()
	for i := range done {
		done[i].end(nil)
	}
	clear(done)
	node.done = done
}

// done hears what has become of one message, and so that it has come. It is in flight for as long
// as what follows might overtake it.
func (n *PeerNodes) done(node *peerNode, number uint64, a forwardResult) {
	n.received(node, number)
	o := &node.out
	o.mu.Lock()
	s := o.sent.at(number)
	if s == nil {
		o.mu.Unlock()
		return
	}
	one := *s
	o.mu.Unlock()
	n.settle(node, &one, number, a)
	o.mu.Lock()
	*o.sent.at(number) = unackedForward{}
	gone := uint64(0)
	for left := one.shards; left != 0; left &= left - 1 {
		i := bits.TrailingZeros64(left)
		if count := &o.sent.leaving[i]; *count > 0 {
			if *count--; *count == 0 {
				gone |= 1 << i
			}
		}
	}
	o.sent.trim()
	o.mu.Unlock()
	n.answered(node, gone)
}

// settle acts on the answer to a message: who has not got it will.
func (n *PeerNodes) settle(by *peerNode, s *unackedForward, number uint64, a forwardResult) {
	for left := a.left & s.shards; left != 0; left &= left - 1 {
		again := s.again()
		again.refusedBy, again.number = by, number
		n.shards[bits.TrailingZeros64(left)].refuse(again)
	}
	var err error
	for i, with := range s.shares {
		at := slices.IndexFunc(a.missed, func(m broker.EmptySharedGroup) bool { return m.Group == i })
		switch {
		case at >= 0:
			seeks := unassignedShareMessage{outgoingMessage: s.again(), with: with}
			if s.seeks != nil {
				seeks.asked, seeks.later, seeks.owners = s.seeks.asked, s.seeks.later, s.seeks.owners
			}
			seeks.asked, seeks.later = append(seeks.asked, by.number), seeks.later || a.missed[at].Later
			n.groups.add(&seeks)
		case !a.unknown:
		case s.place.Seq != 0 || s.m.QoS == 1:
			n.groups.add(&unassignedShareMessage{outgoingMessage: s.again(), with: with, search: s.place.Seq != 0})
		default:
			err = sessionstore.ErrLost
		}
	}
	switch {
	case !a.unknown || len(s.shares) > 0:
	case s.asks:
		err = broker.ErrDelivered
	case s.place.Seq == 0: // of an outbox the node sees to it
		err = sessionstore.ErrLost
	}
	s.end(err)
}

// relief is the time after which it is looked whether a node has caught up.
const relief = 5 * time.Millisecond

// throttle has a connection, which is not read any more, go on when less waits.
func (o *peerStream) throttle(l *broker.Connection) {
	if l == nil {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.slow = append(o.slow, l); len(o.slow) == 1 {
		time.AfterFunc(relief, o.relieve)
	}
}

func (o *peerStream) relieve() {
	o.mu.Lock()
	slow := o.slow
	if o.stream != nil && !o.room() {
		slow = nil
		time.AfterFunc(relief, o.relieve)
	} else {
		o.slow = nil
	}
	o.mu.Unlock()
	for _, l := range slow {
		l.ResumeReadingLater()
	}
}

// room tells whether more may wait. The caller holds mu.
func (o *peerStream) room() bool {
	if o.closed {
		o.closed = o.stream.Waiting() > maxUnsent/2
	}
	return !o.closed
}

// tell sends a frame at once.
func (o *peerStream) tell(kind byte, body []byte) {
	if s := o.add(kind, body); s != nil {
		s.Flush()
	}
}

// add has a frame wait for Flush of the stream that it gives; nil: there is no link.
func (o *peerStream) add(kind byte, body []byte) *cluster.Stream {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.stream != nil {
		if kind == frameFilter || kind == frameFilters {
			o.changes++
		}
		o.stream.Add(kind, body)
	}
	return o.stream
}
