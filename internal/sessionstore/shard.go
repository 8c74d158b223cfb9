package sessionstore

import (
	"encoding/binary"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/wire"
)

// The answers of a Log that a CommitWaiter may be told.
var (
	// ErrFull: the disk has reached its reserve. Nothing was stored.
	ErrFull = errors.New("state: the disk is full")
	// ErrRefused: the log did not take it, for another reason. Nothing was stored.
	ErrRefused = errors.New("state: refused")
	// ErrTooLarge: no log takes so much at once. Nothing was stored.
	ErrTooLarge = errors.New("state: more than the log takes at once")
	// ErrLost: it is not known whether it was stored. The shard goes no further.
	ErrLost = errors.New("state: the outcome is unknown")
)

// ShardLog is what a shard needs of a replicated log.
type ShardLog interface {
	// Propose hands commands to the log, which has done told how that ended, once: nil when they
	// are on disk and were applied to the Machine, or one of ErrFull, ErrRefused, ErrLost, or an
	// error that wraps one. It is told in the order of proposing, and never within Propose.
	// essential commands make room, and go on when the disk is full. data must not be changed. It
	// may be used until done is told. Propose does not block. An error is a refusal, and done is
	// not told.
	Propose(data []byte, essential bool, done ProposalWaiter) error
}

// ProposalWaiter is told how a proposal ended.
type ProposalWaiter interface{ Proposed(err error) }

// mostSealSize is the number of bytes from which a proposal is closed and another one begun, where
// the log takes more than that.
const mostSealSize = 512 << 10

// Shard is one part of the state: a log, and what is proposed to it next. Its methods may be called
// by any goroutine, and do not block. Each appends a command, puts w on the list of those who are
// told when it is on disk, and gives the generation that it is of.
type Shard struct {
	// Term is in which this node leads the shard: what an earlier owner sends of its outbox is
	// late. It is set before Load; 0 where no other node can lead it.
	Term uint64

	set     *ShardSet
	index   int
	machine int // number of its machine
	log     ShardLog

	// done is the generation up to which everything was decided.
	done atomic.Uint64

	mu struct {
		sync.Mutex
		open   *proposal
		ready  []*proposal // closed, not proposed yet
		flying *proposal   // the one that the log has
		due    bool        // not all of open rests any more
		pins   int         // as long as there are some, open is not closed
		next   uint64      // number of the next session or message
		posted uint64      // the last place that was used in any lane
		lanes  map[uint16]*outboxLane
		// arrived says what was here, by the lanes of all outboxes; nil when nothing comes twice
		// any more.
		arrived dedupByLane
		lost    bool // see Close
		losing  bool // a goroutine tells that
	}
}

// Index is the number of the shard.
func (s *Shard) Index() int { return s.index }

// Passed tells whether everything up to a generation was decided.
func (s *Shard) Passed(generation uint64) bool { return generation <= s.done.Load() }

// Last proposes what has been appended so far, and gives the last generation of it.
func (s *Shard) Last() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.mu.open.generation
	if s.mu.open.empty() {
		last--
	}
	s.push()
	return last
}

// begin starts the first proposal, or the one after the generation.
func (s *Shard) begin(generation uint64, room int) {
	p := proposals.Get().(*proposal)
	p.shard, p.generation = s, generation
	if cap(p.data) < max(room, 64) {
		p.data = make([]byte, 0, max(room, 64))
	}
	p.data = append(p.data[:0], commandVersion)
	s.mu.open = p
}

// change lets f append to the open proposal, and gives its generation.
func (s *Shard) change(w CommitWaiters, f func(p *proposal)) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.mu.open
	f(p)
	s.changed(p, w)
	return p.generation
}

// changed follows every append. The caller holds s.mu.
func (s *Shard) changed(p *proposal, w CommitWaiters) {
	p.wait(w.First)
	p.wait(w.Second)
	if s.mu.lost {
		s.discard()
		return
	}
	s.mu.due = s.mu.due || !w.Rests
	s.set.touch(s.index, w.Rests)
	if len(p.data) >= s.set.sealSize && s.mu.pins == 0 {
		s.seal()
	}
}

