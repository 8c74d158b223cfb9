package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cli/pubsub"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// subOptions holds the flags of `millrace sub`.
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
	duration          time.Duration
	untilNow          bool
	retainedOnly      bool
	output            string
	format            string
	topics            bool
	reconnect         bool
	properties        []string
	code              uint8
	since             pastTimeFlag
}

func subCommand() *cobra.Command {
	o := new(subOptions)
	c := &cobra.Command{
		Use:        "sub FILTER...",
		Short:      "Subscribe to topics and print messages",
		SuggestFor: []string{"subscribe", "listen"},
		Long: `Subscribe to one or more topic filters and print each message on its own line until
interrupted. Each message is acknowledged after it is printed. The command reconnects
automatically if the connection is lost.

On a terminal, a value with control characters or binary data is printed in quotes, with
escapes. Output to a pipe or a file, and -o raw, are unchanged.

With --since, the command replays the message history before it prints live messages, and
warns about gaps in the history on standard error. After a reconnect it resumes shortly
before the last message, so some messages may be printed twice.

Placeholders for --format:
` + pubsub.FormatHelp,
		Example: `  millrace sub '#'
  millrace sub -t -q 1 'readings/+' 'alerts/#'
  millrace sub --since 10m 'sensors/#'                       # replay history, then live messages
  millrace sub -n 1 config/lamp                              # exit after one message
  millrace sub -t --retained-only 'config/#'                 # print the retained messages, then exit
  millrace sub -g workers -q 1 jobs                          # shared subscription
  millrace sub -g workers '$queue/orders'                    # consume from a durable queue
  millrace sub -o json 'readings/#' | jq .payload
  millrace sub --format '%I %t %l' '#'
  millrace sub -i me --clean-start=false --session-expiry 1h -q 1 mail/me   # persistent session
  millrace sub -b wss://broker.example.com/mqtt '#'`,
		Args: argRange(1, math.MaxInt),
		RunE: func(c *cobra.Command, filters []string) error { return o.run(c, filters) },
	}
	f := c.Flags()
	f.SortFlags = false
	f.Uint8VarP(&o.qos, "qos", "q", 0, "maximum QoS level: 0, 1 or 2 (default 0, or 1 for queues and streams)")
	f.StringVarP(&o.group, "group", "g", "", "join this shared subscription `group` or consumer group")
	f.BoolVarP(&o.topics, "topics", "t", false, "print the topic before each message")
	f.StringVarP(&o.output, "output", "o", "text", "output format: text (one payload per line), json (payload and metadata) or raw (payloads without separators)")
	f.StringVarP(&o.format, "format", "F", "", "print each message using this `template` (see the placeholders above)")
	f.IntVarP(&o.count, "count", "n", 0, "exit after this many messages (0 means no limit)")
	durationVar(f, &o.duration, "for", "W", 0, "exit after this duration (0 means no limit)")
	f.Var(&o.since, "since", "replay history from this time (MQTT 5): "+timeFlagHelp)
	f.BoolVar(&o.untilNow, "until-now", false, "read the messages already in a queue or stream, then exit (MQTT 5). The command exits at the first message stored after the command started, or after 2s without a message")
	f.BoolVar(&o.retainedOnly, "retained-only", false, "print the retained messages, then exit at the broker's end marker (Millrace brokers only). The command fails if --for elapses first")
	f.BoolVar(&o.reconnect, "reconnect", true, "reconnect automatically when the connection is lost")
	f.BoolVarP(&o.noRetained, "no-retained", "R", false, "skip existing retained messages")
	f.BoolVar(&o.noLocal, "no-local", false, "do not receive messages published by this client (MQTT 5)")
	f.BoolVar(&o.retainAsPublished, "retain-as-published", false, "preserve the publisher's retain flag (MQTT 5)")
	f.Uint8Var(&o.retainHandling, "retain-handling", 0, "when to receive retained messages: 0 = on every subscribe, 1 = only for a new subscription, 2 = never (MQTT 5)")
	f.Uint32Var(&o.id, "subscription-id", 0, "subscription `identifier` (MQTT 5)")
	f.StringArrayVarP(&o.properties, "user-property", "D", nil, "user property for the SUBSCRIBE packet, as `key=value` (repeatable; MQTT 5)")
	f.Uint8Var(&o.code, "reason-code", 0, "acknowledge each message with this reason `code` (MQTT 5). For a queue, 0x80 (Unspecified error) requests redelivery, and 0x99 (Payload format invalid) dead-letters the message")
	f.Uint16Var(&o.receiveMaximum, "receive-maximum", 0, "maximum number of unacknowledged messages in flight (MQTT 5)")
	f.Uint16Var(&o.topicAliasMaximum, "topic-alias-maximum", 0, "maximum number of topic aliases that the broker may use (MQTT 5)")
	f.IntVarP(&o.count, "messages", "C", 0, "alias for --count")
	f.BoolVarP(&o.topics, "verbose", "v", false, "alias for --topics")
	o.addTo(c)
	foreignFlagHints{"-c": "use --clean-start=false", "-N": "use -o raw", "-L": "use -b mqtt://HOST FILTER"}.attachTo(c)
	return c
}

