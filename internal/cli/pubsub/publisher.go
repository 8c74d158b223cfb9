package pubsub

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Publisher publishes a sequence of payloads. Set its fields, and then call Run once.
type Publisher struct {
	Next        func() ([]byte, error)    // returns the next payload, or io.EOF after the last
	Report      func(*client.Token) error // called for each accepted message, in order
	Interval    time.Duration             // delay between messages
	Timeout     time.Duration             // for each acknowledgement
	Reconnect   bool                      // resend unacknowledged messages on a new connection
	KeepSession bool                      // the user chose the session options, so never delete it

	payloads chan payloadOrError // closed at the end of the input
	unacked  []*unackedPublish   // unacknowledged messages, oldest first
	started  bool                // true after the first publish
}

// payloadOrError is the next payload to publish, or the error from reading it.
type payloadOrError struct {
	bytes []byte
	err   error
}

// unackedPublish is a message that the broker has not acknowledged yet.
type unackedPublish struct {
	m     *mqtt.Publish
	token *client.Token // nil if the message was not sent
}

// readPayloads sends payloads to the payloads channel until the input ends, a read fails or ctx is
// canceled. It runs in its own goroutine so that a blocked read does not hide a lost connection.
func (pub *Publisher) readPayloads(ctx context.Context) {
	defer close(pub.payloads)
	for {
		b, err := pub.Next()
		if err == io.EOF {
			return
		}
		select {
		case pub.payloads <- payloadOrError{b, err}:
		case <-ctx.Done():
			return
		}
		if err != nil {
			return
		}
	}
}

// Run publishes until the broker has accepted all messages. With Reconnect, it
// reconnects as often as needed, provided that the first connection succeeded.
func (pub *Publisher) Run(ctx context.Context, options client.Options, at *Brokers, template *mqtt.Publish) error {
	pub.payloads = make(chan payloadOrError)
	go pub.readPayloads(ctx)                   // exits at the end of the input, or with the process
	kept := pub.Reconnect && template.QoS == 2 // QoS 2 deduplication needs a persistent session
	if kept {
		requestPersistentSession(&options)
	}
	for first := true; ; first = false {
		conn, err := at.dial(ctx, options)
		if err == nil {
			err = pub.publish(ctx, conn, template)
			if err == nil || ctx.Err() != nil {
				return errors.Join(err, pub.disconnect(ctx, conn, options, at, kept))
			}
			_ = conn.Disconnect(nil) // report the publish error instead
		}
		mends := !first // retry a failed dial only after an earlier success
		if conn != nil {
			mends = errors.As(err, new(*connectionLostError))
		}
		if !mends || !pub.Reconnect || isPermanentError(err) {
			return err
		}
		options.CleanStart = options.CleanStart && !kept
		if err := at.waitToReconnect(ctx, err); err != nil {
			return fmt.Errorf("%w: %d messages were not acknowledged", err, len(pub.unacked))
		}
	}
}

// requestPersistentSession changes o so that the broker keeps the session across reconnects.
func requestPersistentSession(o *client.Options) {
	if o.ClientID == "" {
		o.ClientID = "pub-" + rand.Text()
	}
	if o.Version == mqtt.V311 {
		o.CleanStart = false // in MQTT 3.1.1, Clean Session 0 requests a persistent session
	} else if !o.Properties.Has.Contains(mqtt.PropSessionExpiry) {
		o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
	}
}

// disconnect closes the connection. If pub requested a persistent session only so that it could
// resume after a reconnect, disconnect also deletes that session.
func (pub *Publisher) disconnect(ctx context.Context, conn *client.Client, options client.Options, at *Brokers, kept bool) error {
	if !kept || pub.KeepSession || ctx.Err() != nil {
		return conn.Disconnect(nil)
	}
	if options.Version != mqtt.V311 {
		d := new(mqtt.Disconnect)
		d.Properties.Has = d.Properties.Has.With(mqtt.PropSessionExpiry)
		return conn.Disconnect(d)
	}
	err := conn.Disconnect(nil)
	options.CleanStart = true
	if conn, failed := at.dial(ctx, options); failed == nil {
		_ = conn.Disconnect(nil) // if this fails, at worst an empty session remains
	}
	return err
}

// connectionLostError marks an error that reconnecting can fix.
type connectionLostError struct{ error }

