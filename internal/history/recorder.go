package history

import (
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
	// maxWaiting is the number of bytes that may wait for the log. They wait for the next flush, or
	// until storeFrom of them are there: to wake somebody and the disk for each block was half of
	// what a message cost.
	maxWaiting = 16 << 20
	storeFrom  = 1 << 20
	// retryPause is the time until blocks are offered again that the log did not take, and
	// retryTime that after which they are given up: nobody would look for them so far behind.
	retryPause = 100 * time.Millisecond
	retryTime  = late * time.Millisecond / 3
	// stopTime is how long Stop waits for the log.
	stopTime = time.Second
)

// Options are what a Recorder is told once.
type Options struct {
	Node    uint16       // as message.Stamp has it
	Now     func() int64 // node time
	Loops   int          // event loops that publish
	Exclude []string     // filters of topics that are left out
	// MaxRate is the number of bytes per second that are remembered of one client; 0: all. Some
	// more may come at once.
	MaxRate int
	// Store appends blocks to the log, and gives the offset behind the last. They are numbered from
	// seq on: after an error they come again with the same numbers, and none may be stored twice.
	// There is one call at a time.
	Store func(ctx context.Context, seq uint64, blocks [][]byte) (end uint64, err error)
}

// Recorder remembers what is published. Its methods may be called by any goroutine.
type Recorder struct {
	o      Options
	lanes  []lane    // of the loops, and the last of whoever publishes outside of them
	spare  sync.Pool // of *draft, with their memory
	counts [2]atomic.Uint64

	mu struct { // taken after that of a lane
		sync.Mutex
		waiting []*draft // each lane's in their order
		bytes   int
		lost    loss // drafts that were dropped, of which no block tells yet
	}

	begun, many chan struct{}      // a lane has something; storeFrom bytes wait
	flushes     chan chan<- result // who waits until all is stored
	stop        chan struct{}
	abort       context.CancelFunc
	running     sync.WaitGroup

	// These belong to run.
	encoder encoder
	seq     uint64 // of the next block
	end     uint64 // offset behind the last one
}

// result is what came of a flush.
type result struct {
	end uint64
	err error
}

// lane is what a loop has published since its last block. Nobody else wants its mutex but once a
// second.
type lane struct {
	mu      sync.Mutex
	draft   *draft // guarded by mu, as is the rest; nil: nothing
	senders [senders]sender
}

// sender is the clients whose identifiers have one hash.
type sender struct {
	spent int64 // in thousandths of bytes: what they have published, less MaxRate each second
	at    int64 // when that was so
	loss  int   // where the draft tells what is left out of theirs, if it does
}

// senders is the number of clients that are told apart, burst what one may publish at once, in
// bytes, if it says little otherwise.
const (
	senders = 1024
	burst   = 256 << 10
)

// affords tells whether a message may be remembered. Without this a client that floods would push
// out the past of all others.
func (s *sender) affords(now int64, size, rate int) bool {
	if now > s.at {
		s.spent, s.at = max(0, s.spent-min(now-s.at, 1<<30)*int64(rate)), now
	}
	if s.spent > 1000*burst {
		return false
	}
	s.spent += 1000 * int64(size)
	return true
}

// What became of messages, see Counts.
const (
	stored = iota
	dropped
)