func (o *subOptions) run(c *cobra.Command, filters []string) error {
	subscribe, err := o.buildSubscribe(filters)
	if err != nil {
		return err
	}
	if o.count > 0 && o.receiveMaximum == 0 && o.protocol() == mqtt.V5 && slices.ContainsFunc(filters, isQueueTopic) {
		// Receive one unacknowledged message at a time. With --count, the command could otherwise
		// exit with prefetched queue messages that it has not processed. Those messages would reach
		// other consumers only after a delay.
		o.receiveMaximum = 1
	}
	options, err := o.options(c.ErrOrStderr())
	if err != nil {
		return err
	}
	write, err := o.writer(c.OutOrStdout())
	if err != nil {
		return err
	}
	ctx, stop := interruptible(c)
	defer stop()
	if o.duration > 0 {
		limited, cancel := context.WithTimeout(ctx, o.duration)
		defer cancel()
		ctx = limited
	}
	subscriber := pubsub.Subscriber{
		Write:        write,
		ReportGap:    func(gap history.GapNotice) { warnAboutGap(c.ErrOrStderr(), gap) },
		Timeout:      o.timeout,
		Reconnect:    o.reconnect,
		Since:        o.since.Time,
		SkipRetained: o.noRetained && !o.retainAsPublished,
		AckCode:      mqtt.ReasonCode(o.code),
		Count:        o.count,
		UntilNow:     o.untilNow,
		RetainedOnly: o.retainedOnly,
	}
	err = subscriber.Run(ctx, options, o.brokers(c.ErrOrStderr()), subscribe)
	if err != nil && o.retainedOnly && ctx.Err() != nil {
		err = errors.New("stopped before the end of the retained messages, so the output may be incomplete; only Millrace brokers send an end marker")
	} else if err != nil && ctx.Err() != nil {
		err = nil // interrupted, or --for elapsed
	}
	return err
}

// buildSubscribe validates the flags and filters and returns the SUBSCRIBE packet.
func (o *subOptions) buildSubscribe(filters []string) (*mqtt.Subscribe, error) {
	if o.qos > 2 || o.retainHandling > 2 {
		return nil, errors.New("--qos and --retain-handling must be 0, 1 or 2")
	}
	if o.id > 268_435_455 {
		return nil, fmt.Errorf("invalid --subscription-id %d: must be between 1 and 268435455", o.id)
	}
	if o.protocol() == mqtt.V311 {
		if err := o.rejectV5Flags("since", "until-now", "no-local", "retain-as-published", "retain-handling", "subscription-id", "user-property", "reason-code"); err != nil {
			return nil, err
		}
	}
	if !o.since.IsZero() && (o.noRetained || o.group != "") {
		return nil, errors.New("--since cannot be combined with --no-retained or --group")
	}
	if o.retainedOnly && (o.noRetained || o.retainHandling != 0 || o.group != "" || o.untilNow || !o.since.IsZero()) {
		return nil, errors.New("--retained-only cannot be combined with --no-retained, --retain-handling, --group, --since or --until-now")
	}
	s := new(mqtt.Subscribe)
	if o.id > 0 {
		s.Properties.SubscriptionIDs, s.Properties.Has = []uint32{o.id}, s.Properties.Has.With(mqtt.PropSubscriptionID)
	}
	handling := o.retainHandling
	if o.noRetained {
		// Retain Handling 2 tells the broker not to send retained messages. MQTT 3.1.1 lacks this
		// option, so the subscriber also filters them out.
		handling = 2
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
	if o.retainedOnly {
		// QoS 0 keeps a marker from staying in a persistent session for the next run.
		s.Subscriptions = append(s.Subscriptions, mqtt.Subscription{Filter: []byte(message.EndMarkerTopic)})
	}
	return s, addUserProperties(&s.Properties, "user-property", o.properties)
}

// writer returns a function that prints one message in the selected format.
func (o *subOptions) writer(out io.Writer) (func(p *mqtt.Publish) error, error) {
	format := o.format
	switch {
	case format != "" && (o.output != "text" || o.topics):
		return nil, errors.New("--format cannot be combined with --output or --topics")
	case o.output == "json":
		return func(p *mqtt.Publish) error { return writeJSON(out, pubsub.NewMessageJSON(p, time.Now())) }, nil
	case o.output == "raw":
		return func(p *mqtt.Publish) error { _, err := out.Write(p.Payload); return err }, nil
	case o.output != "text":
		return nil, fmt.Errorf("invalid --output %s: must be text, json or raw", o.output)
	case format == "" && o.topics:
		format = "%t %p"
	case format == "":
		format = "%p"
	}
	var quote func(string) string
	if isTerminal(out) {
		quote = printable
	}
	l, err := pubsub.ParseFormat(format, quote)
	return func(p *mqtt.Publish) error { return l.Write(out, p, time.Now()) }, err
}

// warnAboutGap prints a warning about a gap in the history.
func warnAboutGap(w io.Writer, gap history.GapNotice) {
	_, _ = fmt.Fprintf(w, "%s: messages from %s to %s may be missing: %s\n",
		printable(gap.Filter), gap.Since.Local().Format(time.DateTime), gap.Until.Local().Format(time.DateTime), printable(gap.Detail))
}
