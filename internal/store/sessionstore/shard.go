package sessionstore

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// A ShardLog reports these errors, and the shard passes them to CommitWaiter.Done.
var (
	// ErrFull means that free disk space is below the reserve. Nothing was stored.
	ErrFull = errors.New("session store: the disk is full")
	// ErrRefused means that the log rejected the proposal for a reason other than disk space or
	// size. Nothing was stored.
	ErrRefused = errors.New("session store: the write was rejected by the replicated log, and nothing was stored")
	// ErrTooLarge means that the proposal exceeds the log's size limit. Nothing was stored.
	ErrTooLarge = errors.New("session store: the write exceeds the maximum size of a log entry")
	// ErrLost means that the proposal may or may not have been stored. The shard stops accepting
	// commands.
	ErrLost = errors.New("session store: the write may or may not have been stored")
)

// ShardLog is the replicated log of a shard.
type ShardLog interface {
	// Propose submits commands to the log without blocking. If it returns an error, the proposal
	// was rejected and the ProposalWaiter is not notified.
	//
	// Otherwise the waiter is notified exactly once, in proposal order, and never from within
	// Propose. It receives nil when the commands are on disk and applied to the Machine, or an
	// error that matches ErrFull, ErrRefused or ErrLost.
	//
	// The log may use data until it notifies the waiter. The caller must not modify data. An
	// essential proposal is accepted even when the disk is full, because it typically frees space.
	Propose(data []byte, essential bool, done ProposalWaiter) error
}

// ProposalWaiter receives the outcome of a proposal.
type ProposalWaiter interface {
	Proposed(err error)
	// MayDeferSync reports whether the log may report success before the commands are synced,
	// because no acknowledgement depends on them.
	MayDeferSync() bool
}

// maxSealSize is the size in bytes at which the open proposal is sealed and a new one is started.
// LimitProposals can lower the threshold.
const maxSealSize = 512 << 10

// Shard batches the commands of one session shard into proposals for its log. It is safe for
// concurrent use, and its methods do not block.
//
// The proposal that is currently being filled is called the open proposal. Each method that changes
// state appends a command to it, registers the CommitWaiters passed as w, and returns the
// proposal's generation (its sequence number in the shard).
type Shard struct {
	// rejectedBelow and rejectedUntil are updated when the log rejects a proposal. Once generation
	// rejectedUntil has completed, a message with a number below rejectedBelow that is not stored
	// will never be stored.
	rejectedBelow, rejectedUntil atomic.Uint64

	// Term is the Raft term in which this node leads the shard. It is used to detect stale outbox
	// messages from a previous owner. Term must be set before Load, and is 0 if no other node can
	// lead the shard.
	Term uint64
	// Leaving is set by the broker when a planned move of the shard to another node begins.
	Leaving atomic.Bool

	set     *ShardSet
	index   int
	machine int // index of the shard's Machine in the Store
	log     ShardLog

	// done is the generation of the last completed proposal.
	done atomic.Uint64

	mu struct {
		sync.Mutex
		open   *proposal
		ready  []*proposal // sealed, but not yet proposed
		flying *proposal   // the proposal in flight, or nil
		due    bool        // the open proposal must be proposed as soon as possible
		pins   int         // number of callers that keep the open proposal from being sealed
		chunks int         // number of chunks of blob copies in flight
		next   uint64      // next session or message number to assign
		posted uint64      // highest sequence number used in the QoS 2 outbox
		lanes  map[uint16]*outboxLane
		// arrived records which outbox messages this shard has seen. It is nil once duplicates can
		// no longer occur.
		arrived dedupByLane
		lost    bool // the shard is closed; see Close
		losing  bool // a goroutine is running failUnproposed
		// held maps topics to the opRetain commands that are held for coalescing; see coalesce.go.
		held map[string][]byte
		// unsaved holds the topics whose retained message the log has rejected; see
		// unsavedretained.go.
		unsaved map[string]struct{}
	}
}

// Index returns the shard number.
func (s *Shard) Index() int { return s.index }

