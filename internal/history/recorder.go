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

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/topic"
)

const (
	blockSize = 64 << 10
	// flushPause is how long a message waits for others before it is stored.
	flushPause = time.Second
	// MaxMessage bounds what is remembered of topic, properties and payload together, in bytes.
	MaxMessage = 1 << 20
	// maxWaiting is the number of bytes of blocks that may wait for the log. They wait for the next
	// flush, or until there is a batch: each time that the disk is asked costs as much as a
	// thousand messages do.
	maxWaiting = 16 << 20
	// maxBatch is the number of bytes that go to the log at a time: it keeps buffers for so many.
	maxBatch = 512 << 10
	// storeFrom of them are a batch: another block may not fit.
	storeFrom = maxBatch - 2*blockSize
	// besideBlock is more than the log adds to a block, or to a batch, in bytes.
	besideBlock = 64
	// retryPause is the time until blocks are offered again that the log did not take, and
	// retryTime that after which they are given up: nobody would look for them so far behind.
	retryPause = 100 * time.Millisecond
	retryTime  = late * time.Millisecond / 3
	// stopTime is how long Stop waits for the log.
	stopTime = time.Second
)

// Options are what a Recorder is told once.
type Options struct {
	Node    uint16       // as message.NodeTimestamp has it
	Now     func() int64 // node time
	Loops   int          // event loops that publish
	Exclude []string     // filters of topics that are left out
	// MaxRate is the number of bytes per second that are remembered of one client; 0: all. Some
	// more may come at once.
	MaxRate int
	Budgets []*TopicByteBudget // a message has to fit all
	// MaxBatch bounds the blocks of one call of Store with what the log adds to them, in bytes, and
	// half of it a message; 0: no more than anyway. It is twice blockSize at least.
	MaxBatch int
	// Store appends blocks to the log, and gives the offset behind the last. They are numbered from
	// seq on: after an error they come again with the same numbers, and none may be stored twice.
	// There is one call at a time.
	Store func(ctx context.Context, seq uint64, blocks [][]byte) (end uint64, err error)
}

// Recorder remembers what is published. Its methods may be called by any goroutine.
type Recorder struct {
	o      Options
	lanes  []recorderLane // of the loops, and the last of whoever publishes outside of them
	spare  sync.Pool      // of *blockDraft, with their memory
	counts [2]atomic.Uint64

	mu struct { // taken after that of a lane
		sync.Mutex
		waiting []sealedBlock // each lane's in their order
		bytes   int
		lost    lossRecord // blocks that were dropped, of which none tells yet
	}

	begun, many chan struct{}           // a lane has something; a batch waits
	flushes     chan chan<- flushResult // who waits until all is stored
	stop        chan struct{}
	abort       context.CancelFunc
	running     sync.WaitGroup

	// These belong to run.
	seq uint64 // of the next block
	end uint64 // offset behind the last one
}

// sealedBlock is a block that waits for the log.
type sealedBlock struct {
	data         []byte
	messages     int   // that somebody has published
	since, until int64 // the time that it tells of
	opens        bool  // it has headOpens
}

// size is what it counts for, in bytes.
func (b *sealedBlock) size() int { return len(b.data) + besideBlock }

// flushResult is what came of a flush.
type flushResult struct {
	end uint64
	err error
}

// recorderLane holds what a loop has published since its last block. Nobody else wants its mutex
// but once a second, and for a moment when a client connects.
type recorderLane struct {
	mu      sync.Mutex
	draft   *blockDraft // guarded by mu, as is the rest; nil: nothing
	senders [senders]publisherBudget
	events  eventLane

	muted atomic.Uint64 // messages that were left out without the mutex
}

// publisherBudget bounds what is recorded of the clients whose identifiers have one hash.
type publisherBudget struct {
	tokenBucket     // without it a client that floods would push out the past of all others
	loss        int // where the draft tells what is left out of theirs, if it does

	// In the millisecond before mutedUntil their bucket was empty, and a draft tells that messages
	// to mutedTopic were left out. These belong to the lane's loop, which reads them without the
	// mutex: most messages of a flood take no more than that.
	mutedUntil int64
	mutedTopic []byte
}

// senders is the number of clients that are told apart, burst what one may publish at once, in
// bytes, if it says little otherwise.
const (
	senders = 1024
	burst   = 256 << 10
)

// What became of messages, see Counts.
const (
	stored = iota
	dropped
)

// NewRecorder begins to remember, until Stop.
func NewRecorder(o Options) *Recorder {
	o.MaxBatch = min(cmp.Or(o.MaxBatch, 2*MaxMessage), 2*MaxMessage)
	r := &Recorder{
		o: o, lanes: make([]recorderLane, o.Loops+1), begun: make(chan struct{}, 1), many: make(chan struct{}, 1),
		flushes: make(chan chan<- flushResult), stop: make(chan struct{}),
		// no earlier run has had these numbers, whatever has happened to the clock
		seq: 1 + rand.Uint64N(1<<48),
	}
	ctx, abort := context.WithCancel(context.Background())
	r.abort = abort
	r.mark(headOpens)
	signal(r.many)
	r.running.Go(func() { r.run(ctx) })
	return r
}

