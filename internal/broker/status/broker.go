// Package status keeps one retained presence status per client. The node that has the client's
// socket publishes it, so a session that moves does not change it. See docs/design/presence.md.
package status

import (
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
)

// Broker is what a Tracker needs from the broker. It must be safe for concurrent use.
type Broker interface {
	// Retained returns a topic's retained message, which the caller releases, or nil.
	Retained(topic []byte) *message.Message
	// RetainedVersion returns the version of a topic in a cluster.
	RetainedVersion(topic []byte) uint64
	// EachStatus calls visit for each retained status. The message is borrowed.
	EachStatus(visit func(Worker, *message.Message))
	// Turn calls f in a turn of its own.
	Turn(f func(Worker))
	// NextOrder returns an order above all that this node has assigned or received.
	NextOrder() presence.Order
	// Awake returns the milliseconds of a clock that stops while the process is suspended.
	Awake() int64
	// Date converts a result of Worker.Now.
	Date(now int64) time.Time
	IsClustered() bool
	// IsConfirmedAlive is false while peers may have declared this node dead.
	IsConfirmedAlive() bool
	IsDiskLow() bool
	// IsOnlyNode is true on a standalone node and in a cluster of one node.
	IsOnlyNode() bool
	IsOwnClient(clientID string) bool
}

// Worker publishes statuses. It is valid for one turn of the broker.
type Worker interface {
	// Now returns the time of the turn on the node's clock, in milliseconds.
	Now() int64
	Scratch() *Scratch
	// Prepare timestamps a status, and reports whether a queue captures it.
	Prepare(m *message.Message) (captured bool)
	// MustWriteAhead reports whether a status must be on disk before it is routed.
	MustWriteAhead(m *message.Message, captured bool) bool
	// Hold retains a status that is routed later. It calls ready in a later turn: once the status
	// is on disk, if writesAhead is true.
	Hold(o *Routing, writesAhead bool, ready func(Worker))
	// Route retains a status, and repeats it until all destinations have it.
	Route(o *Routing)
}

// Routing is a status on its way to its destinations.
type Routing struct {
	Message         *message.Message
	Version         uint64 // among retained messages; 0 on a standalone node
	AlreadyRetained bool
	WasHeld         bool // it was passed to Worker.Hold
	Withheld        bool // queues and durable sessions do not get it
	// OnArrival, if not nil, is called when all destinations have the status.
	OnArrival func(retried bool)

	isContested bool // see scheduledCheck
}

// Scratch holds the buffers of one Worker. The zero value is ready.
type Scratch struct {
	topic       []byte
	formatted   string // last result of formatNow
	formattedAt int64  // its node time
}

// Socket identifies a client's connection.
type Socket interface{ RemoteAddr() net.Addr }
