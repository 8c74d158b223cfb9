package client

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/mqtt"
)

// handlePublish queues an incoming message for Receive. It blocks while the buffer is full.
func (c *Client) handlePublish(p *mqtt.Publish) error {
	if err := c.resolveAlias(p); err != nil {
		return err
	}
	// A retransmitted QoS 2 message is acknowledged again, but not delivered again.
	if p.QoS == 2 && c.o.Session.contains(p.PacketID) {
		again := mqtt.NewPubrec(p.PacketID, mqtt.Success)
		return c.write(again.Append(nil, c.o.Version))
	}
	select {
	case c.messages <- p:
	case <-c.quit:
	}
	return nil
}

// resolveAlias records a new topic alias, or replaces a known alias with its topic (MQTT section
// 3.3.2.3.4).
func (c *Client) resolveAlias(p *mqtt.Publish) error {
	if !p.Properties.Has.Contains(mqtt.PropTopicAlias) {
		return nil
	}
	alias := p.Properties.TopicAlias
	limit := uint16(0)
	if c.o.Properties.Has.Contains(mqtt.PropTopicAliasMaximum) {
		limit = c.o.Properties.TopicAliasMaximum
	}
	if alias > limit {
		return fmt.Errorf("protocol error: the broker sent topic alias %d, which exceeds the client's Topic Alias Maximum of %d", alias, limit)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(p.Topic) > 0 {
		c.mu.aliases[alias] = p.Topic
		return nil
	}
	topic, ok := c.mu.aliases[alias]
	if !ok {
		return fmt.Errorf("protocol error: the broker used topic alias %d before defining it", alias)
	}
	p.Topic = topic
	return nil
}

// Receive returns the next message, and acknowledges it unless ManualAck is set. After the
// connection has ended, it returns the remaining buffered messages without acknowledging them, and
// then the connection error.
func (c *Client) Receive(ctx context.Context) (*mqtt.Publish, error) {
	var p *mqtt.Publish
	select {
	case p = <-c.messages: // buffered messages come first, even if the connection has ended
	default:
		select {
		case p = <-c.messages:
		case <-c.ended:
			select {
			case p = <-c.messages:
			default:
				return nil, c.Err()
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if !c.o.ManualAck {
		_ = c.Ack(p, mqtt.Success) // if this fails, a later Receive returns the connection error
	}
	return p, nil
}

// Ack acknowledges a received message with the given reason code. It sends PUBACK for QoS 1, PUBREC
// for QoS 2 and nothing for QoS 0. The client completes the QoS 2 exchange automatically.
func (c *Client) Ack(p *mqtt.Publish, code mqtt.ReasonCode) error {
	if a := c.encodeAck(p, code); a != nil {
		return c.write(a)
	}
	return nil
}

// AckLast acknowledges p and disconnects. Both packets go out in a single write. Otherwise the
// broker could send another message between the two, which the client would never process.
func (c *Client) AckLast(p *mqtt.Publish, code mqtt.ReasonCode) error {
	if a := c.encodeAck(p, code); a != nil {
		return c.sendAndClose(a, new(mqtt.Disconnect).Append(nil, c.o.Version))
	}
	return c.Disconnect(nil)
}

// encodeAck returns the encoded PUBACK or PUBREC for p, or nil for QoS 0. It records an accepted
// QoS 2 message in the session.
func (c *Client) encodeAck(p *mqtt.Publish, code mqtt.ReasonCode) []byte {
	var a mqtt.Ack
	switch p.QoS {
	case 1:
		a = mqtt.NewPuback(p.PacketID, code)
	case 2:
		a = mqtt.NewPubrec(p.PacketID, code)
		if !code.IsError() { // an error code ends the QoS 2 exchange (MQTT section 4.3.3)
			c.o.Session.add(p.PacketID)
		}
	default:
		return nil
	}
	return a.Append(nil, c.o.Version)
}
