package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/mqtt"
)

// Token tracks a request until the broker has answered it.
type Token struct {
	// These fields are immutable once the request is sent.
	id              uint16
	kind            mqtt.Type // PUBLISH, SUBSCRIBE or UNSUBSCRIBE
	qos             byte
	resumedAtPubrel bool // Resume retransmitted only the PUBREL
	done            chan struct{}

	// These fields are owned by the reader goroutine until done is closed.
	released bool // QoS 2: PUBREL was sent
	codes    []mqtt.ReasonCode
	props    *mqtt.Properties
	err      error
}

func (t *Token) finish(err error) {
	t.err = err
	close(t.done)
}

// Done returns a channel that is closed when the request has completed or the connection has ended.
func (t *Token) Done() <-chan struct{} { return t.done }

// Wait blocks until the request completes or ctx is done. It returns nil on success, a
// *PublishError if the broker rejected the publish, or the connection or context error.
func (t *Token) Wait(ctx context.Context) error {
	select {
	case <-t.done:
		return t.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Code returns the reason code of the PUBACK, PUBREC or PUBCOMP, or Success for QoS 0. Call it
// after Wait.
func (t *Token) Code() mqtt.ReasonCode {
	if len(t.codes) == 0 {
		return mqtt.Success
	}
	return t.codes[0]
}

// Released reports whether the broker accepted a QoS 2 publish with PUBREC. If so, only the PUBREL
// may be retransmitted. Call it after Done is closed.
func (t *Token) Released() bool { return t.released }

// Properties returns the properties of the broker's response, or nil if there was no response. Call
// it after Wait.
func (t *Token) Properties() *mqtt.Properties { return t.props }

// register assigns a free packet identifier to t and adds it to the pending requests.
func (c *Client) register(t *Token) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.err != nil {
		return c.mu.err
	}
	for range 65535 {
		c.mu.id++
		if c.mu.id == 0 { // [MQTT-2.2.1-3]
			c.mu.id = 1
		}
		if c.mu.pending[c.mu.id] == nil {
			t.id = c.mu.id
			c.mu.pending[t.id] = t
			return nil
		}
	}
	return errors.New("too many requests in flight: all 65535 packet identifiers are in use")
}

// removePending removes and returns the pending request with the given packet identifier and type,
// or returns nil if there is none.
func (c *Client) removePending(id uint16, kind mqtt.Type) *Token {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.mu.pending[id]
	if t == nil || t.kind != kind {
		return nil
	}
	delete(c.mu.pending, id)
	return t
}

// Start sends a publish without waiting for its acknowledgement. For QoS 1 and 2, it blocks while
// the broker's Receive Maximum is reached, and sets p.PacketID. It does not retain p.
func (c *Client) Start(ctx context.Context, p *mqtt.Publish) (*Token, error) {
	t := &Token{kind: mqtt.PUBLISH, qos: p.QoS, done: make(chan struct{})}
	if p.QoS == 0 {
		if err := c.Err(); err != nil {
			return nil, err
		}
		err := c.write(p.Append(nil, c.o.Version))
		t.finish(err)
		return t, err
	}
	if err := c.acquireWindow(ctx); err != nil {
		return nil, err
	}
	if err := c.register(t); err != nil {
		<-c.window
		return nil, err
	}
	p.PacketID = t.id
	return c.sendRegistered(t, p.Append(nil, c.o.Version))
}

// StartAll is like Start for several publishes, which share network writes. It returns the tokens
// of those that it has sent, or has tried to send. An error concerns all the others.
func (c *Client) StartAll(ctx context.Context, all []*mqtt.Publish) (tokens []*Token, err error) {
	tokens = make([]*Token, 0, len(all))
	var packets [][]byte
	flush := func() {
		if len(packets) == 0 {
			return
		}
		err := c.write(packets...)
		if err != nil { // the stream may end within a packet
			c.fail(err)
			c.conn.Close()
		}
		for _, t := range tokens[len(tokens)-len(packets):] {
			if t.qos == 0 {
				t.finish(err)
			}
		}
		packets = packets[:0]
	}
	defer flush()
	for _, p := range all {
		t := &Token{kind: mqtt.PUBLISH, qos: p.QoS, done: make(chan struct{})}
		if p.QoS > 0 {
			if len(c.window) == cap(c.window) {
				flush()
			}
			if err := c.acquireWindow(ctx); err != nil {
				return tokens, err
			}
			if err := c.register(t); err != nil {
				<-c.window
				return tokens, err
			}
			p.PacketID = t.id
		}
		tokens, packets = append(tokens, t), append(packets, p.Append(nil, c.o.Version))
	}
	return tokens, nil
}

// Resume retransmits a QoS 1 or 2 publish that was left incomplete by an earlier connection of the
// same session. It sends a duplicate PUBLISH with the original packet identifier. If the parameter
// released is true (see Token.Released), it sends only PUBREL instead (MQTT section 4.4). Call
// Resume before publishing anything else on this connection, because a new publish could take the
// same identifier.
func (c *Client) Resume(ctx context.Context, p *mqtt.Publish, released bool) (*Token, error) {
	t := &Token{id: p.PacketID, kind: mqtt.PUBLISH, qos: p.QoS, resumedAtPubrel: released, released: released, done: make(chan struct{})}
	if err := c.acquireWindow(ctx); err != nil {
		return nil, err
	}
	c.mu.Lock()
	err := c.mu.err
	if err == nil {
		c.mu.pending[t.id] = t
	}
	c.mu.Unlock()
	if err != nil {
		<-c.window
		return nil, err
	}
	if released {
		rel := mqtt.NewPubrel(t.id, mqtt.Success)
		return c.sendRegistered(t, rel.Append(nil, c.o.Version))
	}
	again := *p
	again.Dup = true // [MQTT-3.3.1-1]
	return c.sendRegistered(t, again.Append(nil, c.o.Version))
}

// acquireWindow blocks until the broker's Receive Maximum allows another publish [MQTT-3.3.4-7].
func (c *Client) acquireWindow(ctx context.Context) error {
	select {
	case c.window <- struct{}{}:
		return nil
	case <-c.ended:
		return c.Err()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// sendRegistered writes the first packet of a registered publish. If the write fails, it
// unregisters the publish, which then no longer counts toward the broker's Receive Maximum.
func (c *Client) sendRegistered(t *Token, packet []byte) (*Token, error) {
	if err := c.write(packet); err != nil {
		if c.removePending(t.id, mqtt.PUBLISH) != nil {
			<-c.window
		}
		return nil, err
	}
	return t, nil
}

// Publish sends a publish and waits for PUBACK (QoS 1), PUBCOMP (QoS 2) or the network write (QoS
// 0). It returns a *PublishError for a reason code of 0x80 or higher.
func (c *Client) Publish(ctx context.Context, p *mqtt.Publish) error {
	t, err := c.Start(ctx, p)
	if err != nil {
		return err
	}
	return t.Wait(ctx)
}

// handleAck handles PUBACK, PUBREC, PUBREL and PUBCOMP.
func (c *Client) handleAck(a *mqtt.Ack) error {
	if a.Type == mqtt.PUBREL {
		c.o.Session.remove(a.PacketID)
		done := mqtt.NewPubcomp(a.PacketID, mqtt.Success)
		return c.write(done.Append(nil, c.o.Version))
	}
	c.mu.Lock()
	t := c.mu.pending[a.PacketID]
	c.mu.Unlock()
	fits := t != nil && t.kind == mqtt.PUBLISH &&
		(a.Type == mqtt.PUBACK && t.qos == 1 || a.Type == mqtt.PUBREC && t.qos == 2 || a.Type == mqtt.PUBCOMP && t.qos == 2 && t.released)
	if !fits {
		return fmt.Errorf("protocol error: the broker sent an unexpected %s for packet identifier %d", a.Type, a.PacketID)
	}
	if a.Type == mqtt.PUBREC && !a.Code.IsError() {
		t.released = true
		t.codes = []mqtt.ReasonCode{a.Code}
		next := mqtt.NewPubrel(a.PacketID, mqtt.Success)
		return c.write(next.Append(nil, c.o.Version)) // [MQTT-4.3.3-4]
	}
	if c.removePending(a.PacketID, mqtt.PUBLISH) == nil {
		return nil // the request has already failed
	}
	if a.Type != mqtt.PUBCOMP || a.Code.IsError() {
		t.codes = []mqtt.ReasonCode{a.Code}
	}
	t.props = &a.Properties
	<-c.window
	// Packet Identifier not found (0x92) is not an error for a retransmitted PUBREL: the broker has
	// already received the original (MQTT section 3.7.2.1).
	if a.Code.IsError() && !(t.resumedAtPubrel && a.Code == mqtt.PacketIdentifierNotFound) {
		t.finish(&PublishError{a.Code, a.Properties})
	} else {
		t.finish(nil)
	}
	return nil
}
