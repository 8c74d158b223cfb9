package sessionstore

import (
	"encoding/binary"
	"hash/fnv"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// OutboxOrigin is the position of a QoS 2 message in the outbox of its publisher's shard. The
// outbox is divided into lanes: ordered sequences of messages, one for each event loop. The
// position accompanies the message during routing, so that destinations can detect duplicates. An
// OutboxOrigin is not safe for concurrent use.
type OutboxOrigin struct {
	Shard int
	Lane  uint16
	Seq   uint64 // sequence number, starting at 1
	Floor uint64 // lowest sequence number that may be routed again; see Shard.Floor
	Term  uint64 // Raft term of the shard's owner; see Shard.Term

	outbox *Shard         // local shard that has the outbox; nil if it is on another node
	pinned []heldProposal // shards whose proposals stay open until Arrive
}

// Origin returns the position of a message in this shard's outbox. lane identifies the event loop
// that routes the message, and seq is its sequence number.
func (s *Shard) Origin(lane uint16, seq uint64) OutboxOrigin {
	return OutboxOrigin{Shard: s.index, Lane: lane, Seq: seq, Term: s.Term, outbox: s}
}

// Closed reports whether the message's outbox is in a shard on this node, and that shard has been
// closed. The message is then routed again by the next node that opens the shard. This node may
// itself reopen the shard, even in the same Raft term, for example after a failed handover.
func (o *OutboxOrigin) Closed() bool { return o.outbox != nil && o.outbox.Closed() }

// Copy returns a copy of the outbox position. The original may hold proposals open until Arrive is
// called, but the copy holds none. Copy returns the zero value for a nil receiver.
func (o *OutboxOrigin) Copy() OutboxOrigin {
	if o == nil {
		return OutboxOrigin{}
	}
	return OutboxOrigin{Shard: o.Shard, Lane: o.Lane, Seq: o.Seq, Floor: o.Floor, Term: o.Term, outbox: o.outbox}
}

// OfGroup returns the outbox position that is used to deduplicate the message's delivery to a
// shared subscription group. filter is the group's full filter.
//
// The group needs its own position because a session can receive the message both directly and
// through the group. The result has a different Lane, which is a hash of the filter and the
// original Lane. The hash includes the original Lane so that different lanes stay separate, because
// Floor is valid only within one lane.
func (o *OutboxOrigin) OfGroup(filter string) OutboxOrigin {
	if o.IsWill() {
		return WillOrigin(o.Seq ^ hashOf(filter))
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte{byte(o.Lane), byte(o.Lane >> 8)})
	_, _ = h.Write([]byte(filter))
	of := o.Copy()
	of.Lane = groupLanes | uint16(h.Sum32()%groupLanes)
	return of
}

// groupLanes is the lowest OutboxOrigin.Lane value used for deliveries to shared subscription
// groups; see OfGroup. Values below willLane identify event loops.
const groupLanes = 1 << 15

// willLane is the OutboxOrigin.Lane of will messages that are not stored in an outbox; see
// WillOrigin.
const willLane = groupLanes - 1

// WillOrigin returns the origin of a will message that is not stored in an outbox. number must be
// nonzero and unique in the cluster, and the same on every node that may publish the will. Wills
// have no order, so a destination recognizes only the most recent ones; see RecentNumbers.
func WillOrigin(number uint64) OutboxOrigin { return OutboxOrigin{Lane: willLane, Seq: number} }

// IsWill reports whether o is a result of WillOrigin. It accepts a nil receiver.
func (o *OutboxOrigin) IsWill() bool { return o != nil && o.Lane == willLane }

// InOutbox reports whether the message is stored in an outbox, from which it is routed again after
// a failure. It returns false for the zero value and for a result of WillOrigin.
func (o *OutboxOrigin) InOutbox() bool { return o.Seq != 0 && o.Lane != willLane }

// heldProposal records that a shard's proposal is held open while a message is being added to the
// proposal.
type heldProposal struct {
	s         *Shard
	written   bool // the message is written to this shard, now or earlier
	duplicate bool // the shard has seen the message before
}

// OutboxRank orders an outbox message among the retained messages of its topic, however late it is
// routed. It is zero for a message that is not retained.
type OutboxRank struct {
	Version    uint64                   // for a client's message in a cluster
	Disconnect message.DisconnectWindow // for a will
}

// Post stores an inbound QoS 2 message and its packet identifier in the outbox, from which the
// message is routed. lane identifies the event loop that routes it. Post returns the message's
// sequence number and the proposal's generation. All lanes share one counter, so sequence numbers
// reflect the publish order even if a client moves between event loops. See OutboxRank for version.
func (s *Shard) Post(w CommitWaiters, sid uint64, id uint16, lane uint16, m *message.Message, version uint64) (seq, generation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	seq = s.post(sid, id, lane, m, OutboxRank{Version: version})
	p := s.mu.open
	s.markEssential(p, m, true)
	s.afterAppend(p, w)
	return seq, p.generation
}

// post appends the command for Post. The caller must hold mu and must call afterAppend next.
func (s *Shard) post(sid uint64, id uint16, lane uint16, m *message.Message, rank OutboxRank) (seq uint64) {
	s.sealIfNoSpace(m)
	l := s.lane(lane)
	s.mu.posted++
	seq = s.mu.posted
	l.last, l.open = seq, append(l.open, seq)
	p := s.mu.open
	p.data = appendOp(p.data, opOutbox, uint64(lane), seq, sid, uint64(id))
	p.data = appendSized(p.data, func(b []byte) []byte {
		if rank.Disconnect.Latest != 0 {
			b = appendDisconnect(append(b, retainedWill), rank.Disconnect)
		} else if rank.Version != 0 {
			b = binary.AppendUvarint(append(b, rankedMessage), rank.Version)
		}
		return appendOutboxRecord(b, m)
	})
	return seq
}

// SkipLostSequences avoids reusing outbox sequence numbers after a quorum repair. A repair can lose
// messages that destinations have already seen. If the numbers of those messages were reused, the
// destinations would discard new messages as duplicates.
//
// The parameter repairs is the number of quorum repairs that the shard has had. The sequence
// counter is advanced to at least repairs<<48, so each repair starts a new range of numbers.
func (s *Shard) SkipLostSequences(repairs uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.posted = max(s.mu.posted, repairs<<48)
}

// appendOutboxRecord encodes an outbox message, preceded by its publish time (Message.Stamp) if
// it has one. Without the publish time, a message recovered from the outbox would be delivered
// again to a subscription that has already received it in a history replay.
func appendOutboxRecord(dst []byte, m *message.Message) []byte {
	if m.Stamp != 0 {
		dst = binary.AppendUvarint(append(dst, versioned), uint64(m.Stamp))
	}
	return appendRecord(dst, m, m.Sender)
}

// decodeOutboxRecord decodes the output of appendOutboxRecord. The message does not alias b, and
// the caller must release it.
func decodeOutboxRecord(b []byte) (*message.Message, error) {
	var stamp message.NodeTimestamp
	if len(b) > 0 && b[0] == versioned {
		r := recordDecoder{wire.Decoder{Rest: b[1:]}}
		stamp = message.NodeTimestamp(r.Uvarint())
		if r.Bad || stamp == 0 {
			return nil, errMalformed
		}
		b = r.Rest
	}
	m, err := decodeOwnedMessage(b)
	if err == nil {
		m.Stamp = stamp
	}
	return m, err
}

// WillID is the packet identifier used for will messages in the outbox.
const WillID = 1

// PostWill atomically moves a session's will message to the outbox, so the next shard owner finds
// the will either in the session or in the outbox. head is the session header without the will.
//
// An outbox entry needs a packet identifier and a session number. PostWill uses WillID as the
// packet identifier, and allocates a session number that is used for nothing else. That session
// number is the first result.
func (s *Shard) PostWill(w CommitWaiters, sid uint64, head *session.Snapshot, lane uint16, m *message.Message, disconnect message.DisconnectWindow) (from, seq, generation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	from = s.mu.next
	s.mu.next++
	seq = s.post(from, WillID, lane, m, OutboxRank{Disconnect: disconnect})
	p := s.mu.open
	s.markEssential(p, m, true) // a will cannot be rejected
	p.data = appendOp(p.data, opReleasePacketID, from, WillID)
	p.data = appendHeadOf(p.data, sid, head)
	s.afterAppend(p, w)
	return from, seq, p.generation
}

// outboxLane is the part of a shard's outbox that one event loop routes, in sequence order.
type outboxLane struct {
	last uint64 // last sequence number used in this lane
	// open lists, in ascending order, the sequence numbers of the messages that may still be in the
	// outbox. These messages may be routed again.
	open []uint64
}

// lane returns the outboxLane with the given number, creating it if needed. The caller must hold
// mu.
func (s *Shard) lane(number uint16) *outboxLane {
	l := s.mu.lanes[number]
	if l == nil {
		l = new(outboxLane)
		s.mu.lanes[number] = l
	}
	return l
}

// SkipEarlierSequences advances the outbox's sequence counter past any number that may have been
// used in the past. A shard that was recovered or restored from a backup may not know all the
// numbers it has used, and destinations would discard a message with a reused number as a
// duplicate.
//
// The parameter now is the current time in Unix milliseconds. The low 48 bits of the counter are
// raised to now*64, which assumes that the shard has used at most 64 numbers per millisecond. The
// top 16 bits are unchanged.
func (s *Shard) SkipEarlierSequences(now int64) {
	const low = 1<<48 - 1
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.posted = max(s.mu.posted, s.mu.posted&^low|uint64(max(0, now))<<6&low)
}

// Sent removes a message from the outbox. Call it once the message is on disk at all of its
// destinations.
func (s *Shard) Sent(p *OutboxOrigin) {
	w := &outboxRemovalWaiter{s, p.Lane, p.Seq}
	s.appendCommand(CommitWaiters{First: w}, func(q *proposal) { q.data = appendOp(q.data, opSent, uint64(p.Lane), p.Seq) })
}

// Reject atomically removes a message from the outbox and frees its packet identifier. The
// publisher may consider the message rejected, so a later shard owner must not find it in the
// outbox and route it. The caller must call Sent afterward.
func (s *Shard) Reject(w CommitWaiters, at *OutboxOrigin, sid uint64, id uint16) {
	s.appendCommand(w, func(p *proposal) {
		p.data = appendOp(appendOp(p.data, opSent, uint64(at.Lane), at.Seq), opReleasePacketID, sid, uint64(id))
	})
}

// outboxRemovalWaiter calls Vacate once the removal of a message from the outbox is on disk.
type outboxRemovalWaiter struct {
	s    *Shard
	lane uint16
	seq  uint64
}

// Expect implements CommitWaiter.
func (w *outboxRemovalWaiter) Expect() {}

// Done implements CommitWaiter.
func (w *outboxRemovalWaiter) Done(_ uint64, err error) (again bool) {
	if err == nil {
		w.s.Vacate(w.lane, w.seq)
	}
	return err != nil
}

// Vacate records that the outbox message at the given position will not be routed again, which lets
// Floor advance. Call Vacate if the log rejected the command that Post appended.
func (s *Shard) Vacate(lane uint16, seq uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.lane(lane)
	if i, ok := slices.BinarySearch(l.open, seq); ok {
		l.open = slices.Delete(l.open, i, i+1)
	}
}

// Floor returns the lowest sequence number that may be routed again, including after a crash. It
// covers one lane of the outbox, that is, the messages of one event loop.
func (s *Shard) Floor(lane uint16) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.lane(lane)
	if len(l.open) > 0 {
		return l.open[0]
	}
	return l.last + 1
}

