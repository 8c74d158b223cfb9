package queuebench

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	hdr "github.com/HdrHistogram/hdrhistogram-go"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// run holds the state of a running scenario.
type run struct {
	s      bench.Scenario
	broker Broker
	pids   []int
	stall  time.Duration
	result *bench.Result

	start     time.Time
	publish   []*publisher
	groups    []*ledger
	consumers []io.Closer
	measured  atomic.Bool // whether latencies are being recorded
	sent      atomic.Uint64
	acked     atomic.Uint64
	received  atomic.Uint64

	mu     sync.Mutex // guards the fields below
	acks   *hdr.Histogram
	trips  *hdr.Histogram
	failed error
}

func (r *run) addProblem(format string, args ...any) {
	r.result.Problems = append(r.result.Problems, fmt.Sprintf(format, args...))
}

func (r *run) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failed == nil {
		r.failed = err
	}
}

func (r *run) err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed
}

// queues returns the number of queues that messages are spread over.
func (r *run) queues() int { return max(1, r.s.Keys) }

func (r *run) runStages() error {
	groups := 0
	if r.s.Subscribers > 0 {
		groups = r.s.Subscribers / r.s.Members
	}
	if err := r.broker.Create(r.queues(), max(1, groups)); err != nil {
		return err
	}
	r.start = time.Now()
	for range groups {
		r.groups = append(r.groups, newLedger(r.s.Publishers))
	}
	for n := range r.s.Publishers {
		p, err := newPublisher(r, n)
		if err != nil {
			return err
		}
		r.publish = append(r.publish, p)
	}
	if r.s.Messages > 0 {
		if err := r.fill(); err != nil {
			return err
		}
		if groups > 0 {
			if err := r.drain(); err != nil {
				return err
			}
		}
	}
	if r.s.Duration > 0 {
		if err := r.publishAndConsume(); err != nil {
			return err
		}
	}
	for _, p := range r.publish {
		_ = p.link.Close()
	}
	for _, c := range r.consumers {
		_ = c.Close()
	}
	return nil
}

// fill runs the enqueue stage: it publishes all messages and waits until they are confirmed.
func (r *run) fill() error {
	st := r.begin("enqueue", "acks")
	r.publishAll(uint64(r.s.Messages), nil)
	want := uint64(r.s.Messages) * uint64(r.s.Publishers)
	err := r.await(func() (bool, error) { return r.acked.Load() >= want, nil }, r.acked.Load)
	st.end(r.acked.Load())
	return err
}

// drain runs the dequeue stage: it consumes all messages and waits until they are acknowledged.
func (r *run) drain() error {
	st := r.begin("dequeue", "deliveries")
	if err := r.consume(); err != nil {
		return err
	}
	err := r.await(r.consumed, r.received.Load)
	st.end(r.received.Load())
	return err
}

func (r *run) consumed() (bool, error) {
	if r.received.Load() < r.sent.Load()*uint64(len(r.groups)) {
		return false, nil
	}
	return r.broker.Settled()
}

// publishAndConsume publishes and consumes concurrently for the scenario's duration.
func (r *run) publishAndConsume() error {
	if err := r.consume(); err != nil {
		return err
	}
	stop := make(chan struct{})
	var all sync.WaitGroup
	all.Go(func() { r.publishAll(^uint64(0), stop) }) // exits when stop is closed
	time.Sleep(r.s.WarmUp)
	name, unit, count := "both", "deliveries", &r.received
	if len(r.groups) == 0 {
		unit, count = "acks", &r.acked
	}
	st, from := r.begin(name, unit), count.Load()
	time.Sleep(r.s.Duration)
	st.end(count.Load() - from)
	close(stop)
	all.Wait()
	if err := r.await(func() (bool, error) { return r.acked.Load() >= r.sent.Load(), nil }, r.acked.Load); err != nil {
		return err
	}
	if len(r.groups) == 0 {
		return nil
	}
	return r.await(r.consumed, r.received.Load)
}

// publishAll makes every publisher send the given number of messages, and waits for them to finish.
// Publishers return early if stop is closed.
func (r *run) publishAll(each uint64, stop <-chan struct{}) {
	var all sync.WaitGroup
	for _, p := range r.publish {
		all.Go(func() { // exits when all messages are sent, stop is closed, or sending fails
			if err := p.send(each, stop); err != nil {
				r.fail(err)
			}
		})
	}
	all.Wait()
}

// consume opens the consumer connections that are not open yet.
func (r *run) consume() error {
	for len(r.consumers) < r.s.Subscribers {
		n := len(r.consumers)
		m := &member{run: r, ledger: r.groups[n/r.s.Members], last: make([]uint32, r.s.Publishers*r.queues())}
		c, err := r.broker.Consumer(n/r.s.Members, m.handleMessage)
		if err != nil {
			return err
		}
		r.consumers = append(r.consumers, c)
	}
	return nil
}

// await calls the function done repeatedly until it returns true. await returns an error if the run
// fails, or if the value that progress returns does not change for r.stall.
func (r *run) await(done func() (bool, error), progress func() uint64) error {
	seen, since := progress(), time.Now()
	for {
		ok, err := done()
		err = errors.Join(err, r.err())
		if ok || err != nil {
			return err
		}
		if now := progress(); now != seen {
			seen, since = now, time.Now()
		} else if time.Since(since) > r.stall {
			return fmt.Errorf("no progress for %v: stuck at %d confirmations or deliveries, with %d messages sent", r.stall, seen, r.sent.Load())
		}
		time.Sleep(2 * time.Millisecond)
	}
}

// checkResult adds delivery errors and empty stages to the result's list of problems, in the format
// of millrace bench.
func (r *run) checkResult() {
	c := &r.result.Check
	for _, l := range r.groups {
		l.addTotals(r.publish, c)
	}
	for _, x := range []struct {
		n    uint64
		what string
	}{{c.Lost, "lost"}, {c.Duplicates, "delivered twice"}, {c.Reordered, "out of order"}, {c.Corrupt, "with wrong content"}} {
		if x.n > 0 {
			r.addProblem("%d of %d deliveries %s", x.n, c.Expected, x.what)
		}
	}
	for _, s := range r.result.Stages {
		if s.Units == 0 {
			r.addProblem("stage %q completed 0 %s", s.Name, s.Unit)
		}
	}
	r.result.Seconds = time.Since(r.result.Began).Seconds()
}
