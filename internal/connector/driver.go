package connector

import (
	"context"
	"net/url"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
)

// kind describes one kind of connector. Each kind has an entry in the table of package config, and
// registers itself here under the same name. Only newDriver is required.
type kind struct {
	newDriver func(*connector) driver
	// rowFormat returns how the connector encodes rows. The default is jsonRows.
	rowFormat func(*config.Connector) *rowFormat
	// showAddress returns the URL as logs show it. The default is the scheme and the host.
	showAddress func(config.URL, *url.URL) string
	// listHosts returns the hosts that replace those of the URL, if there are any.
	listHosts func(*url.URL) []string
	// bufferSize returns how many messages a sender buffers. The default is maxWindow.
	bufferSize func(*config.Connector) int
	// defaultClientID replaces the client ID that is derived from the broker's identity.
	defaultClientID func(*connector) string
	// routeID identifies a route in the messages that it forwards, to detect loops.
	routeID func(*connector, *config.ConnectorRoute) string
	// resyncRetained resends retained messages whenever the endpoint may lack them.
	resyncRetained func(*connector, context.Context, *queues.Queue)

	hasNamedTopics   bool // remote topics are plain names, without levels or wildcards
	retainsMessages  bool // an empty retained message deletes the one at the destination
	triesEachAddress bool // a test covers each address separately
	hasSlowBatches   bool // even a batch of few bytes can be too large for the timeout
}

// kinds maps config.Connector.Kind to the kind. It is constant after initialization.
var kinds = map[string]kind{}

func kindOf(o *config.Connector) kind { return kinds[o.Kind()] }

// showWholeAddress implements kind.showAddress for URLs whose path is not secret.
func showWholeAddress(address config.URL, _ *url.URL) string { return address.String() }

// driver holds the state that a kind keeps for one connector. It may also implement inboundDriver
// and statusReporter.
type driver interface {
	// newOpener is called once for each sender.
	newOpener(*partitionSender) sinkOpener
	// try tests the endpoint without sending a message, and describes the result; see
	// Connectors.Try.
	try(context.Context) (string, error)
}

// inboundDriver is the driver of a kind that accepts inbound routes.
type inboundDriver interface {
	// newReceiver returns the keeper of the inbound connection, and its connect function.
	newReceiver(*queues.Partition) (*connectionKeeper, func(context.Context) error)
}

// statusReporter is a driver with counters of its own.
type statusReporter interface {
	addStatus(*ConnectorStatus)
}

// sinkOpener holds the state that a kind keeps for one sender, across connections. It may also
// implement checkpointer.
type sinkOpener interface {
	// open connects to the remote endpoint.
	open(context.Context) (sink, error)
}

// openerFunc is a sinkOpener without state.
type openerFunc func(context.Context) (sink, error)

func (f openerFunc) open(ctx context.Context) (sink, error) { return f(ctx) }

// checkpointer records the endpoint's progress in the checkpoint of the consumer group.
type checkpointer interface {
	// releaseUnverified frees the retained messages that cannot wait for the endpoint. The sender
	// calls it before each connection.
	releaseUnverified()
	// verifyIfDue lets an idle sender compare the checkpoint with the endpoint of its sink.
	verifyIfDue(context.Context, sink) error

	// The sender holds its mu while it calls the remaining methods.

	isVerifying() bool                                  // verifyIfDue awaits a response
	digest(topic, payload []byte, storedAt int64) int64 // identifies the content
	recordSent(offset uint64)                           // before the message is settled
	takeChange() *queues.GroupCheckpoint                // nil if the checkpoint is unchanged
	reset()                                             // after a leadership change
}

// noCheckpoint is the checkpointer of the kinds that record no progress.
type noCheckpoint struct{ ps *partitionSender }

// releaseUnverified clears a checkpoint from when the connector was of another kind.
func (n noCheckpoint) releaseUnverified() {
	ps := n.ps
	group := ps.groupStatus()
	if group.Checkpoint.Retains {
		empty := queues.GroupCheckpoint{GroupID: group.ID, Tenure: ps.tenure}
		ps.p.SettleAll(nil, queues.Done, ps.c.set.o.Queues.Clock().Now(), &empty, nil)
	}
}

func (noCheckpoint) verifyIfDue(context.Context, sink) error { return nil }
func (noCheckpoint) isVerifying() bool                       { return false }
func (noCheckpoint) digest(_, _ []byte, _ int64) int64       { return 0 }
func (noCheckpoint) takeChange() *queues.GroupCheckpoint     { return nil }
func (noCheckpoint) recordSent(uint64)                       {}
func (noCheckpoint) reset()                                  {}

// initDriver sets the kind and the driver that the connector's URL selects.
func (c *connector) initDriver() {
	c.kind = kindOf(&c.o)
	c.driver = c.kind.newDriver(c)
}
