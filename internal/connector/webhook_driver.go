package connector

import (
	"context"

	"github.com/millrace-mq/millrace/internal/config"
)

func init() {
	kinds[config.KindWebhook] = kind{
		newDriver:        func(c *connector) driver { return &webhookDriver{c: c} },
		rowFormat:        webhookRowFormat,
		bufferSize:       func(o *config.Connector) int { return max(maxWindow, 4*keyShare(o)) },
		triesEachAddress: true,
	}
}

// webhookDriver is the driver of a webhook, including one that writes rows to a database.
type webhookDriver struct {
	c *connector
}

func (d *webhookDriver) newOpener(ps *partitionSender) sinkOpener {
	return openerFunc(func(ctx context.Context) (sink, error) { return d.c.openWebhook(ctx, ps) })
}

func (d *webhookDriver) try(ctx context.Context) (string, error) { return d.c.tryWebhook(ctx) }
