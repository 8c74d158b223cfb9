package client

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/mqtt"
)

// Subscribe sets the packet identifier of s, sends it and returns the broker's reason code for each
// filter. Failure codes (0x80 and higher) are returned as codes, not as an error.
func (c *Client) Subscribe(ctx context.Context, s *mqtt.Subscribe) ([]mqtt.ReasonCode, error) {
	t, err := c.subscribe(ctx, s)
	if err != nil {
		return nil, err
	}
	return t.codes, nil
}

// SubscribeAll is like Subscribe but returns a *SubscribeError if the broker rejects a filter. The
// other filters may still have been granted.
func (c *Client) SubscribeAll(ctx context.Context, s *mqtt.Subscribe) error {
	t, err := c.subscribe(ctx, s)
	if err != nil {
		return err
	}
	for i, code := range t.codes {
		if code.IsError() {
			return &SubscribeError{string(s.Subscriptions[i].Filter), code, *t.props}
		}
	}
	return nil
}

// SubscribeTo calls SubscribeAll for the given filters, all at the same QoS.
func (c *Client) SubscribeTo(ctx context.Context, qos byte, filters ...string) error {
	s := new(mqtt.Subscribe)
	for _, f := range filters {
		s.Subscriptions = append(s.Subscriptions, mqtt.Subscription{Filter: []byte(f), QoS: qos})
	}
	return c.SubscribeAll(ctx, s)
}

func (c *Client) subscribe(ctx context.Context, s *mqtt.Subscribe) (*Token, error) {
	t, err := c.request(ctx, mqtt.SUBSCRIBE, func(id uint16) []byte {
		s.PacketID = id
		return s.Append(nil, c.o.Version)
	})
	if err == nil && len(t.codes) != len(s.Subscriptions) {
		err = fmt.Errorf("protocol error: SUBACK has %d reason codes for %d topic filters", len(t.codes), len(s.Subscriptions))
	}
	return t, err
}

// Unsubscribe removes subscriptions and returns the broker's reason code for each filter. MQTT
// 3.1.1 returns no codes.
func (c *Client) Unsubscribe(ctx context.Context, filters ...string) ([]mqtt.ReasonCode, error) {
	u := new(mqtt.Unsubscribe)
	for _, f := range filters {
		u.Filters = append(u.Filters, []byte(f))
	}
	t, err := c.request(ctx, mqtt.UNSUBSCRIBE, func(id uint16) []byte {
		u.PacketID = id
		return u.Append(nil, c.o.Version)
	})
	if err != nil {
		return nil, err
	}
	return t.codes, nil
}

// request sends a SUBSCRIBE or UNSUBSCRIBE packet and waits for the response.
func (c *Client) request(ctx context.Context, kind mqtt.Type, packet func(id uint16) []byte) (*Token, error) {
	t := &Token{kind: kind, done: make(chan struct{})}
	if err := c.register(t); err != nil {
		return nil, err
	}
	if err := c.write(packet(t.id)); err != nil {
		c.removePending(t.id, kind)
		return nil, err
	}
	return t, t.Wait(ctx)
}

// completeRequest completes the pending request that a SUBACK or UNSUBACK responds to.
func (c *Client) completeRequest(id uint16, kind mqtt.Type, codes []mqtt.ReasonCode, props *mqtt.Properties) error {
	t := c.removePending(id, kind)
	if t == nil {
		return fmt.Errorf("protocol error: the broker acknowledged a %s with unknown packet identifier %d", kind, id)
	}
	t.codes, t.props = codes, props
	t.finish(nil)
	return nil
}
