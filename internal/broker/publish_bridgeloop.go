package broker

import (
	"bytes"
	"hash/maphash"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// When two brokers bridge a topic in both directions, each can retain a message while the other's
// message is in flight. Each broker would then end up retaining the other's value.
//
// To make both brokers converge, the order of messages at the remote broker is authoritative. A
// retained message that this node sends to the remote broker comes back through the bridge, and is
// then called an echo. The echo arrives after all messages that the remote broker published before
// it.
//
// When the echo arrives, this node checks where its own latest value for the topic came from. If
// that value came from the remote broker, the two messages crossed in transit. This node then
// publishes the echo, because the echo is the value that the remote broker now retains. Otherwise
// the echo is redundant and is discarded.

// connectorHops summarizes the path of a message through connectors (see message.ViaProperty).
type connectorHops struct {
	hops        int
	first, last []byte
}

func pathOf(m *message.Message) (p connectorHops) {
	if via, _ := message.ReadPath(m.Props); len(via) > 0 {
		p.hops, p.first, p.last = len(via), via[0], via[len(via)-1]
	}
	return p
}

// sanitizePath checks the property that lists the connectors a message has passed through (see
// message.ViaProperty). It removes that property from props if the client copied it from a
// different message. sanitizePath modifies props in place and returns the result. Properties from a
// connector are returned unchanged, because connectors verify the property themselves.
func (c *Connection) sanitizePath(props []byte, m *message.Message) []byte {
	if c.rare != nil && c.rare.connector {
		return props
	}
	return message.VerifyPath(props, c.client.tenant().LocalTopic(m.Topic), m.Topic, m.Payload)
}

// isRedundantEcho reports whether a retained message must be discarded because it was published
// here and has only come back through a two-way bridge.
//
// If m is a bridged QoS 2 message that is not discarded, isRedundantEcho also records it in
// b.bridgedRetained as pending, that is, as not yet in the retained store.
func (rm *RetainedMessages) isRedundantEcho(m *message.Message) bool {
	p := pathOf(m)
	echo := p.hops == 2 && len(p.first) > 0 && strings.HasPrefix(rm.b.identity, string(p.first))
	if echo && !rm.crossedInTransit(m, p.last) {
		return true
	}
	// A QoS 2 message reaches the retained store only after it has passed through the outbox.
	// Record it as pending until then.
	if p.hops > 0 && m.QoS == 2 {
		rm.bridged.set(m.Topic, bridgedRetained{string(p.last), true})
	}
	return false
}

// crossedInTransit reports whether an echo crossed in transit with a message from the named remote
// broker. An echo is a message that was published here and has come back through a bridge. The
// messages crossed if the topic's latest value came from that remote broker and differs from the
// echo.
func (rm *RetainedMessages) crossedInTransit(echo *message.Message, side []byte) bool {
	last := rm.bridged.get(echo.Topic)
	if last.remote == string(side) && last.pending {
		return true
	}
	held := rm.Get(echo.Topic)
	if held == nil {
		return last.remote == string(side) && len(echo.Payload) > 0
	}
	defer held.Release()
	return bytes.Equal(pathOf(held).last, side) && !bytes.Equal(held.Payload, echo.Payload)
}

// bridgedRetained describes a retained message that came from a remote broker but is not visible in
// the retained store. Either the message cleared its topic, or it is pending: it has not reached
// the retained store yet.
type bridgedRetained struct {
	remote  string
	pending bool
}

// bridgedRetainedTable holds the latest bridgedRetained for each topic. It is not persisted, and it
// evicts arbitrary entries when full. It is safe for concurrent use.
type bridgedRetainedTable struct {
	count  atomic.Int64
	mu     sync.Mutex
	topics map[uint64]bridgedRetained // keyed by topic hash; guarded by mu
}

// maxBridgedTopics is the maximum number of topics in a bridgedRetainedTable. maxRemoteName is the
// maximum length of a remote broker's name, in bytes.
const (
	maxBridgedTopics = 16 << 10
	maxRemoteName    = 256
)

var arrivalSeed = maphash.MakeSeed()

// onRetained updates the table after this node has retained m. If m came through a bridge and
// clears its topic, onRetained records it. For any other message, onRetained removes the topic's
// entry.
func (t *bridgedRetainedTable) onRetained(m *message.Message) {
	if len(m.Payload) == 0 {
		if p := pathOf(m); p.hops > 0 {
			t.set(m.Topic, bridgedRetained{remote: string(p.last)})
			return
		}
	}
	if t.count.Load() > 0 {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.topics, maphash.Bytes(arrivalSeed, m.Topic))
		t.count.Store(int64(len(t.topics)))
	}
}

func (t *bridgedRetainedTable) set(topic []byte, last bridgedRetained) {
	if len(last.remote) > maxRemoteName {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.topics == nil {
		t.topics = map[uint64]bridgedRetained{}
	}
	for key := range t.topics {
		if len(t.topics) < maxBridgedTopics {
			break
		}
		delete(t.topics, key)
	}
	t.topics[maphash.Bytes(arrivalSeed, topic)] = last
	t.count.Store(int64(len(t.topics)))
}

// get returns the entry for a topic, or the zero value if there is none.
func (t *bridgedRetainedTable) get(topic []byte) bridgedRetained {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.topics[maphash.Bytes(arrivalSeed, topic)]
}
