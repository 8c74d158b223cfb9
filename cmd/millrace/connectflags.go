package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// connectFlags holds the flags that say how to connect; pub and sub share them.
type connectFlags struct {
	flags *pflag.FlagSet

	urls                             []string // of the broker, or its nodes
	version, clientID                string
	username, password, passwordFile string
	ca, cert, key, serverName        string
	insecure                         bool
	host                             string
	port                             uint16
	headers                          []string

	cleanStart        bool
	sessionExpiry     time.Duration
	keepAlive         time.Duration
	timeout           time.Duration
	user              []string
	willTopic         string
	willMessage       string
	willQoS           uint8
	willRetain        bool
	willDelay         time.Duration
	receiveMaximum    uint16
	topicAliasMaximum uint16
	debug             bool
}

// add completes a command whose own flags there are by those that say how to connect.
func (o *connectFlags) add(c *cobra.Command) {
	own, f := pflag.NewFlagSet("", 0), pflag.NewFlagSet("", 0)
	own.SortFlags, f.SortFlags = false, false
	own.AddFlagSet(c.Flags())
	o.connecting(f)
	c.Flags().SetNormalizeFunc(mosquitto)
	c.Flags().AddFlagSet(f)
	o.flags = c.Flags()
	c.Version = versionText()
	c.SetUsageFunc(func(c *cobra.Command) error {
		_, err := fmt.Fprintf(c.OutOrStdout(), "Usage:\n  %s\n\nExamples:\n%s\n\nFlags:\n%s\nConnecting:\n%s", c.UseLine(), c.Example, own.FlagUsages(), f.FlagUsages())
		return err
	})
}

// mosquitto has the flags of mosquitto_pub and mosquitto_sub mean those that do the same here.
func mosquitto(_ *pflag.FlagSet, name string) pflag.NormalizedName {
	if here := map[string]string{
		"cafile": "ca", "disconnect-after": "for", "id": "client-id", "keepalive": "keep-alive", "null-message": "empty", "protocol-version": "mqtt-version",
		"pw": "password", "repeat": "count", "repeat-delay": "interval", "session-expiry-interval": "session-expiry", "stdin-line": "lines", "will-payload": "will-message",
	}[name]; here != "" {
		name = here
	}
	return pflag.NormalizedName(name)
}

// connecting adds the flags that say how to connect.
func (o *connectFlags) connecting(f *pflag.FlagSet) {
	broker := cmp.Or(os.Getenv("MILLRACE_BROKER"), "mqtt://localhost:1883")
	f.StringSliceVarP(&o.urls, "broker", "b", strings.Split(broker, ","), "`URL` of the broker: mqtt://, mqtts://, ws://, wss:// or unix:///path; also MILLRACE_BROKER. Several, with commas or by repeating the flag, are the nodes of one, and the next is tried when one is gone")
	f.StringVarP(&o.host, "host", "h", "", "`HOST` of the broker, in place of --broker")
	f.Uint16VarP(&o.port, "port", "p", 0, "`PORT` of the broker, in place of --broker")
	// without -h, which is the host as Mosquitto's users type it
	f.Bool("help", false, "show this text")
	f.Bool("version", false, "show the version") // -v is another one's
	f.StringVarP(&o.version, "mqtt-version", "V", "5", "protocol version: 5 or 3.1.1")
	f.StringVarP(&o.clientID, "client-id", "i", "", "client `identifier` (default: the broker assigns one)")
	f.StringVarP(&o.username, "username", "u", "", "user `name`")
	f.StringVarP(&o.password, "password", "P", "", "password; better from MILLRACE_PASSWORD or --password-file, where nobody sees it. Without any a terminal is asked, if there is a user name")
	f.StringVar(&o.passwordFile, "password-file", "", "`file` whose first line is the password")
	f.StringVar(&o.ca, "ca", "", "`file` with the authorities to trust, PEM (default: the system's)")
	f.StringVar(&o.cert, "cert", "", "`file` with the client's certificate, PEM")
	f.StringVar(&o.key, "key", "", "`file` with the client's private key, PEM")
	f.StringVar(&o.serverName, "server-name", "", "`name` to look for in the broker's certificate (default: the host of the URL)")
	f.BoolVar(&o.insecure, "insecure", false, "do not check the broker's certificate")
	f.StringArrayVar(&o.headers, "header", nil, "HTTP `header` of the WebSocket handshake, as name: value")
	f.BoolVar(&o.cleanStart, "clean-start", true, "begin a new session (3.1.1: clean session)")
	spanVar(f, &o.sessionExpiry, "session-expiry", "x", 0, "how long the broker keeps the session (5.0)")
	spanVar(f, &o.keepAlive, "keep-alive", "k", time.Minute, "silence after which a ping is sent; 0: none")
	spanVar(f, &o.timeout, "timeout", "", 10*time.Second, "how long connecting and each answer may take")
	f.StringArrayVar(&o.user, "connect-user", nil, "user property of CONNECT, as `key=value` (5.0)")
	f.StringVar(&o.willTopic, "will-topic", "", "`topic` of the will")
	f.StringVar(&o.willMessage, "will-message", "", "payload of the will")
	f.Uint8Var(&o.willQoS, "will-qos", 0, "QoS of the will")
	f.BoolVar(&o.willRetain, "will-retain", false, "retain the will")
	spanVar(f, &o.willDelay, "will-delay", "", 0, "how long after the connection is lost the will is published (5.0)")
	f.BoolVarP(&o.debug, "debug", "d", false, "show the packets on standard error")
}

