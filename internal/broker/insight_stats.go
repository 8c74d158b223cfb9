package broker

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Counter names one of the counts that the broker keeps of its work.
type Counter int

// The counts, all of them totals since the start.
const (
	BytesReceived Counter = iota
	BytesSent
	PacketsReceived
	PacketsSent
	PublishReceived0 // by quality of service, three in a row
	PublishReceived1
	PublishReceived2
	PublishSent0
	PublishSent1
	PublishSent2
	PublishBytesReceived // payloads
	PublishBytesSent
	PublishUnmatched // nobody had subscribed
	PublishRefused   // not authorized, quota, bad name
	DroppedSlow      // QoS 0 for a subscriber that does not read
	DroppedNode      // QoS 0 for another node that does not keep up
	DroppedQueueFull // the offline queue's limit
	DroppedExpired   // the message expired first
	DroppedTooLarge  // beyond the client's maximum packet size
	ConnectsAccepted
	ConnectsRefused
	RefusedPassword // connects, by why: see refusedBy
	RefusedRight
	RefusedIdentifier
	RefusedUnanswered
	RefusedOtherwise
	ProtocolErrors
	SessionsCreated
	SessionsResumed
	SessionsExpired
	Subscribes // topic filters accepted
	Unsubscribes
	WillsPublished
	RetainedSent
	RetainedRefused // the store is full
	ReclaimedOutput // clients that paid when memory was short, by what they held most of
	ReclaimedInput
	ReclaimedInflight
	ReclaimedWaiting
	ReclaimedFilters // subscriptions refused
	SharedMoved      // messages of a shared subscription given to another member
	QueueStored      // messages stored in durable queues, repeats of a dedup-id among them
	QueueDelivered
	QueueSettled // acknowledged by a consumer, with any code
	Disconnects  // of clients, by session.DisconnectCause: the last, as it takes one place for each
	counters     = Disconnects + Counter(session.Causes)
)

// Stats are the counts of one worker. Only the worker that owns them writes, so a
// count costs a load and a store; anybody may read.
type workerStats struct {
	counts [counters]atomic.Uint64
	_      [64]byte
}

func (s *workerStats) add(c Counter, n uint64) {
	v := &s.counts[c]
	v.Store(v.Load() + n)
}

// refusedBy is the count of CONNECTs that were refused for the same reason.
func refusedBy(code mqtt.ReasonCode, answered bool) Counter {
	switch {
	case !answered:
		return RefusedUnanswered
	case code == mqtt.BadUserNameOrPassword:
		return RefusedPassword
	case code == mqtt.NotAuthorized:
		return RefusedRight
	case code == mqtt.ClientIdentifierNotValid:
		return RefusedIdentifier
	}
	return RefusedOtherwise
}

// Gauges are the broker's present numbers of connections, sessions and the like.
type Gauges struct {
	Connections      uint64 // whether they have sent CONNECT or not
	Clients          uint64 // connected
	Sessions         uint64 // of connected clients and of those that are away
	Subscriptions    uint64
	RetainedMessages uint64
	RetainedBytes    uint64
}

// State counts what there is. Each number is right by itself; together they may be of slightly
// different moments.
func (b *Broker) State() Gauges {
	return Gauges{
		Connections:      uint64(max(0, b.links.Load())),
		Clients:          uint64(max(0, b.connected.Load())),
		Sessions:         uint64(b.clients.count()),
		Subscriptions:    uint64(b.router.Counts().Subscriptions),
		RetainedMessages: uint64(max(0, b.retained.Len())),
		RetainedBytes:    uint64(max(0, b.retained.Bytes())),
	}
}

// Connected gives the number of connections and of clients that are connected, at the price of two
// loads.
func (b *Broker) Connected() (connections, clients int64) {
	return max(0, b.links.Load()), max(0, b.connected.Load())
}
