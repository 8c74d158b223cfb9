package broker

import (
	"runtime"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// A durable session pages out the messages that it will not send soon. This file reads them back,
// away from the event loops. See docs/design/sessions.md.

const (
	// defaultReadAhead is the default of Options.ReadAhead, and lowMemoryReadAhead replaces it
	// under memory pressure.
	defaultReadAhead, lowMemoryReadAhead = 1 << 20, 16 << 10
	// maxPageInBytes limits a batch of reads: once it has this size, no more requests are added.
	maxPageInBytes = 2 << 20
	// A read is repeated after a pause between these bounds if its first message is not committed
	// yet, or the disk has failed.
	minPageInPause, maxPageInPause = time.Millisecond, time.Second
)

// pager reads messages back for sessions, in batches for each shard.
type pager struct {
	slots chan struct{} // limits the batches in progress, and so their memory

	mu      sync.Mutex
	waiting map[*sessionstore.Shard][]*pageIn // has a key while the shard's goroutine runs
}

func newPager() *pager {
	return &pager{slots: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)), waiting: map[*sessionstore.Shard][]*pageIn{}}
}

// pageIn is one session's request.
type pageIn struct {
	sessionstore.MessageRead
	d     *durableSession
	bytes int
	pause time.Duration // before this attempt
}

// readAhead starts to read the messages that the session will soon send. The caller must hold the
// client's mutex.
func (d *durableSession) readAhead(pause time.Duration) {
	numbers, bytes := d.c.sess.BeginPageIn()
	if len(numbers) == 0 {
		return
	}
	r := &pageIn{sessionstore.MessageRead{Session: d.sid, Numbers: numbers}, d, bytes, pause}
	if pause == 0 {
		d.b.pager.add(r)
	} else {
		time.AfterFunc(pause, func() { d.b.pager.add(r) }) // fires once
	}
}

// add queues a request, and starts the shard's goroutine if necessary. It takes only a leaf lock.
func (p *pager) add(r *pageIn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	list, isRunning := p.waiting[r.d.shard]
	p.waiting[r.d.shard] = append(list, r)
	if !isRunning {
		go p.run(r.d.shard) // exits when the shard has no request left
	}
}

// takeBatch returns the oldest requests of a shard, or nil if its goroutine must exit.
func (p *pager) takeBatch(shard *sessionstore.Shard) []*pageIn {
	p.mu.Lock()
	defer p.mu.Unlock()
	list, n := p.waiting[shard], 0
	if len(list) == 0 {
		delete(p.waiting, shard)
		return nil
	}
	for bytes := 0; n < len(list) && bytes < maxPageInBytes; n++ {
		bytes += list[n].bytes
	}
	batch := append([]*pageIn(nil), list[:n]...)
	clear(list[:n])
	p.waiting[shard] = list[n:]
	return batch
}

func (p *pager) run(shard *sessionstore.Shard) {
	for isIdle := false; !isIdle; {
		p.slots <- struct{}{}
		batch := p.takeBatch(shard)
		if isIdle = batch == nil; !isIdle {
			readBatch(shard, batch)
		}
		<-p.slots
	}
}

func readBatch(shard *sessionstore.Shard, batch []*pageIn) {
	reads := make([]*sessionstore.MessageRead, len(batch))
	for i, r := range batch {
		reads[i] = &r.MessageRead
	}
	b, err := batch[0].d.b, shard.ReadMessages(reads)
	if err != nil && !shard.Closed() && !b.closing.Load() {
		b.o.Log.Error("failed to read queued messages from disk; retrying", "error", err)
	}
	for _, r := range batch {
		r.finish(err)
		for _, m := range r.Found {
			if m != nil {
				m.Release()
			}
		}
	}
}

// finish passes the messages to the session, and resumes sending.
func (r *pageIn) finish(err error) {
	d, c := r.d, r.d.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if d.ending || d.shard.Closed() {
		return
	}
	c.sess.EndPageIn(r.Found)
	switch {
	case len(r.Found) > 0 && err == nil:
	case d.b.closing.Load():
		return
	case err != nil:
		d.readAhead(maxPageInPause)
	default:
		d.readAhead(min(max(2*r.pause, minPageInPause), maxPageInPause))
	}
	c.pumpSoon(d.b)
}
