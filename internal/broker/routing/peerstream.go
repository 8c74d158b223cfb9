package routing

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// peerStream is the stream of messages from this node to one process of a peer. It outlives
// individual links. While the link is down, messages are handled according to their recipients:
//   - Messages for non-durable sessions are buffered in order for the next link, and their
//     publishers are acknowledged.
//   - Messages for a session shard wait for the shard's next owner.
//   - Messages for a shared subscription group go to members on other nodes.
type peerStream struct {
	// serves is a bit mask of the shards whose messages are sent directly to this peer. It is
	// written under mu.
	serves atomic.Uint64
	linked atomic.Bool // whether the link is up; written under mu
	// buffering is set while the link is down and all QoS 1 and 2 messages are buffered, whatever
	// their topic.
	buffering atomic.Bool
	// resendReceipt is the receipt number (see requestReceipt) that the peer must acknowledge to
	// confirm the messages sent from the resend buffer. It is 0 if no confirmation is outstanding.
	// It is written under mu.
	resendReceipt atomic.Uint64
	// declaredDead is set if the cluster declared the peer dead during the latest link outage.
	declaredDead atomic.Bool

	mu     sync.Mutex
	stream *mesh.Stream // nil if the link is down; mu guards this and the fields below
	lost   time.Time    // when the last link closed
	sent   inflightForwards
	resend resendBuffer // messages waiting for the next link
	// The received field counts the messages for non-durable sessions whose receipt the peer has
	// confirmed since the peer last started.
	received uint64
	// fencedEpoch is the peer's epoch in the latest frameFence, or 0.
	fencedEpoch uint64
	// direct is set once the resend buffer has drained. New messages are then sent without
	// buffering.
	direct    bool
	slow      []*broker.Connection // publishers that are paused until the unsent data shrinks
	congested bool                 // maxUnsent was exceeded, so QoS 0 messages are dropped

	lastGroups []broker.SharedGroupKey // immutable, and shared by the messages in sent

	changes     uint64                    // number of filter changes sent on this link
	known       uint64                    // number of filter changes that the peer has acknowledged
	syncWaiters []pendingSubscriptionSync // waiters for filter acknowledgements, oldest first
	// greeted is the receipt number for the link's initial frames (see requestReceipt). It is 0
	// until all of those frames have been sent.
	greeted uint64
}

// maxUnsent is the maximum unsent data for a peer, in bytes. While there is more, QoS 0
// messages for that peer are dropped, and clients that publish other messages for that peer are
// paused.
const maxUnsent = 16 << 20

func (ps *peerStream) link(s *mesh.Stream) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.stream = s
	ps.changes = 0
	ps.known = 0
	ps.sent.reset()
	ps.linked.Store(true)
}

// current returns the stream of the current link, or nil if the link is down.
func (ps *peerStream) current() *mesh.Stream {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.stream
}

// downSince reports whether the link is down, and returns the time at which the last link closed.
func (ps *peerStream) downSince() (bool, time.Time) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.stream == nil, ps.lost
}

// hasPending reports whether the link is up and has unsent data or unacknowledged messages.
func (ps *peerStream) hasPending() bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.stream != nil && (len(ps.sent.list()) > 0 || ps.stream.QueuedBytes() > 0)
}

// requestReceipt asks the peer to confirm all frames sent on this link so far, and returns a
// receipt number. The peer has processed those frames once ps.known reaches that number. The caller
// must hold mu and flush the stream.
func (ps *peerStream) requestReceipt() uint64 {
	ps.stream.Add(frameAskReceipt)
	ps.changes++
	return ps.changes
}

// endGreeting marks the end of a new link's initial frames and requests a receipt for them.
func (ps *peerStream) endGreeting() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.greeted = ps.requestReceipt()
	ps.stream.Flush()
}