// NewRecorder begins to remember, until Stop.
func NewRecorder(o Options) *Recorder {
	r := &Recorder{
		o: o, lanes: make([]lane, o.Loops+1), begun: make(chan struct{}, 1), many: make(chan struct{}, 1),
		flushes: make(chan chan<- result), stop: make(chan struct{}),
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
	return [2]uint64{r.counts[stored].Load(), r.counts[dropped].Load()}
}

// Add copies a message that a client published, on a loop by its index; any other index is for
// those outside of the loops. receivers is how many it was for, less than 0 if that is not known.
func (r *Recorder) Add(loop int, now int64, client string, m *message.Message, receivers int) {
	if message.Reserved(m.Topic) || r.excludes(m.Topic) {
		return
	}
	l := &r.lanes[min(uint(loop), uint(r.o.Loops))]
	slot, size := int(m.Sender*0x9E3779B97F4A7C15>>54), m.Size()
	s := &l.senders[slot]
	l.mu.Lock()
	keep := size <= MaxMessage && (r.o.MaxRate == 0 || client == "" || s.affords(now, size, r.o.MaxRate))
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
	l.mu.Unlock()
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
func (r *Recorder) nextDraft(l *lane, now int64) *draft {
	if l.draft == nil {
		signal(r.begun)
	} else {
		r.queue(l.draft)
	}
	d, ok := r.spare.Get().(*draft)
	if !ok {
		d = new(draft)
	}
	d.first, d.last, l.draft = now, now, d
	return d
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// reuse keeps the memory of a draft that is done.
func (r *Recorder) reuse(d *draft) {
	if cap(d.data) <= 2*blockSize {
		*d = draft{data: d.data[:0], topics: d.topics[:0]}
		r.spare.Put(d)
	}
}

// queue has a draft wait to be stored.
func (r *Recorder) queue(d *draft) {
	r.counts[dropped].Add(uint64(d.left))
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.bytes > maxWaiting {
		r.drop(d)
		return
	}
	r.mu.waiting = append(r.mu.waiting, d)
	if r.mu.bytes += d.size(); r.mu.bytes >= storeFrom {
		signal(r.many)
	}
}

// drop gives a draft up. The next flush says so. The caller holds mu.
func (r *Recorder) drop(d *draft) {
	r.counts[dropped].Add(uint64(d.count))
	l := &r.mu.lost
	if l.until == 0 {
		*l = loss{since: d.first, flags: lossOfLog}
	}
	l.since, l.until = min(l.since, d.first), max(l.until, d.last+1)
	for i := range d.losses {
		l.since = min(l.since, d.losses[i].since)
	}
	r.reuse(d)
}

// mark has a block without messages wait, which says something of the run, or what was dropped.
func (r *Recorder) mark(flags byte) {
	now := r.o.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	d := &draft{first: now, last: now, flags: flags}
	if lost := r.mu.lost; lost.until != 0 {
		d.losses, r.mu.lost = []loss{lost}, loss{}
	} else if flags == 0 {
		return
	}
	r.mu.waiting = append(r.mu.waiting, d)
	r.mu.bytes += d.size()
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
	done := make(chan result, 1)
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
func (r *Recorder) flushFor(ctx context.Context, waiting ...chan<- result) error {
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
		done <- result{r.end, err}
	}
	return err
}

// flush stores the drafts that wait and those of all lanes, and behind them a mark.
func (r *Recorder) flush(ctx context.Context, flags byte) error {
	for i := range r.lanes {
		l := &r.lanes[i]
		l.mu.Lock()
		if l.draft != nil {
			r.queue(l.draft)
			l.draft = nil
		}
		l.mu.Unlock()
	}
	r.mark(flags)
	return r.storeWaiting(ctx)
}

// storeWaiting stores the drafts that wait now, storeFrom bytes or so at a time.
func (r *Recorder) storeWaiting(ctx context.Context) error {
	r.mu.Lock()
	drafts := r.mu.waiting
	r.mu.waiting = nil
	r.mu.Unlock()
	var err error
	for len(drafts) > 0 {
		n, size := 0, 0
		for ; n < len(drafts) && size < 2*storeFrom; n++ {
			size += drafts[n].size()
		}
		if err == nil {
			err = r.store(ctx, drafts[:n])
		}
		r.settle(drafts[:n], size, err)
		drafts = drafts[n:]
	}
	return err
}

// store makes blocks of drafts and offers them to the log until it has them. Nothing overtakes
// them meanwhile, so that what a client has published keeps its order when the leader changes.
func (r *Recorder) store(ctx context.Context, drafts []*draft) error {
	ctx, cancel := context.WithTimeout(ctx, retryTime)
	defer cancel()
	blocks, seq := r.encoder.encodeAll(r.o.Node, drafts), r.seq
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

// settle counts drafts of so many bytes that were stored, or that an error has kept from it.
func (r *Recorder) settle(drafts []*draft, size int, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.bytes -= size
	for _, d := range drafts {
		switch {
		case err == nil:
			r.counts[stored].Add(uint64(d.count))
			r.reuse(d)
		case d.flags&headOpens != 0: // it tells of the run before, and stays
			r.mu.waiting = slices.Insert(r.mu.waiting, 0, d)
			r.mu.bytes += d.size()
		default:
			r.drop(d)
		}
	}
}
