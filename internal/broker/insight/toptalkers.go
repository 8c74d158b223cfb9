package insight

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

	watched bool // never evicted
}

func (c *TrafficCount) messages() uint64 { return c.In + c.Out }

// TopTalkers measures traffic per client and topic. It is active only during a measurement
// requested through Measure. The zero value is ready for concurrent use.
type TopTalkers struct {
	// The running field is the measurement in progress, or nil. It is read for every message.
	running atomic.Pointer[Measurement]
	mu      sync.Mutex // serializes the start of measurements
}

// Measurement is one measurement period. All callers that arrive while it runs share its result.
type Measurement struct {
	// parts holds the counts, sharded to avoid contention.
	parts           []trafficShard
	duration        time.Duration
	done            chan struct{}  // closed when the results are ready
	clients, topics []TrafficCount // results, busiest first; valid once done is closed
}

type trafficShard struct {
	mu              sync.Mutex
	clients, topics trafficCounts // guarded by mu
}

// trafficCounts holds the traffic by client identifier or by topic.
type trafficCounts map[string]*TrafficCount

// maxTalkers is the maximum size of a trafficCounts map. When the map is full, its less active half
// is evicted. A busy client or topic reappears with its next message.
const maxTalkers = 10_000

// Measure measures traffic for the given duration, in the given number of shards, and returns
// clients and topics sorted by message count, highest first. If a measurement is already running,
// Measure returns the result of that measurement instead. The third result is the duration actually
// measured. Measure blocks until the measurement ends or ctx is done.
//
// If client is not empty, the list of clients has only that client, however little traffic it has.
func (t *TopTalkers) Measure(ctx context.Context, shards int, duration time.Duration, client string) (clients, topics []TrafficCount, counted time.Duration, err error) {
	t.mu.Lock()
	c := t.running.Load()
	if c == nil {
		c = newMeasurement(shards, duration)
		t.running.Store(c)
		time.AfterFunc(duration, func() { t.finish(c) })
	}
	t.mu.Unlock()
	if client != "" {
		client = c.watch(client)
	}
	select {
	case <-c.done:
		if client != "" {
			return slices.DeleteFunc(slices.Clone(c.clients), func(x TrafficCount) bool { return x.Name != client }), c.topics, c.duration, nil
		}
		return c.clients, c.topics, c.duration, nil
	case <-ctx.Done():
		return nil, nil, 0, context.Cause(ctx)
	}
}

// watch protects a client's counts from eviction, and returns the name under which they are listed.
func (r *Measurement) watch(client string) (name string) {
	for i := range r.parts {
		p := &r.parts[i]
		p.mu.Lock()
		count := p.clients.find([]byte(client))
		count.watched, name = true, count.Name
		p.mu.Unlock()
	}
	return name
}

// Running returns the measurement in progress, or nil. It costs one atomic load.
func (t *TopTalkers) Running() *Measurement { return t.running.Load() }

func newMeasurement(shards int, duration time.Duration) *Measurement {
	c := &Measurement{parts: make([]trafficShard, shards), duration: duration, done: make(chan struct{})}
	for i := range c.parts {
		c.parts[i].clients, c.parts[i].topics = trafficCounts{}, trafficCounts{}
	}
	return c
}

func (t *TopTalkers) finish(c *Measurement) {
	t.running.Store(nil)
	clients, topics := trafficCounts{}, trafficCounts{}
	for i := range c.parts {
		p := &c.parts[i]
		p.mu.Lock()
		clients.merge(p.clients)
		topics.merge(p.topics)
		p.mu.Unlock()
	}
	c.clients, c.topics = slices.DeleteFunc(clients.sorted(), func(x TrafficCount) bool { return x.messages() == 0 }), topics.sorted()
	close(c.done)
}

// Count records a message received from a client (if inbound is true) or sent to it.
func (r *Measurement) Count(shard int, clientID string, m *message.Message, inbound bool) {
	p := &r.parts[shard]
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clients.find([]byte(clientID)).add(len(m.Payload), inbound)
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
// MaxTopic bytes.
func (t trafficCounts) find(name []byte) *TrafficCount {
	name = name[:min(len(name), MaxTopic)]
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
		if a.messages() <= least && !a.watched {
			delete(t, name)
		}
	}
}

func (t trafficCounts) merge(other trafficCounts) {
	for name, a := range other {
		sum := t[name]
		if sum == nil {
			t[name] = new(*a) // a late watch or Count may still write to a
			continue
		}
		sum.In = sum.In + a.In
		sum.Out = sum.Out + a.Out
		sum.BytesIn = sum.BytesIn + a.BytesIn
		sum.BytesOut = sum.BytesOut + a.BytesOut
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
