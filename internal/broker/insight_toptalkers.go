package broker

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
)

// TrafficCount is what a client does, or what passes on a topic: messages and bytes of payload, to
// the broker and from it.
type TrafficCount struct {
	Name              string
	In, Out           uint64
	BytesIn, BytesOut uint64
}

func (a *TrafficCount) messages() uint64 { return a.In + a.Out }

// topTalkers counts the traffic of clients and topics, but only while an operator asks for it.
type topTalkers struct {
	running atomic.Pointer[topTalkersRun] // nil: nobody asks; that is what each message looks at
	mu      sync.Mutex                    // of whoever starts one
}

// topTalkersRun is one period of counting. Whoever asks while it goes on gets its result.
type topTalkersRun struct {
	// one for each of Broker.lanes, and the first for what is outside
	parts           []topTalkersShard
	lasting         time.Duration
	done            chan struct{}  // closed when there are results
	clients, topics []TrafficCount // then, the busiest first
}

type topTalkersShard struct {
	mu              sync.Mutex
	clients, topics trafficCounts // guarded by mu
}

// trafficCounts holds the traffic by client identifier or by topic.
type trafficCounts map[string]*TrafficCount

// maxTalkers bounds a tally. The idlest half goes when it is full: who is busy is there again at
// once.
const maxTalkers = 10_000

// Busiest counts for a time, and gives the clients and the topics with the most messages, and for
// how long they were counted.
func (b *Broker) Busiest(ctx context.Context, lasting time.Duration) (clients, topics []TrafficCount, counted time.Duration, err error) {
	s := &b.topTalkers
	s.mu.Lock()
	c := s.running.Load()
	if c == nil {
		c = b.countTalkers(lasting)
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

func (b *Broker) countTalkers(lasting time.Duration) *topTalkersRun {
	c := &topTalkersRun{parts: make([]topTalkersShard, len(b.lanes)+1), lasting: lasting, done: make(chan struct{})}
	for i := range c.parts {
		c.parts[i].clients, c.parts[i].topics = trafficCounts{}, trafficCounts{}
	}
	return c
}

func (s *topTalkers) finish(c *topTalkersRun) {
	s.running.Store(nil)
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

// count counts a message of a client's: one that it has sent, or one that it is given.
func (x *topTalkersRun) count(w *Worker, c *Client, m *message.Message, in bool) {
	p := &x.parts[w.index-outside]
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clients.find([]byte(c.id())).add(len(m.Payload), in)
	p.topics.find(m.Topic).add(len(m.Payload), in)
}

func (a *TrafficCount) add(bytes int, in bool) {
	if in {
		a.In++
		a.BytesIn += uint64(bytes)
		return
	}
	a.Out++
	a.BytesOut += uint64(bytes)
}

// find gives the entry of a name, of which the beginning counts.
func (t trafficCounts) find(name []byte) *TrafficCount {
	name = name[:min(len(name), longestNote)]
	if a := t[string(name)]; a != nil {
		return a
	}
	if len(t) >= maxTalkers {
		t.thin()
	}
	a := &TrafficCount{Name: string(name)}
	t[a.Name] = a
	return a
}

// thin takes out those with fewer messages than half of the others, or as few.
func (t trafficCounts) thin() {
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
