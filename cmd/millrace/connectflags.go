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

	"github.com/millrace-mq/millrace/internal/cli/pubsub"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// connectFlags holds the MQTT connection flags that pub and sub share.
type connectFlags struct {
	flags *pflag.FlagSet

	urls                             []string // one per broker node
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
	userProperties    []string
	willTopic         string
	willMessage       string
	willQoS           uint8
	willRetain        bool
	willDelay         time.Duration
	receiveMaximum    uint16
	topicAliasMaximum uint16
	debug             bool
}

// addTo adds the connection flags to c and lists them in a separate section of its help. It must be
// called after the command's own flags are defined.
func (cf *connectFlags) addTo(c *cobra.Command) {
	own, f := pflag.NewFlagSet("", 0), pflag.NewFlagSet("", 0)
	own.SortFlags, f.SortFlags = false, false
	own.AddFlagSet(c.Flags())
	cf.defineFlags(f)
	addVersionFlag(c, f)
	c.Flags().SetNormalizeFunc(normalizeMosquittoFlag)
	c.Flags().AddFlagSet(f)
	cf.flags = c.Flags()
	c.SetUsageFunc(func(c *cobra.Command) error {
		_, err := fmt.Fprintf(c.OutOrStdout(), "Usage:\n  %s\n\nExamples:\n%s\n\nFlags:\n%s\nConnection Flags:\n%s", c.UseLine(), c.Example, own.FlagUsages(), f.FlagUsages())
		return err
	})
}

// normalizeMosquittoFlag maps the flag names of mosquitto_pub and mosquitto_sub to their Millrace
// equivalents.
func normalizeMosquittoFlag(_ *pflag.FlagSet, name string) pflag.NormalizedName {
	if here := map[string]string{
		"cafile": "ca", "disconnect-after": "for", "id": "client-id", "keepalive": "keep-alive", "null-message": "empty", "protocol-version": "mqtt-version",
		"pw": "password", "repeat": "count", "repeat-delay": "interval", "session-expiry-interval": "session-expiry", "stdin-line": "lines", "will-payload": "will-message",
	}[name]; here != "" {
		name = here
	}
	return pflag.NormalizedName(name)
}

// defineFlags defines the connection flags in f.
func (cf *connectFlags) defineFlags(f *pflag.FlagSet) {
	broker := cmp.Or(os.Getenv("MILLRACE_BROKER"), "mqtt://localhost:1883")
	f.StringSliceVarP(&cf.urls, "broker", "b", strings.Split(broker, ","), "broker `URL`: mqtt://, mqtts://, ws://, wss:// or unix:///path (env: MILLRACE_BROKER); for failover, repeat the flag or separate URLs with commas")
	f.StringVarP(&cf.host, "host", "h", "", "broker `HOST`, as an alternative to --broker")
	f.Uint16VarP(&cf.port, "port", "p", 0, "broker `PORT`, as an alternative to --broker")
	// --help has no shorthand because -h is the host, as in mosquitto_pub.
	f.Bool("help", false, "show this help")
	f.StringVarP(&cf.version, "mqtt-version", "V", "5", "MQTT protocol version: 5 or 3.1.1")
	f.StringVarP(&cf.clientID, "client-id", "i", "", "client `ID` (default: assigned by the broker)")
	f.StringVarP(&cf.username, "username", "u", "", "`username` for authentication; if no password is set, the command prompts for one on a terminal")
	f.StringVarP(&cf.password, "password", "P", "", "password for authentication. Other local users can see command-line arguments, so prefer MILLRACE_PASSWORD or --password-file")
	f.StringVar(&cf.passwordFile, "password-file", "", "read the password from the first line of this `file`")
	f.StringVar(&cf.ca, "ca", "", "PEM `file` with CA certificates to verify the broker (default: system CAs)")
	f.StringVar(&cf.cert, "cert", "", "PEM `file` with the client certificate for mutual TLS (mTLS)")
	f.StringVar(&cf.key, "key", "", "PEM `file` with the private key for --cert")
	f.StringVar(&cf.serverName, "server-name", "", "TLS server `name` (SNI) to verify in the broker's certificate (default: the host in the URL)")
	f.BoolVar(&cf.insecure, "insecure", false, "skip verification of the broker's TLS certificate")
	f.StringArrayVar(&cf.headers, "header", nil, "HTTP `header` for the WebSocket handshake, as \"Name: value\" (repeatable)")
	f.BoolVar(&cf.cleanStart, "clean-start", true, "discard any existing session on connect (Clean Session in MQTT 3.1.1)")
	durationVar(f, &cf.sessionExpiry, "session-expiry", "x", 0, "how long the broker keeps the session after a disconnect (MQTT 5)")
	durationVar(f, &cf.keepAlive, "keep-alive", "k", time.Minute, "keep-alive interval (0 disables keep-alive)")
	durationVar(f, &cf.timeout, "timeout", "", 10*time.Second, "timeout for connecting and for each response from the broker")
	f.StringArrayVar(&cf.userProperties, "connect-user", nil, "user property for the CONNECT packet, as `key=value` (repeatable; MQTT 5)")
	f.StringVar(&cf.willTopic, "will-topic", "", "`topic` of the will message (Last Will and Testament)")
	f.StringVar(&cf.willMessage, "will-message", "", `payload of the will message; "" is an empty payload`)
	f.Uint8Var(&cf.willQoS, "will-qos", 0, "QoS level of the will message")
	f.BoolVar(&cf.willRetain, "will-retain", false, "retain the will message")
	durationVar(f, &cf.willDelay, "will-delay", "", 0, "delay between losing the connection and publishing the will message (MQTT 5)")
	f.BoolVarP(&cf.debug, "debug", "d", false, "print sent and received MQTT packets to standard error")
}

