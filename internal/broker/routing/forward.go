package routing

import (
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/wire"
	"github.com/millrace-mq/millrace/topic"
)

// forwardingWorker is the state that one worker of the broker needs to forward messages to other
// nodes.
type forwardingWorker struct {
	*broker.Worker
	n       *PeerNodes
	matches topic.Matches[remoteSubscriber]
	kept    topic.Matches[remoteSubscriber] // shards whose sessions are to get the message
	to      []remoteRecipients              // of the message on its way, one for each node
	choice  shareNodeChoice
	head    []byte
	stores  bool              // some node is to store it
	touched []*cluster.Stream // with something to send when the turn ends
}

// remoteRecipients says which subscribers on another node a message is for.
type remoteRecipients struct {
	clean   bool   // all whose session is not durable, and who do not share it
	shards  uint64 // the durable sessions of these, a bit each
	version uint64 // it is retained there too; 0: it is not
	shares  []broker.SharedGroupKey
	place   sessionstore.OutboxOrigin // see broker.LocalRecipients
	term    uint64                    // of place, where it matters: see overtaken
	stamp   message.NodeTimestamp     // 0: the node is not told
	asks    bool                      // see findMember
	again   bool                      // it was sent before, and may have come
}

func (a *remoteRecipients) none() bool { return !a.clean && !a.stored() }

// stored tells whether the node has to answer for the message alone: it stores it, or looks for a
// member.
func (a *remoteRecipients) stored() bool { return a.shards != 0 || a.version != 0 || len(a.shares) > 0 }

// Worker implements broker.Peers.
func (n *PeerNodes) Worker(w *broker.Worker) broker.WorkerPeers {
	return &forwardingWorker{Worker: w, n: n}
}

// Forward implements broker.WorkerPeers.
func (w *forwardingWorker) Forward(p *broker.Publication, groups []*broker.SharedGroup) (nodes int, here []*broker.SharedGroup, moved uint64) {
	m, all := p.Message(), *w.n.all.Load()
	if message.Reserved(m.Topic) { // what a node says of itself
		return 0, groups, 0
	}
	if w.n.waiting.refuses(p) {
		return 1, nil, 0
	}
	if m.Will {
		w.n.wills.own.note(m)
	}
	for len(w.to) < len(all) {
		w.to = append(w.to, remoteRecipients{})
	}
	shards, single := w.interested(p), uint64(0)
	if m.Will && m.QoS > 0 {
		// To each by itself: a node that loses one shard answers so for all that a message was for,
		// and they get it again.
		shards, single = 0, shards
	}
	w.choice.away = w.choice.away[:0]
	shared := false
	for i, o := range all {
		to := &w.to[i]
		*to = remoteRecipients{version: p.Version(), shares: to.shares[:0], shards: shards & o.out.serves.Load()}
		shards &^= to.shards
		if p.DurableOnly() {
			continue
		}
		if f := o.now.Load(); f != nil {
			f.in.Match(m.Topic, &w.matches)
			if to.clean = len(w.matches.Sets) > 0; to.clean {
				nodes++
			}
			if len(w.matches.Groups) > 0 {
				shared = w.candidates(o, i) || shared
			}
		}
		to.clean = to.clean || m.QoS > 0 && o.out.buffering.Load()
	}
	if w.n.overtaken(p.Origin()) {
		groups = nil
	} else if !p.DurableOnly() {
		if m.QoS > 0 && w.n.heard.Load() != allShards {
			w.n.groups.add(&unassignedShareMessage{outgoingMessage: newOutgoingMessage(p), but: w.known(groups), search: p.Old()})
		}
		if p.Old() {
			w.findMembers(p, groups)
			groups = nil
		} else {
			nodes += w.unassignedGroups(p, groups)
			if shared {
				groups = w.assignGroups(m, groups)
			}
		}
	}
	w.head = w.head[:0]
	w.stores = slices.ContainsFunc(w.to[:len(all)], func(to remoteRecipients) bool { return to.stored() })
	for i, o := range all {
		to := &w.to[i]
		if to.none() {
			continue
		}
		sent, left := w.send(o, p, to)
		shards |= left
		for _, with := range to.shares {
			if nodes++; !sent {
				w.n.offer(p, with, o.number) // it was lost just now
			}
		}
		if to.shards != 0 { // also if it was dropped: what follows it in a burst is counted too
			nodes++
		}
	}
	if shards |= single; shards != 0 && m.QoS > 0 {
		nodes++
		moved = w.wait(p, shards)
	}
	return nodes, groups, moved
}

// candidates notes the groups that a node has members of; false: it is away.
func (w *forwardingWorker) candidates(o *peerNode, at int) (linked bool) {
	linked = o.out.linked.Load()
	for _, g := range w.matches.Groups {
		if with := broker.KeyOf(g); linked {
			w.choice.add(with, o.number, at, g.State.Load())
		} else {
			w.choice.away = append(w.choice.away, with)
		}
	}
	return linked
}

// Pace implements broker.WorkerPeers.
func (w *forwardingWorker) Pace() { w.n.throttle(w) }