// pin keeps the open proposal from being sealed until OutboxOrigin.Arrive is called on the given
// position. It also records that the message is written to this shard. It does nothing if the
// position is nil. The caller must hold mu.
func (s *Shard) pin(at *OutboxOrigin) {
	if at != nil {
		at.pin(s).written = true
		// The node has already accepted an outbox message for delivery.
		s.mu.open.essential = s.mu.open.essential || at.InOutbox()
	}
}

// pin returns the heldProposal for shard s, and pins the shard's open proposal on first use. The
// caller must hold the shard's mutex.
func (o *OutboxOrigin) pin(s *Shard) *heldProposal {
	i := slices.IndexFunc(o.pinned, func(p heldProposal) bool { return p.s == s })
	if i < 0 {
		i = len(o.pinned)
		o.pinned = append(o.pinned, heldProposal{s: s})
		s.mu.pins++
	}
	return &o.pinned[i]
}

// outboxLaneID identifies one ordered sequence of outbox messages: a shard and an
// OutboxOrigin.Lane.
type outboxLaneID struct {
	shard int
	lane  uint16
}

// laneDedupState records which messages of one outbox lane count as duplicates in a shard. These
// are the messages that the shard has already seen, and those that have reached all their
// destinations.
type laneDedupState struct {
	upTo   uint64   // all sequence numbers up to and including this one are seen
	seqs   []uint64 // further sequence numbers seen, in ascending order
	pruned int      // number of entries pruned from seqs but not yet from the tables

	wills RecentNumbers // replaces the other fields in willLane
}

