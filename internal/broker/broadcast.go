package broker

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/topic"
)

// A broadcast is a message with too many subscribers to serve in one turn of an event loop. The
// message gets a sequence number and is added to the list of unfinished broadcasts. The event loops
// then visit its subscribers in steps. One such traversal of the subscribers is called a pass (see
// broadcastPass).
//
// Each Client records the sequence number up to which it has received broadcasts. Code that
// delivers to a client, or changes its subscriptions or its session, first calls
// Worker.deliverBroadcasts. Every client therefore sees the same order as if the broadcast had been
// delivered to all subscribers immediately. See docs/design/turns.md.

const (
	// defaultBroadcastFrom is the default of Options.BroadcastFrom.
	defaultBroadcastFrom = 128
	// Every delivery examines the unfinished broadcasts. To limit that cost, fewer messages become
	// broadcasts as the backlog grows. The minimum number of subscribers for a broadcast is
	// Options.BroadcastFrom * (1 + n/passesPerThreshold), where n is the number of unfinished
	// passes.
	passesPerThreshold = 16

	// A pass is full at this many messages or bytes. A publisher that fills a pass is paused until
	// the pass starts.
	maxPassMessages, maxPassBytes = 256, 256 << 10
	// Once the unfinished broadcasts reach this count or this total size in bytes, a publisher that
	// starts another broadcast is paused until that broadcast's pass ends.
	busyBroadcasts, busyBroadcastBytes = 1024, 16 << 20
	// Once the unfinished broadcasts reach this count or this total size in bytes, new messages are
	// delivered immediately instead of as broadcasts. This bounds the backlog from sources that
	// cannot be paused.
	maxBroadcasts, maxBroadcastBytes = 4096, 64 << 20
)

// broadcastState holds the unfinished broadcasts of a node.
type broadcastState struct {
	// list is nil if there are no unfinished broadcasts. It is replaced with mu held.
	list atomic.Pointer[broadcastList]

	mu     sync.Mutex // guards the following fields
	last   uint64     // number of the newest broadcast
	bytes  int
	passes []*broadcastPass // oldest first
}

// broadcastList is an immutable snapshot of the unfinished broadcasts.
type broadcastList struct {
	all  []*broadcast // in ascending order of number
	last uint64       // see broadcastState
}

// broadcast is one message of a broadcastPass. Code that uses the m, blob or pending field must
// hold a reference to the pass (see broadcastPass.acquire).
type broadcast struct {
	number uint64
	pass   *broadcastPass
	index  int     // position in the pass
	start  instant // when the message was routed

	// These fields are copied from the Publication.
	m           *message.Message
	pending     *pendingAck
	blob        *sessionstore.MessageBlob
	routing     *reliableRouting
	shards      uint64
	durableOnly bool
	postponed   postponement

	encoded *sharedEncodings // nil unless the message is large
}

// broadcastPass is a netpoll.Job that visits each subscriber of a set of filters once, and delivers
// a batch of broadcasts to that subscriber. All event loops work on the pass together.
type broadcastPass struct {
	b       *Broker
	home    *netpoll.Loop // starts and finishes the pass
	sets    []*topic.Set[subscription]
	filters []string // the filters of sets, sorted
	// refs counts the goroutines that are delivering messages of this pass. One extra reference is
	// held as long as some subscribers have not been visited.
	refs atomic.Int32

	// These fields are guarded by broadcastState.mu. messages is immutable once started is set.
	started        bool
	messages       []*broadcast
	bytes          int
	previous, next *broadcastPass // unfinished passes over the same sets, which run in sequence
	onStart, onEnd []func()       // non-blocking callbacks that resume waiting publishers

	mu      sync.Mutex // guards the following fields
	cursor  topic.SetCursor[subscription]
	nextSet int // index of the set after the cursor's; above len(sets) when all are visited
}

// countMatches returns the number of matching non-shared subscriptions.
func (p *Publication) countMatches() (n int) {
	for _, set := range p.matches.Sets {
		n += set.Len()
	}
	return n
}