// handleLinkLoss is called when a link closes. It completes or requeues the messages and waiters
// that depend on the link, so that none remains blocked on the peer.
//
// A link may close before it was used, or before any frame was received on it. In that case, the
// data that was pending for the peer before the link opened remains pending.
func (n *PeerNodes) handleLinkLoss(node *peerNode) {
	o := &node.out
	o.mu.Lock()
	resumed := o.stream != nil && node.process != 0
	if o.stream != nil {
		o.buffering.Store(resumed)
	}
	if node.lost == 0 || o.greeted != 0 && o.known >= o.greeted {
		// The next link announces the clients that connected after node.lost. The peer may also
		// have missed the last announcements on this link, so set node.lost to one second before
		// now.
		node.lost = n.connects.next(n.self) - uint64(time.Second.Microseconds())<<nodeBits
	}
	o.greeted = 0
	o.resendReceipt.Store(0)
	if o.direct {
		o.declaredDead.Store(false)
	}
	o.resend.restoreMissed(o.known)
	// syncWaiters and sentMessages are safe to use after mu is unlocked. While there is no link, no
	// other goroutine adds entries to them or completes their entries.
	syncWaiters, sentMessages, number := o.syncWaiters, o.sent.list(), o.sent.number
	o.stream, o.lost, o.syncWaiters, o.congested, o.direct = nil, time.Now(), nil, false, false
	o.linked.Store(false)
	if resumed {
		o.resend.putBack(sentMessages)
		// A peer that stops ends its epoch before it closes its links, so EpochEnded has already
		// run and could not drop these messages.
		if !n.isAlive(node) {
			o.resend.dropMessages()
		}
	}
	o.unlock()
	for _, q := range syncWaiters {
		q.recordAck()
	}
	for i := range sentMessages {
		if s := &sentMessages[i]; s.m != nil {
			n.completeForward(node, s, number+uint64(i), forwardResult{left: s.shards, unknown: len(s.sharedGroups) > 0})
		}
	}
	o.mu.Lock()
	o.sent.reset()
	o.mu.Unlock()
	n.handleShardsDrained(node, allShards)
}

// handleProcessFrame handles a frameProcess, which tells this node whether the peer has restarted.
// A process ID identifies one run of a node. The frame contains three values:
//   - the peer's process ID
//   - this node's process ID, as the peer last saw it
//   - the number of messages that the peer has received from the process with that second ID
//
// If the peer has not restarted, the messages that have already arrived are removed from the resend
// buffer. If the peer has restarted, the whole buffer is discarded, because the recipients of its
// messages no longer exist.
//
// A restarted peer may already have had clients before this link opened, for example during a
// network partition. Those clients may have missed messages that this node published before the
// link opened, or messages that this node had buffered and then lost in its own restart. If either
// is possible, all topics are marked as missed, so that the clients learn of the gap.
func (n *PeerNodes) handleProcessFrame(node *peerNode, process uint64, r *frameReader) {
	o, same := &node.out, node.process == process
	node.process = process
	if !same {
		node.inbound.clean = 0
		node.filters.Store(nil)
	}
	had := uint64(0)
	if known, count := r.Uvarint(), r.Uvarint(); known == n.process {
		had = count
	}
	o.mu.Lock()
	defer o.unlock()
	if same {
		o.resend.dropArrived(had - o.received)
	} else {
		o.resend.discardAll()
		o.buffering.Store(false)
		lacks := node.served || n.unsent.has(node.number, process)
		if lacks && o.stream != nil {
			o.resend.missed = map[string]struct{}{broker.AllTopics: {}}
		}
	}
	o.received = had
}

// catchUp sends a peer the buffered messages that match the peer's filters, and then switches the
// stream to sending directly. The peer's filters must already be known.
func (n *PeerNodes) catchUp(node *peerNode) {
	const batch = 256
	o, f := &node.out, node.filters.Load()
	for more := true; more; {
		o.mu.Lock()
		more = o.stream != nil && !o.direct
		if more {
			for _, h := range o.resend.popFront(batch) {
				// Discard a message that matches none of the peer's filters. Also discard a message
				// that another node routes again because the publisher's connection has moved
				// there. The buffered copy of such a message could overtake the publisher's earlier
				// messages, which may not be in this buffer.
				f.router.Match(h.m.Topic, &node.matches)
				if len(node.matches.Sets) > 0 && !h.from.IsRoutedAgain(h.ticket) && !h.isHandedOver {
					n.sendBuffered(o, h)
				} else {
					o.resend.discarded = append(o.resend.discarded, h)
				}
			}
			o.direct = o.resend.empty()
			if o.direct {
				o.sendMissedTopics()
				node.caughtUp = o.requestReceipt()
				if o.buffering.Load() {
					o.resendReceipt.Store(node.caughtUp)
				}
				o.buffering.Store(false)
			}
			o.stream.Flush()
		}
		o.unlock()
	}
}

// sendMissedTopics sends the peer the topics for which buffered messages were dropped. The caller
// must hold mu.
func (ps *peerStream) sendMissedTopics() {
	h := &ps.resend
	if h.missed == nil {
		return
	}
	for topic := range h.missed {
		ps.stream.Add(frameMissed, []byte(topic))
	}
	h.missed, h.reported, h.receipt = nil, h.missed, ps.requestReceipt()
}