// pruneBatchSize is how many pruned sequence numbers accumulate before they are deleted from the
// tables.
const pruneBatchSize = 256

// dedupByLane holds the deduplication state for each sequence of outbox messages. A nil map is
// valid for lookups.
type dedupByLane map[outboxLaneID]*laneDedupState

// getOrCreate returns the deduplication state for the given outboxLaneID, creating it if needed.
func (l dedupByLane) getOrCreate(lane outboxLaneID) *laneDedupState {
	a := l[lane]
	if a == nil {
		a = new(laneDedupState)
		l[lane] = a
	}
	return a
}

// contains reports whether the message at the given position has been seen.
func (l dedupByLane) contains(at *OutboxOrigin) bool {
	a := l[outboxLaneID{at.Shard, at.Lane}]
	return a != nil && a.contains(at)
}

// containsLater reports whether a message with the same Shard and Lane and a higher sequence number
// has been seen.
func (l dedupByLane) containsLater(at *OutboxOrigin) bool {
	a := l[outboxLaneID{at.Shard, at.Lane}]
	return a != nil && len(a.seqs) > 0 && at.Seq < a.seqs[len(a.seqs)-1]
}

// contains reports whether the message at the given position has been seen.
//
// A message also counts as seen if its sequence number is below the highest OutboxOrigin.Floor
// received so far. Such a message has already reached all its destinations. It can arrive only as a
// late copy, which a failed or stalled node sends after the new shard owner has sent the message.
func (s *laneDedupState) contains(at *OutboxOrigin) bool {
	_, here := slices.BinarySearch(s.seqs, at.Seq)
	return here || at.Seq <= s.upTo || s.wills.Contains(at.Seq)
}

