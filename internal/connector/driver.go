package connector

import "context"

// driver implements one kind of connector. Each kind has an entry in the table of package config,
// and a file here that registers its driver under the same name.
type driver struct {
	// open connects to the remote endpoint.
	open func(c *connector, ctx context.Context, w *partitionSender) (sink, error)
	// try tests the endpoint without sending a message, and describes the result; see
	// Connectors.Try.
	try func(c *connector, ctx context.Context) (string, error)
}

// drivers maps config.Connector.Kind to the driver. It is constant after initialization.
var drivers = map[string]driver{}

func (c *connector) open(ctx context.Context, w *partitionSender) (sink, error) {
	return drivers[c.o.Kind()].open(c, ctx, w)
}

func (c *connector) try(ctx context.Context) (string, error) { return drivers[c.o.Kind()].try(c, ctx) }
