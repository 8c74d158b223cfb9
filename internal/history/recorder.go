package history

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

const (
	blockSize = 64 << 10
	// flushInterval is the maximum time that a message is buffered before it is written to the log.
	flushInterval = time.Second
	// MaxMessage is the maximum size in bytes of a recorded message, counting its topic, properties
	// and payload.
	MaxMessage = 1 << 20
	// maxWaiting limits the total size in bytes of the blocks queued for the log. Blocks stay
	// queued until the next flush or until they fill a batch, because one disk write costs as much
	// as recording a thousand messages.
	maxWaiting = 16 << 20
	// maxBatch is the maximum number of bytes written to the log at a time. The log keeps buffers
	// of this size.
	maxBatch = 512 << 10
	// batchThreshold is the number of queued bytes that triggers a write, because another block
	// might not fit in the batch.
	batchThreshold = maxBatch - 2*blockSize
	// logOverhead is an upper bound on the bytes that the log adds to each block and to each batch.
	logOverhead = 64
	// retryPause is the delay before a failed write is retried. If the write still fails after
	// retryTime, its blocks are dropped. Storing them much later would be useless, because readers
	// look for a message only in the blocks stored within maxStoreDelay of its publish time.
	retryPause = 100 * time.Millisecond
	retryTime  = maxStoreDelay * time.Millisecond / 3
	// stopTime is how long Stop waits for the log.
	stopTime = time.Second
)

// Options configures a Recorder.
type Options struct {
	Node    uint16       // this node's number, as in message.NodeTimestamp
	Now     func() int64 // returns the current node time in milliseconds
	Loops   int          // number of event loops that publish
	Exclude []string     // topic filters whose messages are not recorded
	// MaxRate limits the bytes per second recorded for each client; 0 means no limit. Short bursts
	// may exceed it.
	MaxRate int
	Budgets []*TopicByteBudget // a message is recorded only if every budget allows it
	// Usage returns how full the log is. While the log is nearly full, the recorder omits large
	// messages and messages from the heaviest publishers, so that all other messages can stay in
	// the log for MaxAge. If Usage is nil, no message is omitted for lack of space. Usage is never
	// called concurrently with itself or with Store.
	Usage  func() Usage
	MaxAge time.Duration
	// Members returns the numbers of the cluster's nodes, including this one. It is called on any
	// goroutine, and may be nil. See Recorder.MembersChanged.
	Members func() []uint16
	// HasRetained is true if the node has retained messages before it records any message.
	HasRetained bool
	// MaxBatch limits the bytes in one call to Store, including the log's overhead. Messages larger
	// than half of it are not recorded. It must be at least twice blockSize. The default and
	// maximum is twice MaxMessage.
	MaxBatch int
	// Store appends blocks to the log and returns the offset after the last block. The blocks have
	// consecutive sequence numbers, starting at seq. After an error, the recorder retries the
	// blocks with the same numbers, and Store must not store any block twice. Store is never called
	// concurrently.
	Store func(ctx context.Context, seq uint64, blocks [][]byte) (end uint64, err error)
}

// Recorder batches published messages into blocks and stores them in the history log. Its methods
// are safe for concurrent use.
type Recorder struct {
	o      Options
	lanes  []recorderLane // one buffer per event loop, plus a last one for all other goroutines
	spare  sync.Pool      // pool of *blockDraft, to reuse their buffers
	counts [2]atomic.Uint64
	space  *spaceGuard // nil without Options.Usage
	began  int64       // time at which the recorder started

	mu struct { // lock order: recorderLane.mu before this mutex
		sync.Mutex
		waiting []sealedBlock // blocks queued for the log, in order for each event loop
		bytes   int
		lost    lossRecord // time range of dropped blocks not yet reported in a block header
		// membersChanged is true if no queued or stored block has the current members.
		membersChanged bool
	}

	// These channels wake the run goroutine: draftStarted when a new block is started, and
	// batchReady when enough blocks are queued to fill a batch.
	draftStarted, batchReady chan struct{}
	// Flush requests, each with a channel for its result.
	flushes chan chan<- flushResult
	stop    chan struct{}
	abort   context.CancelFunc
	running sync.WaitGroup

	// These fields are owned by the run goroutine.
	seq uint64 // sequence number of the next block
	end uint64 // log offset after the last stored block
}

