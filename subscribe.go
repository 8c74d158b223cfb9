package millrace

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// A Subscription is an in-process subscription, created by [Node.Subscribe]. Its methods are safe
// for concurrent use.
type Subscription struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error // set before done is closed
}

// Subscribe subscribes to a topic filter and calls handler for each matching message, including
// retained messages and those from [Node.Publish]. It returns once the subscription is active. ctx
// limits only this call. The filter may also be a shared subscription ($share/GROUP/FILTER), a
// durable queue ($queue/NAME or $share/GROUP/$queue/NAME) or a stream ($stream/NAME). Messages are
// delivered at the lower of qos and the QoS at which they were published; use 1 for a queue.
//
// Each subscription is an MQTT 5.0 client with its own connection and a session that ends with it.
// Authentication and authorization do not apply, but limits and quotas do. If the broker rejects
// the subscription, the error wraps an [*mqtt.Error] with the reason code.
//
// The handler runs on the subscription's own goroutine, one message at a time in the order of
// delivery, possibly before Subscribe returns. It owns the message and may keep or modify its
// slices. It may block and may call the methods of the node, but see [Node.Stop].
//
// A QoS 1 or 2 message is acknowledged when the handler returns. If the handler returns an error,
// the error is logged and the message is rejected: a durable queue redelivers it and eventually
// dead-letters it, and any other message is discarded. Queue messages are delivered at least once,
// so the handler can see duplicates.
//
// A slow handler does not slow down publishers. The broker buffers messages up to
// Config.Limits.MaxQueuedMessages and MaxQueuedBytes, and then drops them as for any slow client,
// at every QoS. The subscription is not stored, so their default means 1,000 messages and 16 MiB.
// The broker logs these drops and counts them in its metrics. To avoid losing messages, consume a
// durable queue. Keep alive settings do not limit how long a handler may block, but
// Config.Limits.AckTimeout does, if it is set.
//
// The subscription lasts until it is closed, the node stops, or the broker disconnects it, for
// example at an operator's request. It does not reconnect; watch [Subscription.Done].
func (n *Node) Subscribe(ctx context.Context, filter string, qos byte, handler func(Message) error) (*Subscription, error) {
	s, err := n.subscribe(ctx, filter, qos, handler)
	if err != nil {
		return nil, fmt.Errorf("millrace: subscribe to %q: %w", filter, n.publicError(err))
	}
	return s, nil
}

func (n *Node) subscribe(ctx context.Context, filter string, qos byte, handler func(Message) error) (*Subscription, error) {
	switch err := topic.ValidateFilter([]byte(filter), 0); {
	case err != nil:
		return nil, err
	case qos > 2:
		return nil, fmt.Errorf("invalid QoS %d: must be 0, 1 or 2", qos)
	case handler == nil:
		return nil, errors.New("handler is nil")
	case n.isStopping():
		return nil, ErrStopped
	}
	c, err := client.Dial(ctx, n.trustedOptions("subscribe"))
	if err != nil {
		return nil, err
	}
	in := &receiver{client: c}
	if err := in.subscribe(ctx, filter, qos); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopping {
		return nil, errors.Join(ErrStopped, c.Close())
	}
	open, cancel := context.WithCancel(context.Background())
	s := &Subscription{cancel: cancel, done: make(chan struct{})}
	n.startHandler(func() {
		defer close(s.done)
		defer cancel()
		s.err = n.publicError(n.runHandler(open, in, handler))
		_ = c.Disconnect(nil) // fails only if the connection has already ended
		if s.err != nil && !errors.Is(s.err, ErrStopped) {
			n.log.Error("in-process subscription ended", "filter", filter, "error", s.err)
		}
	})
	return s, nil
}

// A receiver reads the messages of one subscription.
type receiver struct {
	client *client.Client
	early  []*mqtt.Publish // received while waiting for the SUBACK
}

// subscribe subscribes to filter and waits for the SUBACK. In a cluster, any number of messages can
// arrive before the SUBACK. Left unread, they would block the client's reader goroutine before it
// reaches the SUBACK, so subscribe collects them in r.early. They cannot be passed to the handler
// yet, because the handler might itself be waiting for Subscribe to return.
func (r *receiver) subscribe(ctx context.Context, filter string, qos byte) error {
	waiting, cancel := context.WithCancel(ctx)
	result := make(chan error, 1)
	go func() { // exits when the SUBACK arrives, the connection ends or ctx is done
		defer cancel()
		result <- r.client.SubscribeTo(ctx, qos, filter)
	}()
	for waiting.Err() == nil {
		p, err := r.client.Receive(waiting)
		if err != nil {
			break
		}
		r.early = append(r.early, p)
	}
	return <-result
}

// receive returns the next message in the order of delivery.
func (r *receiver) receive(ctx context.Context) (*mqtt.Publish, error) {
	if len(r.early) == 0 {
		r.early = nil // release the array
		return r.client.Receive(ctx)
	}
	p := r.early[0]
	r.early[0], r.early = nil, r.early[1:]
	return p, nil
}

// runHandler passes the receiver's messages to handler. It returns nil when the context is
// canceled, or the error that ended the connection.
func (n *Node) runHandler(open context.Context, in *receiver, handler func(Message) error) error {
	c := in.client
	for {
		p, err := in.receive(open)
		switch {
		case open.Err() != nil:
			return nil
		case err != nil:
			return err
		case p.QoS > 0 && bytes.HasPrefix(p.Topic, []byte("$queue/")) && c.Err() != nil:
			continue // it can no longer be acknowledged, so the queue redelivers it
		}
		code := mqtt.Success
		if err := handler(newMessage(p)); err != nil {
			code = mqtt.UnspecifiedError
			n.log.Warn("message handler failed", "topic", string(p.Topic), "error", err)
		}
		// Return only if the acknowledgement timed out. After any other error, keep going: Receive
		// first returns the buffered messages, and then the error that ended the connection.
		if err := c.Ack(p, code); errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
}

// Close ends the subscription. It does not wait for a running handler, so the handler may call it;
// to wait, receive from [Subscription.Done]. The message being handled is still acknowledged.
// Buffered messages return to their durable queue, or are discarded if they have none. Calling
// Close again has no effect.
func (s *Subscription) Close() { s.cancel() }

// Done returns a channel that is closed when the subscription has ended and its handler has
// returned for the last time.
func (s *Subscription) Done() <-chan struct{} { return s.done }

// Err returns why the subscription ended: [ErrStopped] if the node stopped, an [*mqtt.Error] if the
// broker disconnected it with a reason code, or another error if the connection failed. It returns
// nil if the subscription was ended by Close or has not ended yet.
func (s *Subscription) Err() error {
	select {
	case <-s.done:
		return s.err
	default:
		return nil
	}
}