// interested gives the shards whose sessions are to have a message, and are not served here. One
// that nobody has served since this node was started may have such sessions.
func (w *forwardingWorker) interested(p *broker.Publication) uint64 {
	elsewhere := p.Elsewhere()
	if elsewhere == 0 {
		w.kept.Reset()
		return 0
	}
	m, shards := p.Message(), uint64(0)
	if m.QoS > 0 {
		shards = ^w.n.heard.Load()
	}
	w.n.kept.Match(m.Topic, &w.kept)
	for _, set := range w.kept.Sets {
		for s := range set.Each {
			shards |= 1 << s.shard
		}
	}
	if shards &= elsewhere; shards != 0 && !w.n.b.Takes(m) {
		if to := p.Waiter(); to != nil {
			to.Expect()
			to.Done(0, sessionstore.ErrTooLarge)
		}
		return 0
	}
	return shards
}

// wait has a message wait for the owners of shards, and gives those whose owner this node is by
// now.
func (w *forwardingWorker) wait(p *broker.Publication, shards uint64) (moved uint64) {
	for ; shards != 0; shards &= shards - 1 {
		if i := bits.TrailingZeros64(shards); !w.n.shards[i].wait(p) {
			moved |= 1 << i
		}
	}
	w.Pace()
	return moved
}

// send has a message wait for the end of the turn; false: the node does not get it. left are shards
// that the node does not serve any more.
func (w *forwardingWorker) send(o *peerNode, p *broker.Publication, to *remoteRecipients) (sent bool, left uint64) {
	m := p.Message()
	if len(w.head) == 0 {
		author := m.Author
		if !w.stores {
			author = "" // nobody will ask for it
		}
		w.head = appendHead(w.head, m, author, w.Turn().Now())
	}
	to.place = p.Origin().Copy()
	s, full, left := o.out.publish(w.head, p, to)
	switch {
	case s == nil && full:
		w.Count(broker.DroppedNode, 1)
		return false, left
	case s == nil:
		return false, left
	case full:
		o.out.throttle(w.Throttle())
	}
	w.touch(s)
	return true, left
}

func (w *forwardingWorker) touch(s *cluster.Stream) {
	if slices.Contains(w.touched, s) {
		return
	}
	w.touched = append(w.touched, s)
	w.MarkDirty()
}

// EndTurn implements broker.WorkerPeers.
func (w *forwardingWorker) EndTurn() {
	for _, s := range w.touched {
		s.Flush()
	}
	clear(w.touched)
	w.touched = w.touched[:0]
}

// Whom a message is for: bits u8 | 0 u8 | version uvarint | shards u64, with toKept | shard u8,
// lane, place, floor uvarints, with fromOutbox | term uvarint, with ofTerm | stamp u64, with
// stamped | number of groups uvarint | length uvarint and name of each group, and of its filter.
const (
	toClean    = 1 << iota // see destination
	toKept                 // there are shards
	fromOutbox             // there is a place
	toAsk                  // it is a question: see findMember
	ofTerm                 // there is a term
	stamped                // there is a stamp
	sentAgain              // see remoteRecipients.again; older nodes ignore it
)

func appendDestination(b []byte, to *remoteRecipients) []byte {
	whom := byte(0)
	if to.clean {
		whom = toClean
	}
	if to.shards != 0 {
		whom |= toKept
	}
	if to.place.Seq != 0 {
		whom |= fromOutbox
	}
	if to.asks {
		whom |= toAsk
	}
	if to.again {
		whom |= sentAgain
	}
	if to.term != 0 {
		whom |= ofTerm
	}
	if to.stamp != 0 {
		whom |= stamped
	}
	b = binary.AppendUvarint(append(b, whom, 0), to.version)
	if to.shards != 0 {
		b = binary.LittleEndian.AppendUint64(b, to.shards)
	}
	if p := &to.place; p.Seq != 0 {
		b = binary.AppendUvarint(append(b, byte(p.Shard)), uint64(p.Lane))
		b = binary.AppendUvarint(binary.AppendUvarint(b, p.Seq), p.Floor)
	}
	if to.term != 0 {
		b = binary.AppendUvarint(b, to.term)
	}
	if to.stamp != 0 {
		b = binary.LittleEndian.AppendUint64(b, uint64(to.stamp))
	}
	b = binary.AppendUvarint(b, uint64(len(to.shares)))
	for _, s := range to.shares {
		b = wire.AppendBytes(wire.AppendBytes(b, s.Group), s.Filter)
	}
	return b
}

// The message follows: flags u8 | sender uvarint | length uvarint of the author, and the author, if
// there is one | milliseconds until it expires uvarint, if it does | length uvarint of the topic,
// and of the properties | topic, properties, payload.
const (
	flagQoS     = 3 // bits
	flagRetain  = 1 << 2
	flagExpires = 1 << 3
	flagAuthor  = 1 << 4
	flagWill    = 1 << 5 // older nodes ignore it
)

func appendHead(b []byte, m *message.Message, author string, now int64) []byte {
	flags := m.QoS
	if m.Retain {
		flags |= flagRetain
	}
	if m.Expires != 0 {
		flags |= flagExpires
	}
	if author != "" {
		flags |= flagAuthor
	}
	if m.Will {
		flags |= flagWill
	}
	b = binary.AppendUvarint(append(b, flags), m.Sender)
	if author != "" {
		b = wire.AppendBytes(b, author)
	}
	if m.Expires != 0 {
		b = binary.AppendUvarint(b, uint64(max(0, m.Expires-now)))
	}
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(len(m.Topic))), uint64(len(m.Props)))
}