// sealedBlock is an encoded block that is queued for the log.
type sealedBlock struct {
	data         []byte
	messages     int   // number of published messages, excluding client events and topic summaries
	since, until int64 // time range covered by its messages and loss records
	opens        bool  // the block has the headOpens flag
	hasMembers   bool  // the block has a record with the flag recordOfMembers
}

// size returns the block's size in bytes, including the log's overhead.
func (b *sealedBlock) size() int { return len(b.data) + logOverhead }

// flushResult is the result of a Flush call.
type flushResult struct {
	end uint64
	err error
}

// recorderLane buffers the messages published on one event loop since its last block. Its mutex is
// rarely contended: other goroutines lock it only for a flush, normally once a second, and briefly
// when a client connects.
type recorderLane struct {
	mu      sync.Mutex
	draft   *blockDraft // the block being filled, or nil; mu guards this and the following fields
	senders [rateLimitersPerLoop]publisherBudget
	events  eventLane
	charges *accounts // recorded since the last call of reviewSpace; nil without Options.Usage

	muted atomic.Uint64 // number of rate-limited messages that were dropped without locking mu
}

// publisherBudget is the rate limiter of a publisher. Publishers are assigned to rate limiters by a
// hash, so several may use the same one.
type publisherBudget struct {
	tokenBucket     // enforces Options.MaxRate
	loss        int // index of this publisher's lossRecord in the current block, if it has one

	// mutedUntil and mutedTopic let AddFrom drop a flood of messages without locking. AddFrom sets
	// them when a message exceeds the rate limit, and creates a lossRecord that covers the
	// message's topic and the current millisecond. Further messages to that topic in the same
	// millisecond need no new record, and are only counted as dropped. Only the owning event loop
	// accesses these fields.
	mutedUntil int64
	mutedTopic []byte
}

// Each event loop has a fixed table of rateLimitersPerLoop rate limiters, to which publishers are
// assigned by a hash. burst is the number of bytes that each rate limiter admits at once, beyond
// Options.MaxRate.
const (
	rateLimitersPerLoop = 1024
	burst               = 256 << 10
)

// Indexes into the result of Counts.
const (
	stored = iota
	dropped
)

// NewRecorder returns a Recorder and starts its background goroutine, which runs until Stop.
func NewRecorder(o Options) *Recorder {
	o.MaxBatch = min(cmp.Or(o.MaxBatch, 2*MaxMessage), 2*MaxMessage)
	r := &Recorder{
		o: o, lanes: make([]recorderLane, o.Loops+1), draftStarted: make(chan struct{}, 1), batchReady: make(chan struct{}, 1),
		flushes: make(chan chan<- flushResult), stop: make(chan struct{}),
		// Start at a random sequence number, so that numbers from before a restart are not reused
		// even if the clock has changed.
		seq: 1 + rand.Uint64N(1<<48),
	}
	ctx, abort := context.WithCancel(context.Background())
	r.abort = abort
	r.began = o.Now()
	if o.Usage != nil {
		r.space = &spaceGuard{window: o.MaxAge.Milliseconds()}
		for i := range r.lanes {
			r.lanes[i].charges = new(accounts)
		}
	}
	r.mu.membersChanged = true
	if o.HasRetained {
		r.queueMarker(headOpens | headRetainedBefore)
	} else {
		r.queueMarker(headOpens)
	}
	wake.Signal(r.batchReady)
	r.running.Go(func() { r.run(ctx) })
	return r
}

// Stop flushes the buffered messages and stops the recorder. It waits at most one second for the
// log.
func (r *Recorder) Stop() {
	close(r.stop)
	limit := time.AfterFunc(stopTime, r.abort)
	r.running.Wait()
	limit.Stop()
	r.abort()
}

// Counts returns the numbers of stored and dropped messages, in that order. A message is dropped if
// the log is full or slow, a rate limit is exceeded, or the message is too large.
func (r *Recorder) Counts() [2]uint64 {
	counts := [2]uint64{r.counts[stored].Load(), r.counts[dropped].Load()}
	for i := range r.lanes {
		counts[dropped] += r.lanes[i].muted.Load()
	}
	return counts
}

