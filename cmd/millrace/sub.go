package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// subOptions holds the flags and the state of `millrace sub`.
type subOptions struct {
	connectFlags
	qos               uint8
	noLocal           bool
	retainAsPublished bool
	retainHandling    uint8
	noRetained        bool
	id                uint32
	group             string
	count             int
	lasting           time.Duration
	untilNow          bool
	output            string
	format            string
	topics            bool
	reconnect         bool
	properties        []string
	code              uint8
	since             pastTimeFlag

	write      func(p *mqtt.Publish) error
	notes      io.Writer // is told of gaps in the past
	subscribed bool      // once at least
	seen       int
}

func subCommand() *cobra.Command {
	o := new(subOptions)
	c := &cobra.Command{
		Use:        "sub FILTER...",
		Short:      "Subscribe and print what arrives",
		SuggestFor: []string{"subscribe", "listen"},
		Long: `Subscribe to one or more topic filters and print the messages that arrive, a line each, until
interrupted. A lost connection is made again. A message is acknowledged when it is printed.

With --since it begins in the past, and says on standard error if something of it may be missing. After a lost
connection it goes back to shortly before the last message, so that some may be printed twice.

--format takes: ` + formatHelp,
		Example: `  millrace sub '#'
  millrace sub -t -q 1 'readings/+' 'alerts/#'
  millrace sub --since 10m 'sensors/#'                       # what was, and then what comes
  millrace sub -n 1 config/lamp                              # one message, then end
  millrace sub -g workers -q 1 jobs                          # shares them with other members of the group
  millrace sub -g workers '$queue/orders'                    # consumes from a durable queue
  millrace sub -o json 'readings/#' | jq .payload
  millrace sub --format '%I %t %l' '#'
  millrace sub -i me --clean-start=false --session-expiry 1h -q 1 mail/me   # misses nothing while away
  millrace sub -b wss://broker.example.com/mqtt '#'`,
		Args: takes(1, math.MaxInt),
		RunE: func(c *cobra.Command, filters []string) error { return o.run(c, filters) },
	}
	f := c.Flags()
	f.SortFlags = false
	f.Uint8VarP(&o.qos, "qos", "q", 0, "highest quality of service: 0, 1 or 2 (default 0; 1 for queues and streams)")
	f.StringVarP(&o.group, "group", "g", "", "share the subscription with the other members of a `group`")
	f.BoolVarP(&o.topics, "topics", "t", false, "print the topic before each message")
	f.StringVarP(&o.output, "output", "o", "text", "text: the payload; json: everything; raw: payloads with nothing between them")
	f.StringVarP(&o.format, "format", "F", "", "print each message in this `layout`, see above")
	f.IntVarP(&o.count, "count", "n", 0, "end after so many messages; 0: never")
	spanVar(f, &o.lasting, "for", "W", 0, "end after so much time; 0: never")
	f.Var(&o.since, "since", "begin in the past (5.0): "+momentHelp)
	f.BoolVar(&o.untilNow, "until-now", false, "read what a queue or stream has, and end: at the first message stored later, or when none came for 2s (5.0)")
	f.BoolVar(&o.reconnect, "reconnect", true, "connect again when the connection is lost")
	f.BoolVarP(&o.noRetained, "no-retained", "R", false, "leave out what was retained before")
	f.BoolVar(&o.noLocal, "no-local", false, "leave out what this client published (5.0)")
	f.BoolVar(&o.retainAsPublished, "retain-as-published", false, "keep the publisher's retain flag (5.0)")
	f.Uint8Var(&o.retainHandling, "retain-handling", 0, "retained messages: 0 send, 1 send to a new subscription, 2 do not (5.0)")
	f.Uint32Var(&o.id, "subscription-id", 0, "subscription `identifier` (5.0)")
	f.StringArrayVarP(&o.properties, "user-property", "D", nil, "user property of SUBSCRIBE, as `key=value` (5.0)")
	f.Uint8Var(&o.code, "reason-code", 0, "acknowledge with this `code` (5.0): a queue delivers again after 0x80, and makes a dead letter after 0x99")
	f.Uint16Var(&o.receiveMaximum, "receive-maximum", 0, "most unacknowledged messages at a time (5.0)")
	f.Uint16Var(&o.topicAliasMaximum, "topic-alias-maximum", 0, "topic aliases that the broker may use (5.0)")
	f.IntVarP(&o.count, "messages", "C", 0, "the same as --count")
	f.BoolVarP(&o.topics, "verbose", "v", false, "the same as --topics")
	o.add(c)
	foreignFlagHints{"-c": "write --clean-start=false", "-N": "write -o raw", "-L": "write -b mqtt://HOST FILTER"}.answer(c)
	return c
}