// room closes the open proposal if it would be longer with a message than the log takes. It is
// called before the message is pinned. The caller holds s.mu.
func (s *Shard) room(m *message.Message) {
	most := s.set.longest
	if most > 0 && s.mu.pins == 0 && !s.mu.open.empty() && len(s.mu.open.data)+m.Size() > most {
		s.seal()
	}
}

// Close ends a shard that this node does not lead any more. What was not decided, and what is
// appended from now on, comes to ErrLost: others may have it or not, and nobody here may say
// anything of it.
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

// Shared tells whether other nodes may lead the shard.
func (s *Shard) Shared() bool { return s.set.shared }

// Closed tells whether the shard has ended on this node.
func (s *Shard) Closed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.lost
}

// discard ends what was not proposed, after what was: waiters hear of their losses in the order of
// the log. The caller holds s.mu.
func (s *Shard) discard() {
	if !s.mu.open.empty() {
		s.seal()
	}
	if len(s.mu.ready) > 0 && s.mu.flying == nil && !s.mu.losing {
		s.mu.losing = true
		go s.loseAll() // ends by itself; waiters take locks that the caller may hold
	}
}

func (s *Shard) loseAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.mu.ready) > 0 {
		left := s.mu.ready
		s.mu.ready = nil
		s.mu.Unlock()
		for _, p := range left {
			p.lose()
		}
		s.mu.Lock()
	}
	s.mu.losing = false
}

// Ended tells whether the shard is closed, and everybody has heard what came of all that was
// appended. One that never was has ended.
func (s *Shard) Ended() bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.lost && s.mu.flying == nil && !s.mu.losing && s.mu.open.empty()
}

// seal closes the open proposal. The caller holds s.mu.
func (s *Shard) seal() {
	p := s.mu.open
	p.forget()
	s.mu.due = false
	s.mu.ready = append(s.mu.ready, p)
	s.set.pending.Add(int64(len(p.data)))
	s.begin(p.generation+1, min(len(p.data), s.set.sealSize))
}

// flush proposes what there is, unless the log has something of the shard already: one at a time,
// so that a refusal cannot change the order. Whatever comes meanwhile goes together.
func (s *Shard) flush() {
	s.mu.Lock()
	s.push()
	s.mu.Unlock()
}

// push is flush. The caller holds s.mu.
func (s *Shard) push() {
	s.mu.due = !s.mu.open.empty()
	s.advance()
}

// advance proposes what is due, when the log has nothing of the shard. The caller holds s.mu.
func (s *Shard) advance() {
	if s.mu.flying != nil || s.mu.lost {
		return
	}
	if len(s.mu.ready) == 0 {
		if !s.mu.due || s.mu.open.empty() || s.mu.pins > 0 || s.blocked(s.mu.open) {
			return
		}
		s.seal()
	}
	if s.blocked(s.mu.ready[0]) {
		return
	}
	s.mu.flying = s.mu.ready[0]
	s.mu.ready[0] = nil
	s.mu.ready = s.mu.ready[1:]
	s.propose(s.mu.flying)
}

// blocked tells whether a proposal refers to a blob that is not on disk. Then flush is called again
// when it is. The caller holds s.mu.
func (s *Shard) blocked(p *proposal) bool {
	if p.after == 0 || s.set.Shard(blobs).Passed(p.after) {
		return false
	}
	s.set.blocked.Or(1 << s.index)
	return !s.set.Shard(blobs).Passed(p.after) // it may have been decided just now
}

// refer gives the open proposal for a reference to a blob. One that waits for an earlier blob is
// closed, so that it need not wait for this one. The caller holds s.mu.
func (s *Shard) refer(b *MessageBlob) *proposal {
	p, log := s.mu.open, s.set.Shard(blobs)
	if b == nil || log.Passed(b.generation) || p.after >= b.generation {
		return p
	}
	if p.after != 0 && s.mu.pins == 0 {
		s.seal()
		p = s.mu.open
	}
	p.after = b.generation
	return p
}