// AddFrom records a copy of a message published by client. The argument user is the client's user
// name, or "" for an anonymous client. A caller on an event loop must pass the index of that loop.
// Any other caller must pass an index outside the range of Options.Loops, such as -1. The argument
// receivers is the number of receivers, or negative if unknown.
func (r *Recorder) AddFrom(loop int, now int64, client, user string, m *message.Message, receivers int) {
	if message.Reserved(m.Topic) || r.excludes(m.Topic) {
		return
	}
	l := r.lane(loop)
	slot, size := rateLimiterIndex(m), m.Size()
	s := &l.senders[slot]
	if client != "" && s.isMuted(now, m.Topic) {
		l.muted.Add(1)
		return
	}
	l.mu.Lock()
	keep := 2*size <= r.o.MaxBatch
	floods := keep && r.o.MaxRate != 0 && client != "" && !s.allow(now, size, r.o.MaxRate, burst)
	keep = keep && !floods
	for _, b := range r.o.Budgets {
		keep = keep && b.allow(now, m.Topic, size)
	}
	keep = keep && (r.space == nil || r.space.admit(l.charges, now, client, user, m))
	d := l.draft
	// Start a new block if the current one is full or the message is older than the previous one.
	// Times within a block must not decrease, but calls from outside the event loops can arrive out
	// of order.
	if d == nil || now < d.last || keep && d.count > 0 && len(d.data)+size+len(client) > blockSize {
		d = r.nextDraft(l, now)
	}
	if keep {
		d.add(now, client, m, receivers)
	} else {
		s.loss = d.recordOmitted(now, m.Topic, slot, s.loss)
	}
	if floods && loop >= 0 && loop < r.o.Loops && len(m.Topic) <= maxPrefix {
		s.mutedUntil, s.mutedTopic = now+1, append(s.mutedTopic[:0], m.Topic...)
	}
	l.mu.Unlock()
}

// AddGap records that a message published to the topic name at the time now may be missing. Readers
// see a gap with the cause NotStored.
func (r *Recorder) AddGap(now int64, name []byte) {
	if message.Reserved(name) || r.excludes(name) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drop(sealedBlock{since: now, until: now + 1})
}

// MembersChanged records the result of Options.Members with the next flush. That ends the gap of a
// node that failed and was removed, which can never report its own return.
func (r *Recorder) MembersChanged() {
	r.mu.Lock()
	r.mu.membersChanged = true
	r.mu.Unlock()
	wake.Signal(r.draftStarted)
}

// AddAll calls AddFrom once for each payload. It overwrites m.Payload, so m must not be shared.
func (r *Recorder) AddAll(loop int, now int64, client, user string, m *message.Message, payloads [][]byte, receivers int) {
	l := r.lane(loop)
	for i, payload := range payloads {
		if l.senders[rateLimiterIndex(m)].isMuted(now, m.Topic) {
			l.muted.Add(uint64(len(payloads) - i))
			return
		}
		m.Payload = payload
		r.AddFrom(loop, now, client, user, m, receivers)
	}
}

// Connected preserves the order of a client's messages when the client connects on the given event
// loop. Messages with the same millisecond timestamp are ordered by block. Another event loop may
// still buffer a message that this client published in the current millisecond, such as its will
// message. Connected immediately queues the block with that message, so that it is stored before
// the client's new messages.
func (r *Recorder) Connected(loop int, now int64, client string) {
	for i := range r.lanes {
		if l := &r.lanes[i]; l != r.lane(loop) {
			l.mu.Lock()
			if l.draft != nil && l.draft.hasMessageSince(client, now) {
				r.endDraft(l)
			}
			l.mu.Unlock()
		}
	}
}

// rateLimiterIndex returns the index in recorderLane.senders of the rate limiter for m's publisher.
func rateLimiterIndex(m *message.Message) int { return int(m.Sender * 0x9E3779B97F4A7C15 >> 54) }

// isMuted reports whether this publisher already exceeded its rate limit on the topic name in the
// current millisecond. If so, a lossRecord already covers the message.
func (b *publisherBudget) isMuted(now int64, name []byte) bool {
	return now+1 == b.mutedUntil && bytes.Equal(name, b.mutedTopic)
}

func (r *Recorder) lane(loop int) *recorderLane { return &r.lanes[min(uint(loop), uint(r.o.Loops))] }

