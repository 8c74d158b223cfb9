// Package drop reports accepted messages that the node discards.
//
// Every code path that discards such a message calls Reporter.Report with a Reason. Report is the
// only function that changes millrace_messages_dropped_total. It also passes each drop to an
// Observer. The broker is that Observer, and makes the drops available to "millrace trace",
// "millrace explain" and the log.
//
// A rejected publish is not a drop, because the publisher is notified. Neither is a message that
// stays in a queue for redelivery or moves to a dead-letter queue.
//
// A drop is reported once per destination that loses the message, and only by the node that made
// the decision. Replicas that apply the decision, and a node that replays its log, do not report
// it.
package drop

import (
	"strconv"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Event describes one or more messages that one destination will not receive.
type Event struct {
	Reason Reason
	// Count is the number of messages. Zero means one.
	Count int
	// To is the destination that loses the messages.
	To Destination
	// Message is the dropped message, or the last one if Count is greater than one. It is nil if
	// the message is no longer available. It may be borrowed, and is not used after Report returns.
	Message *message.Message
	// Topic is the topic, if Message is nil and the topic is known.
	Topic string
	// Detail optionally supplements the reason's description, for example with the text of an
	// error.
	Detail string

	// Holder names what has held the messages, for a Loss. It defaults to To.
	Holder string
	// IsLoss makes the drop a Loss whatever its reason. IsUnacknowledged says that no publisher has
	// been told that the messages are safe, so that the drop is no Loss.
	IsLoss, IsUnacknowledged bool
	// WasSent says that the message was in flight, so that its client may have received it.
	WasSent bool
	// Source is passed to the Observer unchanged. The broker sets it to the worker and the client
	// that were involved in the drop. Other callers leave it zero.
	Source BrokerContext
}

// BrokerContext is the context in which the broker dropped a message.
type BrokerContext struct{ Worker, Client any }

// Destination identifies the intended receiver of a message, such as a client, a durable queue or a
// node.
type Destination struct {
	prefix, name string
}

// Client returns the destination for a client identifier.
func Client(id string) Destination { return Destination{"", id} }

// SharedGroup returns the destination for a shared subscription, by its share name.
func SharedGroup(name string) Destination { return Destination{message.SharePrefix, name} }

// Queue returns the destination for a durable queue.
func Queue(name string) Destination { return Destination{message.QueuePrefix, name} }

// Connector returns the destination for a connector.
func Connector(name string) Destination { return Destination{"$connector/", name} }

// Node returns the destination for the subscribers of a node, by the node's number.
func Node(number uint64) Destination { return Destination{"$node/", strconv.FormatUint(number, 10)} }

// RetainedStore returns the destination for the store of retained messages.
func RetainedStore() Destination { return Destination{"$retained", ""} }

// Subscribers returns the destination for a message that is lost before its subscribers are known.
func Subscribers() Destination { return Destination{"$subscribers", ""} }

// IsClient reports whether the destination is a client.
func (d Destination) IsClient() bool { return d.prefix == "" }

// String returns the name that "millrace explain" and "millrace trace --client" accept: the client
// identifier, or a name such as "$queue/jobs".
func (d Destination) String() string { return d.prefix + d.name }

// Observer receives every drop that a Reporter counts.
type Observer interface {
	// ObserveDrop is called on the goroutine that called Report. The value of e.Count is at least
	// 1. ObserveDrop must not block, and may acquire only leaf locks. A lock is a leaf lock if no
	// code acquires another lock while holding it.
	ObserveDrop(e Event)
}

// Reporter counts the drops of one node. Its methods are safe for concurrent use.
type Reporter struct {
	observer Observer
	losses   lossTally
	counts   [Reasons]struct {
		atomic.Uint64
		_ [56]byte // one cache line for each reason
	}
}

// NewReporter returns a Reporter that passes each drop to o, which may be nil.
func NewReporter(o Observer) *Reporter { return &Reporter{observer: o} }

// Report records that accepted messages were discarded. Any goroutine may call it, also while it
// holds the lock of a client, a shard, a partition or a peer stream. It does not block on I/O.
// On a nil Reporter it does nothing, so that a package can be tested without a broker.
func (r *Reporter) Report(e Event) {
	if r == nil {
		return
	}
	e.Count = max(e.Count, 1)
	r.counts[e.Reason].Add(uint64(e.Count))
	if e.isLoss() {
		r.RecordLoss(e.loss())
	}
	if r.observer != nil {
		r.observer.ObserveDrop(e)
	}
}

// Count returns the number of messages that were dropped for a reason.
func (r *Reporter) Count(reason Reason) uint64 { return r.counts[reason].Load() }

// Total returns the number of messages that were dropped for any reason.
func (r *Reporter) Total() (n uint64) {
	for reason := range Reasons {
		n += r.Count(reason)
	}
	return n
}

// Unintended is like Total, but omits the messages that an operator has purged.
func (r *Reporter) Unintended() (n uint64) {
	for reason := range Reasons {
		if reason != QueuePurged && reason != SessionPurged {
			n += r.Count(reason)
		}
	}
	return n
}
