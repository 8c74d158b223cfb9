package chaos

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// retainedLoad repeatedly replaces or clears the retained messages on a set of topics. A new
// subscriber on any node must receive the last acknowledged message or a newer one.
type retainedLoad struct {
	*Ledger
	load *Load

	mu sync.Mutex
	// last is the number of the last acknowledged message on each topic, or -1 if the topic has no
	// such message. It is indexed like Ledger.lanes. This field and the next are guarded by mu.
	last         []int
	reportedLost map[string]bool // messages already reported as lost
}

const (
	retainedTopics = 300
	// checkInterval is the pause between checks of a node's retained messages.
	checkInterval = time.Second
	// staleTimeout is how long a reachable node may serve outdated retained messages, because it
	// may still be catching up after an outage.
	staleTimeout = 10 * time.Second
)

func startRetainedLoad(l *Load) *retainedLoad {
	b := &retainedLoad{load: l, Ledger: newLedger(newest, 1, 1), last: make([]int, retainedTopics), reportedLost: map[string]bool{}}
	b.name = "retained"
	for i := range b.last {
		b.newLane()
		b.last[i] = -1
	}
	for node := range l.o.Nodes {
		c := l.newPinnedClient(node, client.Options{CleanStart: true})
		l.publishers.Go(func() { b.write(c, node) })
	}
	l.consumers.Go(b.watch)
	return b
}

func (r *retainedLoad) topic(i int) string { return fmt.Sprintf("%s/retained/%d", r.load.o.Queue, i) }

// write keeps replacing the retained messages on the topics assigned to a node. It writes to one
// subset of the topics at a time and leaves the others unchanged for a while. If an old retained
// message reappears on an unchanged topic, checkNode then has time to detect it before it is
// overwritten.
func (r *retainedLoad) write(c *reconnectingClient, node int) {
	const parts = 10
	l := r.load
	own := retainedTopics / l.o.Nodes
	some := max(own/parts, 1)
	turn := cmp.Or(l.o.staleLimit, staleTimeout) / 2
	due := time.Now()
	for i := 0; l.pace(&due, l.o.Nodes); i++ {
		first := int(time.Since(r.began)/turn) * some
		if !r.put(c, (first+i%some)%own*l.o.Nodes+node) {
			break
		}
	}
	c.discard(c.conn)
}

// put publishes the next message of a topic and retries until it is acknowledged. It returns false
// if the load ends first.
func (r *retainedLoad) put(c *reconnectingClient, topic int) bool {
	l, number := r.load, r.next(topic)
	p := mqtt.Publish{Topic: []byte(r.topic(topic)), Payload: []byte(nameOf(topic, number)), QoS: 1, Retain: true}
	if clears(number) {
		p.Payload = nil
	}
	for l.consuming.Err() == nil {
		conn, err := c.get(l.consuming)
		if err == nil {
			sent := time.Now()
			limit, cancel := context.WithTimeout(l.consuming, ackTimeout)
			err = conn.Publish(limit, &p)
			cancel()
			if err == nil {
				r.recordAck(topic, number, 0, 0, sent)
				r.mu.Lock()
				r.last[topic] = number
				r.mu.Unlock()
				return true
			}
			l.handlePublishError(r.Ledger, c, conn, err)
		}
		l.pause(retryTime)
	}
	return false
}

// watch checks the nodes round-robin until the load ends.
func (r *retainedLoad) watch() {
	for node := 0; r.load.pause(checkInterval); node = (node + 1) % r.load.o.Nodes {
		r.checkNode(r.load.consuming, node)
	}
}

// finish checks every node once more at the end of the load.
func (r *retainedLoad) finish(ctx context.Context) {
	for node := range r.load.o.Nodes {
		r.checkNode(ctx, node)
	}
}

