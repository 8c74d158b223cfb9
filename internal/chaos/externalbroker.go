package chaos

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// ExternalBroker is a broker that somebody else runs, of one node or several: any that speaks MQTT.
type ExternalBroker struct {
	URLs    []string     // of its nodes
	Version mqtt.Version // the newest that it speaks
	Shares  bool         // it has shared subscriptions
}

// Reach finds out what the broker at some addresses can do.
func Reach(ctx context.Context, urls []string) (*ExternalBroker, error) {
	t := &ExternalBroker{URLs: urls, Version: mqtt.V5}
	c, err := t.Dial(ctx, 0, client.Options{CleanStart: true})
	if err != nil {
		t.Version = mqtt.V311
		var older error
		if c, older = t.Dial(ctx, 0, client.Options{CleanStart: true}); older != nil {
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
	t.Shares = shares(ctx, c)
	return t, nil
}

// shares tells whether a broker has shared subscriptions: some take the filter for that of ordinary
// topics.
func shares(ctx context.Context, c *client.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	topic := c.ClientID() + "/millrace-verify/shares"
	if c.SubscribeTo(ctx, 1, "$share/trial/"+topic) != nil || c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1}) != nil {
		return false
	}
	_, err := c.Receive(ctx)
	return err == nil
}

// Dial is for LoadOptions.
func (t *ExternalBroker) Dial(ctx context.Context, node int, as client.Options) (*client.Client, error) {
	as.URL, as.Version, as.KeepAlive, as.Timeout = t.URLs[node], t.Version, 5*time.Second, 5*time.Second
	if as.ClientID == "" {
		as.ClientID = fmt.Sprintf("verify-%d", time.Now().UnixNano()) // 3.1.1 may want one
	}
	return client.Dial(ctx, as)
}

// Tidy removes what a load has left at a broker that stays: sessions and retained messages.
func (l *Load) Tidy(ctx context.Context) error {
	var errs []error
	end := func(name string) {
		c, err := l.o.Dial(ctx, 0, client.Options{ClientID: name, CleanStart: true})
		if err == nil {
			err = c.Disconnect(nil)
		}
		errs = append(errs, err)
	}
	for _, c := range l.keeping {
		end(c)
	}
	c, err := l.o.Dial(ctx, 0, client.Options{CleanStart: true})
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	defer c.Close()
	for _, filter := range []string{"retained/+", "presence/+"} {
		has, err := l.retained(ctx, 0, filter)
		errs = append(errs, err)
		for topic := range has {
			errs = append(errs, c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1, Retain: true}))
		}
	}
	return errors.Join(errs...)
}