// Passed reports whether all proposals up to and including generation have completed.
func (s *Shard) Passed(generation uint64) bool { return generation <= s.done.Load() }

// Last starts proposing all commands appended so far. It returns the generation of the last
// non-empty proposal, which the caller can pass to Passed.
func (s *Shard) Last() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.mu.open.generation
	if s.mu.open.empty() {
		last--
	}
	s.flushLocked()
	return last
}

// openProposal starts a new open proposal with the given generation. room is the minimum capacity
// of its buffer, in bytes.
func (s *Shard) openProposal(generation uint64, room int) {
	p := proposals.Get().(*proposal)
	p.shard, p.generation = s, generation
	if cap(p.data) < max(room, 64) {
		p.data = make([]byte, 0, max(room, 64))
	}
	p.data = append(p.data[:0], commandVersion)
	s.mu.open = p
}

// appendCommand calls f under mu to append to the open proposal, registers w, and returns the
// proposal's generation.
func (s *Shard) appendCommand(w CommitWaiters, f func(p *proposal)) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.mu.open
	f(p)
	s.afterAppend(p, w)
	return p.generation
}

// afterAppend must be called after every append to p. It registers the waiters, schedules the shard
// for flushing, and seals the proposal if it is large enough. The caller must hold mu.
func (s *Shard) afterAppend(p *proposal, w CommitWaiters) {
	p.addWaiter(w.First)
	p.addWaiter(w.Second)
	if s.mu.lost {
		s.discard()
		return
	}
	s.mu.due, p.urgent = s.mu.due || !w.MayDelay, p.urgent || !w.MayDelay
	s.set.markDirty(s.index, w.MayDelay)
	if len(p.data) >= s.set.sealSize && s.mu.pins == 0 {
		s.seal()
	}
}

// sealIfNoSpace seals the open proposal if adding m would exceed the log's size limit. Call it
// before pinning the proposal for m, because a pinned proposal cannot be sealed. The caller must
// hold mu.
func (s *Shard) sealIfNoSpace(m *message.Message) { s.sealIfNoSpaceFor(m.Size()) }

// sealIfNoSpaceFor is like sealIfNoSpace for the given number of bytes.
func (s *Shard) sealIfNoSpaceFor(size int) {
	limit := s.set.longest
	if limit > 0 && s.mu.pins == 0 && !s.mu.open.empty() && len(s.mu.open.data)+size > limit {
		s.seal()
	}
}

// Close closes a shard that this node no longer leads. Pending commands and commands appended later
// fail with ErrLost, because this node cannot determine whether other replicas stored them.
func (s *Shard) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.lost {
		return
	}
	s.mu.lost = true
	s.set.shards[s.index].CompareAndSwap(s, nil)
	s.discard()
}

// Abandon closes a shard that cannot be served, and reports it as lost; see NewShared.
func (s *Shard) Abandon() {
	s.Close()
	s.set.lost(s.index)
}

// Shared reports whether the shard belongs to a cluster, where other nodes may lead it.
func (s *Shard) Shared() bool { return s.set.shared }

// Closed reports whether the shard is closed on this node.
func (s *Shard) Closed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.lost
}

// discard fails all unproposed commands with ErrLost. If a proposal is in flight, the commands fail
// only after that proposal completes, so that waiters are notified in log order. The caller must
// hold mu.
func (s *Shard) discard() {
	if !s.mu.open.empty() {
		s.seal()
	}
	if len(s.mu.ready) > 0 && s.mu.flying == nil && s.mu.chunks == 0 && !s.mu.losing {
		s.mu.losing = true
		// Notify the waiters on a separate goroutine, because they take locks that the caller may
		// hold. The goroutine exits when the ready list is empty.
		go s.failUnproposed()
	}
}

func (s *Shard) failUnproposed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.mu.ready) > 0 {
		left := s.mu.ready
		s.mu.ready = nil
		s.mu.Unlock()
		for _, p := range left {
			p.failAsLost()
		}
		s.mu.Lock()
	}
	s.mu.losing = false
}

