package cluster

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// load publishes to a queue with several messages in flight. Each message has a deduplication ID,
// so unanswered messages can be resent and are stored once.
type load struct {
	c       *nodes
	queue   string
	mu      sync.Mutex
	acked   map[int]bool // by message number; false while in flight; guarded by mu
	last    int          // guarded by mu
	failed  int          // guarded by mu: attempts without an acknowledgement
	wake    chan struct{}
	running sync.WaitGroup
	stop    context.CancelFunc
}

// startLoad starts the given number of publishers, spread over the nodes.
func startLoad(c *nodes, queue string, publishers int) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{c: c, queue: queue, acked: map[int]bool{}, stop: cancel, wake: make(chan struct{}, 1)}
	for i := range publishers {
		l.running.Go(func() { l.publish(ctx, i) })
	}
	c.t.Cleanup(func() {
		cancel()
		l.running.Wait()
	})
	return l
}

// slow is the latency above which a publish is logged.
const slow = 2 * time.Second

// publish sends messages sequentially, retrying each until it is answered.
func (l *load) publish(ctx context.Context, at int) {
	var conn *client.Client
	number := 0
	for {
		if number == 0 {
			if ctx.Err() != nil {
				break
			}
			number = l.next()
		}
		limit, cancel := context.WithTimeout(context.Background(), testTimeout)
		var err error
		if conn == nil {
			conn, err = l.c.dial(limit, at)
		}
		if err == nil {
			began := time.Now()
			err = l.send(limit, conn, number)
			if took := time.Since(began); took > slow {
				l.c.t.Logf("message %d by way of node %d took %v: %v", number, at%len(l.c.list)+1, took.Round(time.Millisecond), err)
			}
		}
		cancel()
		if err == nil {
			l.told(number)
			number = 0
			continue
		}
		l.mu.Lock()
		l.failed++
		l.mu.Unlock()
		if conn != nil {
			_ = conn.Close()
			conn = nil
		}
		if l.c.t.Failed() {
			break
		}
		time.Sleep(time.Millisecond)
	}
	if conn != nil {
		_ = conn.Close()
	}
}

func (l *load) send(ctx context.Context, conn *client.Client, number int) error {
	p := &mqtt.Publish{Topic: []byte("$queue/" + l.queue), Payload: []byte(strconv.Itoa(number)), QoS: 1}
	p.Properties.AddUser("dedup-id", strconv.Itoa(number))
	p.Properties.AddUser("partition-key", strconv.Itoa(number))
	return conn.Publish(ctx, p)
}

func (l *load) next() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last++
	l.acked[l.last] = false
	return l.last
}

func (l *load) told(number int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acked[number] = true
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// failures returns the number of times that a message was resent.
func (l *load) failures() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failed
}

func (l *load) count() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, acked := range l.acked {
		if acked {
			n++
		}
	}
	return n
}

// more waits until n more messages are acknowledged.
func (l *load) more(n int) {
	l.c.t.Helper()
	began := time.Now()
	defer func() { l.c.t.Logf("%d more took %v", n, time.Since(began).Round(time.Millisecond)) }()
	limit := time.After(testTimeout)
	for until := l.count() + n; l.count() < until; {
		select {
		case <-l.wake:
		case <-limit:
			l.c.t.Fatalf("%d messages were acknowledged, and then no more", l.count())
		}
	}
}

// end stops each publisher once its last message is answered, and returns the total number of
// messages.
func (l *load) end() int {
	l.stop()
	l.running.Wait()
	return l.count()
}

// consume receives through every node until all acknowledged messages have arrived. A duplicate
// fails the test.
func (l *load) consume(ctx context.Context, group string) {
	t := l.c.t
	t.Helper()
	began := time.Now()
	defer func() { t.Logf("consuming took %v", time.Since(began).Round(time.Millisecond)) }()
	r := &received{all: l.count(), got: map[string]int{}}
	r.ctx, r.done = context.WithCancel(ctx)
	defer r.done()
	var consuming sync.WaitGroup
	for i := range l.c.list {
		consuming.Go(func() {
			for r.ctx.Err() == nil {
				if err := l.consumeFrom(r, i, "$share/"+group+"/$queue/"+l.queue); r.ctx.Err() == nil {
					t.Logf("consumer at node %d begins anew: %v", i+1, err)
				}
			}
		})
	}
	consuming.Wait()
	r.judge(t)
}

// received records the messages that consumers received.
type received struct {
	all  int
	ctx  context.Context // canceled when all messages have arrived
	done func()
	mu   sync.Mutex
	got  map[string]int // delivery count by payload; guarded by mu
}

func (l *load) consumeFrom(r *received, node int, filter string) error {
	conn, err := l.c.dial(r.ctx, node)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SubscribeTo(r.ctx, 1, filter); err != nil {
		return err
	}
	for {
		m, err := conn.Receive(r.ctx)
		if err != nil {
			return err
		}
		r.mu.Lock()
		if r.got[string(m.Payload)]++; len(r.got) == r.all {
			time.AfterFunc(200*time.Millisecond, r.done) // wait for any duplicates
		}
		r.mu.Unlock()
	}
}

func (r *received) judge(t testing.TB) {
	t.Helper()
	lost, twice := 0, 0
	for number := 1; number <= r.all; number++ {
		switch n := r.got[strconv.Itoa(number)]; {
		case n == 0:
			lost++
		case n > 1:
			twice++
		}
	}
	if lost > 0 || twice > 0 || len(r.got) != r.all {
		t.Errorf("of %d messages that were acknowledged %d are lost, and %d came twice; %d came", r.all, lost, twice, len(r.got))
	}
}

func within(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeoutCause(context.Background(), testTimeout, fmt.Errorf("not done within %v", testTimeout))
	t.Cleanup(cancel)
	return ctx
}