// unlock releases mu and then completes the messages that the resend buffer has discarded.
// Completion must not run under mu, because it may call into an outbox, which takes its own lock.
func (ps *peerStream) unlock() {
	over := ps.resend.discarded
	ps.resend.discarded = nil
	ps.mu.Unlock()
	for i := range over {
		over[i].end(nil)
	}
}

// sendBuffered adds a message from the resend buffer to the stream. The caller must hold o.mu and
// flush the stream.
func (n *PeerNodes) sendBuffered(o *peerStream, h outgoingMessage) {
	to := remoteRecipients{clean: true, origin: h.origin, timestamp: h.m.Stamp}
	o.track(&to, unackedForward{outgoingMessage: h, clean: true})
	o.stream.Add(framePublish, appendHead(appendDestination(nil, &to), h.m, h.m.Author, n.b.Now()), h.m.Topic, h.m.Props, h.m.Payload)
}

// track records a forwarded message as unacknowledged, under the link's next sequence number. The
// number is not sent: track sets to.isNumbered, and the peer counts the messages with that flag.
// The caller must hold mu, and must then add the message to the stream.
func (ps *peerStream) track(to *remoteRecipients, f unackedForward) {
	to.isNumbered = true
	ps.sent.add(f)
}

// removeShard stops sending a shard's messages to this peer. It reports whether any messages for
// that shard still await a result from the peer.
func (ps *peerStream) removeShard(shard int) (owes bool) {
	bit, count := uint64(1)<<shard, int32(0)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.serves.And(^bit)
	for _, s := range ps.sent.list() {
		if s.m != nil && s.shards&bit != 0 {
			count++
		}
	}
	ps.sent.leaving[shard] = count
	return count > 0
}

// resumeShard sends the messages that were held for a shard, and lets later messages go to the peer
// directly. The shard parameter is a bit mask with one bit set. resumeShard returns false if the
// link is down.
func (ps *peerStream) resumeShard(shard uint64, now int64, waits ...[]outgoingMessage) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.stream == nil {
		return false
	}
	if ps.serves.Load()&shard == 0 {
		ps.stream.Add(frameResume, binary.AppendUvarint(nil, shard))
	}
	var b []byte
	for _, list := range waits {
		for _, l := range list {
			to := remoteRecipients{shards: shard, origin: l.origin}
			to.timestamp = l.m.Stamp
			ps.track(&to, unackedForward{outgoingMessage: l, shards: shard, needsResult: true})
			b = appendHead(appendDestination(b[:0], &to), l.m, l.m.Author, now)
			ps.stream.Add(framePublish, b, l.m.Topic, l.m.Props, l.m.Payload)
		}
	}
	ps.serves.Or(shard)
	ps.stream.Flush()
	return true
}

// publish adds a message to the stream. It has three results:
//   - s is the stream, which the caller must flush. It is nil if the message was not added, for
//     example because the link is down or congested.
//   - full reports whether the stream is congested. If so, a nil s means that the message was
//     dropped, and a non-nil s means that the publisher should be paused.
//   - left is a bit mask of the message's shards that the peer no longer serves. These shards are
//     removed from recipients.shards.
func (ps *peerStream) publish(head []byte, p *broker.Publication, recipients *remoteRecipients) (s *mesh.Stream, full bool, unsentShards uint64) {
	m := p.Message()
	ps.mu.Lock()
	defer ps.unlock()
	// If an earlier message of the publisher has failed, return all shards in unsentShards, so that
	// this message is not sent to them. The check must be made under mu, because resumeShard also
	// holds mu. If resumeShard has just resumed a shard without the failed message, this check is
	// certain to see the failure, so this message cannot overtake the failed one.
	unsentShards = recipients.shards
	if unsentShards != 0 && ps.stream != nil && !p.Sequence().Broken() {
		unsentShards &^= ps.serves.Load()
	}
	recipients.shards &^= unsentShards
	if recipients.clean && !ps.direct {
		recipients.clean = false
		if m.QoS > 0 {
			l := published(p)
			ps.resend.add(l.buffered())
		}
	}
	if ps.stream == nil || recipients.none() {
		return nil, false, unsentShards
	}
	droppable := m.QoS == 0 && recipients.version == 0 // retained messages must reach every node
	if droppable && !ps.hasCapacity() {
		return nil, true, unsentShards
	}
	if isOnlyRetained := !recipients.clean && recipients.shards == 0 && len(recipients.sharedGroups) == 0; m.QoS > 0 && !(isOnlyRetained && recipients.isUnawaited) {
		if !slices.Equal(ps.lastGroups, recipients.sharedGroups) {
			ps.lastGroups = slices.Clone(recipients.sharedGroups)
		}
		ps.track(recipients, unackedForward{outgoingMessage: newOutgoingMessage(p), clean: recipients.clean, needsResult: recipients.needsResult(), shards: recipients.shards, sharedGroups: ps.lastGroups})
	}
	ps.setFencingTerm(recipients)
	recipients.timestamp = m.Stamp
	var room [64]byte
	if ps.stream.Add(framePublish, appendDestination(room[:0], recipients), head, m.Topic, m.Props, m.Payload) > maxUnsent {
		ps.congested = true
	}
	return ps.stream, ps.congested && !droppable, unsentShards
}