// Ended reports whether the shard is closed and all of its waiters have been notified. It returns
// true for a nil Shard.
func (s *Shard) Ended() bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.lost && s.mu.flying == nil && s.mu.chunks == 0 && !s.mu.losing && s.mu.open.empty()
}

// seal moves the open proposal to the ready list and opens a new one. The caller must hold mu.
func (s *Shard) seal() {
	p := s.mu.open
	p.releaseLast()
	p.data = p.interleaved.regroupCommands(p.data)
	s.mu.due = false
	s.mu.ready = append(s.mu.ready, p)
	s.set.pending.Add(int64(len(p.data)))
	s.openProposal(p.generation+1, min(len(p.data), s.set.sealSize))
}

// flush proposes the appended commands. A shard has at most one proposal in flight, so that a
// rejection cannot reorder commands. Commands appended in the meantime are batched into the next
// proposal.
func (s *Shard) flush() {
	s.mu.Lock()
	s.mu.due = !s.mu.open.empty()
	s.advanceAndUnlock()
}

// flushLocked is like flush for a caller that holds mu.
func (s *Shard) flushLocked() {
	s.mu.due = !s.mu.open.empty()
	s.advance()
}

// advance submits the next due proposal to the log, unless one is already in flight. The caller
// must hold mu.
func (s *Shard) advance() {
	if p := s.takeDueProposal(); p != nil {
		s.propose(p)
	}
}

// advanceAndUnlock is like advance, but releases mu before it calls the log. The log may spend time
// waking a thread, and holding mu during that time would block the event loops. Unlocking early
// cannot reorder proposals, because only one is in flight at a time.
func (s *Shard) advanceAndUnlock() {
	p := s.takeDueProposal()
	s.mu.Unlock()
	if p != nil {
		s.propose(p)
	}
}

// takeDueProposal marks the next due proposal as in flight and returns it. It returns nil if there
// is none or another is in flight. The caller must hold mu.
func (s *Shard) takeDueProposal() *proposal {
	if s.mu.flying != nil || s.mu.lost {
		return nil
	}
	if len(s.mu.ready) == 0 {
		if !s.mu.due || s.mu.open.empty() || s.mu.pins > 0 || s.blocked(s.mu.open) {
			return nil
		}
		s.seal()
	}
	if s.blocked(s.mu.ready[0]) {
		return nil
	}
	s.mu.flying = s.mu.ready[0]
	s.mu.ready = slices.Delete(s.mu.ready, 0, 1)
	return s.mu.flying
}

// blocked reports whether p refers to a blob that is not on disk yet. If so, it arranges for flush
// to be called when the blob is on disk. The caller must hold mu.
func (s *Shard) blocked(p *proposal) bool {
	if p.awaitsCopy() {
		return true
	}
	if p.blobGeneration == 0 || s.set.Shard(blobShard).Passed(p.blobGeneration) {
		return false
	}
	s.set.blocked.Or(1 << s.index)
	// Check again. The blob may have reached the disk just before this shard's bit in
	// ShardSet.blocked was set, and ShardSet.unblock would then have missed this shard.
	return !s.set.Shard(blobShard).Passed(p.blobGeneration)
}

// proposalForBlob returns the open proposal, and records that it must not be submitted until the
// blob b is on disk. b may be nil. If the open proposal already waits for an earlier blob and is
// not pinned, proposalForBlob first seals it and opens a new one, so that the earlier commands need
// not wait for b as well. The caller must hold mu.
func (s *Shard) proposalForBlob(b *MessageBlob) *proposal {
	p, log := s.mu.open, s.set.Shard(blobShard)
	if b != nil && s.set.shared {
		if s.mu.pins == 0 && p.awaitsCopy() && !slices.Contains(p.copies, b.copyFor(s)) {
			s.seal()
		}
		return s.mu.open
	}
	if b == nil || log.Passed(b.generation) || p.blobGeneration >= b.generation {
		return p
	}
	if p.blobGeneration != 0 && s.mu.pins == 0 {
		s.seal()
		p = s.mu.open
	}
	p.blobGeneration = b.generation
	return p
}

