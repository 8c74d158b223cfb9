package pubsub

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Brokers holds the URLs of a broker's nodes and the reconnect backoff.
type Brokers struct {
	urls    []string      // in the order they will be tried
	backoff time.Duration // backoff before the next pass over urls
	errs    io.Writer     // receives reconnect notices
}

// NewBrokers returns the addresses to dial, in order. Reconnect notices are written to errs.
func NewBrokers(urls []string, errs io.Writer) *Brokers {
	return &Brokers{urls: urls, backoff: initialBackoff, errs: errs}
}

// Reconnect backoff between passes over all URLs. Up to 50% jitter is added so that clients do not
// all reconnect at once. With several URLs, the first retry uses failoverBackoff, because another
// node is probably available.
const (
	failoverBackoff = 50 * time.Millisecond
	initialBackoff  = time.Second
	maxBackoff      = 30 * time.Second
)

// dial tries the URLs in order and returns the first successful connection. The next call starts
// with the URL after the successful one.
func (b *Brokers) dial(ctx context.Context, o client.Options) (*client.Client, error) {
	var all []error
	for i, url := range b.urls {
		o.URL = url
		c, err := dial(ctx, o)
		if err == nil {
			b.urls = append(b.urls[i+1:len(b.urls):len(b.urls)], b.urls[:i+1]...)
			b.backoff = initialBackoff
			if len(b.urls) > 1 {
				b.backoff = failoverBackoff
			}
			return c, nil
		}
		all = append(all, err)
		if ctx.Err() != nil || isPermanentError(err) {
			break
		}
	}
	return nil, errors.Join(all...)
}

// waitToReconnect prints why the connection failed, sleeps for the current backoff, and increases
// the backoff.
func (b *Brokers) waitToReconnect(ctx context.Context, why error) error {
	delay := b.backoff + rand.N(b.backoff/2)
	fmt.Fprintf(b.errs, "millrace: %v; reconnecting in %v\n", why, delay.Round(10*time.Millisecond))
	if !clock.Sleep(ctx, delay) {
		return ctx.Err()
	}
	b.backoff = min(max(2*b.backoff, initialBackoff), maxBackoff)
	return nil
}

// isPermanentError reports whether reconnecting after err is pointless. This includes a session
// takeover, where reconnecting would only disconnect the other client in turn.
func isPermanentError(err error) bool {
	if _, ok := errors.AsType[*client.SubscribeError](err); ok {
		return true
	}
	if gone, ok := errors.AsType[*client.DisconnectError](err); ok {
		return gone.Disconnect.Code == mqtt.SessionTakenOver
	}
	if refused, ok := errors.AsType[*client.ConnectRefusedError](err); ok {
		switch refused.Connack.Code {
		case mqtt.BadUserNameOrPassword, mqtt.NotAuthorized, mqtt.Banned, mqtt.ClientIdentifierNotValid, mqtt.UnsupportedProtocolVersion:
			return true
		}
	}
	return false
}
