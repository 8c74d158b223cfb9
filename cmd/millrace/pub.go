package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cli/pubsub"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// pubOptions holds the flags of `millrace pub`.
type pubOptions struct {
	connectFlags
	qos      uint8
	retain   bool
	lines    bool
	file     string
	empty    bool
	count    int
	interval time.Duration
	output   string

	topic, message string // from --topic and --message

	contentType, responseTopic, correlation string
	expiry                                  time.Duration
	text                                    bool
	properties                              []string
}

func pubCommand() *cobra.Command {
	o := new(pubOptions)
	c := &cobra.Command{
		Use:        "pub TOPIC [MESSAGE]",
		Short:      "Publish messages to a topic",
		SuggestFor: []string{"publish", "send"},
		Long: `Publish a message, or one message per line of standard input, and wait until the broker has
accepted all of them.

With --lines, the command reconnects after a lost connection and resends unacknowledged
messages.`,
		Example: `  millrace pub greetings/world hello
  millrace pub -q 1 -r config/lamp '{"on":true}'
  millrace pub -r --empty config/lamp                        # removes the retained message
  sensors | millrace pub -q 1 -l readings/kitchen
  millrace pub -f picture.jpg --content-type image/jpeg camera/1
  millrace pub -b mqtts://broker.example.com -u me --password-file pw alerts fire
  millrace pub -D partition-key=42 -o json '$queue/orders' '{"id":7}'`,
		Args: func(_ *cobra.Command, args []string) error { _, err := o.topicAndMessage(args); return err },
		RunE: func(c *cobra.Command, args []string) error {
			words, err := o.topicAndMessage(args)
			if err != nil {
				return err
			}
			return o.run(c, words)
		},
	}
	f := c.Flags()
	f.SortFlags = false
	f.Uint8VarP(&o.qos, "qos", "q", 0, "QoS level: 0, 1 or 2 (default 0; the default is 1 when you publish to a queue or use --lines)")
	f.BoolVarP(&o.retain, "retain", "r", false, "publish as a retained message")
	f.BoolVarP(&o.lines, "lines", "l", false, "publish each line of standard input as a message")
	f.StringVarP(&o.file, "file", "f", "", "publish the contents of a `file`; use - for standard input")
	f.BoolVar(&o.empty, "empty", false, "publish a message with an empty payload")
	f.IntVarP(&o.count, "count", "n", 1, "number of times to publish the message (0 means until interrupted)")
	durationVar(f, &o.interval, "interval", "", 0, "delay between messages")
	f.StringVarP(&o.output, "output", "o", "text", "output format: text (errors only) or json (one line per accepted message)")
	f.StringVar(&o.contentType, "content-type", "", "content type of the payload (MQTT 5)")
	f.StringVar(&o.responseTopic, "response-topic", "", "response `topic` for request/response (MQTT 5)")
	f.StringVar(&o.correlation, "correlation", "", "correlation data for request/response (MQTT 5)")
	durationVar(f, &o.expiry, "expiry", "e", 0, "message expiry interval, or TTL (MQTT 5)")
	f.BoolVar(&o.text, "utf8", false, "mark the payload as UTF-8 text (MQTT 5)")
	f.StringArrayVarP(&o.properties, "user-property", "D", nil, "user property, as `key=value` (repeatable; MQTT 5)")
	f.StringVarP(&o.topic, "topic", "t", "", "topic, as an alternative to the TOPIC argument")
	f.StringVarP(&o.message, "message", "m", "", `payload, as an alternative to the MESSAGE argument; "" is an empty payload`)
	o.addTo(c)
	foreignFlagHints{"-c": "use --clean-start=false", "-L": "use -b mqtt://HOST TOPIC", "-n": "use --empty to publish an empty payload", "-s": "use --file -"}.attachTo(c)
	return c
}

// topicAndMessage returns the topic and, if present, the message. They come from the arguments or
// from the mosquitto_pub-style flags --topic and --message.
func (o *pubOptions) topicAndMessage(args []string) ([]string, error) {
	if o.flags.Changed("topic") {
		args = append([]string{o.topic}, args...)
	}
	if o.flags.Changed("message") {
		args = append(args, o.message)
	}
	if len(args) < 1 || len(args) > 2 {
		return nil, fmt.Errorf("expected a topic and at most one message, got %d arguments; usage: millrace pub TOPIC [MESSAGE] (quote arguments that contain spaces)", len(args))
	}
	return args, nil
}