// propose submits p, the proposal in flight, to the log. The caller may hold mu.
func (s *Shard) propose(p *proposal) {
	if err := s.log.Propose(p.data, p.essential, p); err != nil {
		// Report the error on a separate goroutine, because the caller may hold mu. The goroutine
		// exits after this call.
		time.AfterFunc(0, func() { p.Proposed(err) })
	}
}

// retryAfter is the delay before a rejected essential proposal is retried.
const retryAfter = 50 * time.Millisecond

// handleOutcome handles the outcome of the proposal in flight: it notifies the waiters or retries,
// and then submits the next proposal. It runs on a goroutine of the log.
func (s *Shard) handleOutcome(p *proposal, err error) {
	switch {
	case errors.Is(err, ErrLost) && !s.set.shared:
		s.mu.Lock()
		s.mu.lost = true
		s.mu.Unlock()
		if !s.set.store.writeFailure.isStopped() { // after Quit, the log was closed on purpose
			s.set.fail(err)
		}
		return
	case errors.Is(err, ErrLost), err != nil && s.Closed():
		s.Abandon()
		p.failAsLost()
		s.mu.Lock()
		s.mu.flying = nil
		s.discard()
		s.mu.Unlock()
		return
	case err != nil && p.essential && !errors.Is(err, ErrTooLarge):
		time.AfterFunc(retryAfter, func() { // retries once, then returns
			s.mu.Lock()
			s.propose(p)
			s.mu.Unlock()
		})
		return
	case err != nil && s.handleRejection(p, err):
		return
	}
	s.done.Store(p.generation)
	s.set.pending.Add(-int64(len(p.data)))
	if s.index == blobShard {
		s.set.unblock()
	}
	if err == nil {
		for _, w := range p.waiters {
			w.Done(p.generation, nil)
		}
	}
	s.mu.Lock()
	s.mu.flying = nil
	if s.mu.lost {
		s.discard()
	}
	s.advanceAndUnlock()
	p.recycle()
}

// handleRejection reports a rejection to the waiters of p, and proposes its essential commands
// again under the same generation. It returns false if there is nothing to retry.
func (s *Shard) handleRejection(p *proposal, err error) bool {
	rest := p.essentialCommands()
	// If all commands are essential, retry the whole proposal without notifying the waiters.
	if len(rest) == len(p.data)-headerSize {
		p.essential = true
		s.mu.Lock()
		s.propose(p)
		s.mu.Unlock()
		return true
	}
	s.noteRejection()
	if !errors.Is(err, ErrTooLarge) {
		s.markUnsaved(p)
	}
	var again []CommitWaiter
	for _, w := range p.waiters {
		if w.Done(p.generation, err) {
			again = append(again, w)
		}
	}
	s.set.store.blobs.releaseAll(p.data)
	if len(rest) == 0 && len(again) == 0 {
		return false
	}
	q := &proposal{shard: s, generation: p.generation, data: append([]byte{commandVersion}, rest...), waiters: again, essential: true, urgent: p.urgent}
	s.set.pending.Add(int64(len(q.data) - len(p.data)))
	s.mu.Lock()
	s.mu.flying = q
	s.propose(q)
	s.mu.Unlock()
	return true
}

// NewSession returns the number for a new session.
func (s *Shard) NewSession() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.next++
	return s.mu.next - 1
}

// Head stores the session header, which is the session without its subscriptions, messages and
// packet identifiers.
func (s *Shard) Head(w CommitWaiters, sid uint64, n *session.Snapshot) uint64 {
	return s.appendCommand(w, func(p *proposal) { p.data = appendHeadOf(p.data, sid, n) })
}

func appendHeadOf(dst []byte, sid uint64, n *session.Snapshot) []byte {
	return appendSized(appendOp(dst, opHead, sid), func(b []byte) []byte { return appendHead(b, n) })
}

