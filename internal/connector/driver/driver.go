// Package driver defines what a kind of connector implements, and what it may use.
//
// A kind owns its protocol and the meaning of its errors. Package connector owns buffering, order,
// retries, dead letters and status. Neither imports the other. A kind provides these parts:
//
//	Kind    constant properties of the endpoint; passed to Register
//	Driver  the state of one connector
//	Opener  the state of one partition's sender, across connections
//	Sink    one outbound connection
//
// See docs/design/connectors.md, and CONTRIBUTING.md for the steps to add a kind.
package driver

import (
	"context"
	"maps"
	"net/url"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
)

// Kind describes one kind of connector. Only New is required.
type Kind struct {
	New func(*Instance) Driver
	// Check returns an error if the URL is invalid in a way that package config cannot detect.
	Check func(config.URL) error
	// RowFormat returns how the connector encodes rows. The default is JSONRows.
	RowFormat func(*config.Connector) *RowFormat
	// ShowAddress returns the URL as logs show it. The default is the scheme and the host.
	ShowAddress func(config.URL, *url.URL) string
	// ListHosts returns the hosts that replace those of the URL, if there are any.
	ListHosts func(*url.URL) []string
	// BufferSize returns how many messages a sender buffers. The default is MaxWindow.
	BufferSize func(*config.Connector) int
	// KeyShare returns how many of those may have the same key, or 0 for no limit. It suits a sink
	// that sends the messages of each key independently, so that one key can be stuck.
	KeyShare func(*config.Connector) int
	// DefaultClientID replaces the client ID that is derived from the broker's identity.
	DefaultClientID func(*Instance) string

	HasNamedTopics   bool // remote topics are plain names, without levels or wildcards
	RetainsMessages  bool // an empty retained message deletes the one at the destination
	ResendsRetained  bool // see Runner.ResendRetained
	MarksRoutes      bool // messages carry their Instance.RouteID, which reveals a loop
	TriesEachAddress bool // a test covers each address separately
	HasSlowBatches   bool // even a batch of few bytes can be too large for the timeout
	HangsOnMessages  bool // the oldest unanswered message can be the cause of a timeout
}

// kinds maps config.Connector.Kind to the kind. It is constant after initialization.
var kinds = map[string]Kind{}

// Register adds a kind under the name that it has in package config. Call it from an init function.
func Register(name string, k Kind) { kinds[name] = k }

// Registered returns the names of the kinds, in order.
func Registered() []string { return slices.Sorted(maps.Keys(kinds)) }

// KindOf returns the kind that a connector's URL selects.
func KindOf(o *config.Connector) Kind { return kinds[o.Kind()] }

// ShowWholeAddress implements Kind.ShowAddress for URLs whose path is not secret.
func ShowWholeAddress(address config.URL, _ *url.URL) string { return address.String() }

// Driver holds the state that a kind keeps for one connector. It may also implement InboundDriver
// and Duplex.
type Driver interface {
	// NewOpener is called once for each sender.
	NewOpener(Sender) Opener
	// Try tests the endpoint without sending a message, and describes the result.
	Try(context.Context) (string, error)
}

// InboundDriver is the Driver of a kind that accepts inbound routes.
type InboundDriver interface {
	// NewReceiver returns a function that opens one inbound connection, and imports messages until
	// that ends. It returns ErrNotLeader once Keeper.ShouldReceive is false.
	NewReceiver(Keeper) (connect func(context.Context) error)
}

// Duplex is an InboundDriver whose inbound connection can also carry outbound messages.
type Duplex interface {
	// SharesConnection reports whether the sender with the configured client ID must use it.
	SharesConnection() bool
	// IsSharedOpen reports whether that sender's Opener can take the connection now.
	IsSharedOpen() bool
}

// Keeper maintains one connection while this node leads a partition, and reports its state.
type Keeper interface {
	Partition() *queues.Partition
	// ShouldReceive reports whether this node should run the inbound connection.
	ShouldReceive() bool
	// RecordConnected and RecordFailure mark the connection as up and as down. LastError returns
	// the failure while it is down.
	RecordConnected()
	RecordFailure(error)
	LastError() string
	// IsPrimary reports whether the status topics show the state of this connection.
	IsPrimary() bool
	// AnnounceLocally publishes the state of a primary connection on the local status topic.
	AnnounceLocally(up bool)
}

// Opener holds the state that a kind keeps for one sender, across connections. It may also
// implement Checkpointer.
type Opener interface {
	// Open connects to the remote endpoint.
	Open(context.Context) (Sink, error)
}

// OpenerFunc is an Opener without state.
type OpenerFunc func(context.Context) (Sink, error)

// Open implements Opener.
func (f OpenerFunc) Open(ctx context.Context) (Sink, error) { return f(ctx) }

// Checkpointer records the endpoint's progress in the checkpoint of the consumer group.
type Checkpointer interface {
	// ReleaseUnverified frees the retained messages that cannot wait for the endpoint. The sender
	// calls it before each connection.
	ReleaseUnverified()
	// VerifyIfDue lets an idle sender compare the checkpoint with the endpoint of its sink.
	VerifyIfDue(context.Context, Sink) error

	// The remaining methods must not call the Sender, which holds its lock.

	IsVerifying() bool                                  // VerifyIfDue awaits a response
	Digest(topic, payload []byte, storedAt int64) int64 // identifies the content
	RecordSent(offset uint64)                           // before the message is settled
	TakeChange() *queues.GroupCheckpoint                // nil if the checkpoint is unchanged
	Reset()                                             // after a leadership change
}
