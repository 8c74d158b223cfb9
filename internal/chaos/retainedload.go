package chaos

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// retainedLoad is retained messages: on some topics one replaces the other or clears the topic, and
// who subscribes at any node is to find the last that was acknowledged, or a later one.
type retainedLoad struct {
	*Ledger
	load *Load

	mu sync.Mutex
	// guarded by mu, as what follows: by topic, which has the number of its lane, the last message
	// that was acknowledged; -1: none
	last []int
	gone map[string]bool // messages that are known to be lost
}

const (
	boardTopics = 300
	// lookPause is between two looks at nodes.
	lookPause = time.Second
	// lookTime is how long a node that answers may give old messages: it may have been away a
	// moment ago.
	lookTime = 10 * time.Second
)

func startRetainedLoad(l *Load) *retainedLoad {
	b := &retainedLoad{load: l, Ledger: newLedger(newest, 1, 1), last: make([]int, boardTopics), gone: map[string]bool{}}
	b.name = "retained"
	for i := range b.last {
		b.newLane()
		b.last[i] = -1
	}
	for node := range l.o.Nodes {
		c := l.settler(node, client.Options{CleanStart: true})
		l.publishers.Go(func() { b.write(c, node) })
	}
	l.consumers.Go(b.watch)
	return b
}

func (b *retainedLoad) topic(i int) string { return fmt.Sprintf("%s/retained/%d", b.load.o.Queue, i) }

// write replaces one message after the other, on the topics of its node: always on some of them for
// a while, so that the others rest, and it is seen if one of their messages comes back that was
// replaced.
func (b *retainedLoad) write(c *reconnectingClient, node int) {
	const parts = 10
	l := b.load
	own := boardTopics / l.o.Nodes
	some := max(own/parts, 1)
	turn := cmp.Or(l.o.patience, lookTime) / 2
	due := time.Now()
	for i := 0; l.wait(&due, l.o.Nodes); i++ {
		first := int(time.Since(b.began)/turn) * some
		if !b.put(c, (first+i%some)%own*l.o.Nodes+node) {
			break
		}
	}
	c.lost(c.conn)
}

// put sends the next message of a topic until it was acknowledged; false: the load has ended
// before.
func (b *retainedLoad) put(c *reconnectingClient, topic int) bool {
	l, number := b.load, b.next(topic)
	p := mqtt.Publish{Topic: []byte(b.topic(topic)), Payload: []byte(nameOf(topic, number)), QoS: 1, Retain: true}
	if clears(number) {
		p.Payload = nil
	}
	for l.consuming.Err() == nil {
		conn, err := c.get(l.consuming)
		if err == nil {
			sent := time.Now()
			limit, cancel := context.WithTimeout(l.consuming, answerTime)
			err = conn.Publish(limit, &p)
			cancel()
			if err == nil {
				b.acknowledged(topic, number, 0, 0, sent)
				b.mu.Lock()
				b.last[topic] = number
				b.mu.Unlock()
				return true
			}
			l.failed(b.Ledger, c, conn, err)
		}
		l.pause(retryTime)
	}
	return false
}

// watch looks at one node after the other until the load ends.
func (b *retainedLoad) watch() {
	for node := 0; b.load.pause(lookPause); node = (node + 1) % b.load.o.Nodes {
		b.look(b.load.consuming, node)
	}
}

// finish looks at all nodes, at the end of the load.
func (b *retainedLoad) finish(ctx context.Context) {
	for node := range b.load.o.Nodes {
		b.look(ctx, node)
	}
}

// look notes what a node does not have. One that does not answer says nothing of that.
func (b *retainedLoad) look(ctx context.Context, node int) {
	b.mu.Lock()
	want := slices.Clone(b.last)
	b.mu.Unlock()
	limit := time.Now().Add(cmp.Or(b.load.o.patience, lookTime))
	for looks := 1; ; looks++ {
		old, err := b.compare(ctx, node, want)
		if err != nil || len(old) == 0 {
			return
		}
		// What it had once it has: a topic that is replaced during a look is left out of it.
		for topic := range want {
			if _, wrong := old[topic]; !wrong {
				want[topic] = -1
			}
		}
		if !b.load.pause(retryTime) {
			return
		}
		// One look ends early if the machine stands still for quietTime.
		if looks > 1 && time.Now().After(limit) {
			for topic, has := range old {
				b.miss(nameOf(topic, want[topic]), node, has)
			}
			return
		}
	}
}

// miss notes once that a message is lost.
func (b *retainedLoad) miss(name string, node, has int) {
	b.mu.Lock()
	known := b.gone[name]
	b.gone[name] = true
	b.mu.Unlock()
	if !known {
		b.Ledger.mu.Lock()
		defer b.Ledger.mu.Unlock()
		b.wrong.note(&b.wrong.Lost, "message %s, acknowledged, does not count for node %d, which has number %d of that topic (-1: none; each fourth, from 3 on, clears it)", name, node+1, has)
	}
}

// compare gives by topic which message a node has that is wrong, as another one was acknowledged;
// -1: none.
func (b *retainedLoad) compare(ctx context.Context, node int, want []int) (old map[int]int, err error) {
	has, err := b.load.retained(ctx, node, "retained/+")
	if err != nil {
		return nil, err
	}
	old = map[int]int{}
	for topic, number := range want {
		got := -1
		if name, ok := has[b.topic(topic)]; ok {
			b.received(name, 0)
			_, _ = fmt.Sscanf(name, strconv.Itoa(topic)+"/%d", &got) // that nobody sent it is noted
		}
		if number >= 0 && got < number && (got >= 0 || !b.cleared(topic, number)) {
			old[topic] = got
		}
	}
	return old, nil
}

// clears tells whether a message of a topic is an empty one, after which it has none.
func clears(number int) bool { return number%4 == 3 }

// cleared tells whether a topic may have no message, where one was acknowledged last.
func (b *retainedLoad) cleared(topic, last int) bool {
	b.Ledger.mu.Lock()
	defer b.Ledger.mu.Unlock()
	for ; last < len(b.lanes[topic].messages); last++ {
		if clears(last) {
			return true
		}
	}
	return false
}

// quietTime is how long nothing has to come until there is no more.
const quietTime = time.Second

// retained subscribes at a node, and gives what is retained there by topic.
func (l *Load) retained(ctx context.Context, node int, filter string) (has map[string]string, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookTime/2)
	defer cancel()
	conn, err := l.o.Dial(ctx, node, client.Options{CleanStart: true})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := conn.SubscribeTo(ctx, 1, l.o.Queue+"/"+filter); err != nil {
		return nil, err
	}
	has = map[string]string{}
	quiet := time.AfterFunc(quietTime, cancel)
	defer quiet.Stop()
	for {
		p, err := conn.Receive(ctx)
		switch {
		case ctx.Err() != nil:
			return has, nil // the connection is there, and nothing more comes
		case err != nil:
			return nil, err
		case p.Retain: // others are published now
			has[string(p.Topic)] = string(p.Payload)
			quiet.Reset(quietTime)
		}
	}
}
