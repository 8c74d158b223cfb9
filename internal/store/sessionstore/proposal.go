package sessionstore

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// CommitWaiter is notified when commands are on disk or have failed.
type CommitWaiter interface {
	// Expect is called when the waiter is added to a proposal. Each call is followed by one call to
	// Done. Expect runs under the shard's lock and must only update a counter.
	Expect()
	// Done receives the outcome of a proposal: nil, ErrFull or another error. generation is the
	// proposal's sequence number in its shard. Done is called once per Expect on a goroutine of the
	// log, and must not block.
	//
	// Essential commands, such as deletions, are retried after a rejection. If Done returns true,
	// it is called again with the outcome of the retry, without another call to Expect.
	Done(generation uint64, err error) (again bool)
}

// CommitWaiters holds up to two waiters for one command. Either may be nil.
type CommitWaiters struct {
	First, Second CommitWaiter
	// MayDelay is true if no acknowledgement depends on the command being durable, or if the caller
	// flushes it later. The command may then be delayed for up to lingerTime to be batched with
	// other commands, which saves the fixed cost of a proposal. If a proposal has only such
	// commands and no waiters, the log may defer syncing it to disk.
	MayDelay bool
	// Interleaved tells Shard.Keep that the same message may be stored for more sessions later,
	// with other messages in between. Those sessions then still share one copy of the message per
	// proposal.
	Interleaved bool
	// IsLeased tells Shard.Keep that the message comes from a queue or a backlog, where its
	// delivery frees as much space as it takes here. It is stored even when disk space is low, so
	// the caller must first check ShardSet.HasRoomForLeased.
	IsLeased bool
	// Replaceable tells Shard.Retain that the message need not be stored if a later message for the
	// same topic replaces it. If Replaceable is set, First and Second must be nil.
	Replaceable bool
}

// proposal is a batch of a shard's commands that is proposed to the log as a unit. The proposals of
// a shard are numbered consecutively by generation.
type proposal struct {
	shard      *Shard
	generation uint64
	data       []byte
	waiters    []CommitWaiter
	essential  bool // if true, accepted on a full disk and retried after a rejection
	urgent     bool // a command was appended without CommitWaiters.MayDelay
	// blobGeneration is the generation of the blob log's proposal that must be on disk before this
	// proposal is submitted, or 0 if there is none. It is set if this proposal refers to a blob
	// that is still being written.
	blobGeneration uint64
	copies         []*blobCopy // in a cluster, the copies that must be complete first

	last        storedMessage // the most recently appended message
	interleaved interleavedMessages
}

// proposals is a pool of completed proposals, shared by all shards.
var proposals = sync.Pool{New: func() any { return new(proposal) }}

// recycle returns the proposal to the pool, unless its buffers have grown large.
func (p *proposal) recycle() {
	if cap(p.data) > 64<<10 || cap(p.waiters) > 1024 {
		return
	}
	clear(p.waiters)
	*p = proposal{data: p.data[:0], waiters: p.waiters[:0]}
	proposals.Put(p)
}

// headerSize is the length of an empty proposal.
const headerSize = 1

func (p *proposal) empty() bool { return len(p.data) == headerSize && len(p.waiters) == 0 }

// releaseLast drops the proposal's reference to the most recently appended message.
func (p *proposal) releaseLast() {
	if p.last.m != nil {
		p.last.m.Release()
		p.last.m = nil
	}
}

// retain appends a command that stores or clears a retained message; see Shard.Retain.
func (p *proposal) retain(m *message.Message, version uint64) {
	switch {
	case len(m.Payload) == 0:
		p.clear(m.Topic, version)
	case version == 0:
		p.data = appendRetainedRecord(append(p.data, opRetain), m)
	default:
		p.data = appendRetainedRecord(appendOp(p.data, opRetainAs, version), m)
	}
}

// clear appends a command that clears the retained message of a topic; see Shard.Clear.
func (p *proposal) clear(topic []byte, version uint64) {
	if version == 0 {
		p.data = append(p.data, opClear)
	} else {
		p.data = appendOp(p.data, opCleared, version)
	}
	p.data = wire.AppendBytes(p.data, topic)
}

// addWaiter registers w with the proposal, unless w is nil or is one of the last two registered
// waiters.
func (p *proposal) addWaiter(w CommitWaiter) {
	if w == nil {
		return
	}
	for _, last := range p.waiters[max(0, len(p.waiters)-2):] {
		if last == w {
			return
		}
	}
	w.Expect()
	p.waiters = append(p.waiters, w)
}

// Proposed implements ProposalWaiter.
func (p *proposal) Proposed(err error) { p.shard.handleOutcome(p, err) }

// MayDeferSync implements ProposalWaiter.
func (p *proposal) MayDeferSync() bool { return !p.urgent && len(p.waiters) == 0 }

// failAsLost reports ErrLost to the proposal's waiters. It does not recycle the proposal, because
// the last goroutine that appended to it may still read it.
func (p *proposal) failAsLost() {
	p.shard.set.pending.Add(-int64(len(p.data)))
	for _, w := range p.waiters {
		w.Done(p.generation, ErrLost)
	}
}

// essentialCommands returns the encoded commands that must be retried after the proposal was
// rejected; see command.isEssential.
func (p *proposal) essentialCommands() []byte {
	s, err := parse(p.data)
	if err != nil {
		return nil
	}
	var kept []byte
	var c command
	for {
		raw, ok, err := s.next(&c)
		if err != nil || !ok {
			return kept
		}
		if c.isEssential() {
			kept = append(kept, raw...)
		}
	}
}