// addInternal adds a client event or a topic summary to the block that l is filling. These messages
// are not included in Counts. The caller must hold l.mu.
func (r *Recorder) addInternal(l *recorderLane, now int64, client string, name, payload []byte) {
	d := l.draft
	if d == nil || now < d.last || d.count > 0 && len(d.data)+len(payload)+len(client) > blockSize {
		d = r.nextDraft(l, now)
	}
	d.add(now, client, &message.Message{Topic: name, Payload: payload}, -1)
	d.internal++
}

func (r *Recorder) excludes(name []byte) bool { return matchesAny(r.o.Exclude, name) }

// nextDraft queues the block that l is filling, if any, and starts and returns an empty one. The
// caller must hold l.mu.
func (r *Recorder) nextDraft(l *recorderLane, now int64) *blockDraft {
	d := l.draft
	if d != nil {
		r.queue(d)
	} else {
		wake.Signal(r.draftStarted)
		d, _ = r.spare.Get().(*blockDraft)
		if d == nil {
			d = new(blockDraft)
		}
	}
	d.first, d.last, l.draft = now, now, d
	return d
}

// endDraft queues the block that l is filling, if any, without starting a new one. The caller must
// hold l.mu.
func (r *Recorder) endDraft(l *recorderLane) {
	if l.draft != nil {
		r.queue(l.draft)
		r.spare.Put(l.draft)
		l.draft = nil
	}
}

// seal encodes and compresses a draft, which takes about 50 microseconds. It runs on the goroutine
// that filled the draft, because the data is still in the CPU cache and compressed blocks need far
// less memory while queued.
func (r *Recorder) seal(d *blockDraft) sealedBlock {
	b := sealedBlock{d.encode(r.o.Node), d.count - d.internal, d.first, d.last + 1, d.flags&headOpens != 0, false}
	for _, l := range d.losses {
		b.hasMembers = b.hasMembers || l.flags&recordOfMembers != 0
		b.since, b.until = min(b.since, l.since), max(b.until, l.until)
	}
	return b
}

// queue seals d, queues the block for the log and resets d. If the queue is full, the block is
// dropped.
func (r *Recorder) queue(d *blockDraft) {
	r.counts[dropped].Add(uint64(d.omitted))
	b := r.seal(d)
	d.reset()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.bytes > maxWaiting {
		r.drop(b)
		return
	}
	r.mu.waiting = append(r.mu.waiting, b)
	r.mu.bytes += b.size()
	if r.mu.bytes >= batchThreshold {
		wake.Signal(r.batchReady)
	}
	r.checkRoom()
}

// drop counts the messages of a block as dropped. It adds the block's time range to the lossRecord
// that the next flush stores, so that readers see a gap. The caller must hold mu.
func (r *Recorder) drop(b sealedBlock) {
	r.counts[dropped].Add(uint64(b.messages))
	r.mu.membersChanged = r.mu.membersChanged || b.hasMembers
	l := &r.mu.lost
	if l.until == 0 {
		*l = lossRecord{since: b.since, flags: lossOfLog}
	}
	l.since, l.until = min(l.since, b.since), max(l.until, b.until)
}

// queueMarker queues a block that has a header but no messages. The header carries the given flags,
// the time range of any dropped blocks, and the members if they have changed. It does nothing if
// the header would be empty.
func (r *Recorder) queueMarker(flags byte) {
	now := r.o.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	d := &blockDraft{first: now, last: now, flags: flags}
	if lost := r.mu.lost; lost.until != 0 {
		d.losses, r.mu.lost = []lossRecord{lost}, lossRecord{}
	}
	if r.mu.membersChanged && r.o.Members != nil {
		d.losses, r.mu.membersChanged = append(d.losses, newMembersRecord(now, r.o.Members())), false
	}
	if flags == 0 && len(d.losses) == 0 {
		return
	}
	if flags&headCloses != 0 { // the next run may exclude other topics
		for _, f := range r.o.Exclude {
			d.losses = append(d.losses, lossRecord{since: min(r.began, now), until: now + 1, prefix: []byte(f), flags: lossOfFilter})
		}
	}
	b := r.seal(d)
	r.mu.waiting = append(r.mu.waiting, b)
	r.mu.bytes += b.size()
}

