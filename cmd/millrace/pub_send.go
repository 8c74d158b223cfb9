package main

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
func (o *pubOptions) readPayloads(ctx context.Context, next func() ([]byte, error)) {
	defer close(o.payloads)
	for {
		b, err := next()
		if err == io.EOF {
			return
		}
		select {
		case o.payloads <- payloadOrError{b, err}:
		case <-ctx.Done():
			return
		}
		if err != nil {
			return
		}
	}
}

// publishWithReconnect publishes until the broker has accepted all messages. With --lines, it
// reconnects as often as needed, provided that the first connection succeeded.
func (o *pubOptions) publishWithReconnect(ctx context.Context, options client.Options, at *brokerAddresses, template *mqtt.Publish) error {
	kept := o.lines && o.qos == 2 // QoS 2 deduplication needs a persistent session
	if kept {
		requestPersistentSession(&options)
	}
	for first := true; ; first = false {
		conn, err := at.dial(ctx, options)
		if err == nil {
			err = o.publish(ctx, conn, template)
			if err == nil || ctx.Err() != nil {
				return errors.Join(err, o.disconnect(ctx, conn, options, at, kept))
			}
			_ = conn.Disconnect(nil) // report the publish error instead
		}
		mends := !first // retry a failed dial only after an earlier success
		if conn != nil {
			mends = errors.As(err, new(*connectionLostError))
		}
		if !mends || !o.lines || isPermanentError(err) {
			return err
		}
		options.CleanStart = options.CleanStart && !kept
		if err := at.waitToReconnect(ctx, err); err != nil {
			return fmt.Errorf("%w: %d messages were not acknowledged", err, len(o.unacked))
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
func (o *pubOptions) disconnect(ctx context.Context, conn *client.Client, options client.Options, at *brokerAddresses, kept bool) error {
	if !kept || o.flags.Changed("session-expiry") || o.flags.Changed("clean-start") || ctx.Err() != nil {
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
func (o *pubOptions) publish(ctx context.Context, conn *client.Client, template *mqtt.Publish) error {
	if err := o.resend(ctx, conn); err != nil {
		return wrapIfConnectionLost(conn, err)
	}
	for {
		p, more, err := o.next(ctx, conn)
		if err != nil || !more {
			return err
		}
		if o.started && o.interval > 0 {
			if !clock.Sleep(ctx, o.interval) {
				return ctx.Err()
			}
		}
		o.started = true
		s := &unackedPublish{m: new(mqtt.Publish)}
		*s.m = *template
		s.m.Payload = p
		o.unacked = append(o.unacked, s)
		if s.token, err = conn.Start(ctx, s.m); err != nil {
			return wrapIfConnectionLost(conn, err)
		}
	}
}

// resend retransmits the messages left unacknowledged by an earlier connection. QoS 2 messages that
// the broker may already hold must keep their packet identifiers. These messages are sent first,
// before another message can be assigned one of their identifiers.
func (o *pubOptions) resend(ctx context.Context, conn *client.Client) (err error) {
	var anew []*unackedPublish
	for _, s := range o.unacked {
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
func (o *pubOptions) next(ctx context.Context, conn *client.Client) (p []byte, more bool, err error) {
	payloads := o.payloads
	for {
		var answered <-chan struct{}
		var late <-chan time.Time
		if len(o.unacked) > 0 {
			answered, late = o.unacked[0].done(), time.After(o.timeout)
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
			if err := o.unacked[0].token.Wait(ctx); err != nil {
				return nil, false, wrapIfConnectionLost(conn, err)
			}
			if err := o.report(o.unacked[0].token); err != nil {
				return nil, false, err
			}
			o.unacked = o.unacked[1:]
		case <-late:
			return nil, false, &connectionLostError{fmt.Errorf("the broker did not acknowledge a publish within %v", o.timeout)}
		case <-conn.Done():
			return nil, false, &connectionLostError{conn.Err()}
		case <-ctx.Done():
			return nil, false, ctx.Err()
		}
	}
}