func (o *subOptions) run(c *cobra.Command, filters []string) error {
	subscribe, err := o.subscribe(filters)
	if err != nil {
		return err
	}
	if o.count > 0 && o.receiveMaximum == 0 && o.protocol() == mqtt.V5 && slices.ContainsFunc(filters, ofQueue) {
		o.receiveMaximum = 1 // what is sent and not taken would keep others waiting
	}
	options, err := o.options(c.ErrOrStderr())
	if err != nil {
		return err
	}
	out := bufio.NewWriter(c.OutOrStdout())
	if o.write, err = o.writer(out); err != nil {
		return err
	}
	o.notes = c.ErrOrStderr()
	ctx, stop := interruptible(c)
	defer stop()
	if o.lasting > 0 {
		limited, cancel := context.WithTimeout(ctx, o.lasting)
		defer cancel()
		ctx = limited
	}
	options.Session = client.NewSession()
	options.ManualAck = true
	err = o.follow(ctx, options, o.brokers(c.ErrOrStderr()), subscribe, out)
	if err != nil && ctx.Err() != nil {
		err = nil // interrupted, or its time is over
	}
	return errors.Join(err, out.Flush())
}

// subscribe is the SUBSCRIBE packet.
func (o *subOptions) subscribe(filters []string) (*mqtt.Subscribe, error) {
	if o.qos > 2 || o.retainHandling > 2 {
		return nil, errors.New("--qos and --retain-handling: accepted are 0, 1 and 2")
	}
	if o.id > 268_435_455 {
		return nil, fmt.Errorf("--subscription-id %d: accepted is 1 to 268435455", o.id)
	}
	if o.protocol() == mqtt.V311 {
		if err := o.refuse("since", "until-now", "no-local", "retain-as-published", "retain-handling", "subscription-id", "user-property", "reason-code"); err != nil {
			return nil, err
		}
	}
	if !o.since.IsZero() && (o.noRetained || o.group != "") {
		return nil, errors.New("--since goes with neither --no-retained nor --group")
	}
	s := new(mqtt.Subscribe)
	if o.id > 0 {
		s.Properties.SubscriptionIDs, s.Properties.Has = []uint32{o.id}, s.Properties.Has.With(mqtt.PropSubscriptionID)
	}
	handling := o.retainHandling
	if o.noRetained {
		handling = 2 // 3.1.1 has no such flag: print drops them there
	}
	for _, f := range filters {
		if _, rest, _, err := topic.ParseShared(f); err != nil {
			return nil, fmt.Errorf("%w: %q", err, f)
		} else if err := topic.ValidateFilter([]byte(rest), 65535); err != nil {
			return nil, fmt.Errorf("%w: %q", err, f)
		}
		qos := o.qosFor(f, o.qos)
		if o.group != "" {
			f = "$share/" + o.group + "/" + f
		}
		s.Subscriptions = append(s.Subscriptions, mqtt.Subscription{
			Filter: []byte(f), QoS: qos, NoLocal: o.noLocal, RetainAsPublished: o.retainAsPublished, RetainHandling: handling,
		})
	}
	return s, addUser(&s.Properties, "user-property", o.properties)
}