// setFencingTerm adds the Raft term of the outbox's owner to a shared
// subscription message. The peer uses the term to reject the message if the outbox has since
// changed owner. The caller must hold mu.
func (ps *peerStream) setFencingTerm(to *remoteRecipients) {
	if len(to.sharedGroups) > 0 {
		to.term = to.origin.Term
	}
}

// sendToGroup sends m to the peer for delivery to one member of its shared subscription group. It
// returns false if the link is down.
func (ps *peerStream) sendToGroup(m *unassignedShareMessage, now int64) bool {
	l, to := &m.outgoingMessage, remoteRecipients{sharedGroups: []broker.SharedGroupKey{m.group}, origin: m.origin}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.stream == nil {
		return false
	}
	ps.setFencingTerm(&to)
	ps.track(&to, unackedForward{outgoingMessage: *l, needsResult: true, sharedGroups: to.sharedGroups, memberSearch: m})
	ps.stream.Add(framePublish, appendHead(appendDestination(nil, &to), l.m, l.m.Author, now), l.m.Topic, l.m.Props, l.m.Payload)
	ps.stream.Flush()
	return true
}

// handleReceived handles a peer's confirmation that it has received count messages on this link. It
// completes the messages that do not need an individual result.
func (n *PeerNodes) handleReceived(node *peerNode, count uint64) {
	o, done := &node.out, node.done[:0]
	o.mu.Lock()
	for f := &o.sent; f.confirmed < count; {
		f.confirmed++
		s := f.at(f.confirmed)
		if s == nil {
			break // the peer confirmed a message that was never sent
		}
		if s.clean {
			s.clean = false
			o.received++
		}
		if !s.needsResult {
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

// handleResult handles a peer's result for one message, which also confirms that the peer received
// the message. The message stays in flight until any retry has been queued, so that later messages
// cannot overtake it.
func (n *PeerNodes) handleResult(node *peerNode, number uint64, a forwardResult) {
	n.handleReceived(node, number)
	o := &node.out
	o.mu.Lock()
	s := o.sent.at(number)
	if s == nil {
		o.mu.Unlock()
		return
	}
	one := *s
	o.mu.Unlock()
	n.completeForward(node, &one, number, a)
	o.mu.Lock()
	*o.sent.at(number) = unackedForward{}
	gone := uint64(0)
	for left := one.shards; left != 0; left &= left - 1 {
		i := bits.TrailingZeros64(left)
		if count := &o.sent.leaving[i]; *count > 0 {
			*count--
			if *count == 0 {
				gone |= 1 << i
			}
		}
	}
	o.sent.trim()
	o.mu.Unlock()
	n.handleShardsDrained(node, gone)
}

// errPeerRefused indicates that another node could not store a message. The outcome of the publish
// is unknown.
var errPeerRefused = fmt.Errorf("%w: peer failed to store the message: %w", sessionstore.ErrLost, sessionstore.ErrRefused)

// completeForward completes a forwarded message with the peer's result. Each destination that may
// lack the message is either retried or reported as an error to the message's waiter.
func (n *PeerNodes) completeForward(by *peerNode, s *unackedForward, number uint64, a forwardResult) {
	for left := a.left & s.shards; left != 0; left &= left - 1 {
		again := s.clone()
		again.refusedBy, again.number = by, number
		n.shards[bits.TrailingZeros64(left)].requeue(again)
	}
	if a.refused || a.notRetained {
		n.backoff.add(s.m.Topic, !a.refused)
	}
	err := errors.Join(s.failure(&a), n.retryGroups(by, s, &a))
	// Report the message as dropped if no client or outbox will retry it.
	if err != nil && !s.isResent() && !s.origin.InOutbox() {
		reason := drop.NodeUnreachable
		if a.refused {
			reason = drop.StorageError
		}
		n.b.Drops().Report(drop.Event{Reason: reason, To: drop.Node(by.number), Message: s.m, Detail: "the other node did not confirm delivery"})
	}
	s.end(err)
}

// failure returns the error for the destinations that will not be retried, or nil.
func (f *unackedForward) failure(a *forwardResult) error {
	switch {
	case f.isResent() && (a.refused || a.notRetained):
		return errPeerRefused
	case !a.unknown:
		// Report success even if the peer did not retain the message (a.notRetained). Only wills
		// and outbox messages get here with that flag, and they have no publisher that could resend
		// them. The peer reports the drop. This node sends the retained message to the peer again
		// when the next link opens.
		return nil
	case f.shards&^a.left != 0:
		return sessionstore.ErrLost
	// The message has no remaining shard and no shared subscription group that could have failed,
	// so the failure must have been in the peer's retained store.
	case len(f.sharedGroups) == 0 && f.origin.Seq == 0:
		return sessionstore.ErrLost
	}
	return nil
}

// retryGroups looks for another member of each shared subscription group that may not have received
// s. It returns an error instead if a retry could duplicate a QoS 2 message that its publisher can
// resend.
func (n *PeerNodes) retryGroups(by *peerNode, s *unackedForward, a *forwardResult) (err error) {
	for i, with := range s.sharedGroups {
		switch {
		case slices.Contains(a.missed, i):
			seeks := unassignedShareMessage{outgoingMessage: s.clone(), group: with}
			if s.memberSearch != nil {
				seeks.triedNodes = s.memberSearch.triedNodes
			}
			seeks.triedNodes = append(seeks.triedNodes, by.number)
			n.groups.add(&seeks)
		case !a.unknown:
		case a.refused && s.isResent(): // no retry: the client will resend the message
		case s.origin.Seq != 0 || s.m.QoS == 1 || s.lastAttempt:
			again := unassignedShareMessage{outgoingMessage: s.clone(), group: with}
			if a.refused { // back off, because each attempt may deliver another copy to a member
				again.notBefore = time.Now().Add(backoffTime)
			}
			n.groups.add(&again)
		default:
			err = sessionstore.ErrLost
		}
	}
	return err
}

// drainPollInterval is how often a peer's unsent data is checked while waiting for it to drain.
const drainPollInterval = 5 * time.Millisecond

// throttle registers the paused connection, so that reading from it resumes once the
// peer's unsent data has shrunk. It does nothing if connection is nil.
func (ps *peerStream) throttle(connection *broker.Connection) {
	if connection == nil {
		return
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.slow = append(ps.slow, connection)
	if len(ps.slow) == 1 {
		time.AfterFunc(drainPollInterval, ps.resumeThrottled)
	}
}

func (ps *peerStream) resumeThrottled() {
	ps.mu.Lock()
	slow := ps.slow
	if ps.stream != nil && !ps.hasCapacity() {
		slow = nil
		time.AfterFunc(drainPollInterval, ps.resumeThrottled)
	} else {
		ps.slow = nil
	}
	ps.mu.Unlock()
	for _, connection := range slow {
		connection.ResumeReadingLater()
	}
}

// hasCapacity reports whether the stream accepts more data. A congested stream recovers when its
// unsent data falls to half of maxUnsent. The caller must hold mu.
func (ps *peerStream) hasCapacity() bool {
	if ps.congested {
		ps.congested = ps.stream.QueuedBytes() > maxUnsent/2
	}
	return !ps.congested
}

// sendFrame adds a frame to the stream and flushes it. It returns false if the link is down.
func (ps *peerStream) sendFrame(kind byte, body []byte) bool {
	s := ps.add(kind, body)
	if s != nil {
		s.Flush()
	}
	return s != nil
}

// add adds a frame to the stream and returns the stream, which the caller must flush. It returns
// nil if the link is down.
func (ps *peerStream) add(kind byte, body []byte) *mesh.Stream {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.stream != nil {
		if kind == frameFilter || kind == frameFilters || kind == frameOwner || kind == frameAskReceipt {
			ps.changes++
		}
		ps.stream.Add(kind, body)
	}
	return ps.stream
}
