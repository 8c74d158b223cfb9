package broker

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Counter identifies one of the broker's statistics counters.
type Counter int

// The broker's counters. All are totals since the broker started.
const (
	BytesReceived Counter = iota
	BytesSent
	PacketsReceived
	PacketsSent
	PublishReceived0 // one counter per QoS level; the three must be consecutive
	PublishReceived1
	PublishReceived2
	PublishSent0
	PublishSent1
	PublishSent2
	PublishBytesReceived // payload bytes only
	PublishBytesSent
	PublishUnmatched // messages that matched no subscription
	PublishRefused   // rejected messages: not authorized, over quota or invalid name
	ConnectsAccepted
	ConnectsRefused
	RefusedPassword // this and the next four count refused connections by cause
	RefusedRight
	RefusedIdentifier
	RefusedUnanswered
	RefusedOtherwise
	ProtocolErrors
	SessionsCreated
	SessionsResumed
	SessionsExpired
	Reattached       // connections reattached to a new owner of their session
	ReattachFailures // connections that closed because they could not be reattached
	Subscribes       // topic filters accepted
	Unsubscribes
	WillsPublished
	RetainedSent
	RetainedRefused // messages not retained because the retained store was full
	// ReclaimedOutput and the next four counters count the clients whose memory was reclaimed. Each
	// client is counted in one of them, according to what it used the most memory for.
	ReclaimedOutput
	ReclaimedInput
	ReclaimedInflight
	ReclaimedWaiting
	ReclaimedFilters // also counts subscriptions rejected under memory pressure
	SharedMoved      // shared subscription messages reassigned to another member
	QueueStored      // messages stored in durable queues, including duplicates detected by dedup-id
	QueueDelivered
	QueueSettled // queue messages acknowledged by a consumer, with any reason code
	Disconnects  // base index of the per-cause counters (session.DisconnectCause); must stay last
	counters     = Disconnects + Counter(session.Causes)
)

// workerStats holds the counters of one worker. Only that worker writes them, so an increment is an
// atomic load and a store. Any goroutine may read them.
type workerStats struct {
	counts [counters]atomic.Uint64
	_      [64]byte
}

func (s *workerStats) add(c Counter, n uint64) {
	v := &s.counts[c]
	v.Store(v.Load() + n)
}

// connectRefusalCounter returns the counter for a CONNECT refused with the given code. sentConnack
// is false if the connection was closed without a CONNACK.
func connectRefusalCounter(code mqtt.ReasonCode, sentConnack bool) Counter {
	switch {
	case !sentConnack:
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

// Gauges holds the broker's current numbers of connections, sessions, subscriptions and retained
// messages.
type Gauges struct {
	Connections      uint64 // sockets on this node, including those that have not sent CONNECT yet
	Clients          uint64 // connected clients
	Sessions         uint64 // sessions of both connected and offline clients
	Subscriptions    uint64
	RetainedMessages uint64
	RetainedBytes    uint64
}

// State returns the current gauges. The values are read one at a time, so they do not form a
// consistent snapshot.
func (b *Broker) State() Gauges {
	return Gauges{
		Connections:      uint64(max(0, b.connections.Load()-b.relayed.Load())),
		Clients:          uint64(max(0, b.connected.Load())),
		Sessions:         uint64(b.clients.count()),
		Subscriptions:    uint64(b.router.Counts().Subscriptions) + uint64(max(0, b.queueSubscriptions.Load())),
		RetainedMessages: uint64(max(0, b.Retained.store.Len())),
		RetainedBytes:    uint64(max(0, b.Retained.store.Bytes())),
	}
}

// Connected returns the number of open connections and of connected clients. It costs only three
// atomic loads.
func (b *Broker) Connected() (connections, clients int64) {
	return max(0, b.connections.Load()-b.relayed.Load()), max(0, b.connected.Load())
}

// HasConnections reports whether any socket or proxied connection is open.
func (b *Broker) HasConnections() bool { return b.connections.Load() > 0 }