// Stop stores what there is, if the log takes it within a second, and ends.
func (r *Recorder) Stop() {
	close(r.stop)
	limit := time.AfterFunc(stopTime, r.abort)
	r.running.Wait()
	limit.Stop()
	r.abort()
}

// Counts gives how many messages were stored, and how many were dropped: the log did not keep up,
// their client published too much, or they were too large.
func (r *Recorder) Counts() [2]uint64 {
	counts := [2]uint64{r.counts[stored].Load(), r.counts[dropped].Load()}
	for i := range r.lanes {
		counts[dropped] += r.lanes[i].muted.Load()
	}
	return counts
}

// Add copies a message that a client published, on a loop by its index, which is for that loop
// alone; any other index is for those outside of the loops. receivers is how many it was for, less
// than 0 if that is not known.
func (r *Recorder) Add(loop int, now int64, client string, m *message.Message, receivers int) {
	if message.Reserved(m.Topic) || r.excludes(m.Topic) {
		return
	}
	l := r.lane(loop)
	slot, size := senderSlot(m), m.Size()
	s := &l.senders[slot]
	if client != "" && s.mutes(now, m.Topic) {
		l.muted.Add(1)
		return
	}
	l.mu.Lock()
	keep := 2*size <= r.o.MaxBatch
	floods := keep && r.o.MaxRate != 0 && client != "" && !s.affords(now, size, r.o.MaxRate, burst)
	keep = keep && !floods
	for _, b := range r.o.Budgets {
		keep = keep && b.affords(now, m.Topic, size)
	}
	d := l.draft
	// turns outside of the loops overlap, and the times of a block do not go back
	if d == nil || now < d.last || keep && d.count > 0 && len(d.data)+size+len(client) > blockSize {
		d = r.nextDraft(l, now)
	}
	if keep {
		d.add(now, client, m, receivers)
	} else {
		s.loss = d.leaveOut(now, m.Topic, slot, s.loss)
	}
	if floods && loop >= 0 && loop < r.o.Loops && len(m.Topic) <= maxPrefix {
		s.mutedUntil, s.mutedTopic = now+1, append(s.mutedTopic[:0], m.Topic...)
	}
	l.mu.Unlock()
}

// AddAll is Add of a borrowed message with each of the payloads, which it puts into m in turn.
func (r *Recorder) AddAll(loop int, now int64, client string, m *message.Message, payloads [][]byte, receivers int) {
	l := r.lane(loop)
	for i, payload := range payloads {
		if l.senders[senderSlot(m)].mutes(now, m.Topic) {
			l.muted.Add(uint64(len(payloads) - i))
			return
		}
		m.Payload = payload
		r.Add(loop, now, client, m, receivers)
	}
}

// Connected keeps the order of a client that is on this loop from now on. Messages of one
// millisecond stand as their blocks do: so what it has left in another lane within this one, its
// will for example, goes to the log first.
func (r *Recorder) Connected(loop int, now int64, client string) {
	for i := range r.lanes {
		if l := &r.lanes[i]; l != r.lane(loop) {
			l.mu.Lock()
			if l.draft != nil && l.draft.hasSince(client, now) {
				r.endDraft(l)
			}
			l.mu.Unlock()
		}
	}
}

// senderSlot is the place of a message's publisher in recorderLane.senders.
func senderSlot(m *message.Message) int { return int(m.Sender * 0x9E3779B97F4A7C15 >> 54) }

// mutes tells whether a draft says already that messages to a topic are left out now.
func (s *publisherBudget) mutes(now int64, name []byte) bool {
	return now+1 == s.mutedUntil && bytes.Equal(name, s.mutedTopic)
}

func (r *Recorder) lane(loop int) *recorderLane { return &r.lanes[min(uint(loop), uint(r.o.Loops))] }

// addOwn adds a message that nobody has published, and that is not counted. The caller holds the
// lane's mutex.
func (r *Recorder) addOwn(l *recorderLane, now int64, client string, name, payload []byte) {
	d := l.draft
	if d == nil || now < d.last || d.count > 0 && len(d.data)+len(payload)+len(client) > blockSize {
		d = r.nextDraft(l, now)
	}
	d.add(now, client, &message.Message{Topic: name, Payload: payload}, -1)
	d.own++
}

func (r *Recorder) excludes(name []byte) bool {
	for _, f := range r.o.Exclude {
		if topic.Match([]byte(f), name) {
			return true
		}
	}
	return false
}