// checkNode records a violation for each retained message that stays outdated on a node beyond the
// timeout. An unreachable node is skipped.
func (r *retainedLoad) checkNode(ctx context.Context, node int) {
	r.mu.Lock()
	want := slices.Clone(r.last)
	r.mu.Unlock()
	limit := time.Now().Add(cmp.Or(r.load.o.staleLimit, staleTimeout))
	for looks := 1; ; looks++ {
		old, err := r.compare(ctx, node, want)
		if err != nil || len(old) == 0 {
			return
		}
		// Once a topic is up to date, set its entry in want to -1 so that later comparisons skip
		// it. Otherwise the topic could wrongly appear outdated, because a fetch can miss a message
		// that is being replaced.
		for topic := range want {
			if _, isStale := old[topic]; !isStale {
				want[topic] = -1
			}
		}
		if !r.load.pause(retryTime) {
			return
		}
		// Fetch at least twice before reporting a loss. A single fetch can be incomplete: if the
		// machine stalls for quietTime, the fetch assumes that all retained messages have arrived.
		if looks > 1 && time.Now().After(limit) {
			for topic, has := range old {
				r.recordLost(nameOf(topic, want[topic]), node, has)
			}
			return
		}
	}
}

// recordLost records a message as lost, at most once per message.
func (r *retainedLoad) recordLost(name string, node, has int) {
	r.mu.Lock()
	known := r.reportedLost[name]
	r.reportedLost[name] = true
	r.mu.Unlock()
	if !known {
		r.Ledger.mu.Lock()
		defer r.Ledger.mu.Unlock()
		r.violations.record(&r.violations.Lost, "retained message %s was acknowledged, but node %d still has message number %d for that topic (-1 means no retained message)", name, node+1, has)
	}
}

// compare fetches a node's retained messages and returns the topics on which they are outdated. The
// want slice holds the lowest acceptable message number for each topic. The result maps each
// outdated topic to the number of the message that the node has, or to -1 if it has none.
func (r *retainedLoad) compare(ctx context.Context, node int, want []int) (old map[int]int, err error) {
	has, err := r.load.fetchRetained(ctx, node, r.load.o.Queue+"/retained/+")
	if err != nil {
		return nil, err
	}
	old = map[int]int{}
	for topic, number := range want {
		got := -1
		if name, ok := has[r.topic(topic)]; ok {
			r.recordDelivery(name, 0)
			// Ignore a parse error, because recordDelivery has already reported an invalid name.
			_, _ = fmt.Sscanf(name, strconv.Itoa(topic)+"/%d", &got)
		}
		if number >= 0 && got < number && (got >= 0 || !r.mayBeCleared(topic, number)) {
			old[topic] = got
		}
	}
	return old, nil
}

// clears reports whether the message with the given number is empty, which deletes the topic's
// retained message.
func clears(number int) bool { return number%4 == 3 }

// mayBeCleared reports whether it is valid for a topic to have no retained message. That is the
// case if the topic's last acknowledged message, or any later message, has an empty payload. The
// parameter named "last" is the number of the last acknowledged message.
func (r *retainedLoad) mayBeCleared(topic, last int) bool {
	r.Ledger.mu.Lock()
	defer r.Ledger.mu.Unlock()
	for ; last < len(r.lanes[topic].messages); last++ {
		if clears(last) {
			return true
		}
	}
	return false
}

// quietTime is the idle period after which a subscriber assumes that it has received all retained
// messages.
const quietTime = time.Second

// fetchRetained subscribes to filter on a node and returns the retained payloads by topic.
func (l *Load) fetchRetained(ctx context.Context, node int, filter string) (has map[string]string, err error) {
	ctx, cancel := context.WithTimeout(ctx, staleTimeout/2)
	defer cancel()
	conn, err := l.o.Dial(ctx, node, client.Options{CleanStart: true})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := conn.SubscribeTo(ctx, 1, filter); err != nil {
		return nil, err
	}
	has = map[string]string{}
	quiet := time.AfterFunc(quietTime, cancel)
	defer quiet.Stop()
	for {
		p, err := conn.Receive(ctx)
		switch {
		case ctx.Err() != nil:
			return has, nil // still connected, and no more messages are arriving
		case err != nil:
			return nil, err
		case p.Retain: // ignore live messages
			has[string(p.Topic)] = string(p.Payload)
			quiet.Reset(quietTime)
		}
	}
}
