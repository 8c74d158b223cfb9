package millrace

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// Publish publishes a message as an MQTT 5.0 client would. The message reaches subscribers on all
// nodes, durable queues, connectors and the message history. Authentication and authorization do
// not apply, but limits and quotas do.
//
// At QoS 1 and 2, Publish returns once the broker has acknowledged the message. For a durable
// queue, the message is then stored. Publish does not wait for subscribers, and having none is not
// an error. At QoS 0, it returns once the message is written to the broker, and does not report a
// rejection.
//
// Messages that one goroutine publishes to the same topic at the same QoS are delivered in order.
// Concurrent calls share one connection and wait for their acknowledgements in parallel, so use
// several goroutines for higher throughput. Publish blocks while the broker applies back pressure,
// for example because of a rate limit or a slow disk; only ctx limits the wait. It copies m, so the
// caller may reuse the slices as soon as it returns.
//
// An invalid or rejected message does not affect other calls, except in two cases in which the
// broker closes the shared connection. One is that the broker cannot confirm whether a message was
// stored. The other is that a reload lowers Config.Limits.MaxTopicLevels below the depth of a
// message that is already being sent.
//
// If the broker rejects the message, the error wraps an [*mqtt.Error] with the reason code. After
// [Node.Stop], the error wraps [ErrStopped]. If ctx is done, the node stops or the connection is
// closed during the call, the message may or may not have been published. Publish never retries,
// but the next call reconnects if necessary.
func (n *Node) Publish(ctx context.Context, m Message) error {
	p, err := m.packet()
	if err == nil {
		err = n.publicError(n.publish(ctx, p))
	}
	if err != nil {
		return fmt.Errorf("millrace: publish: %w", err)
	}
	return nil
}

// publisher holds the connection that all calls of Publish share.
type publisher struct {
	sending chan struct{}  // a semaphore that orders publishes and guards client
	used    atomic.Bool    // whether Publish has been called
	client  *client.Client // nil until the first publish
}

// publishFlushTimeout limits how long Stop waits for a publish that is blocked by back pressure.
const publishFlushTimeout = 30 * time.Second

// close waits until the publish that is being written, if any, has been written, and then
// disconnects.
func (p *publisher) close() {
	p.sending <- struct{}{}
	defer func() { <-p.sending }()
	if p.client != nil {
		_ = p.client.Disconnect(nil) // pending publishes report their own errors
	}
}

func (n *Node) publish(ctx context.Context, p *mqtt.Publish) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	n.publisher.used.Store(true)
	select {
	case n.publisher.sending <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	// Write on a separate goroutine, so that this call can return as soon as ctx is done. The write
	// itself cannot be interrupted without breaking the connection for other callers.
	var token *client.Token
	sent := make(chan error, 1)
	go func() { // exits when the write completes or the connection is closed
		var err error
		token, err = n.sendPublish(ctx, p)
		<-n.publisher.sending
		sent <- err
	}()
	select {
	case err := <-sent:
		if err != nil {
			return err
		}
		return token.Wait(ctx)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// sendPublish writes p, connecting first if necessary. The caller must hold n.publisher.sending.
func (n *Node) sendPublish(ctx context.Context, p *mqtt.Publish) (*client.Token, error) {
	if n.isStopping() {
		return nil, ErrStopped
	}
	c := n.publisher.client
	if c == nil || c.Err() != nil {
		var err error
		if c, err = client.Dial(ctx, n.publisherOptions()); err != nil {
			return nil, err
		}
		n.publisher.client = c
	}
	// Reject a message that exceeds the broker's limits without sending it. The broker would
	// respond by closing the connection that all calls of Publish share.
	switch limits := &c.Connack().Properties; {
	case limits.Has.Contains(mqtt.PropMaximumQoS) && p.QoS > limits.MaximumQoS:
		return nil, &mqtt.Error{Code: mqtt.QoSNotSupported, Reason: "the QoS exceeds mqtt.max_qos"}
	case limits.Has.Contains(mqtt.PropRetainAvailable) && p.Retain && !limits.RetainAvailable:
		return nil, &mqtt.Error{Code: mqtt.RetainNotSupported, Reason: "retained messages are disabled (mqtt.retain_available is false)"}
	}
	if err := topic.ValidateName(p.Topic, n.inner.MaxTopicLevels()); err != nil {
		return nil, &mqtt.Error{Code: mqtt.TopicNameInvalid, Reason: "the topic has more levels than limits.max_topic_levels allows"}
	}
	return c.Start(ctx, p) // checks the maximum packet size and Receive Maximum
}

// publisherOptions returns the options of the connection that all calls of Publish share.
func (n *Node) publisherOptions() client.Options {
	o := n.trustedOptions("publish")
	o.NoWriteTimeout = true // back pressure can last indefinitely
	return o
}

// trustedOptions returns the options of a client that skips authentication and authorization. The
// purpose string becomes part of the client identifier. The node reserves the resulting identifier
// for trusted clients.
func (n *Node) trustedOptions(purpose string) client.Options {
	return client.Options{
		URL: "mqtt://in-process", CleanStart: true, ManualAck: true, NoPingTimeout: true,
		// The identifier is at most 23 bytes long, so it is accepted even with the lowest allowed
		// value of limits.max_client_id.
		ClientID: "go/" + purpose + "/" + strings.ToLower(rand.Text()[:10]),
		Dial:     func(context.Context, string, string) (net.Conn, error) { return n.inner.TrustedConn() },
	}
}

// publicError converts an error of an in-process connection to one that callers can inspect.
func (n *Node) publicError(err error) error {
	if e, ok := errors.AsType[*client.PublishError](err); ok {
		return reasonError(e.Code, &e.Properties)
	}
	if e, ok := errors.AsType[*client.SubscribeError](err); ok {
		return reasonError(e.Code, &e.Properties)
	}
	if err != nil && n.isStopping() {
		return ErrStopped
	}
	if e, ok := errors.AsType[*client.DisconnectError](err); ok {
		return reasonError(e.Disconnect.Code, &e.Disconnect.Properties)
	}
	if e, ok := errors.AsType[*client.ConnectRefusedError](err); ok {
		return reasonError(e.Connack.Code, &e.Connack.Properties)
	}
	return err
}

func reasonError(code mqtt.ReasonCode, p *mqtt.Properties) error {
	return &mqtt.Error{Code: code, Reason: cmp.Or(string(p.ReasonString), "the broker gave no further details")}
}
