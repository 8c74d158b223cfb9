package driver

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// Limits and timing of a sender.
const (
	MaxWindow = 1000 // buffered messages, unless Kind.BufferSize differs
	// MaxBufferSize is the largest result of Kind.BufferSize.
	MaxBufferSize = 4000
	MaxBytes      = 8 << 20 // buffered bytes above which no more messages are accepted
	// ReusedBytes is the capacity up to which a message's buffers are kept for the next message.
	ReusedBytes = 1 << 10
	// MaxTimeoutDoublings limits how often the timeout for large transfers is doubled.
	MaxTimeoutDoublings = 4

	// AckBatchDelay is the longest time that acknowledgements stay unread, and also the longest
	// time that acknowledged messages stay unsettled. The delay lets the sender handle them in
	// batches, and a batch costs little more than one message. If the node fails during the delay,
	// the messages are resent.
	//
	// The queue delivers no more messages once a full in-flight window is unsettled. To avoid that
	// stall, the delay ends early once half a window is acknowledged.
	AckBatchDelay = 50 * time.Millisecond
	// MinBackoff is the first pause after a failure.
	MinBackoff = 50 * time.Millisecond
)

// Sink is an outbound connection to a remote endpoint. It may also implement EmptyWriter,
// ConcurrentSink and SequencedSink.
type Sink interface {
	// Send starts sending messages in order, and may block under back pressure. It must not keep
	// the slice. The sink passes the result of each message to Sender.Report. The connection is
	// over once Send returns an error or the channel of Ended delivers, unless the error is a
	// *RequestError. The next connection resends the unacknowledged messages. Send must return soon
	// after ctx is done.
	Send(ctx context.Context, list []*Outgoing) error
	// Meter returns a function that reports the bytes transferred on the connection. The sender
	// uses these counts to detect a timeout. Meter returns nil if the sink detects timeouts itself.
	Meter() progress.TrafficFunc
	Window() int            // maximum number of unacknowledged messages
	Ended() <-chan struct{} // nil if only Send detects failures
	Err() error             // the failure; valid once the channel of Ended has delivered
	Close()                 // takes about a second at most
}

// EmptyWriter is a Sink that can test its endpoint without sending a message.
type EmptyWriter interface {
	// WriteNothing returns a *RequestError if the endpoint answers with an error that may only mean
	// that it does not accept empty writes. It returns an *OutageError if the endpoint is down.
	WriteNothing(ctx context.Context) error
}

// ConcurrentSink is a Sink with independent requests, whose failures it tells apart.
type ConcurrentSink interface {
	SendsSingly() bool // each request has one message
}

// SequencedSink is a Sink that may derive the identifiers of messages from their offsets.
type SequencedSink interface {
	// IsSequenced reports whether this connection does so. The offsets in flight then differ by
	// less than MaxWindow.
	IsSequenced() bool
	// Bounds returns the first offset that must not be sent yet, and the number of finished
	// messages whose identifiers still await a response.
	Bounds() (offset uint64, held int)
}

// Outgoing is a copy of a queued message that is waiting to be sent or acknowledged. A sink must
// not change it, nor use it after it has reported its result.
type Outgoing struct {
	Index   uint16 // identifies the message to the sender
	Offset  uint64
	Time    int64  // when it was stored, in Unix milliseconds
	Arrival int64  // date of first arrival in Unix milliseconds, if redriven; otherwise 0
	Expires int64  // in Unix milliseconds; 0 means never
	From    []byte // local topic that the message was published to
	Topic   []byte // remote topic to send the message to
	Props   []byte // encoded MQTT properties
	Payload []byte
	Retain  bool
	Key     uint64 // hash of the partition key
	Digest  int64  // see Checkpointer
	// InTrial marks a message that is sent out of order, to find the cause of a failure.
	// IsRetriedAlone marks a suspect among those, which needs a request of its own.
	InTrial, IsRetriedAlone bool
	Transformed
}

// Transformed is the part of an Outgoing that only routes with expressions or rows set.
type Transformed struct {
	Route    *config.ConnectorRoute
	Failure  string          // why the message goes to the route's else topic, or ""
	Rows     []transform.Row // nil if the rows are encoded as the payload
	RowBytes int             // approximate size of Rows
}

// Size returns the approximate size of the message in bytes.
func (m *Outgoing) Size() int { return len(m.Topic) + len(m.Props) + len(m.Payload) + m.RowBytes }

// SendResult is the final result of sending one message.
type SendResult struct {
	Index uint16
	Err   error // nil if the message was accepted; otherwise it is dead-lettered
}

// Sender buffers the messages of one partition, and passes them to a Sink. Its methods are safe for
// concurrent use, unless noted.
type Sender interface {
	Keeper
	// Report takes the results of messages. If onSettled is not nil, it is called once their
	// settlements are on disk.
	Report(results []SendResult, onSettled func())
	// MessageID returns an ID that is unique to a message and stays the same when it is resent.
	MessageID(*Outgoing) string
	// AppendJSONLine appends a message as one line of JSON.
	AppendJSONLine([]byte, *Outgoing) []byte
	// ClientID returns an ID for the connection that is the same on all nodes.
	ClientID() string
	// Routes returns the routes from the sender's queue, and RouteOf the one for a message.
	Routes() []config.ConnectorRoute
	RouteOf(*Outgoing) *config.ConnectorRoute
	// UsesSharedConnection reports whether the sink must use the connection of a Duplex.
	UsesSharedConnection() bool

	Window
	Timeouts
	QueueReader
}

// Window is the part of a Sender that describes the messages in flight.
type Window interface {
	// DropStale reports each expired message at the start of a list, and returns the others. A sink
	// calls it for messages whose sending it has delayed.
	DropStale([]*Outgoing) []*Outgoing
	// FindInFlight returns the index of the first message in flight whose offset matches.
	FindInFlight(matches func(offset uint64) bool) (index uint16, ok bool)
	// ExpectedInFlight returns how many messages of a window the sender will keep in flight, or 0
	// if that depends on their sizes.
	ExpectedInFlight(window int) int
	// Resume tells the sender that SequencedSink.Bounds has advanced.
	Resume()
}

// Timeouts is the part of a Sender that decides when a response is overdue.
type Timeouts interface {
	// RecordActivity restarts the timeout.
	RecordActivity()
	// TimeoutFor returns how long a transfer of size bytes may show no progress. DoubleTimeout
	// raises that for large transfers, after one may only have been slow.
	TimeoutFor(size int) time.Duration
	DoubleTimeout()
}

// QueueReader is the part of a Sender for a kind that compares the endpoint's progress with the
// queue.
type QueueReader interface {
	// IsOwnQueue reports whether the queue is the connector's own.
	IsOwnQueue() bool
	// Group returns the local status of the connector's consumer group.
	Group() partition.GroupInfo
	// Tenure returns the Partition.Tenure of the buffered messages. Only the sender's goroutine may
	// call it and the methods below.
	Tenure() uint64
	// Settle settles the acknowledged messages together with the checkpoint. CommitSettlements also
	// waits until that is committed.
	Settle()
	CommitSettlements(context.Context) error
	// LoadStored converts stored messages to rows, until those use too much memory. It returns the
	// messages that have rows, the number of messages used, and a function that frees them.
	LoadStored([]queues.StoredMessage) (list []*Outgoing, used int, release func())
}

// ReuseBuffer returns b with length 0, or nil if its capacity exceeds limit. One large message
// therefore does not hold memory indefinitely.
func ReuseBuffer(b []byte, limit int) []byte {
	if cap(b) > limit {
		return nil
	}
	return b[:0]
}
