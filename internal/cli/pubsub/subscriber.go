package pubsub

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Subscriber receives and acknowledges messages. Set its fields, and then call Run once.
type Subscriber struct {
	Write     func(*mqtt.Publish) error // prints a message before it is acknowledged
	ReportGap func(history.GapNotice)   // called for each gap in a history replay

	Timeout      time.Duration   // for the SUBACK
	Reconnect    bool            // continue after a lost connection
	Since        time.Time       // start of the history replay, or zero; Run advances it
	SkipRetained bool            // do not print messages with the retain flag
	AckCode      mqtt.ReasonCode // of each acknowledgement

	Count        int  // stop after this many messages; 0 means no limit
	UntilNow     bool // stop at the first message that a queue stored after the subscription
	RetainedOnly bool // stop at the end marker of the retained messages

	subscribed bool // true after the first successful SUBSCRIBE
	seen       int
}

// Run prints messages until the command is done, reconnecting as needed. It does
// not retry if the first connection fails before the subscription is established.
func (sub *Subscriber) Run(ctx context.Context, options client.Options, at *Brokers, s *mqtt.Subscribe) error {
	options.Session = client.NewSession()
	options.ManualAck = true
	for {
		conn, err := at.dial(ctx, options)
		if err == nil {
			if err = sub.receive(ctx, conn, s); err != nil {
				_ = conn.Disconnect(nil) // err already reports a lost connection
			}
		}
		var local *outputError
		switch {
		case err == nil || ctx.Err() != nil:
			return ctx.Err()
		case errors.As(err, &local):
			return local.err
		case !sub.subscribed || !sub.Reconnect || isPermanentError(err):
			return err
		}
		if err := at.waitToReconnect(ctx, err); err != nil {
			return err
		}
	}
}

// outputError is a failure to print a message or to acknowledge the last message. After such an
// error, the command exits instead of reconnecting.
type outputError struct{ err error }

func (o *outputError) Error() string { return o.err.Error() }

// untilNowIdleTimeout is how long UntilNow waits for another message before it exits.
const untilNowIdleTimeout = 2 * time.Second

// next waits for the next message. With UntilNow, it gives up after untilNowIdleTimeout.
func (sub *Subscriber) next(ctx context.Context, conn *client.Client) (*mqtt.Publish, error) {
	if sub.UntilNow {
		limit, cancel := context.WithTimeout(ctx, untilNowIdleTimeout)
		defer cancel()
		ctx = limit
	}
	return conn.Receive(ctx)
}

// storedAfter reports whether the queue stored p after the given time. The publisher may have set
// its own "timestamp" user property. storedAfter reads the first property of that name, because the
// queue puts its own properties before the publisher's.
func storedAfter(p *mqtt.Publish, moment time.Time) bool {
	if r := NewMessageJSON(p, moment); r.Properties != nil {
		for _, u := range r.Properties.User {
			if u.Key == "timestamp" {
				ms, err := strconv.ParseInt(u.Value, 10, 64)
				return err == nil && ms > moment.UnixMilli()
			}
		}
	}
	return false
}

// receive subscribes and prints messages until Count, UntilNow or RetainedOnly is
// satisfied, or the connection is lost. If it returns nil, it has already disconnected.
func (sub *Subscriber) receive(ctx context.Context, conn *client.Client, s *mqtt.Subscribe) error {
	limit, cancel := context.WithTimeout(ctx, sub.Timeout)
	err := conn.SubscribeAll(limit, sub.withReplayStart(s))
	cancel()
	if err != nil {
		return err
	}
	sub.subscribed = true
	began := time.Now()
	for {
		p, err := sub.next(ctx, conn)
		if sub.UntilNow && ctx.Err() == nil && (errors.Is(err, context.DeadlineExceeded) || err == nil && storedAfter(p, began)) {
			return conn.Disconnect(nil) // leave p unacknowledged for other consumers
		}
		if err != nil {
			return err
		}
		if sub.RetainedOnly && string(p.Topic) == message.EndMarkerTopic {
			return conn.Disconnect(nil)
		}
		if !sub.handleGapNotice(p) && (!sub.SkipRetained || !p.Retain) {
			sub.advanceReplayStart(p)
			if err := sub.Write(p); err != nil {
				return &outputError{err}
			}
			sub.seen++
			if sub.seen == sub.Count {
				if err := conn.AckLast(p, sub.AckCode); err != nil {
					return &outputError{fmt.Errorf("failed to acknowledge the last message: %w", err)}
				}
				return nil
			}
		}
		if err := conn.Ack(p, sub.AckCode); err != nil {
			return err
		}
	}
}
