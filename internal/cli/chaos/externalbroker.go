package chaos

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// ExternalBroker is an MQTT broker of any kind, with one or more nodes, that this package does not
// manage.
type ExternalBroker struct {
	URLs           []string     // one URL per node
	Version        mqtt.Version // newest MQTT version that the broker supports
	SupportsShared bool         // the broker supports shared subscriptions
}

// ProbeBroker connects to each URL and detects the broker's MQTT version and its support for shared
// subscriptions.
func ProbeBroker(ctx context.Context, urls []string) (*ExternalBroker, error) {
	t := &ExternalBroker{URLs: urls, Version: mqtt.V5}
	c, err := t.Dial(ctx, 0, client.Options{CleanStart: true})
	if err != nil {
		t.Version = mqtt.V311
		var older error
		c, older = t.Dial(ctx, 0, client.Options{CleanStart: true})
		if older != nil {
			return nil, fmt.Errorf("%s: %w", urls[0], errors.Join(err, older))
		}
	}
	defer c.Close()
	for i := range urls[1:] {
		other, err := t.Dial(ctx, i+1, client.Options{CleanStart: true})
		if err != nil {
			return nil, fmt.Errorf("%s: %w", urls[i+1], err)
		}
		_ = other.Close()
	}
	t.SupportsShared = supportsSharedSubscriptions(ctx, c)
	return t, nil
}

// supportsSharedSubscriptions reports whether a test message is delivered through a shared
// subscription. A successful SUBACK is not enough, because some brokers treat $share as an ordinary
// topic level.
func supportsSharedSubscriptions(ctx context.Context, c *client.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	topic := c.ClientID() + "/millrace-verify/shares"
	if c.SubscribeTo(ctx, 1, "$share/trial/"+topic) != nil || c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1}) != nil {
		return false
	}
	_, err := c.Receive(ctx)
	return err == nil
}

// Dial connects a client to a node. It can be used as LoadOptions.Dial.
func (b *ExternalBroker) Dial(ctx context.Context, node int, as client.Options) (*client.Client, error) {
	as.URL, as.Version, as.KeepAlive, as.Timeout = b.URLs[node], b.Version, 5*time.Second, 5*time.Second
	if as.ClientID == "" {
		// MQTT 3.1.1 brokers may require a client ID.
		as.ClientID = fmt.Sprintf("verify-%d", time.Now().UnixNano())
	}
	return client.Dial(ctx, as)
}

// CleanUp removes the sessions and retained messages that the load left on an external broker.
func (l *Load) CleanUp(ctx context.Context) error {
	var errs []error
	end := func(name string) {
		c, err := l.o.Dial(ctx, 0, client.Options{ClientID: name, CleanStart: true})
		if err == nil {
			err = c.Disconnect(nil)
		}
		errs = append(errs, err)
	}
	for _, c := range l.durableClientIDs {
		end(c)
	}
	c, err := l.o.Dial(ctx, 0, client.Options{CleanStart: true})
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	defer c.Close()
	for _, filter := range []string{"retained/+", "presence/+"} {
		has, err := l.fetchRetained(ctx, 0, l.o.Queue+"/"+filter)
		errs = append(errs, err)
		for topic := range has {
			errs = append(errs, c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1, Retain: true}))
		}
	}
	return errors.Join(errs...)
}
