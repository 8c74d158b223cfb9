package broker

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// TrafficCount is the traffic of one client or topic: the messages and payload bytes that the
// broker received (In) and sent (Out).
type TrafficCount struct {
	Name              string
	In, Out           uint64
	BytesIn, BytesOut uint64
}

func (c *TrafficCount) messages() uint64 { return c.In + c.Out }

// topTalkers measures traffic per client and topic. It is active only during a measurement
// requested through Broker.Busiest.
type topTalkers struct {
	// The running field is the measurement in progress, or nil. It is read for every message.
	running atomic.Pointer[topTalkersRun]
	mu      sync.Mutex // serializes the start of measurements
}

// topTalkersRun is one measurement period. All callers that arrive while it runs share its result.
type topTalkersRun struct {
	// parts holds the counts, sharded by worker. parts[0] is for workers outside the event loops.
	// It is followed by one shard for each Worker.index.
	parts           []topTalkersShard
	lasting         time.Duration
	done            chan struct{}  // closed when the results are ready
	clients, topics []TrafficCount // results, busiest first; valid once done is closed
}

type topTalkersShard struct {
	mu              sync.Mutex
	clients, topics trafficCounts // guarded by mu
}

// trafficCounts holds the traffic by client identifier or by topic.
type trafficCounts map[string]*TrafficCount

// maxTalkers is the maximum size of a trafficCounts map. When the map is full, its less active half
// is evicted. A busy client or topic reappears with its next message.
const maxTalkers = 10_000

// Busiest measures traffic for the given duration and returns clients and topics sorted by message
// count, highest first. If a measurement is already running, Busiest returns the result of that
// measurement instead. The third result is the duration actually measured. Busiest blocks until the
// measurement ends or ctx is done.
func (b *Broker) Busiest(ctx context.Context, lasting time.Duration) (clients, topics []TrafficCount, counted time.Duration, err error) {
	s := &b.topTalkers
	s.mu.Lock()
	c := s.running.Load()
	if c == nil {
		c = b.newTopTalkersRun(lasting)
		s.running.Store(c)
		time.AfterFunc(lasting, func() { s.finish(c) })
	}
	s.mu.Unlock()
	select {
	case <-c.done:
		return c.clients, c.topics, c.lasting, nil
	case <-ctx.Done():
		return nil, nil, 0, context.Cause(ctx)
	}
}

func (b *Broker) newTopTalkersRun(lasting time.Duration) *topTalkersRun {
	c := &topTalkersRun{parts: make([]topTalkersShard, len(b.loops)+peerWorkerIndexes+1), lasting: lasting, done: make(chan struct{})}
	for i := range c.parts {
		c.parts[i].clients, c.parts[i].topics = trafficCounts{}, trafficCounts{}
	}
	return c
}

func (t *topTalkers) finish(c *topTalkersRun) {
	t.running.Store(nil)
	clients, topics := trafficCounts{}, trafficCounts{}
	for i := range c.parts {
		p := &c.parts[i]
		p.mu.Lock()
		clients.merge(p.clients)
		topics.merge(p.topics)
		p.mu.Unlock()
	}
	c.clients, c.topics = clients.sorted(), topics.sorted()
	close(c.done)
}

// count records a message received from client c (if inbound is true) or sent to c.
func (r *topTalkersRun) count(w *Worker, c *Client, m *message.Message, inbound bool) {
	p := &r.parts[w.index-noLoop]
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clients.find([]byte(c.id())).add(len(m.Payload), inbound)
	p.topics.find(m.Topic).add(len(m.Payload), inbound)
}

func (c *TrafficCount) add(bytes int, in bool) {
	if in {
		c.In++
		c.BytesIn += uint64(bytes)
		return
	}
	c.Out++
	c.BytesOut += uint64(bytes)
}

// find returns the entry for name, creating it if necessary. Names are truncated to
// maxRecordedTopic bytes.
func (t trafficCounts) find(name []byte) *TrafficCount {
	name = name[:min(len(name), maxRecordedTopic)]
	if a := t[string(name)]; a != nil {
		return a
	}
	if len(t) >= maxTalkers {
		t.evictIdle()
	}
	a := &TrafficCount{Name: string(name)}
	t[a.Name] = a
	return a
}

// evictIdle removes the entries whose message count is at or below the median.
func (t trafficCounts) evictIdle() {
	all := t.sorted()
	least := all[len(all)/2].messages()
	for name, a := range t {
		if a.messages() <= least {
			delete(t, name)
		}
	}
}

func (t trafficCounts) merge(other trafficCounts) {
	for name, a := range other {
		sum := t[name]
		if sum == nil {
			t[name] = a
			continue
		}
		sum.In, sum.Out, sum.BytesIn, sum.BytesOut = sum.In+a.In, sum.Out+a.Out, sum.BytesIn+a.BytesIn, sum.BytesOut+a.BytesOut
	}
}

func (t trafficCounts) sorted() []TrafficCount {
	all := make([]TrafficCount, 0, len(t))
	for _, a := range t {
		all = append(all, *a)
	}
	slices.SortFunc(all, func(a, b TrafficCount) int {
		return cmp.Or(cmp.Compare(b.messages(), a.messages()), cmp.Compare(a.Name, b.Name))
	})
	return all
}
