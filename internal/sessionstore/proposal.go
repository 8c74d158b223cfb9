package sessionstore

import (
	"encoding/binary"
	"sync"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/wire"
)

// CommitWaiter waits for commands to be on disk.
type CommitWaiter interface {
	// Expect tells that the waiter was put on a list, and that Done will be called for it. It is
	// called under the lock of a shard and must do no more than count.
	Expect()
	// Done tells how a generation of the shard's commands ended: nil, ErrFull or another refusal.
	// It is called once for each Expect, by a goroutine of the log, and must not block. Commands
	// that take away succeed in spite of a refusal: those who want to hear when give true for
	// again, and get another Done, without an Expect.
	Done(generation uint64, err error) (again bool)
}

// CommitWaiters are up to two waiters for the same command; nil is nobody.
type CommitWaiters struct {
	First, Second CommitWaiter
	// Rests: nobody is promised that the command outlives a crash. It may rest for restTime, to go
	// with others: a proposal costs the same whatever it holds.
	Rests bool
}

// proposal is the commands of a shard that are proposed together: a generation.
type proposal struct {
	shard      *Shard
	generation uint64
	data       []byte
	waiters    []CommitWaiter
	essential  bool   // it must not be refused, and goes on with a full disk
	after      uint64 // the generation of the blobs' log that must be on disk before it is proposed

	// last is the message that was written last, so that others who get it refer to it. The
	// proposal keeps it while it is open.
	last   *message.Message
	number uint64 // of last
	refsAt int    // where its count is in data
}

// proposals are for reuse, by any shard: those that were decided, and that nobody knows any more.
var proposals = sync.Pool{New: func() any { return new(proposal) }}

// recycle gives a proposal back, unless it has grown large.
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

// refer counts one more who gets the last message.
func (p *proposal) refer() {
	refs := p.data[p.refsAt:]
	binary.LittleEndian.PutUint32(refs, binary.LittleEndian.Uint32(refs)+1)
}

// forget lets go of the last message.
func (p *proposal) forget() {
	if p.last != nil {
		p.last.Release()
		p.last = nil
	}
}

// clear appends that nothing is retained for a topic, see Shard.Clear.
func (p *proposal) clear(topic []byte, version uint64) {
	if version == 0 {
		p.data = append(p.data, opClear)
	} else {
		p.data = appendOp(p.data, opCleared, version)
	}
	p.data = wire.AppendBytes(p.data, topic)
}

// wait puts a waiter on the list, unless it is one of the last two there.
func (p *proposal) wait(w CommitWaiter) {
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

// Proposed implements Done: the log tells how it ended.
func (p *proposal) Proposed(err error) { p.shard.decided(p, err) }

// lose tells its waiters that nobody knows what became of it. Whoever has appended to it last may
// still look at it.
func (p *proposal) lose() {
	p.shard.set.pending.Add(-int64(len(p.data)))
	for _, w := range p.waiters {
		w.Done(p.generation, ErrLost)
	}
}

// takingOnly gives the commands of a refused proposal that only take away.
func (p *proposal) takingOnly() []byte {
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
		if c.taking() {
			kept = append(kept, raw...)
		}
	}
}
