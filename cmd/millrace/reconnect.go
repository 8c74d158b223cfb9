package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// brokerAddresses are the addresses of a broker or of its nodes, and the backoff for reconnecting.
type brokerAddresses struct {
	urls []string      // the next to try first
	wait time.Duration // before the next round over all of them
	errs io.Writer     // told why it comes again
}

// Waits between two rounds, with up to half of it more by chance, so that many do not come at once.
// Where there are several nodes the first one is short, as another one is probably there.
const (
	shortWait = 50 * time.Millisecond
	firstWait = time.Second
	longWait  = 30 * time.Second
)

// dial connects to the first that takes the client. The next time it begins with the one after.
func (b *brokerAddresses) dial(ctx context.Context, o client.Options) (*client.Client, error) {
	var all []error
	for i, url := range b.urls {
		o.URL = url
		c, err := dial(ctx, o)
		if err == nil {
			b.urls = append(b.urls[i+1:len(b.urls):len(b.urls)], b.urls[:i+1]...)
			if b.wait = firstWait; len(b.urls) > 1 {
				b.wait = shortWait
			}
			return c, nil
		}
		if all = append(all, err); ctx.Err() != nil || final(err) {
			break
		}
	}
	return nil, errors.Join(all...)
}

// pause says why a connection is made again, and waits before that.
func (b *brokerAddresses) pause(ctx context.Context, why error) error {
	delay := b.wait + rand.N(b.wait/2)
	fmt.Fprintf(b.errs, "millrace: %v; connecting again in %v\n", why, delay.Round(10*time.Millisecond))
	select {
	case <-time.After(delay):
	case <-ctx.Done():
		return ctx.Err()
	}
	b.wait = min(max(2*b.wait, firstWait), longWait)
	return nil
}

// final tells whether connecting again could not help, or would only fight with another client.
func final(err error) bool {
	if refused := new(client.SubscribeError); errors.As(err, &refused) {
		return true
	}
	if gone := new(client.DisconnectError); errors.As(err, &gone) {
		return gone.Disconnect.Code == mqtt.SessionTakenOver
	}
	if refused := new(client.ConnectRefusedError); errors.As(err, &refused) {
		switch refused.Connack.Code {
		case mqtt.BadUserNameOrPassword, mqtt.NotAuthorized, mqtt.Banned, mqtt.ClientIdentifierNotValid, mqtt.UnsupportedProtocolVersion:
			return true
		}
	}
	return false
}