func (l *connectionLostError) Unwrap() error { return l.error }

// wrapIfConnectionLost returns a connectionLostError if err was caused by a lost connection, and
// err otherwise.
func wrapIfConnectionLost(conn *client.Client, err error) error {
	if err == nil || errors.As(err, new(*client.PublishError)) {
		return err
	}
	// A write can fail before the client's reader detects the disconnect and sets conn.Err. A
	// network error therefore also counts as a lost connection.
	if ended := conn.Err(); ended != nil || errors.As(err, new(net.Error)) {
		return &connectionLostError{cmp.Or(ended, err)}
	}
	return err
}

// publish resends the messages left unacknowledged by an earlier connection, then publishes the
// remaining input. Messages are pipelined, and acknowledgements are processed in order.
func (pub *Publisher) publish(ctx context.Context, conn *client.Client, template *mqtt.Publish) error {
	if err := pub.resend(ctx, conn); err != nil {
		return wrapIfConnectionLost(conn, err)
	}
	for {
		p, more, err := pub.next(ctx, conn)
		if err != nil || !more {
			return err
		}
		if pub.started && pub.Interval > 0 {
			if !clock.Sleep(ctx, pub.Interval) {
				return ctx.Err()
			}
		}
		pub.started = true
		s := &unackedPublish{m: new(mqtt.Publish)}
		*s.m = *template
		s.m.Payload = p
		pub.unacked = append(pub.unacked, s)
		if s.token, err = conn.Start(ctx, s.m); err != nil {
			return wrapIfConnectionLost(conn, err)
		}
	}
}

// resend retransmits the messages left unacknowledged by an earlier connection. QoS 2 messages that
// the broker may already hold must keep their packet identifiers. These messages are sent first,
// before another message can be assigned one of their identifiers.
func (pub *Publisher) resend(ctx context.Context, conn *client.Client) (err error) {
	var anew []*unackedPublish
	for _, s := range pub.unacked {
		switch {
		case s.answered(ctx):
		case s.m.QoS == 2 && s.token != nil && (s.token.Released() || conn.Connack().SessionPresent):
			t, err := conn.Resume(ctx, s.m, s.token.Released())
			if err != nil {
				return err
			}
			s.token = t
		default:
			anew = append(anew, s)
		}
	}
	for _, s := range anew {
		if s.token, err = conn.Start(ctx, s.m); err != nil {
			return err
		}
	}
	return nil
}

// answered reports whether the broker has accepted or rejected the message.
func (p *unackedPublish) answered(ctx context.Context) bool {
	select {
	case <-p.done():
		err := p.token.Wait(ctx)
		return err == nil || errors.As(err, new(*client.PublishError))
	default:
		return false
	}
}

// done returns a channel that is closed when the broker responds or the connection ends. It returns
// nil if the message was not sent.
func (p *unackedPublish) done() <-chan struct{} {
	if p.token == nil {
		return nil
	}
	return p.token.Done()
}

// next waits for the next payload and processes acknowledgements in the meantime. At the end of the
// input, it waits for all outstanding acknowledgements and returns false as its bool result.
func (pub *Publisher) next(ctx context.Context, conn *client.Client) (p []byte, more bool, err error) {
	payloads := pub.payloads
	for {
		var answered <-chan struct{}
		var late <-chan time.Time
		if len(pub.unacked) > 0 {
			answered, late = pub.unacked[0].done(), time.After(pub.Timeout)
		} else if payloads == nil {
			return nil, false, nil
		}
		select {
		case p, ok := <-payloads:
			if ok {
				return p.bytes, true, p.err
			}
			payloads = nil
		case <-answered:
			if err := pub.unacked[0].token.Wait(ctx); err != nil {
				return nil, false, wrapIfConnectionLost(conn, err)
			}
			if err := pub.Report(pub.unacked[0].token); err != nil {
				return nil, false, err
			}
			pub.unacked = pub.unacked[1:]
		case <-late:
			return nil, false, &connectionLostError{fmt.Errorf("the broker did not acknowledge a publish within %v", pub.Timeout)}
		case <-conn.Done():
			return nil, false, &connectionLostError{conn.Err()}
		case <-ctx.Done():
			return nil, false, ctx.Err()
		}
	}
}