// address makes the URL of --host and --port. As with mosquitto_pub, port 8883 or --ca mean TLS.
func (o *connectFlags) address() error {
	if o.host == "" && o.port == 0 {
		return nil
	}
	if o.flags.Changed("broker") {
		return errors.New("--broker says host and port already: leave out --host and --port")
	}
	if strings.Contains(o.host, ":") && net.ParseIP(o.host) == nil {
		return fmt.Errorf("--host %s: a name or an IP address is wanted; the port is --port, and a URL goes to --broker", o.host)
	}
	scheme, port := "mqtt", 1883
	if o.port == 8883 || o.ca != "" {
		scheme, port = "mqtts", 8883
	}
	if o.port != 0 {
		port = int(o.port)
	}
	o.urls = []string{scheme + "://" + net.JoinHostPort(cmp.Or(o.host, "localhost"), strconv.Itoa(port))}
	return nil
}

// brokers are those that the flags name, once options has been called.
func (o *connectFlags) brokers(errs io.Writer) *brokerAddresses {
	return &brokerAddresses{urls: o.urls, wait: firstWait, errs: errs}
}

// protocol is the version that was asked for, or 0 for none that there is.
func (o *connectFlags) protocol() mqtt.Version {
	switch o.version {
	case "5", "5.0", "mqttv5":
		return mqtt.V5
	case "3.1.1", "311", "4", "mqttv311":
		return mqtt.V311
	}
	return 0
}

// options are what the flags say. debug goes to errs.
func (o *connectFlags) options(errs io.Writer) (client.Options, error) {
	if err := o.address(); err != nil {
		return client.Options{}, err
	}
	c := client.Options{
		ClientID: o.clientID, CleanStart: o.cleanStart, Username: o.username,
		KeepAlive: o.keepAlive, Timeout: o.timeout,
	}
	if c.Version = o.protocol(); c.Version == 0 {
		return c, fmt.Errorf("--mqtt-version %s: accepted are 5 and 3.1.1", o.version)
	}
	if c.Version == mqtt.V311 {
		if err := o.refuse("session-expiry", "connect-user", "will-delay", "receive-maximum", "topic-alias-maximum"); err != nil {
			return c, err
		}
	}
	for _, url := range o.urls {
		if err := client.CheckURL(url); err != nil {
			return c, err
		}
	}
	if err := o.secrets(&c); err != nil {
		return c, err
	}
	conf, err := o.tls()
	if err != nil {
		return c, err
	}
	c.TLS = conf
	if c.Header, err = o.header(); err != nil {
		return c, err
	}
	if err := o.properties(&c); err != nil {
		return c, err
	}
	if o.debug {
		c.Trace = func(sent bool, packet []byte) { trace(errs, sent, packet) }
	}
	return c, o.will(&c)
}

// ofQueue tells whether a topic or filter is that of a durable queue, or of a stream.
func ofQueue(filter string) bool {
	_, rest, _, err := topic.ParseShared(filter)
	return err == nil && (strings.HasPrefix(rest, queues.Prefix) || strings.HasPrefix(rest, queues.StreamPrefix))
}

// qosFor is the quality of service for a topic or filter: what --qos says, or else 1 for a queue,
// as a message that is consumed with 0 is settled whether it arrives or not, and nobody hears when
// one that is published with 0 is refused.
func (o *connectFlags) qosFor(filter string, said uint8) uint8 {
	if !o.flags.Changed("qos") && ofQueue(filter) {
		return 1
	}
	return said
}

// refuse fails for flags that only 5.0 has a place for.
func (o *connectFlags) refuse(names ...string) error {
	for _, name := range names {
		if o.flags.Changed(name) {
			return fmt.Errorf("--%s: MQTT 3.1.1 does not have it", name)
		}
	}
	return nil
}