// DeleteSession deletes a session. The caller must pass the numbers that Keep returned for the
// session's messages. Messages for which Drop or Received has been called must be left out.
func (s *Shard) DeleteSession(w CommitWaiters, sid uint64, numbers []uint64) uint64 {
	return s.appendCommand(w, func(p *proposal) {
		p.data = appendOp(p.data, opEnd, sid)
		p.data = appendSized(p.data, func(b []byte) []byte {
			for _, n := range numbers {
				b = binary.AppendUvarint(b, n)
			}
			return b
		})
	})
}

// Subscribe stores a subscription, replacing any with the same filter. group is the consumer group
// of a queue subscription, or "".
func (s *Shard) Subscribe(w CommitWaiters, sid uint64, filter string, o *session.SubOptions, group string) uint64 {
	return s.appendCommand(w, func(p *proposal) {
		p.data = wire.AppendBytes(appendOp(p.data, opSubscribe, sid), filter)
		p.data = appendSized(p.data, func(b []byte) []byte { return appendOptions(b, o, group) })
	})
}

// Unsubscribe deletes a subscription.
func (s *Shard) Unsubscribe(w CommitWaiters, sid uint64, filter string) uint64 {
	return s.appendCommand(w, func(p *proposal) { p.data = wire.AppendBytes(appendOp(p.data, opUnsubscribe, sid), filter) })
}

// Keep stores a message that is queued for a session or in flight to it. It returns the message
// number and the proposal's generation.
//
// Parameters:
//
//   - o.Message must be a reference-counted copy from Message.Keep.
//   - last is the number of the session's previous message. The returned number is always higher.
//   - at is the message's outbox position, or nil. If it is not nil, the proposal stays open until
//     at.Arrive is called.
//   - blob is nil unless the message is already stored as a blob.
func (s *Shard) Keep(w CommitWaiters, sid, last uint64, o *session.SnapshotMessage, at *OutboxOrigin, blob *MessageBlob) (number, generation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if blob == nil {
		s.sealIfNoSpace(o.Message)
	}
	p := s.proposalForBlob(blob)
	s.pin(at)
	stored := &p.last
	var earlier *interleavedMessage
	if stored.m != o.Message || stored.number <= last {
		if e := p.interleaved.newest[o.Message]; e != nil && e.number > last {
			earlier, stored = e, &e.storedMessage
		} else {
			s.storeMessage(p, w, o.Message, blob)
			s.markEssential(p, o.Message, w.First != nil || at.IsWill())
		}
	}
	p.essential = p.essential || w.IsLeased
	stored.addReference(p.data)
	from := len(p.data)
	p.data = appendKeep(p.data, sid, o)
	if earlier != nil {
		p.interleaved.addKeep(earlier, byteRange{from, len(p.data)})
	}
	number = stored.number
	s.afterAppend(p, w)
	return number, p.generation
}

// storeMessage appends an opMessage command to p and sets p.last. The caller must hold mu.
func (s *Shard) storeMessage(p *proposal, w CommitWaiters, m *message.Message, blob *MessageBlob) {
	p.releaseLast()
	p.last = storedMessage{m: m.Keep(), number: s.mu.next}
	s.mu.next++
	p.data, p.last.refsAt = appendMessage(p.data, p.last.number, m, blob.addReference(p))
	p.last.end = len(p.data)
	if w.Interleaved {
		p.interleaved.addMessage(p.last)
	}
}

// Atomically calls f and puts all commands that f appends into one proposal, so that either all or
// none of the commands survive a crash.
//
// The function f may store the message m, and must return true if it did. In that case, the
// proposal is retried if the log rejects it. Any other commands that f appends must be small, and f
// must not wait for the log.
func (s *Shard) Atomically(m *message.Message, f func() bool) {
	s.mu.Lock()
	s.sealIfNoSpace(m)
	s.mu.pins++
	s.mu.Unlock()
	stored := f()
	s.mu.Lock()
	defer s.mu.Unlock()
	if stored {
		s.markEssential(s.mu.open, m, true)
	}
	s.mu.pins--
	s.afterAppend(s.mu.open, CommitWaiters{})
}

