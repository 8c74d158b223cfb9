// Package webhook is the kind of connector that sends HTTP requests: webhooks, and rows for
// InfluxDB or in NDJSON.
package webhook

import (
	"context"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
)

func init() {
	driver.Register(config.KindWebhook, driver.Kind{
		New:              func(c *driver.Instance) driver.Driver { return &connector{c} },
		RowFormat:        webhookRowFormat,
		BufferSize:       func(o *config.Connector) int { return max(driver.MaxWindow, 4*keyShare(o)) },
		KeyShare:         keyShare,
		TriesEachAddress: true,
	})
}

// connector is the driver.Driver of a webhook.
type connector struct{ *driver.Instance }

// NewOpener implements driver.Driver.
func (c *connector) NewOpener(w driver.Sender) driver.Opener {
	return driver.OpenerFunc(func(context.Context) (driver.Sink, error) { return c.openWebhook(w) })
}

// minKeyShare is chosen so that the shares of about defaultConcurrency keys fill a sender's buffer.
const minKeyShare = 16

// keyShare implements driver.Kind.KeyShare. A database takes rows of many keys in each request, so
// no single key gets stuck.
func keyShare(o *config.Connector) int {
	if o.Format != "" {
		return 0
	}
	return min(max(minKeyShare, 2*o.Batch), driver.MaxWindow)
}