// applyHostAndPort builds the broker URL from --host and --port, if either is set. As in
// mosquitto_pub, port 8883 or --ca selects TLS.
func (cf *connectFlags) applyHostAndPort() error {
	if cf.host == "" && cf.port == 0 {
		return nil
	}
	if cf.flags.Changed("broker") {
		return errors.New("--broker cannot be combined with --host or --port")
	}
	if strings.Contains(cf.host, ":") && net.ParseIP(cf.host) == nil {
		return fmt.Errorf("invalid --host %s: must be a hostname or IP address; use --port for the port, or --broker for a URL", cf.host)
	}
	scheme, port := "mqtt", 1883
	if cf.port == 8883 || cf.ca != "" {
		scheme, port = "mqtts", 8883
	}
	if cf.port != 0 {
		port = int(cf.port)
	}
	cf.urls = []string{scheme + "://" + net.JoinHostPort(cmp.Or(cf.host, "localhost"), strconv.Itoa(port))}
	return nil
}

// brokers returns the broker addresses to dial. It must be called after the options method, which
// builds the URL from --host and --port.
func (cf *connectFlags) brokers(errs io.Writer) *pubsub.Brokers {
	return pubsub.NewBrokers(cf.urls, errs)
}

// protocol returns the MQTT version selected by --mqtt-version, or 0 if the value is invalid.
func (cf *connectFlags) protocol() mqtt.Version {
	switch cf.version {
	case "5", "5.0", "mqttv5":
		return mqtt.V5
	case "3.1.1", "311", "4", "mqttv311":
		return mqtt.V311
	}
	return 0
}

// options validates the flags and converts them to client options. With --debug, packets are traced
// to errs.
func (cf *connectFlags) options(errs io.Writer) (client.Options, error) {
	if err := cf.applyHostAndPort(); err != nil {
		return client.Options{}, err
	}
	c := client.Options{
		ClientID: cf.clientID, CleanStart: cf.cleanStart, Username: cf.username,
		KeepAlive: cf.keepAlive, Timeout: cf.timeout,
	}
	c.Version = cf.protocol()
	if c.Version == 0 {
		return c, fmt.Errorf("invalid --mqtt-version %s: must be 5 or 3.1.1", cf.version)
	}
	if c.Version == mqtt.V311 {
		if err := cf.rejectV5Flags("session-expiry", "connect-user", "will-delay", "receive-maximum", "topic-alias-maximum"); err != nil {
			return c, err
		}
	}
	if err := cf.checkURLs(); err != nil {
		return c, err
	}
	if err := cf.setPassword(&c); err != nil {
		return c, err
	}
	conf, err := cf.tlsConfig()
	if err != nil {
		return c, err
	}
	c.TLS = conf
	if c.Header, err = cf.header(); err != nil {
		return c, err
	}
	if err := cf.setProperties(&c); err != nil {
		return c, err
	}
	if cf.debug {
		c.Trace = func(sent bool, packet []byte) { tracePacket(errs, sent, packet) }
	}
	return c, cf.setWill(&c)
}

