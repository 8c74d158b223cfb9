package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
)

// connectTimeout returns the time limit for connecting, which allows the timeout for each address.
func (c *connector) connectTimeout() time.Duration {
	addresses := c.o.Addresses()
	n := len(addresses)
	u, err := url.Parse(string(addresses[0]))
	if err == nil && c.kind.listHosts != nil {
		n = cmp.Or(len(c.kind.listHosts(u)), n)
	}
	return time.Duration(n) * c.o.Timeout
}

// withFailover calls attempt for each address until a call succeeds or ctx is done. It starts with
// the address that succeeded last, so a failed address causes only one delay. attempt must limit
// its own duration. The error wraps the errors of all attempts.
func (c *connector) withFailover(ctx context.Context, attempt func(config.URL) error) (all error) {
	addresses := c.o.Addresses()
	if len(addresses) == 1 {
		return attempt(addresses[0])
	}
	first := int(c.currentAddress.Load())
	for i := range addresses {
		at := (first + i) % len(addresses)
		err := attempt(addresses[at])
		if err == nil {
			if at != first && c.currentAddress.CompareAndSwap(int32(first), int32(at)) {
				c.set.o.Log.Warn("connector switched to another address", "connector", c.Name, "at", hostOf(addresses[at]), "error", all)
			}
			return nil
		}
		err = fmt.Errorf("%s: %w", hostOf(addresses[at]), err)
		if all != nil {
			err = fmt.Errorf("%w; %w", all, err)
		}
		all = err
		if ctx.Err() != nil {
			break
		}
	}
	return all
}

// hostOf returns the host and port of a validated address.
func hostOf(address config.URL) string {
	u, _ := url.Parse(string(address))
	return u.Host
}

// tryAddresses tests each address of a bridge or a webhook, and describes all results. Like a
// delivery, it fails only if every address fails.
func (c *connector) tryAddresses(ctx context.Context) (string, error) {
	addresses := c.o.Addresses()
	if len(addresses) == 1 || !c.kind.triesEachAddress {
		return c.driver.try(ctx)
	}
	var results []string
	works := false
	for _, address := range addresses {
		one := &connector{Name: c.Name, o: c.o, set: c.set, in: c.in, isDraft: c.isDraft}
		one.o.URL = address
		one.initDriver()
		if address == addresses[c.currentAddress.Load()] {
			one.sources = c.sources // see tryBroker
			one.receiver.Store(c.receiver.Load())
		}
		ctx, cancel := context.WithTimeout(ctx, c.o.Timeout)
		result, err := one.driver.try(ctx)
		cancel()
		works = works || err == nil
		if err != nil {
			result = "failed: " + err.Error()
		}
		results = append(results, hostOf(address)+": "+result)
	}
	if !works {
		return "", errors.New(strings.Join(results, "; "))
	}
	return strings.Join(results, "\n"), nil
}