// markEssential marks p as essential if it is too late to reject the message m. An essential
// proposal is stored even when disk space is low, and is retried after a rejection. It is too late
// to reject m in these cases:
//   - The broker has admitted m, or m is a will message (the parameter admitted is true).
//   - m clears a retained message.
//
// ShardSet.Grow limits the space used this way. The caller must hold mu.
func (s *Shard) markEssential(p *proposal, m *message.Message, admitted bool) {
	if (admitted || m.Retain && len(m.Payload) == 0) && s.set.Grow(m.Size()) {
		p.essential = true
	}
}

// Assign stores the packet identifier with which a queued QoS 2 message is sent.
func (s *Shard) Assign(w CommitWaiters, sid, number uint64, id uint16) uint64 {
	return s.appendCommand(w, func(p *proposal) { p.data = appendOp(p.data, opAssign, sid, number, uint64(id)) })
}

// Received records that the client has acknowledged a QoS 2 message with PUBREC.
func (s *Shard) Received(w CommitWaiters, sid, number uint64, id uint16) uint64 {
	return s.appendCommand(w, func(p *proposal) { p.data = appendOp(p.data, opReceived, sid, number, uint64(id)) })
}

// Drop deletes a message from a session. inflight2 is true for an in-flight QoS 2 message, and
// received is true if Received was called for it. See session.Journal.
func (s *Shard) Drop(w CommitWaiters, sid, number uint64, inflight2, received bool) uint64 {
	op := byte(opDrop)
	switch {
	case received:
		op = opFinish
	case inflight2:
		op = opDropSent
	}
	return s.appendCommand(w, func(p *proposal) { p.data = appendOp(p.data, op, sid, number) })
}

// StorePacketID stores the packet identifier of an inbound QoS 2 message. The message has already
// been admitted, so the command is stored even when disk space is low.
func (s *Shard) StorePacketID(w CommitWaiters, sid uint64, id uint16) uint64 {
	return s.appendCommand(w, func(p *proposal) { p.data, p.essential = appendOp(p.data, opStorePacketID, sid, uint64(id)), true })
}

// ReleasePacketID deletes the packet identifier of an inbound QoS 2 message after the client's
// PUBREL.
func (s *Shard) ReleasePacketID(w CommitWaiters, sid uint64, id uint16) uint64 {
	return s.appendCommand(w, func(p *proposal) { p.data = appendOp(p.data, opReleasePacketID, sid, uint64(id)) })
}

// Retain stores a retained message. A message without a payload clears its topic.
//
// Retain first calls the callback set, which must update the in-memory retained store. The callback
// returns the message's version, which on a standalone node is usually 0 for none. If the
// callback succeeds, Retain persists m. Both steps run under the shard's lock, so changes are made
// in the same order in memory and in the log.
//
// Retain returns the proposal's generation (0 if m is coalesced), or the callback's error.
func (s *Shard) Retain(w CommitWaiters, m *message.Message, at *OutboxOrigin, set func(*message.Message) (version uint64, err error)) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sealIfNoSpace(m)
	version, err := set(m)
	if err != nil {
		return 0, err
	}
	s.discardHeld(m.Topic)
	s.forgetUnsaved(m.Topic)
	if w.Replaceable && at == nil && version == 0 && len(m.Payload) > 0 && s.coalesce(m) {
		return 0, nil
	}
	s.pin(at)
	p := s.mu.open
	if w.First != nil && len(m.Payload) > 0 {
		s.markEssential(p, m, true)
	}
	p.retain(m, version)
	s.afterAppend(p, w)
	return p.generation, nil
}

// Clear deletes the stored retained message of a topic if the callback, gone, returns true. The
// callback runs under the shard's lock. If the callback returns a nonzero version, that version is
// stored as a tombstone. Version 0 deletes the record entirely, including any tombstone.
func (s *Shard) Clear(topic []byte, gone func() (version uint64, yes bool)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if version, yes := gone(); yes {
		s.discardHeld(topic)
		s.forgetUnsaved(topic)
		s.mu.open.clear(topic, version)
		s.afterAppend(s.mu.open, CommitWaiters{MayDelay: true})
	}
}
