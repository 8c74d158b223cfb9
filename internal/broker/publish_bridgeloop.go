package broker

import (
	"bytes"
	"hash/maphash"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Two brokers that send each other one topic may each retain something while the other's message is
// on its way, and would end with each other's. So the order at one of them counts for both: a
// retained message that went there comes back as an echo, behind all that was published there
// before it. As a rule the echo is needless. But where the last state here has come from that side,
// the two have crossed, and the echo is published, since that is what the other side retains now.

// connectorHops is the way that a message has taken through connectors, from its
// session.ViaProperty.
type connectorHops struct {
	hops        int
	first, last []byte
}

func pathOf(m *message.Message) (p connectorHops) {
	if !bytes.Contains(m.Props, []byte(session.ViaProperty)) {
		return p
	}
	var props mqtt.Properties
	if props.DecodeForward(m.Props) != nil {
		return p
	}
	if via := session.Via(props.User); len(via) > 0 {
		p.hops, p.first, p.last = len(via), via[0], via[len(via)-1]
	}
	return p
}

// needlessEcho looks at a message that a client wants retained, and tells whether it is an echo
// that nobody is to have.
func (b *Broker) needlessEcho(m *message.Message) bool {
	p := pathOf(m)
	echo := p.hops == 2 && len(p.first) > 0 && strings.HasPrefix(b.identity, string(p.first))
	if echo && !b.crossed(m, p.last) {
		return true
	}
	if p.hops > 0 && m.QoS == 2 { // the outbox holds it for a moment
		b.arrivals.note(m.Topic, bridgedRetained{string(p.last), true})
	}
	return false
}

// crossed tells whether the last state of an echo's topic is another one, from the echo's side.
func (b *Broker) crossed(echo *message.Message, side []byte) bool {
	last := b.arrivals.of(echo.Topic)
	if last.side == string(side) && last.pending {
		return true
	}
	held := b.Retained(echo.Topic)
	if held == nil {
		return last.side == string(side) && len(echo.Payload) > 0
	}
	defer held.Release()
	return bytes.Equal(pathOf(held).last, side) && !bytes.Equal(held.Payload, echo.Payload)
}

// bridgedRetained is a retained message from another broker that the retained store does not show:
// it has cleared its topic, or is not stored yet.
type bridgedRetained struct {
	side    string
	pending bool
}

// bridgedRetainedTable holds the last bridgedRetained of each topic. It is in memory alone, and
// forgets some when it is full. Its methods may be called by any goroutine.
type bridgedRetainedTable struct {
	count  atomic.Int64
	mu     sync.Mutex
	topics map[uint64]bridgedRetained // guarded by mu; by a hash
}

// maxArrivals bounds the topics, and maxSide the bytes of what names a broker.
const (
	maxArrivals = 16 << 10
	maxSide     = 256
)

var arrivalSeed = maphash.MakeSeed()

// stored hears of each message that this node has retained.
func (a *bridgedRetainedTable) stored(m *message.Message) {
	if len(m.Payload) == 0 {
		if p := pathOf(m); p.hops > 0 {
			a.note(m.Topic, bridgedRetained{side: string(p.last)})
			return
		}
	}
	if a.count.Load() > 0 {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.topics, maphash.Bytes(arrivalSeed, m.Topic))
		a.count.Store(int64(len(a.topics)))
	}
}

func (a *bridgedRetainedTable) note(topic []byte, last bridgedRetained) {
	if len(last.side) > maxSide {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.topics == nil {
		a.topics = map[uint64]bridgedRetained{}
	}
	for key := range a.topics {
		if len(a.topics) < maxArrivals {
			break
		}
		delete(a.topics, key)
	}
	a.topics[maphash.Bytes(arrivalSeed, topic)] = last
	a.count.Store(int64(len(a.topics)))
}

// of gives the arrival of a topic, zero for none.
func (a *bridgedRetainedTable) of(topic []byte) bridgedRetained {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.topics[maphash.Bytes(arrivalSeed, topic)]
}
