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

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// payloadOrError is the next payload to publish, or the error that kept it from being read.
type payloadOrError struct {
	bytes []byte
	err   error
}

// unackedPublish is a message that the broker has not taken yet.
type unackedPublish struct {
	m     *mqtt.Publish
	token *client.Token // nil: it was not sent
}

// read hands on what is to be published. It waits for its input while others see whether the
// connection lives.
func (o *pubOptions) read(ctx context.Context, next func() ([]byte, error)) {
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

// follow publishes until all is taken: with --lines over as many connections as it takes, once
// there was a first one.
func (o *pubOptions) follow(ctx context.Context, options client.Options, at *brokerAddresses, template *mqtt.Publish) error {
	kept := o.lines && o.qos == 2 // by the session the broker knows what it has
	if kept {
		keepSession(&options)
	}
	for first := true; ; first = false {
		conn, err := at.dial(ctx, options)
		if err == nil {
			if err = o.publish(ctx, conn, template); err == nil || ctx.Err() != nil {
				return errors.Join(err, o.leave(ctx, conn, options, at, kept))
			}
			_ = conn.Disconnect(nil) // what failed is what counts
		}
		mends := !first // there was a connection before
		if conn != nil {
			mends = errors.As(err, new(*connectionLostError))
		}
		if !mends || !o.lines || final(err) {
			return err
		}
		options.CleanStart = options.CleanStart && !kept
		if err := at.pause(ctx, err); err != nil {
			return fmt.Errorf("%w: %d messages were not taken", err, len(o.waiting))
		}
	}
}

// keepSession has the broker keep the session for as long as a connection may be away.
func keepSession(o *client.Options) {
	if o.ClientID == "" {
		o.ClientID = "pub-" + rand.Text()
	}
	if o.Version == mqtt.V311 {
		o.CleanStart = false // which says how it ends, too
	} else if !o.Properties.Has.Contains(mqtt.PropSessionExpiry) {
		o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
	}
}

// leave disconnects, and has the broker forget a session that nobody has asked for.
func (o *pubOptions) leave(ctx context.Context, conn *client.Client, options client.Options, at *brokerAddresses, kept bool) error {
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
		_ = conn.Disconnect(nil) // all was taken; what stays is a session without anything
	}
	return err
}

// connectionLostError is a failure that another connection can mend.
type connectionLostError struct{ error }

func (l *connectionLostError) Unwrap() error { return l.error }

// lost is what became of a request, as connectionLostError if that is why.
func lost(conn *client.Client, err error) error {
	if err == nil || errors.As(err, new(*client.PublishError)) {
		return err
	}
	// who writes notices before who reads
	if ended := conn.Err(); ended != nil || errors.As(err, new(net.Error)) {
		return &connectionLostError{cmp.Or(ended, err)}
	}
	return err
}

// publish sends all messages, many at a time, and waits for their answers in order: first what an
// earlier connection has left.
func (o *pubOptions) publish(ctx context.Context, conn *client.Client, template *mqtt.Publish) error {
	if err := o.resend(ctx, conn); err != nil {
		return lost(conn, err)
	}
	for {
		p, more, err := o.next(ctx, conn)
		if err != nil || !more {
			return err
		}
		if o.started && o.interval > 0 {
			select {
			case <-time.After(o.interval):
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		o.started = true
		s := &unackedPublish{m: new(mqtt.Publish)}
		*s.m = *template
		s.m.Payload = p
		o.waiting = append(o.waiting, s)
		if s.token, err = conn.Start(ctx, s.m); err != nil {
			return lost(conn, err)
		}
	}
}

// resend sends what an earlier connection has left: first what the broker may know by its packet
// identifier, which nothing else may take then.
func (o *pubOptions) resend(ctx context.Context, conn *client.Client) (err error) {
	var anew []*unackedPublish
	for _, s := range o.waiting {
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

// answered tells whether the broker has said what became of the message.
func (s *unackedPublish) answered(ctx context.Context) bool {
	select {
	case <-s.done():
		err := s.token.Wait(ctx)
		return err == nil || errors.As(err, new(*client.PublishError))
	default:
		return false
	}
}

// done is closed when the message was answered, or cannot be any more.
func (s *unackedPublish) done() <-chan struct{} {
	if s.token == nil {
		return nil
	}
	return s.token.Done()
}

// next waits for the next payload, and takes answers meanwhile. At the end (more is false) it waits
// for all of them.
func (o *pubOptions) next(ctx context.Context, conn *client.Client) (p []byte, more bool, err error) {
	payloads := o.payloads
	for {
		var answered <-chan struct{}
		var late <-chan time.Time
		if len(o.waiting) > 0 {
			answered, late = o.waiting[0].done(), time.After(o.timeout)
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
			if err := o.waiting[0].token.Wait(ctx); err != nil {
				return nil, false, lost(conn, err)
			}
			if err := o.report(o.waiting[0].token); err != nil {
				return nil, false, err
			}
			o.waiting = o.waiting[1:]
		case <-late:
			return nil, false, &connectionLostError{fmt.Errorf("the broker did not answer a publish within %v", o.timeout)}
		case <-conn.Done():
			return nil, false, &connectionLostError{conn.Err()}
		case <-ctx.Done():
			return nil, false, ctx.Err()
		}
	}
}
