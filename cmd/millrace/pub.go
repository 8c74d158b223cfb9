package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// pubOptions holds the flags and the state of `millrace pub`.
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

	topic, message string // as flags

	contentType, responseTopic, correlation string
	expiry                                  time.Duration
	text                                    bool
	properties                              []string

	payloads chan payloadOrError // closed at the end
	waiting  []*unackedPublish   // in the order of publishing
	started  bool                // something was published
	report   func(*client.Token) error
}

func pubCommand() *cobra.Command {
	o := new(pubOptions)
	c := &cobra.Command{
		Use:        "pub TOPIC [MESSAGE]",
		Short:      "Publish messages",
		SuggestFor: []string{"publish", "send"},
		Long: `Publish a message, or a message for each line of standard input, and wait until the broker has
taken them all. With --lines a lost connection is made again, and what the broker had not taken is
published again.`,
		Example: `  millrace pub greetings/world hello
  millrace pub -q 1 -r config/lamp '{"on":true}'
  millrace pub -r --empty config/lamp                        # removes the retained message
  sensors | millrace pub -q 1 -l readings/kitchen
  millrace pub -f picture.jpg --content-type image/jpeg camera/1
  millrace pub -b mqtts://broker.example.com -u me --password-file pw alerts fire
  millrace pub -D partition-key=42 -o json '$queue/orders' '{"id":7}'`,
		Args: func(_ *cobra.Command, args []string) error { _, err := o.words(args); return err },
		RunE: func(c *cobra.Command, args []string) error {
			words, err := o.words(args)
			if err != nil {
				return err
			}
			return o.run(c, words)
		},
	}
	f := c.Flags()
	f.SortFlags = false
	f.Uint8VarP(&o.qos, "qos", "q", 0, "quality of service: 0, 1 or 2 (default 0; 1 for queues and with --lines)")
	f.BoolVarP(&o.retain, "retain", "r", false, "retain the message")
	f.BoolVarP(&o.lines, "lines", "l", false, "publish each line of standard input as a message")
	f.StringVarP(&o.file, "file", "f", "", "publish the contents of a `file`; -: of standard input")
	f.BoolVar(&o.empty, "empty", false, "publish a message without payload")
	f.IntVarP(&o.count, "count", "n", 1, "publish the message so many times; 0: until interrupted")
	spanVar(f, &o.interval, "interval", "", 0, "time between two messages")
	f.StringVarP(&o.output, "output", "o", "text", "text: nothing unless it fails; json: a line for each message taken")
	f.StringVar(&o.contentType, "content-type", "", "content type (5.0)")
	f.StringVar(&o.responseTopic, "response-topic", "", "`topic` for replies (5.0)")
	f.StringVar(&o.correlation, "correlation", "", "correlation data (5.0)")
	spanVar(f, &o.expiry, "expiry", "e", 0, "how long the message is good for (5.0)")
	f.BoolVar(&o.text, "utf8", false, "declare the payload to be UTF-8 text (5.0)")
	f.StringArrayVarP(&o.properties, "user-property", "D", nil, "user property, as `key=value`; may be repeated (5.0)")
	f.StringVarP(&o.topic, "topic", "t", "", "the topic, in place of TOPIC")
	f.StringVarP(&o.message, "message", "m", "", "the message, in place of MESSAGE")
	o.add(c)
	foreignFlagHints{"-c": "write --clean-start=false", "-L": "write -b mqtt://HOST TOPIC", "-n": "a message without payload is --empty", "-s": "write --file -"}.answer(c)
	return c
}

// words gives the topic and the message, if there is one, from the arguments or from the flags of
// mosquitto_pub.
func (o *pubOptions) words(args []string) ([]string, error) {
	if o.flags.Changed("topic") {
		args = append([]string{o.topic}, args...)
	}
	if o.flags.Changed("message") {
		args = append(args, o.message)
	}
	if len(args) < 1 || len(args) > 2 {
		return nil, fmt.Errorf("a topic is wanted, and one message at most, not %d words: millrace pub TOPIC [MESSAGE]; quote what has spaces", len(args))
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
	next, err := o.source(args[1:], c.InOrStdin())
	if err != nil {
		return err
	}
	if o.report, err = o.reporter(args[0], c.OutOrStdout()); err != nil {
		return err
	}
	ctx, stop := interruptible(c)
	defer stop()
	o.payloads = make(chan payloadOrError)
	go o.read(ctx, next) // ends with the input, or with the program
	return o.follow(ctx, options, o.brokers(c.ErrOrStderr()), template)
}

// template is the message without its payload.
func (o *pubOptions) template(name string) (*mqtt.Publish, error) {
	if err := topic.ValidateName([]byte(name), 65535); err != nil {
		return nil, fmt.Errorf("%w: %q", err, name)
	}
	if o.qos > 2 {
		return nil, fmt.Errorf("--qos %d: accepted are 0, 1 and 2", o.qos)
	}
	if o.count < 0 {
		return nil, fmt.Errorf("--count %d: a number of messages is wanted", o.count)
	}
	if o.qos = o.qosFor(name, o.qos); o.lines && !o.flags.Changed("qos") {
		o.qos = 1 // nobody knows what of QoS 0 was lost with a connection
	}
	m := &mqtt.Publish{Topic: []byte(name), QoS: o.qos, Retain: o.retain}
	p := &m.Properties
	if o.protocol() == mqtt.V311 {
		if err := o.refuse("content-type", "response-topic", "correlation", "expiry", "utf8", "user-property"); err != nil {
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
	return m, addUser(p, "user-property", o.properties)
}

// source returns a function that gives one payload after the other, io.EOF at the end.
func (o *pubOptions) source(message []string, in io.Reader) (func() ([]byte, error), error) {
	given := 0
	for _, b := range []bool{len(message) > 0, o.lines, o.file != "", o.empty} {
		if b {
			given++
		}
	}
	if given != 1 {
		return nil, errors.New("what to publish: one of MESSAGE, --lines, --file and --empty is wanted")
	}
	if o.lines {
		reader := bufio.NewReader(in)
		return func() ([]byte, error) {
			line, err := reader.ReadBytes('\n')
			if err == io.EOF && len(line) > 0 {
				return line, nil // the last one without its end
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
		if left--; left < 0 && o.count > 0 {
			return nil, io.EOF
		}
		return payload, nil
	}, err
}

// reporter returns what is done with each message that was taken.
func (o *pubOptions) reporter(name string, out io.Writer) (func(*client.Token) error, error) {
	switch o.output {
	case "text":
		return func(*client.Token) error { return nil }, nil
	case "json":
		return func(t *client.Token) error {
			return writeJSON(out, struct {
				Topic      string            `json:"topic"`
				QoS        byte              `json:"qos"`
				Code       byte              `json:"code"`
				Reason     string            `json:"reason"`
				Properties *admin.Properties `json:"properties,omitempty"`
			}{name, o.qos, byte(t.Code()), t.Code().String(), admin.PropertiesOf(t.Properties())})
		}, nil
	}
	return nil, fmt.Errorf("--output %s: accepted are text and json", o.output)
}
