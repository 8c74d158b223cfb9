package connector

import (
	"context"
	"errors"
	"strings"

	"github.com/millrace-mq/millrace/internal/connector/driver"
)

// tryAddresses tests each address of a bridge or a webhook, and describes all results. Like a
// delivery, it fails only if every address fails.
func (c *connector) tryAddresses(ctx context.Context) (string, error) {
	addresses := c.Settings.Addresses()
	if len(addresses) == 1 || !c.Kind.TriesEachAddress {
		return c.driver.Try(ctx)
	}
	var results []string
	works := false
	for _, address := range addresses {
		settings := c.Settings
		settings.URL = address
		one := c.set.newConnector(c.Name, settings)
		if one.IsDraft = c.IsDraft; address == c.CurrentAddress() {
			one.sources = c.sources // for IsUp
			one.receiver.Store(c.receiver.Load())
		}
		ctx, cancel := context.WithTimeout(ctx, c.Settings.Timeout)
		result, err := one.driver.Try(ctx)
		cancel()
		works = works || err == nil
		if err != nil {
			result = "failed: " + err.Error()
		}
		results = append(results, driver.HostOf(address)+": "+result)
	}
	if !works {
		return "", errors.New(strings.Join(results, "; "))
	}
	return strings.Join(results, "\n"), nil
}