func (o *pubOptions) run(c *cobra.Command, args []string) error {
	template, err := o.template(args[0])
	if err != nil {
		return err
	}
	options, err := o.options(c.ErrOrStderr())
	if err != nil {
		return err
	}
	next, err := o.payloadSource(args[1:], c.InOrStdin())
	if err != nil {
		return err
	}
	report, err := o.reporter(args[0], c.OutOrStdout())
	if err != nil {
		return err
	}
	ctx, stop := interruptible(c)
	defer stop()
	publisher := pubsub.Publisher{
		Next:        next,
		Report:      report,
		Interval:    o.interval,
		Timeout:     o.timeout,
		Reconnect:   o.lines,
		KeepSession: o.flags.Changed("session-expiry") || o.flags.Changed("clean-start"),
	}
	return publisher.Run(ctx, options, o.brokers(c.ErrOrStderr()), template)
}

// template validates the flags and builds the PUBLISH packet, without a payload.
func (o *pubOptions) template(name string) (*mqtt.Publish, error) {
	if err := topic.ValidateName([]byte(name), 65535); err != nil {
		return nil, fmt.Errorf("%w: %q", err, name)
	}
	if o.qos > 2 {
		return nil, fmt.Errorf("invalid --qos %d: must be 0, 1 or 2", o.qos)
	}
	if o.count < 0 {
		return nil, fmt.Errorf("invalid --count %d: must not be negative", o.count)
	}
	o.qos = o.qosFor(name, o.qos)
	if o.lines && !o.flags.Changed("qos") {
		o.qos = 1 // QoS 0 cannot detect messages lost in a disconnect
	}
	m := &mqtt.Publish{Topic: []byte(name), QoS: o.qos, Retain: o.retain}
	p := &m.Properties
	if o.protocol() == mqtt.V311 {
		if err := o.rejectV5Flags("content-type", "response-topic", "correlation", "expiry", "utf8", "user-property"); err != nil {
			return nil, err
		}
	}
	if o.contentType != "" {
		p.ContentType, p.Has = []byte(o.contentType), p.Has.With(mqtt.PropContentType)
	}
	if o.responseTopic != "" {
		p.ResponseTopic, p.Has = []byte(o.responseTopic), p.Has.With(mqtt.PropResponseTopic)
	}
	if o.correlation != "" {
		p.CorrelationData, p.Has = []byte(o.correlation), p.Has.With(mqtt.PropCorrelationData)
	}
	if o.text {
		p.PayloadFormat, p.Has = 1, p.Has.With(mqtt.PropPayloadFormat)
	}
	if o.flags.Changed("expiry") {
		seconds, err := wholeSeconds("expiry", o.expiry)
		if err != nil {
			return nil, err
		}
		p.MessageExpiry, p.Has = seconds, p.Has.With(mqtt.PropMessageExpiry)
	}
	return m, addUserProperties(p, "user-property", o.properties)
}

// payloadSource returns a function that returns the next payload on each call, and io.EOF after the
// last one.
func (o *pubOptions) payloadSource(message []string, in io.Reader) (func() ([]byte, error), error) {
	given := 0
	for _, b := range []bool{len(message) > 0, o.lines, o.file != "", o.empty} {
		if b {
			given++
		}
	}
	if given != 1 {
		return nil, errors.New("specify exactly one of MESSAGE, --lines, --file or --empty")
	}
	if o.lines {
		reader := bufio.NewReader(in)
		return func() ([]byte, error) {
			line, err := reader.ReadBytes('\n')
			if err == io.EOF && len(line) > 0 {
				return line, nil // the last line has no newline
			}
			if err != nil {
				return nil, err
			}
			return line[:len(line)-1], nil
		}, nil
	}
	var payload []byte
	var err error
	switch {
	case len(message) > 0:
		payload = []byte(message[0])
	case o.file == "-":
		payload, err = io.ReadAll(in)
	case o.file != "":
		payload, err = os.ReadFile(o.file)
	}
	left := o.count
	return func() ([]byte, error) {
		left--
		if left < 0 && o.count > 0 {
			return nil, io.EOF
		}
		return payload, nil
	}, err
}

// reporter returns the callback that prints the result of each accepted publish.
func (o *pubOptions) reporter(name string, out io.Writer) (func(*client.Token) error, error) {
	switch o.output {
	case "text":
		return func(*client.Token) error { return nil }, nil
	case "json":
		return func(t *client.Token) error {
			return writeJSON(out, struct {
				Topic      string               `json:"topic"`
				QoS        byte                 `json:"qos"`
				Code       byte                 `json:"code"`
				Reason     string               `json:"reason"`
				Properties *adminapi.Properties `json:"properties,omitempty"`
			}{name, o.qos, byte(t.Code()), t.Code().String(), adminapi.PropertiesOf(t.Properties())})
		}, nil
	}
	return nil, fmt.Errorf("invalid --output %s: must be text or json", o.output)
}