// add records a message that has not been seen before, and prunes the sequence numbers below
// at.Floor.
func (s *laneDedupState) add(at *OutboxOrigin) {
	if at.IsWill() {
		s.wills.Add(at.Seq)
		return
	}
	i, _ := slices.BinarySearch(s.seqs, at.Seq)
	s.seqs = slices.Insert(s.seqs, i, at.Seq)
	if at.Floor > s.upTo+1 {
		below, _ := slices.BinarySearch(s.seqs, at.Floor)
		s.seqs = slices.Delete(s.seqs, 0, below)
		s.upTo, s.pruned = at.Floor-1, s.pruned+below
	}
}

// appendSeen appends the command that marks an outbox position as seen by this shard. The caller
// must hold mu.
func (s *Shard) appendSeen(at *OutboxOrigin) {
	p, from := s.mu.open, outboxLaneID{at.Shard, at.Lane}
	if !s.set.exact {
		upTo := at.Seq
		if was := s.mu.arrived[from]; was != nil {
			upTo = max(upTo, was.upTo)
		}
		p.data = appendOp(p.data, opOrigin, uint64(at.Shard), uint64(at.Lane), upTo)
		return
	}
	was, floor := s.mu.arrived.getOrCreate(from), uint64(0)
	if at.IsWill() {
		p.data = appendOp(p.data, opWillSeen, was.wills.positions[at.Seq], at.Seq)
		return
	}
	if was.pruned >= pruneBatchSize {
		was.pruned, floor = 0, was.upTo+1
	}
	p.data = appendOp(p.data, opPassed, uint64(at.Shard), uint64(at.Lane), at.Seq, floor)
}

