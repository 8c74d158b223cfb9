package routing

import (
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// forwardingWorker is the state that one worker of the broker needs to forward messages to other
// nodes.
type forwardingWorker struct {
	*broker.Worker
	n       *PeerNodes
	matches topic.Matches[remoteSubscriber]
	// shardMatches holds the session shards that subscribe to the current message.
	shardMatches topic.Matches[remoteSubscriber]
	// to holds the recipients of the current message, one entry per peer.
	to      []remoteRecipients
	choice  shareNodeChoice
	head    []byte
	stores  bool           // at least one peer must store the current message
	touched []*mesh.Stream // streams to flush at the end of the turn
}

// remoteRecipients describes the recipients of a message on one peer.
type remoteRecipients struct {
	// The clean field is set if the peer must deliver the message to its non-durable sessions that
	// have a matching non-shared subscription.
	clean        bool
	shards       uint64 // bit mask of the shards whose durable sessions receive the message
	version      uint64 // version to retain the message with; 0 if it is not retained
	unmatched    uint64 // see broker.LocalRecipients
	sharedGroups []broker.SharedGroupKey
	origin       sessionstore.OutboxOrigin // outbox position; see broker.LocalRecipients
	// term is the Raft term of the node that owns the message's outbox. The peer uses it to detect
	// a message from a former owner (see isStaleOrigin). It is 0 if that check is not needed.
	term      uint64
	timestamp message.NodeTimestamp // 0 means that no timestamp is sent
	// isUnawaited is set if the peer is vacant, so that retaining the message needs no result.
	isUnawaited bool
	// isNumbered is set if the peer must acknowledge the message. See peerStream.track.
	isNumbered bool
}

func (r *remoteRecipients) none() bool { return !r.clean && !r.needsResult() }

// needsResult reports whether the peer must send an individual result for the message, because it
// has to store the message or find a group member for it.
func (r *remoteRecipients) needsResult() bool {
	return r.shards != 0 || r.version != 0 || len(r.sharedGroups) > 0
}

// Worker implements broker.Peers.
func (n *PeerNodes) Worker(w *broker.Worker) broker.WorkerPeers {
	return &forwardingWorker{Worker: w, n: n}
}

// HasSubscribers implements broker.WorkerPeers.
func (w *forwardingWorker) HasSubscribers(name []byte, counts func(broker.SharedGroupKey) bool) bool {
	for _, o := range *w.n.all.Load() {
		if f := o.filters.Load(); f != nil {
			f.router.Match(name, &w.matches)
			if len(w.matches.Sets) > 0 {
				return true
			}
			for _, g := range w.matches.Groups {
				if counts(broker.SharedGroupKey{Group: g.Name, Filter: g.Filter}) {
					return true
				}
			}
		}
	}
	return w.n.matchShards(name, &w.shardMatches) != 0
}

// MatchShards implements broker.WorkerPeers.
func (w *forwardingWorker) MatchShards(name []byte) uint64 {
	unknown := ^w.n.knownShards.Load() // first, because the filters may be arriving
	return unknown | w.n.matchShards(name, &w.shardMatches)
}

// Forward implements broker.WorkerPeers.
func (w *forwardingWorker) Forward(p *broker.Publication, groups []*broker.SharedGroup) (nodes int, here []*broker.SharedGroup, moved uint64) {
	m, all := p.Message(), *w.n.all.Load()
	if message.Reserved(m.Topic) { // reserved topics describe this node and are not forwarded
		return 0, groups, 0
	}
	for len(w.to) < len(all) {
		w.to = append(w.to, remoteRecipients{})
	}
	shards := w.remoteShards(p)
	unmatched := p.RemoteShards() &^ shards
	w.choice.unreachable = w.choice.unreachable[:0]
	shared := false
	for i, o := range all {
		to := &w.to[i]
		*to = remoteRecipients{version: p.Version(), unmatched: unmatched, sharedGroups: to.sharedGroups[:0], shards: shards & o.out.serves.Load()}
		shards &^= to.shards
		if to.version != 0 && o.silent.Load() {
			to.version = 0
		}
		to.isUnawaited = to.version != 0 && o.isVacant.Load() && w.n.hasAwaitedMajority()
		if p.DurableOnly() {
			continue
		}
		if f := o.filters.Load(); f != nil {
			f.router.Match(m.Topic, &w.matches)
			to.clean = len(w.matches.Sets) > 0
			if to.clean {
				nodes++
			}
			if len(w.matches.Groups) > 0 {
				shared = w.addCandidates(p, o, i) || shared
			}
		}
		to.clean = to.clean || m.QoS > 0 && o.out.buffering.Load()
	}
	if w.n.isStaleOrigin(p.Origin()) {
		groups = nil
	} else if !p.DurableOnly() {
		nodes += w.queueUnservedGroups(p, groups)
		if shared {
			groups = w.assignGroups(m, groups)
		}
	}
	w.head = w.head[:0]
	w.stores = slices.ContainsFunc(w.to[:len(all)], func(to remoteRecipients) bool { return to.needsResult() })
	for i, o := range all {
		to := &w.to[i]
		if to.none() {
			continue
		}
		sent, left := w.send(o, p, to)
		shards |= left
		for _, with := range to.sharedGroups {
			nodes++
			if !sent {
				// The link has just closed, so try another node.
				w.n.queueForGroup(p, with, o.number)
			}
		}
		// Count the peer as a receiver even if the message to it was dropped. With a count of zero,
		// the broker would assume that the topic has only local subscribers. It would then publish
		// the following messages as a burst, which bypasses Forward, and nothing would report that
		// the peer missed them too.
		if to.shards != 0 {
			nodes++
		}
	}
	if shards != 0 && m.QoS > 0 {
		nodes++
		moved = w.holdForShards(p, shards)
	}
	return nodes, groups, moved
}

// addCandidates records the matching shared subscription groups that have members on peer o and no
// backlog, and reports whether there are any. If the link to o is down, it records them as
// unreachable instead.
func (w *forwardingWorker) addCandidates(p *broker.Publication, o *peerNode, at int) (found bool) {
	linked := o.out.linked.Load()
	for _, g := range w.matches.Groups {
		switch with := broker.KeyOf(g); {
		case p.HasBacklog(with):
		case linked:
			addCandidate(&w.choice, g, o.number, at)
			found = true
		default:
			w.choice.unreachable = append(w.choice.unreachable, with)
		}
	}
	return found
}

// Pace implements broker.WorkerPeers.
func (w *forwardingWorker) Pace() { w.n.throttle(w) }

// remoteShards returns a bit mask of the session shards that must receive the message and that this
// node does not serve. At QoS 1 and 2, the mask also includes the shards whose filters are still
// unknown. A shard's filters are unknown if no node has served the shard since this node started.
func (w *forwardingWorker) remoteShards(p *broker.Publication) uint64 {
	elsewhere := p.RemoteShards()
	if elsewhere == 0 {
		w.shardMatches.Reset()
		return 0
	}
	m, shards := p.Message(), uint64(0)
	if m.QoS > 0 {
		shards = ^w.n.knownShards.Load()
	}
	shards |= w.n.matchShards(m.Topic, &w.shardMatches)
	shards &= elsewhere
	if shards != 0 && !w.n.b.FitsSessionStore(m) {
		if to := p.Waiter(); to != nil {
			to.Expect()
			to.Done(0, sessionstore.ErrTooLarge)
		}
		return 0
	}
	return shards
}

// matchShards matches a topic name against the filters of all shards. It returns a bit mask of the
// shards with a matching non-shared subscription.
func (n *PeerNodes) matchShards(name []byte, into *topic.Matches[remoteSubscriber]) (shards uint64) {
	n.shardFilters.Match(name, into)
	for _, set := range into.Sets {
		for s := range set.Each {
			shards |= 1 << s.shard
		}
	}
	return shards
}

// holdForShards queues the message for the owners of the given shards. It skips the shards that
// this node has begun to serve in the meantime, and returns them as a bit mask.
func (w *forwardingWorker) holdForShards(p *broker.Publication, shards uint64) (moved uint64) {
	for ; shards != 0; shards &= shards - 1 {
		if i := bits.TrailingZeros64(shards); !w.n.shards[i].enqueue(p) {
			moved |= 1 << i
		}
	}
	w.Pace()
	return moved
}

// send adds the message to the stream for peer o, which is flushed at the end of the turn. It
// returns whether the message was added, and a bit mask of the message's shards that o no longer
// serves.
func (w *forwardingWorker) send(o *peerNode, p *broker.Publication, to *remoteRecipients) (sent bool, left uint64) {
	m := p.Message()
	if len(w.head) == 0 {
		author := m.Author
		if !w.stores && !message.HasMark(author) {
			author = "" // the author is needed only if a peer stores the message
		}
		w.head = appendHead(w.head, m, author, w.Turn().Now())
	}
	to.origin = p.Origin().Copy()
	s, full, left := o.out.publish(w.head, p, to)
	switch {
	case s == nil && full:
		w.ReportDrop(drop.Event{Reason: drop.SlowNode, To: drop.Node(o.number), Message: m})
		return false, left
	case s == nil:
		return false, left
	case full:
		o.out.throttle(w.Throttle())
	}
	w.touch(s)
	return true, left
}

func (w *forwardingWorker) touch(s *mesh.Stream) {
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

// Destination flags. The destination of a forwarded message is encoded as follows, with the type of
// each field in parentheses:
//
//	flags (u8) | version of a retained message (uvarint)
//	if retained:   bit mask of the unmatched shards (uvarint)
//	if toShards:   bit mask of the shards (u64)
//	if fromOutbox: shard (u8) | lane, sequence and floor (uvarint each)
//	if hasTerm:    Raft term (uvarint)
//	if stamped:    timestamp (u64)
//	number of groups (uvarint) | length-prefixed name and filter of each group
const (
	toClean    = 1 << iota // see remoteRecipients.clean
	toShards               // a shard mask follows
	fromOutbox             // an outbox position follows
	hasTerm                // a Raft term follows
	stamped                // a timestamp follows
	numbered               // see remoteRecipients.isNumbered
)

func appendDestination(b []byte, to *remoteRecipients) []byte {
	whom := byte(0)
	if to.clean {
		whom = toClean
	}
	if to.shards != 0 {
		whom |= toShards
	}
	if to.origin.Seq != 0 {
		whom |= fromOutbox
	}
	if to.isNumbered {
		whom |= numbered
	}
	if to.term != 0 {
		whom |= hasTerm
	}
	if to.timestamp != 0 {
		whom |= stamped
	}
	b = binary.AppendUvarint(append(b, whom), to.version)
	if to.version != 0 {
		b = binary.AppendUvarint(b, to.unmatched)
	}
	if to.shards != 0 {
		b = binary.LittleEndian.AppendUint64(b, to.shards)
	}
	if p := &to.origin; p.Seq != 0 {
		b = binary.AppendUvarint(append(b, byte(p.Shard)), uint64(p.Lane))
		b = binary.AppendUvarint(binary.AppendUvarint(b, p.Seq), p.Floor)
	}
	if to.term != 0 {
		b = binary.AppendUvarint(b, to.term)
	}
	if to.timestamp != 0 {
		b = binary.LittleEndian.AppendUint64(b, uint64(to.timestamp))
	}
	b = binary.AppendUvarint(b, uint64(len(to.sharedGroups)))
	for _, s := range to.sharedGroups {
		b = wire.AppendBytes(wire.AppendBytes(b, s.Group), s.Filter)
	}
	return b
}

// Message flags. The message follows its destination and is encoded as follows, with the type of
// each field in parentheses:
//
//	flags (u8) | sender (uvarint)
//	if flagAuthor:  length of the author (uvarint) | author
//	if flagExpires: milliseconds until expiry (uvarint)
//	length of the topic (uvarint) | length of the properties (uvarint)
//	topic | properties | payload
const (
	flagQoS     = 3 // mask of the two QoS bits
	flagRetain  = 1 << 2
	flagExpires = 1 << 3
	flagAuthor  = 1 << 4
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
	b = binary.AppendUvarint(append(b, flags), m.Sender)
	if author != "" {
		b = wire.AppendBytes(b, author)
	}
	if m.Expires != 0 {
		b = binary.AppendUvarint(b, uint64(max(0, m.Expires-now)))
	}
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(len(m.Topic))), uint64(len(m.Props)))
}