// run stores blocks until Stop. It sleeps while nothing is published.
func (r *Recorder) run(ctx context.Context) {
	var due, review <-chan time.Time
	for {
		var err error
		if review == nil && r.space != nil && r.space.full.Load() {
			review = time.After(reviewInterval)
		}
		select {
		case <-review:
			review = nil
			r.reviewSpace()
		case <-r.draftStarted:
			if due == nil {
				due = time.After(flushInterval)
			}
		case <-r.batchReady:
			err = r.storeWaiting(ctx)
		case <-due:
			due, err = nil, r.flush(ctx, 0)
		case first := <-r.flushes:
			err = r.flushFor(ctx, first)
		case <-r.stop:
			_ = r.flush(ctx, headCloses) // if this fails, readers report a gap
			return
		}
		if err != nil {
			wake.Signal(r.draftStarted)
		}
	}
}

var errStopped = errors.New("history: the node is shutting down")

// Flush blocks until every message recorded so far is either stored in the log or covered by a
// stored loss record. It returns the log offset after the last stored block.
func (r *Recorder) Flush(ctx context.Context) (end uint64, err error) {
	done := make(chan flushResult, 1)
	select {
	case r.flushes <- done:
	case <-r.stop:
		return 0, errStopped
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
	select {
	case x := <-done:
		return x.end, x.err
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// flushFor runs one flush for all pending Flush calls and sends the result to each.
func (r *Recorder) flushFor(ctx context.Context, waiting ...chan<- flushResult) error {
	for more := true; more; {
		select {
		case next := <-r.flushes:
			waiting = append(waiting, next)
		default:
			more = false
		}
	}
	err := r.flush(ctx, 0)
	for _, done := range waiting {
		done <- flushResult{r.end, err}
	}
	return err
}

// flush stores all queued and partly filled blocks. It then stores a header-only block if one is
// needed; see queueMarker.
func (r *Recorder) flush(ctx context.Context, flags byte) error {
	for i := range r.lanes {
		l := &r.lanes[i]
		l.mu.Lock()
		r.endDraft(l)
		l.mu.Unlock()
	}
	r.queueMarker(flags)
	return r.storeWaiting(ctx)
}

// storeWaiting writes the currently queued blocks to the log in batches.
func (r *Recorder) storeWaiting(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, retryTime)
	defer cancel()
	r.mu.Lock()
	blocks := r.mu.waiting
	r.mu.waiting = nil
	r.mu.Unlock()
	for len(blocks) > 0 {
		n, room := 1, min(r.o.MaxBatch, maxBatch)-logOverhead-blocks[0].size()
		for ; n < len(blocks) && blocks[n].size() <= room; n++ {
			room -= blocks[n].size()
		}
		if err == nil {
			err = r.store(ctx, blocks[:n])
		}
		r.finishBatch(blocks[:n], err)
		if err == nil {
			r.reviewSpace()
		}
		clear(blocks[:n])
		blocks = blocks[n:]
	}
	return err
}

// store writes a batch to the log, and retries until it succeeds, ctx is done or the recorder
// stops. No later batch is written in the meantime, so each client's messages stay in order across
// a leader change.
func (r *Recorder) store(ctx context.Context, batch []sealedBlock) error {
	blocks, seq := make([][]byte, len(batch)), r.seq
	for i := range batch {
		blocks[i] = batch[i].data
	}
	r.seq += uint64(len(blocks))
	for {
		end, err := r.o.Store(ctx, seq, blocks)
		if err == nil {
			r.end = end
			return nil
		}
		select {
		case <-time.After(retryPause):
		case <-r.stop:
			return err
		case <-ctx.Done():
			return err
		}
	}
}

// finishBatch counts the messages in blocks as stored if err is nil, and as dropped otherwise.
func (r *Recorder) finishBatch(blocks []sealedBlock, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range blocks {
		switch {
		case err == nil:
			r.counts[stored].Add(uint64(b.messages))
		// Do not drop the first block after this node's start; queue it again. Readers need that
		// block to detect whether the node crashed before the start.
		case b.opens:
			r.mu.waiting = slices.Insert(r.mu.waiting, 0, b)
			continue
		default:
			r.drop(b)
		}
		r.mu.bytes -= b.size()
	}
}