func (o *connectFlags) secrets(c *client.Options) error {
	password := o.password
	if password == "" {
		password = os.Getenv("MILLRACE_PASSWORD")
	}
	if o.passwordFile != "" {
		text, err := os.ReadFile(o.passwordFile)
		if err != nil {
			return err
		}
		password, _, _ = strings.Cut(string(text), "\n")
		password = strings.TrimSuffix(password, "\r")
	}
	if password == "" && o.username != "" {
		a, err := openAsking(os.Stdin, os.Stderr)
		if err != nil {
			return err
		}
		if a != nil {
			defer a.close()
			answer, err := a.read("Password for " + o.username + " (none: Enter): ")
			if err != nil {
				return err
			}
			password = string(answer)
		}
	}
	if password == "" {
		return nil
	}
	if c.Version == mqtt.V311 && o.username == "" { // [MQTT-3.1.2-22]
		return errors.New("--password: MQTT 3.1.1 has no password without a user name")
	}
	c.Password = []byte(password)
	return nil
}

// authorities reads the certificates of a file. what says where its name is from.
func authorities(what, file string) (*x509.CertPool, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s %s: no certificate in it", what, file)
	}
	return pool, nil
}

func (o *connectFlags) tls() (*tls.Config, error) {
	conf := &tls.Config{ServerName: o.serverName, InsecureSkipVerify: o.insecure}
	if o.ca != "" {
		var err error
		if conf.RootCAs, err = authorities("--ca", o.ca); err != nil {
			return nil, err
		}
	}
	if (o.cert == "") != (o.key == "") {
		return nil, errors.New("--cert and --key belong together")
	}
	if o.cert != "" {
		pair, err := tls.LoadX509KeyPair(o.cert, o.key)
		if err != nil {
			return nil, err
		}
		conf.Certificates = []tls.Certificate{pair}
	}
	return conf, nil
}

func (o *connectFlags) header() (http.Header, error) {
	h := http.Header{}
	for _, line := range o.headers {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, fmt.Errorf("--header %q: write name: value", line)
		}
		h.Add(strings.TrimSpace(name), strings.TrimSpace(value))
	}
	return h, nil
}

func (o *connectFlags) properties(c *client.Options) error {
	p := &c.Properties
	if o.flags.Changed("session-expiry") {
		seconds, err := wholeSeconds("session-expiry", o.sessionExpiry)
		if err != nil {
			return err
		}
		p.SessionExpiry, p.Has = seconds, p.Has.With(mqtt.PropSessionExpiry)
	}
	if o.receiveMaximum > 0 {
		p.ReceiveMaximum, p.Has = o.receiveMaximum, p.Has.With(mqtt.PropReceiveMaximum)
	}
	if o.topicAliasMaximum > 0 {
		p.TopicAliasMaximum, p.Has = o.topicAliasMaximum, p.Has.With(mqtt.PropTopicAliasMaximum)
	}
	return addUser(p, "connect-user", o.user)
}

func (o *connectFlags) will(c *client.Options) error {
	if o.willTopic == "" {
		for _, name := range []string{"will-message", "will-qos", "will-retain", "will-delay"} {
			if o.flags.Changed(name) {
				return fmt.Errorf("--%s: there is no will without --will-topic", name)
			}
		}
		return nil
	}
	if o.willQoS > 2 {
		return fmt.Errorf("--will-qos %d: accepted are 0, 1 and 2", o.willQoS)
	}
	w := &mqtt.Will{Topic: []byte(o.willTopic), Payload: []byte(o.willMessage), QoS: o.willQoS, Retain: o.willRetain}
	if o.flags.Changed("will-delay") {
		seconds, err := wholeSeconds("will-delay", o.willDelay)
		if err != nil {
			return err
		}
		w.Properties.WillDelay, w.Properties.Has = seconds, w.Properties.Has.With(mqtt.PropWillDelay)
	}
	c.Will = w
	return nil
}

// wholeSeconds is a duration as the protocol counts them.
func wholeSeconds(flag string, d time.Duration) (uint32, error) {
	if d < 0 || d%time.Second != 0 || d/time.Second > math.MaxUint32 {
		return 0, fmt.Errorf("--%s %v: whole seconds are wanted", flag, d)
	}
	return uint32(d / time.Second), nil
}

// addUser adds key=value pairs to the user properties.
func addUser(p *mqtt.Properties, flag string, pairs []string) error {
	for _, pair := range pairs {
		key, value, ok := strings.Cut(pair, "=")
		if !ok {
			return fmt.Errorf("--%s %q: write key=value", flag, pair)
		}
		p.AddUser(key, value)
	}
	return nil
}

// trace shows a packet: its direction, type, size and first bytes.
func trace(w io.Writer, sent bool, packet []byte) {
	arrow := "<-"
	if sent {
		arrow = "->"
	}
	head, _, _ := mqtt.ParseHeader(packet) // it went over the wire
	const shown = 48
	more := ""
	if len(packet) > shown {
		more = "..."
	}
	fmt.Fprintf(w, "%s %s %-11s %d bytes: % x%s\n", time.Now().Format("15:04:05.000"), arrow, head.Type, len(packet), packet[:min(len(packet), shown)], more)
}
