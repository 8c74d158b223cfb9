package driver

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
)

// Address returns the address of the remote endpoint, without the parts of the URL that may contain
// secrets.
func (c *Instance) Address() string {
	u, err := url.Parse(string(c.Settings.URL))
	switch {
	case err != nil || strings.Contains(u.Path+u.Fragment, "@"):
		return c.Settings.URL.String()
	case c.Kind.ShowAddress != nil:
		return c.Kind.ShowAddress(c.Settings.URL, u)
	}
	return u.Scheme + "://" + u.Host
}

// ConnectTimeout returns the time limit for connecting, which allows the timeout for each address.
func (c *Instance) ConnectTimeout() time.Duration {
	addresses := c.Settings.Addresses()
	n := len(addresses)
	u, err := url.Parse(string(addresses[0]))
	if err == nil && c.Kind.ListHosts != nil {
		n = cmp.Or(len(c.Kind.ListHosts(u)), n)
	}
	return time.Duration(n) * c.Settings.Timeout
}

// WithFailover calls attempt for each address until a call succeeds or ctx is done. It starts with
// the address that succeeded last, so a failed address causes only one delay. attempt must limit
// its own duration. The error wraps the errors of all attempts.
func (c *Instance) WithFailover(ctx context.Context, attempt func(config.URL) error) (all error) {
	addresses := c.Settings.Addresses()
	if len(addresses) == 1 {
		return attempt(addresses[0])
	}
	first := int(c.currentAddress.Load())
	for i := range addresses {
		at := (first + i) % len(addresses)
		err := attempt(addresses[at])
		if err == nil {
			if at != first && c.currentAddress.CompareAndSwap(int32(first), int32(at)) {
				c.Log.Warn("connector switched to another address", "connector", c.Name, "at", HostOf(addresses[at]), "error", all)
			}
			return nil
		}
		err = fmt.Errorf("%s: %w", HostOf(addresses[at]), err)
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

// HostOf returns the host and port of a validated address.
func HostOf(address config.URL) string {
	u, _ := url.Parse(string(address))
	return u.Host
}

// CurrentAddress returns the address that has worked last.
func (c *Instance) CurrentAddress() config.URL {
	return c.Settings.Addresses()[c.currentAddress.Load()]
}