// writer returns what prints one message.
func (o *subOptions) writer(out *bufio.Writer) (func(p *mqtt.Publish) error, error) {
	format := o.format
	switch {
	case format != "" && (o.output != "text" || o.topics):
		return nil, errors.New("--format goes with neither --output nor --topics")
	case o.output == "json":
		return func(p *mqtt.Publish) error { return writeJSON(out, recordOf(p, time.Now())) }, nil
	case o.output == "raw":
		return func(p *mqtt.Publish) error { _, err := out.Write(p.Payload); return err }, nil
	case o.output != "text":
		return nil, fmt.Errorf("--output %s: accepted are text, json and raw", o.output)
	case format == "" && o.topics:
		format = "%t %p"
	case format == "":
		format = "%p"
	}
	l, err := parseLayout(format)
	return func(p *mqtt.Publish) error { return l.write(out, p, time.Now()) }, err
}

// follow prints until it is done, over as many connections as it takes. The first one must get as
// far as subscribing.
func (o *subOptions) follow(ctx context.Context, options client.Options, at *brokerAddresses, s *mqtt.Subscribe, out *bufio.Writer) error {
	for {
		conn, err := at.dial(ctx, options)
		if err == nil {
			if err = o.receive(ctx, conn, s, out); err != nil {
				_ = conn.Disconnect(nil) // fails when the connection is lost, which err says
			}
		}
		var local *outputError
		switch {
		case err == nil || ctx.Err() != nil:
			return ctx.Err()
		case errors.As(err, &local):
			return local.err
		case !o.subscribed || !o.reconnect || final(err):
			return err
		}
		if err := at.pause(ctx, err); err != nil {
			return err
		}
	}
}

// outputError is a failure that reconnecting does not mend: printing failed, or acknowledging the
// last message.
type outputError struct{ err error }

func (o *outputError) Error() string { return o.err.Error() }

// quiet is how long nothing has to come until there is no more, with --until-now.
const quiet = 2 * time.Second

// next waits for a message, with --until-now not for long.
func (o *subOptions) next(ctx context.Context, conn *client.Client) (*mqtt.Publish, error) {
	if o.untilNow {
		limit, cancel := context.WithTimeout(ctx, quiet)
		defer cancel()
		ctx = limit
	}
	return conn.Receive(ctx)
}

// storedAfter tells whether a queue says that it took a message after a moment. Its own properties
// come before those of the publisher.
func storedAfter(p *mqtt.Publish, moment time.Time) bool {
	if r := recordOf(p, moment); r.Properties != nil {
		for _, u := range r.Properties.User {
			if u.Key == "timestamp" {
				ms, err := strconv.ParseInt(u.Value, 10, 64)
				return err == nil && ms > moment.UnixMilli()
			}
		}
	}
	return false
}

// receive subscribes and prints until the count is full (nil: then it has disconnected) or the
// connection is lost.
func (o *subOptions) receive(ctx context.Context, conn *client.Client, s *mqtt.Subscribe, out *bufio.Writer) error {
	limit, cancel := context.WithTimeout(ctx, o.timeout)
	err := conn.SubscribeAll(limit, o.rewound(s))
	cancel()
	if err != nil {
		return err
	}
	o.subscribed = true
	began := time.Now()
	for {
		p, err := o.next(ctx, conn)
		if o.untilNow && ctx.Err() == nil && (errors.Is(err, context.DeadlineExceeded) || err == nil && storedAfter(p, began)) {
			return conn.Disconnect(nil) // the last message, if there is one, stays for others
		}
		if err != nil {
			return err
		}
		if !o.tellsOfGap(p) && (!o.noRetained || !p.Retain || o.retainAsPublished) {
			o.advance(p)
			if err := errors.Join(o.write(p), out.Flush()); err != nil {
				return &outputError{err}
			}
			if o.seen++; o.seen == o.count {
				if err := conn.AckLast(p, mqtt.ReasonCode(o.code)); err != nil {
					return &outputError{fmt.Errorf("the last message is not acknowledged: %w", err)}
				}
				return nil
			}
		}
		if err := conn.Ack(p, mqtt.ReasonCode(o.code)); err != nil {
			return err
		}
	}
}