// checkURLs validates the broker URLs. If a TLS flag is set, every URL must use TLS, so that a
// failover cannot fall back to plaintext.
func (cf *connectFlags) checkURLs() error {
	source := "the broker address"
	if os.Getenv("MILLRACE_BROKER") != "" && !cf.flags.Changed("broker") && cf.host == "" && cf.port == 0 {
		source = "MILLRACE_BROKER"
	}
	for _, url := range cf.urls {
		scheme, err := client.Scheme(url)
		if err == nil {
			err = rejectUnusedTLSFlags(cf.flags, source, scheme)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rejectUnusedTLSFlags returns an error if a TLS flag is set in f although the URL scheme does not
// use TLS. The source argument names the origin of the URL.
func rejectUnusedTLSFlags(f *pflag.FlagSet, source, scheme string) error {
	secure, plain := map[string]string{"mqtt": "mqtts", "ws": "wss", "unix": "mqtts"}[scheme]
	if !plain {
		return nil
	}
	for _, name := range []string{"ca", "cert", "key", "server-name", "insecure"} {
		if flag := f.Lookup(name); flag != nil && flag.Value.String() != flag.DefValue {
			return fmt.Errorf("--%s requires TLS, but %s uses %s://, which is not encrypted; use --broker %s://HOST:PORT with the broker's TLS port, or remove --%[1]s", name, source, scheme, secure)
		}
	}
	return nil
}

// isQueueTopic reports whether a topic or filter addresses a durable queue or a stream.
func isQueueTopic(filter string) bool {
	_, rest, _, err := topic.ParseShared(filter)
	return err == nil && (strings.HasPrefix(rest, queues.Prefix) || strings.HasPrefix(rest, queues.StreamPrefix))
}

// qosFor returns the QoS to use for a topic or filter. That is the value of --qos, except that
// queues default to QoS 1. QoS 0 is a poor default for queues: the queue counts a message as
// consumed even if it never arrives, and a publisher is not notified of a rejection.
func (cf *connectFlags) qosFor(filter string, requested uint8) uint8 {
	if !cf.flags.Changed("qos") && isQueueTopic(filter) {
		return 1
	}
	return requested
}

// rejectV5Flags returns an error if any of the named MQTT 5 flags is set.
func (cf *connectFlags) rejectV5Flags(names ...string) error {
	for _, name := range names {
		if cf.flags.Changed(name) {
			return fmt.Errorf("--%s requires MQTT 5 and cannot be used with MQTT 3.1.1", name)
		}
	}
	return nil
}

func (cf *connectFlags) setPassword(c *client.Options) error {
	password := cf.password
	if password == "" {
		password = os.Getenv("MILLRACE_PASSWORD")
	}
	if cf.passwordFile != "" {
		var err error
		if password, err = textfile.ReadFirstLine(cf.passwordFile); err != nil {
			return err
		}
	}
	if password == "" && cf.username != "" {
		a, err := openPasswordPrompt(os.Stdin, os.Stderr)
		if err != nil {
			return err
		}
		if a != nil {
			defer a.close()
			answer, err := a.read("Password for " + cf.username + " (press Enter for none): ")
			if err != nil {
				return err
			}
			password = string(answer)
		}
	}
	if password == "" {
		return nil
	}
	if c.Version == mqtt.V311 && cf.username == "" { // [MQTT-3.1.2-22]
		return errors.New("MQTT 3.1.1 does not allow a password without a username; add --username")
	}
	c.Password = []byte(password)
	return nil
}

// loadCertPool reads PEM CA certificates from file. pathSource is used in error messages to say
// where the path came from, such as the name of a flag.
func loadCertPool(pathSource, file string) (*x509.CertPool, error) {
	text, err := textfile.Read(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s %s: the file contains no PEM certificate", pathSource, file)
	}
	return pool, nil
}

func (cf *connectFlags) tlsConfig() (*tls.Config, error) {
	conf := &tls.Config{ServerName: cf.serverName, InsecureSkipVerify: cf.insecure}
	if cf.ca != "" {
		var err error
		if conf.RootCAs, err = loadCertPool("--ca", cf.ca); err != nil {
			return nil, err
		}
	}
	if (cf.cert == "") != (cf.key == "") {
		return nil, errors.New("--cert and --key must be used together")
	}
	if cf.cert != "" {
		pair, err := textfile.ReadKeyPair(cf.cert, cf.key)
		if err != nil {
			return nil, fmt.Errorf("cannot load --cert %s with --key %s: %w; pass a PEM certificate and its matching private key", cf.cert, cf.key, err)
		}
		conf.Certificates = []tls.Certificate{pair}
	}
	return conf, nil
}

func (cf *connectFlags) header() (http.Header, error) {
	h := http.Header{}
	for _, line := range cf.headers {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, fmt.Errorf("invalid --header %q: must be \"Name: value\"", line)
		}
		h.Add(strings.TrimSpace(name), strings.TrimSpace(value))
	}
	return h, nil
}

func (cf *connectFlags) setProperties(c *client.Options) error {
	p := &c.Properties
	if cf.flags.Changed("session-expiry") {
		seconds, err := wholeSeconds("session-expiry", cf.sessionExpiry)
		if err != nil {
			return err
		}
		p.SessionExpiry, p.Has = seconds, p.Has.With(mqtt.PropSessionExpiry)
	}
	if cf.receiveMaximum > 0 {
		p.ReceiveMaximum, p.Has = cf.receiveMaximum, p.Has.With(mqtt.PropReceiveMaximum)
	}
	if cf.topicAliasMaximum > 0 {
		p.TopicAliasMaximum, p.Has = cf.topicAliasMaximum, p.Has.With(mqtt.PropTopicAliasMaximum)
	}
	return addUserProperties(p, "connect-user", cf.userProperties)
}

func (cf *connectFlags) setWill(c *client.Options) error {
	if cf.willTopic == "" {
		for _, name := range []string{"will-message", "will-qos", "will-retain", "will-delay"} {
			if cf.flags.Changed(name) {
				return fmt.Errorf("--%s requires --will-topic", name)
			}
		}
		return nil
	}
	if cf.willQoS > 2 {
		return fmt.Errorf("invalid --will-qos %d: must be 0, 1 or 2", cf.willQoS)
	}
	w := &mqtt.Will{Topic: []byte(cf.willTopic), Payload: []byte(cf.willMessage), QoS: cf.willQoS, Retain: cf.willRetain}
	if cf.flags.Changed("will-delay") {
		seconds, err := wholeSeconds("will-delay", cf.willDelay)
		if err != nil {
			return err
		}
		w.Properties.WillDelay, w.Properties.Has = seconds, w.Properties.Has.With(mqtt.PropWillDelay)
	}
	c.Will = w
	return nil
}

// wholeSeconds converts the duration of a flag to the 32-bit number of seconds that MQTT uses. It
// returns an error if d is fractional or out of range.
func wholeSeconds(flag string, d time.Duration) (uint32, error) {
	if d < 0 || d%time.Second != 0 || d/time.Second > math.MaxUint32 {
		return 0, fmt.Errorf("invalid --%s %v: must be a whole number of seconds", flag, d)
	}
	return uint32(d / time.Second), nil
}

// addUserProperties parses key=value pairs and adds them to p as user properties.
func addUserProperties(p *mqtt.Properties, flag string, pairs []string) error {
	for _, pair := range pairs {
		key, value, ok := strings.Cut(pair, "=")
		if !ok {
			return fmt.Errorf("invalid --%s %q: must be key=value", flag, pair)
		}
		p.AddUser(key, value)
	}
	return nil
}

// tracePacket prints the direction, type, size and first bytes of a packet.
func tracePacket(w io.Writer, sent bool, packet []byte) {
	arrow := "<-"
	if sent {
		arrow = "->"
	}
	head, _, _ := mqtt.ParseHeader(packet) // valid: the packet was already sent or parsed
	const shown = 48
	more := ""
	if len(packet) > shown {
		more = "..."
	}
	fmt.Fprintf(w, "%s %s %-11s %d bytes: % x%s\n", time.Now().Format("15:04:05.000"), arrow, head.Type, len(packet), packet[:min(len(packet), shown)], more)
}