// startBroadcast schedules the delivery to the message's n non-shared subscriptions. It returns
// false if the message does not become a broadcast, in which case the caller must deliver it
// immediately. Regardless of n, it returns false for:
//   - A message for which needsSingleEntry is true.
//   - A message for a single shard's sessions, because that shard may still be opening.
func (p *Publication) startBroadcast(n int) bool {
	b, q := p.w.b, &p.w.b.broadcasts
	n -= len(p.matches.Sets) - 1 // one client may have all the filters
	if n < b.o.BroadcastFrom || p.premerged || p.durableOnly && p.shards&(p.shards-1) == 0 || p.needsSingleEntry() {
		return false
	}
	x := &broadcast{m: p.m.Keep(), blob: p.blob, shards: p.shards & p.localShards, durableOnly: p.durableOnly, routing: p.routing, postponed: p.postponed}
	x.start, x.durableOnly = p.w.turnStart(), x.durableOnly || p.wasDelivered()
	filters := p.listMatchedFilters()
	q.mu.Lock()
	defer q.mu.Unlock()
	var all []*broadcast
	if list := q.list.Load(); list != nil {
		all = list.all
	}
	closing := x.shards&^b.Shards.ServedShards() != 0 // see flushBroadcasts
	if closing || len(all) >= maxBroadcasts || q.bytes >= maxBroadcastBytes || n < b.o.BroadcastFrom*(1+len(q.passes)/passesPerThreshold) {
		x.m.Release()
		return false
	}
	if p.waits && p.m.QoS > 0 && b.sessions != nil {
		p.waiter().Expect()
		x.pending = p.pending
	}
	if x.m.Size() >= minSharedEncoding {
		x.encoded = new(sharedEncodings)
	}
	x.blob.Hold()
	pass := p.choosePass(filters)
	q.last++
	x.number, x.pass, x.index = q.last, pass, len(pass.messages)
	pass.messages = append(pass.messages, x)
	pass.bytes += x.m.Size()
	q.bytes += x.m.Size()
	q.list.Store(&broadcastList{append(all, x), q.last})
	switch {
	case len(all) >= busyBroadcasts || q.bytes >= busyBroadcastBytes:
		p.pausePublisher(&pass.onEnd)
	case pass.isFull() || pass.previous != nil && pass.previous.isFull() && !pass.previous.started:
		p.pausePublisher(&pass.onStart)
	}
	return true
}

// needsSingleEntry reports whether the message must be written to each session shard in one log
// entry, together with its origin. A will below QoS 2 gives up duplicate detection in the shards
// instead, because it can have a whole fleet as subscribers.
func (p *Publication) needsSingleEntry() bool {
	return p.origin != nil && (p.origin.InOutbox() || p.m.QoS == 2 && p.matchesDurable(1))
}

// listMatchedFilters returns the sorted filters of the subscription sets that match the message.
// The result is valid until the next call.
func (p *Publication) listMatchedFilters() []string {
	p.filters = p.filters[:0]
	for _, set := range p.matches.Sets {
		for s := range set.Each {
			p.filters = append(p.filters, routingFilter(s.Filter))
			break
		}
	}
	slices.Sort(p.filters)
	p.filters = slices.Compact(p.filters)
	return p.filters
}

// choosePass returns a pass that covers the message's matching subscription sets and has room for
// another message. It creates such a pass if necessary. The caller must hold broadcastState.mu.
func (p *Publication) choosePass(filters []string) *broadcastPass {
	b, q := p.w.b, &p.w.b.broadcasts
	var last *broadcastPass
	for _, x := range q.passes {
		if x.next == nil && slices.Equal(x.sets, p.matches.Sets) && slices.Equal(x.filters, filters) {
			last = x
		}
	}
	if last != nil && !last.started && !last.isFull() {
		return last
	}
	pass := &broadcastPass{b: b, home: p.w.turn.Loop(), sets: slices.Clone(p.matches.Sets), filters: slices.Clone(filters), previous: last}
	if pass.home == nil {
		pass.home = b.loops[q.last%uint64(len(b.loops))]
	}
	pass.refs.Store(1)
	q.passes = append(q.passes, pass)
	if last != nil {
		last.next = pass
	} else {
		pass.home.Do(pass.start) // posted, so that more messages from this read can join the pass
	}
	return pass
}

func (p *broadcastPass) isFull() bool {
	return len(p.messages) >= maxPassMessages || p.bytes >= maxPassBytes
}

// pausePublisher pauses the client or peer that sent the message, if any. It also appends to
// *waiters a function that resumes that sender.
func (p *Publication) pausePublisher(waiters *[]func()) {
	switch c := p.w.reading; {
	case p.sender == senderPeer:
		resumed := make(chan struct{})
		p.w.peerResumed = resumed
		*waiters = append(*waiters, func() { close(resumed) })
	case p.sender == senderClient && c != nil && c != p.w.closing && c.PauseReading(stopQuantum):
		*waiters = append(*waiters, func() { c.Post((*resumeAfterYield)(c)) })
	}
}