// Repeated reports whether the message is a duplicate: the shard has already seen it, or is
// currently receiving another copy of it. For a duplicate, the waiter that the caller later
// provides to Arrive is notified once the other copy is on disk.
//
// In a cluster, Repeated also marks a new message as seen, so that concurrent copies count as
// duplicates.
func (s *Shard) Repeated(at *OutboxOrigin) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(at.pinned, func(p heldProposal) bool { return p.s == s }); i >= 0 {
		return at.pinned[i].duplicate
	}
	if s.deliveredLocked(at) {
		return true
	}
	if s.set.exact {
		s.mu.arrived.getOrCreate(outboxLaneID{at.Shard, at.Lane}).add(at)
		at.pin(s) // concurrent duplicates must wait until this copy is on disk
	}
	return false
}

// QoS2DedupCache records in memory which outbox messages were delivered, and keeps each record for
// as long as the message may be sent again. It is used for subscribers whose state does not survive
// a restart. It is safe for concurrent use.
type QoS2DedupCache struct {
	mu    sync.Mutex
	lanes dedupByLane // guarded by mu
}

// Add records a message. It returns false if the message is a duplicate or is stale.
//
// A message is stale if a later message with the same Shard and Lane has been recorded. Every shard
// owner sends the messages of a lane in order, starting with the oldest one that may be
// undelivered. A stale message must therefore have been published before the current subscribers
// subscribed; otherwise it would have been recorded before the later one. This rule does not apply
// to positions from OutboxOrigin.OfGroup.
func (s *QoS2DedupCache) Add(at *OutboxOrigin) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lanes.contains(at) || at.Lane < groupLanes && s.lanes.containsLater(at) {
		return false
	}
	if s.lanes == nil {
		s.lanes = dedupByLane{}
	}
	s.lanes.getOrCreate(outboxLaneID{at.Shard, at.Lane}).add(at)
	return true
}

// Has reports whether Add has recorded the message.
func (s *QoS2DedupCache) Has(at *OutboxOrigin) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lanes.contains(at)
}

// deliveredLocked reports whether the shard has already seen the message. If so, the waiter that
// the caller later provides to Arrive is notified once the earlier copy is on disk. The caller must
// hold mu.
func (s *Shard) deliveredLocked(at *OutboxOrigin) bool {
	if !s.mu.arrived.contains(at) {
		return false
	}
	s.pin(at)
	at.pin(s).duplicate = true
	return true
}

// Arrive finishes routing the message and releases the proposals that were held open for it. Each
// shard that received the message records the outbox position in the same proposal as the message.
//
// Arrive calls the function waiter once for each such shard. The function must return a
// CommitWaiter that is not yet in use elsewhere. That CommitWaiter is notified when the shard's
// proposal is on disk.
func (o *OutboxOrigin) Arrive(waiter func(*Shard) CommitWaiter) {
	for _, p := range o.pinned {
		s := p.s
		s.mu.Lock()
		s.mu.pins--
		if p.written {
			s.appendSeen(o)
			s.afterAppend(s.mu.open, CommitWaiters{First: waiter(s)})
		} else {
			// Nothing was written to this shard, but other commands may have been delayed while its
			// proposal was held open. Schedule a flush for those commands.
			s.set.markDirty(s.index, false)
		}
		s.mu.Unlock()
	}
	o.pinned = nil
}