// propose hands a proposal to the log. The caller holds s.mu.
func (s *Shard) propose(p *proposal) {
	if err := s.log.Propose(p.data, p.essential, p); err != nil {
		time.AfterFunc(0, func() { p.Proposed(err) }) // ends by itself
	}
}

// retryAfter is the time between two attempts to propose what must be.
const retryAfter = 50 * time.Millisecond

// decided takes the end of a proposal. It runs on a goroutine of the log.
func (s *Shard) decided(p *proposal, err error) {
	switch {
	case errors.Is(err, ErrLost) && !s.set.shared:
		s.mu.Lock()
		s.mu.lost = true
		s.mu.Unlock()
		s.set.fail(err)
		return
	case errors.Is(err, ErrLost), err != nil && s.Closed():
		s.Close()
		s.set.lost(s.index)
		p.lose()
		s.mu.Lock()
		s.mu.flying = nil
		s.discard()
		s.mu.Unlock()
		return
	case err != nil && p.essential && !errors.Is(err, ErrTooLarge):
		time.AfterFunc(retryAfter, func() { // ends by itself
			s.mu.Lock()
			s.propose(p)
			s.mu.Unlock()
		})
		return
	case err != nil && s.refused(p, err):
		return
	case err == nil && !p.essential:
		s.set.noteFull(false)
	}
	s.done.Store(p.generation)
	s.set.pending.Add(-int64(len(p.data)))
	if s.index == blobs {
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
	s.advance()
	s.mu.Unlock()
	p.recycle()
}

// refused tells of a refusal, and proposes again, in the same place, what it must not stop. It
// gives false when there is no such thing.
func (s *Shard) refused(p *proposal, err error) bool {
	rest := p.takingOnly()
	if len(rest) == len(p.data)-headerSize { // nobody has to hear of it
		p.essential = true
		s.mu.Lock()
		s.propose(p)
		s.mu.Unlock()
		return true
	}
	if errors.Is(err, ErrFull) {
		s.set.noteFull(true)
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
	q := &proposal{shard: s, generation: p.generation, data: append([]byte{commandVersion}, rest...), waiters: again, essential: true}
	s.set.pending.Add(int64(len(q.data) - len(p.data)))
	s.mu.Lock()
	s.mu.flying = q
	s.propose(q)
	s.mu.Unlock()
	return true
}

// NewSession gives a number to a session that begins.
func (s *Shard) NewSession() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.next++
	return s.mu.next - 1
}

// Head stores a session without its lists.
func (s *Shard) Head(w CommitWaiters, sid uint64, n *session.Snapshot) uint64 {
	return s.change(w, func(p *proposal) { p.data = appendHeadOf(p.data, sid, n) })
}

func appendHeadOf(dst []byte, sid uint64, n *session.Snapshot) []byte {
	return appendSized(appendOp(dst, opHead, sid), func(b []byte) []byte { return appendHead(b, n) })
}

// End forgets a session. numbers are those of all its messages that have not been dropped and are
// not Received.
func (s *Shard) End(w CommitWaiters, sid uint64, numbers []uint64) uint64 {
	return s.change(w, func(p *proposal) {
		p.data = appendOp(p.data, opEnd, sid)
		p.data = appendSized(p.data, func(b []byte) []byte {
			for _, n := range numbers {
				b = binary.AppendUvarint(b, n)
			}
			return b
		})
	})
}

// Subscribe stores a subscription in place of the one with the same filter. group is that of a
// subscription to a queue, else "".
func (s *Shard) Subscribe(w CommitWaiters, sid uint64, filter string, o *session.SubOptions, group string) uint64 {
	return s.change(w, func(p *proposal) {
		p.data = wire.AppendBytes(appendOp(p.data, opSubscribe, sid), filter)
		p.data = appendSized(p.data, func(b []byte) []byte { return appendOptions(b, o, group) })
	})
}

// Unsubscribe forgets a subscription.
func (s *Shard) Unsubscribe(w CommitWaiters, sid uint64, filter string) uint64 {
	return s.change(w, func(p *proposal) { p.data = wire.AppendBytes(appendOp(p.data, opUnsubscribe, sid), filter) })
}

// Keep stores a message that waits for a session or is in flight to it. source is the filter of the
// shared subscription that it came by, or "". last is the number of the session's last message: no
// message is twice under one number in a session. o.Message must be a kept one. With a place, the
// proposal stays open until Arrive. blob is the message, if it is stored already, else nil.
func (s *Shard) Keep(w CommitWaiters, sid, last uint64, o *session.SnapshotMessage, source string, at *OutboxOrigin, blob *MessageBlob) (number, generation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if blob == nil {
		s.room(o.Message)
	}
	s.pin(at)
	p := s.refer(blob)
	if p.last != o.Message || p.number <= last {
		p.forget()
		p.last, p.number = o.Message.Keep(), s.mu.next
		s.mu.next++
		p.data, p.refsAt = appendMessage(p.data, p.number, o.Message, blob)
		blob.Hold()
	}
	p.refer()
	s.insist(p, o.Message)
	p.data = appendKeep(p.data, sid, o, source)
	number = p.number
	s.changed(p, w)
	return number, p.generation
}

// insist has two kinds of messages go on in spite of a refusal or a full disk. One that clears what
// is retained makes room, and whoever subscribes has to hear of it. A will between nodes is not
// sent again by anybody. The caller holds s.mu.
func (s *Shard) insist(p *proposal, m *message.Message) {
	if (m.Will || m.Retain && len(m.Payload) == 0) && s.set.Grow(m.Size()) {
		p.essential = true
	}
}

// Assign stores the packet identifier of a message of QoS 2 that waited.
func (s *Shard) Assign(w CommitWaiters, sid, number uint64, id uint16) uint64 {
	return s.change(w, func(p *proposal) { p.data = appendOp(p.data, opAssign, sid, number, uint64(id)) })
}

// Received stores that the client has a message of QoS 2.
func (s *Shard) Received(w CommitWaiters, sid, number uint64, id uint16) uint64 {
	return s.change(w, func(p *proposal) { p.data = appendOp(p.data, opReceived, sid, number, uint64(id)) })
}

// Drop forgets a message; see session.Journal.
func (s *Shard) Drop(w CommitWaiters, sid, number uint64, inflight2, received bool) uint64 {
	op := byte(opDrop)
	switch {
	case received:
		op = opFinish
	case inflight2:
		op = opDropSent
	}
	return s.change(w, func(p *proposal) { p.data = appendOp(p.data, op, sid, number) })
}

// Take stores the packet identifier of a message of QoS 2 from the client.
func (s *Shard) Take(w CommitWaiters, sid uint64, id uint16) uint64 {
	return s.change(w, func(p *proposal) { p.data = appendOp(p.data, opTake, sid, uint64(id)) })
}

// Free stores that the client has released a packet identifier.
func (s *Shard) Free(w CommitWaiters, sid uint64, id uint16) uint64 {
	return s.change(w, func(p *proposal) { p.data = appendOp(p.data, opFree, sid, uint64(id)) })
}

// Retain has set put a message into the store of retained messages, and stores it too unless that
// fails: both in the same order as every other change of the shard. A message without payload
// clears its topic. An error is that of set, which gives the version that the message has among
// those of its topic on all nodes, and 0 where there are no others.
func (s *Shard) Retain(w CommitWaiters, m *message.Message, at *OutboxOrigin, set func(*message.Message) (version uint64, err error)) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.room(m)
	version, err := set(m)
	if err != nil {
		return 0, err
	}
	s.pin(at)
	p := s.mu.open
	switch {
	case len(m.Payload) == 0:
		p.clear(m.Topic, version)
	case version == 0:
		p.data = appendSizedRecord(append(p.data, opRetain), m, m.Sender)
	default:
		p.data = appendSizedRecord(appendOp(p.data, opRetainAs, version), m, m.Sender)
	}
	s.changed(p, w)
	return p.generation, nil
}

// Clear stores that nothing is retained for a topic, if gone says so, and since which version; with
// 0 that is forgotten too.
func (s *Shard) Clear(topic []byte, gone func() (version uint64, yes bool)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if version, yes := gone(); yes {
		s.mu.open.clear(topic, version)
		s.changed(s.mu.open, CommitWaiters{Rests: true})
	}
}