// start closes the pass to further messages and hands it to the event loops.
func (p *broadcastPass) start(*netpoll.Turn) {
	q, loops := &p.b.broadcasts, p.b.loops
	q.mu.Lock()
	p.started = true
	q.mu.Unlock()
	for _, resume := range p.onStart {
		resume()
	}
	n := 0
	for _, set := range p.sets {
		n += set.Len()
	}
	const minSubscribersPerLoop = 32 // with fewer, waking a loop costs more than it saves
	for i := range min(len(loops), 1+n/minSubscribersPerLoop) {
		loops[(p.home.Index()+i)%len(loops)].StartJob(p)
	}
}

// takeSubscribers fills batch with unvisited subscriptions and returns the filled part. The caller
// must hold a reference.
func (p *broadcastPass) takeSubscribers(batch []*subscription) []*subscription {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for n < len(batch) && p.nextSet <= len(p.sets) {
		batch[n] = p.cursor.Next()
		if batch[n] != nil {
			n++
		} else {
			p.nextSet++
			if p.nextSet <= len(p.sets) {
				p.cursor = p.sets[p.nextSet-1].Cursor()
			} else {
				p.release()
			}
		}
	}
	return batch[:n]
}

// acquire takes a reference to the pass. It returns false if all subscribers have been served.
func (p *broadcastPass) acquire() bool {
	for n := p.refs.Load(); n > 0; n = p.refs.Load() {
		if p.refs.CompareAndSwap(n, n+1) {
			return true
		}
	}
	return false
}

// release drops a reference. The caller may hold a client's mutex.
func (p *broadcastPass) release() {
	if p.refs.Add(-1) == 0 {
		p.home.Do(p.finish)
	}
}

// finish removes the pass's broadcasts from the list of unfinished broadcasts, allows their
// publishers to be acknowledged, and starts the next pass over the same subscription sets.
func (p *broadcastPass) finish(t *netpoll.Turn) {
	waited := false
	for _, x := range p.messages {
		x.blob.Release()
		if x.pending != nil {
			waited = waited || x.pending.left.Load() > 1
			x.pending.Done(0, nil)
		}
		x.m.Release()
	}
	p.b.worker(t).MarkDirty()
	if waited {
		p.b.sessions.FlushDirty() // see deliveryContext.inBroadcast
	}
	q := &p.b.broadcasts
	q.mu.Lock()
	defer q.mu.Unlock()
	q.bytes -= p.bytes
	q.passes = slices.DeleteFunc(q.passes, func(x *broadcastPass) bool { return x == p })
	if len(q.passes) == 0 {
		q.list.Store(nil)
	} else {
		rest := slices.DeleteFunc(slices.Clone(q.list.Load().all), func(x *broadcast) bool { return x.pass == p })
		q.list.Store(&broadcastList{rest, q.last})
	}
	if next := p.next; next != nil {
		p.next, next.previous = nil, nil
		next.home.Do(next.start)
	}
	for _, resume := range p.onEnd {
		resume()
	}
}

// awaitBroadcasts blocks until the broadcasts published so far have finished, or ctx is done.
func (b *Broker) awaitBroadcasts(ctx context.Context) error {
	q := &b.broadcasts
	q.mu.Lock()
	ended := make(chan struct{}, len(q.passes))
	for _, p := range q.passes {
		p.onEnd = append(p.onEnd, func() { ended <- struct{}{} })
	}
	q.mu.Unlock()
	for range cap(ended) {
		select {
		case <-ended:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// flushBroadcasts delivers the unfinished broadcasts to the sessions of the shards in the bit mask.
// This node must have stopped serving those shards, so that no later broadcast includes their
// sessions. flushBroadcasts must not be called on an event loop.
func (b *Broker) flushBroadcasts(shards uint64) {
	b.broadcasts.mu.Lock() // waits for a startBroadcast that saw the shards as served
	idle := len(b.broadcasts.passes) == 0
	b.broadcasts.mu.Unlock()
	if idle {
		return
	}
	b.clients.eachIn(shards, func(c *Client) {
		if c.hasFlag(isDurable) {
			b.poller.Turn(func(t *netpoll.Turn) { b.worker(t).flushBroadcastsTo(c) })
		}
	})
	b.sessions.FlushDirty()
}

// PendingBroadcasts returns the number of messages with many subscribers whose delivery has not
// finished.
func (b *Broker) PendingBroadcasts() int {
	if list := b.broadcasts.list.Load(); list != nil {
		return len(list.all)
	}
	return 0
}