// nextDraft has that of a lane wait, and begins another. The caller holds the lane's mutex.
func (r *Recorder) nextDraft(l *recorderLane, now int64) *blockDraft {
	d := l.draft
	if d != nil {
		r.queue(d)
	} else {
		signal(r.begun)
		if d, _ = r.spare.Get().(*blockDraft); d == nil {
			d = new(blockDraft)
		}
	}
	d.first, d.last, l.draft = now, now, d
	return d
}

// endDraft has that of a lane wait, if there is one. The caller holds the lane's mutex.
func (r *Recorder) endDraft(l *recorderLane) {
	if l.draft != nil {
		r.queue(l.draft)
		r.spare.Put(l.draft)
		l.draft = nil
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// seal makes the block of a draft. Whoever has filled the draft does it, in some 50 microseconds:
// its bytes are still in the cache then, and far fewer of them wait.
func (r *Recorder) seal(d *blockDraft) sealedBlock {
	b := sealedBlock{d.encode(r.o.Node), d.count - d.own, d.first, d.last + 1, d.flags&headOpens != 0}
	for _, l := range d.losses {
		b.since, b.until = min(b.since, l.since), max(b.until, l.until)
	}
	return b
}

// queue has what is in a draft wait to be stored, and leaves it empty.
func (r *Recorder) queue(d *blockDraft) {
	r.counts[dropped].Add(uint64(d.left))
	b := r.seal(d)
	d.reset()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.bytes > maxWaiting {
		r.drop(b)
		return
	}
	r.mu.waiting = append(r.mu.waiting, b)
	if r.mu.bytes += b.size(); r.mu.bytes >= storeFrom {
		signal(r.many)
	}
}

// drop gives a block up. The next flush says so. The caller holds mu.
func (r *Recorder) drop(b sealedBlock) {
	r.counts[dropped].Add(uint64(b.messages))
	l := &r.mu.lost
	if l.until == 0 {
		*l = lossRecord{since: b.since, flags: lossOfLog}
	}
	l.since, l.until = min(l.since, b.since), max(l.until, b.until)
}

// mark has a block without messages wait, which says something of the run, or what was dropped.
func (r *Recorder) mark(flags byte) {
	now := r.o.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	d := &blockDraft{first: now, last: now, flags: flags}
	if lost := r.mu.lost; lost.until != 0 {
		d.losses, r.mu.lost = []lossRecord{lost}, lossRecord{}
	} else if flags == 0 {
		return
	}
	b := r.seal(d)
	r.mu.waiting = append(r.mu.waiting, b)
	r.mu.bytes += b.size()
}

// run stores blocks until Stop. It sleeps while nothing is published.
func (r *Recorder) run(ctx context.Context) {
	var due <-chan time.Time
	for {
		var err error
		select {
		case <-r.begun:
			if due == nil {
				due = time.After(flushPause)
			}
		case <-r.many:
			err = r.storeWaiting(ctx)
		case <-due:
			due, err = nil, r.flush(ctx, 0)
		case first := <-r.flushes:
			err = r.flushFor(ctx, first)
		case <-r.stop:
			_ = r.flush(ctx, headCloses) // else readers know of a gap
			return
		}
		if err != nil {
			signal(r.begun)
		}
	}
}

var errStopped = errors.New("history: the node stops")

// Flush returns when the log has all that was published until now, or knows what is missing of it,
// and gives the offset behind that.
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

// flushFor flushes once for all who wait.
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

// flush stores the blocks that wait and the drafts of all lanes, and behind them a mark.
func (r *Recorder) flush(ctx context.Context, flags byte) error {
	for i := range r.lanes {
		l := &r.lanes[i]
		l.mu.Lock()
		r.endDraft(l)
		l.mu.Unlock()
	}
	r.mark(flags)
	return r.storeWaiting(ctx)
}

// storeWaiting stores the blocks that wait now, batch by batch.
func (r *Recorder) storeWaiting(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, retryTime)
	defer cancel()
	r.mu.Lock()
	blocks := r.mu.waiting
	r.mu.waiting = nil
	r.mu.Unlock()
	for len(blocks) > 0 {
		n, room := 1, min(r.o.MaxBatch, maxBatch)-besideBlock-blocks[0].size()
		for ; n < len(blocks) && blocks[n].size() <= room; n++ {
			room -= blocks[n].size()
		}
		if err == nil {
			err = r.store(ctx, blocks[:n])
		}
		r.settle(blocks[:n], err)
		clear(blocks[:n])
		blocks = blocks[n:]
	}
	return err
}

// store offers a batch to the log until it has it. Nothing overtakes it meanwhile, so that what a
// client has published keeps its order when the leader changes.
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

// settle counts blocks that were stored, or that an error has kept from it.
func (r *Recorder) settle(blocks []sealedBlock, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range blocks {
		switch {
		case err == nil:
			r.counts[stored].Add(uint64(b.messages))
		case b.opens: // it tells of the run before, and stays
			r.mu.waiting = slices.Insert(r.mu.waiting, 0, b)
			continue
		default:
			r.drop(b)
		}
		r.mu.bytes -= b.size()
	}
}
