package connect

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/url"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/retained"
)

// QueueOf is the name of the queue that a connector sends.
func QueueOf(name string) string { return "connector." + name }

// Queue is what the queue of a connector has to be like, laid over the defaults.
func Queue(k *config.Connector, defaults config.Queue) config.Queue {
	q := defaults.Clone()
	routes, _ := config.Routes(k.Out, k.Kafka()) // the settings were checked
	for _, r := range routes {
		if r.Queue() == "" && !slices.Contains(q.Capture, r.Filter) {
			q.Capture = append(q.Capture, r.Filter)
		}
	}
	q.PartitionKey = k.PartitionKey
	q.Partitions, q.MaxBytes, q.MaxAge, q.Overflow, q.Paused = k.Partitions, k.MaxBytes, k.MaxAge, k.Overflow, k.Paused
	q.Retention, q.Dispatch, q.MaxDeliveries, q.MaxMessageSize = "work", "shared", 0, 0
	q.GroupExpiry = 0 // what waits is for the other side, however long this one is off
	return q
}

// Options are what connectors need of their node.
type Options struct {
	Log      *slog.Logger
	Queues   *queues.Set // which has those of the connectors
	Retained *retained.Store
	// Enter gives a connection to this broker, for messages that a connector brings.
	Enter func(connector string) (net.Conn, error)
	// Identity of the cluster, or of the node where that is alone.
	Identity string
}

// Connectors are the connectors of a node. Its methods may be called by any goroutine.
type Connectors struct {
	o     Options
	self  string // identity of this broker, brief
	began time.Time
	all   atomic.Pointer[[]*connector] // by name

	changing sync.Mutex // held while connectors are started or stopped
	stopped  bool       // guarded by changing
}

func (s *Connectors) list() []*connector { return *s.all.Load() }

// brief is what of an identity goes with each message: enough to tell brokers apart.
func brief(identity string) string { return identity[:min(len(identity), 12)] }

// Start begins to send and to receive. Stop ends it.
func Start(o Options, all map[string]config.Connector) *Connectors {
	s := &Connectors{o: o, self: brief(o.Identity), began: time.Now()}
	s.all.Store(new([]*connector))
	s.Set(all)
	return s
}

// Set has these connectors run, whose queues exist. Those that have the settings of before go on
// undisturbed; the others end their connections, and begin with what has no answer yet.
func (s *Connectors) Set(all map[string]config.Connector) {
	s.changing.Lock()
	defer s.changing.Unlock()
	if s.stopped {
		return
	}
	going := map[string]*connector{}
	for _, c := range s.list() {
		if k, ok := all[c.Name]; ok && reflect.DeepEqual(k, c.o) {
			going[c.Name] = c
		} else {
			c.stop()
		}
	}
	for _, c := range s.list() {
		if going[c.Name] == nil {
			c.running.Wait()
		}
	}
	var next []*connector
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if going[name] == nil {
			going[name] = s.start(name, all[name])
		}
		next = append(next, going[name])
	}
	s.all.Store(&next)
}

func (s *Connectors) start(name string, k config.Connector) *connector {
	out, _ := config.Routes(k.Out, k.Kafka()) // the settings were checked
	in, _ := config.Sources(k.In, k.Kafka())
	c := &connector{Name: name, o: k, set: s, in: in}
	c.stopped, c.stop = context.WithCancel(context.Background())
	if !k.Kafka() {
		c.receives = newTopicMappings(in, false)
	}
	c.key, _ = config.ParsePartitionKey(k.PartitionKey)
	c.sources = newSources(c, out)
	for _, from := range c.sources {
		c.running.Go(from.run)
	}
	return c
}

// Stop ends all connections. What has no answer yet is sent again by whoever is next.
func (s *Connectors) Stop() {
	if s == nil {
		return
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	s.stopped = true
	for _, c := range s.list() {
		c.stop()
	}
	for _, c := range s.list() {
		c.running.Wait()
	}
}

// Status describes the connectors, by name.
func (s *Connectors) Status() []ConnectorStatus {
	all := []ConnectorStatus{}
	if s != nil {
		for _, c := range s.list() {
			all = append(all, c.status())
		}
	}
	return all
}

// ErrNone: there is no such connector.
var ErrNone = errors.New("no such connector")

// Try connects to the other side of a connector, beside what runs, and says what that announces.
func (s *Connectors) Try(ctx context.Context, name string) (string, error) {
	for _, c := range s.list() {
		if c.Name == name {
			ctx, cancel := context.WithTimeout(ctx, c.o.Timeout)
			defer cancel()
			return c.try(ctx)
		}
	}
	return "", ErrNone
}

// connector is one of the section connectors.
type connector struct {
	Name     string
	o        config.Connector
	set      *Connectors
	sources  []*sourceQueue // what it sends; its own queue is the first
	in       []config.ConnectorRoute
	receives []topicMapping // the same, of another broker
	key      config.PartitionKey

	stopped context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	receiver atomic.Pointer[connectionKeeper] // nil: the queue is not open yet, or nothing comes in

	lowered                  atomic.Bool // the other broker does not know QoS 2
	sent, received, setAside atomic.Int64
	refusals                 atomic.Int64 // messages that were refused since one was taken
	refusedAt                atomic.Int64 // when one was set aside last, in nanoseconds since Start
}

// refused notes that a message was set aside, and sinceRefused is how long ago that was.
func (c *connector) refused() { c.refusedAt.Store(int64(time.Since(c.set.began))) }
func (c *connector) sinceRefused() time.Duration {
	return time.Since(c.set.began) - time.Duration(c.refusedAt.Load())
}

// clientID is that of a partition's connection at another broker. It is the same on all nodes, so
// that the next one to send ends the connection of the one before.
func (c *connector) clientID(p *queues.Partition) string {
	q := p.Queue()
	id := c.o.ClientID
	if id == "" {
		id = fmt.Sprintf("millrace-%s-%s", c.set.self, c.Name)
		if c.o.ExactlyOnce { // a queue that is made anew has the same packet identifiers
			id = fmt.Sprintf("%s-q%d", id, q.ID)
		}
	}
	if q.Name != QueueOf(c.Name) {
		id += "-" + q.Name
	}
	if len(q.Partitions) > 1 {
		id = fmt.Sprintf("%s-%d", id, p.Number)
	}
	return id
}

// receiverID is that of the connection that messages come in by.
func (c *connector) receiverID() string {
	if c.o.ClientID != "" {
		return c.o.ClientID + "-in"
	}
	return fmt.Sprintf("millrace-%s-%s-in", c.set.self, c.Name)
}

// address is where the other side is, without what of its URL may be secret.
func (c *connector) address() string {
	if c.o.Kafka() || c.o.Program() != "" {
		return c.o.URL
	}
	u, _ := url.Parse(c.o.URL) // the settings were checked
	return u.Scheme + "://" + u.Host
}

// ConnectorStatus is how a connector stands, as this node sees it.
type ConnectorStatus struct {
	Name, Address string
	Partitions    []ConnectionState
	Receives      ConnectionState // what messages come in by; zero: none do
	Sent          int64           // messages that the other side has, by this node
	Received      int64           // and that came from there
	SetAside      int64           // that one of the two refused for good
}

// Connections are all that the connector has.
func (s *ConnectorStatus) Connections() []ConnectionState {
	if s.Receives.Since.IsZero() {
		return s.Partitions
	}
	return append(s.Partitions[:len(s.Partitions):len(s.Partitions)], s.Receives)
}

func (c *connector) status() ConnectorStatus {
	s := ConnectorStatus{Name: c.Name, Address: c.address(), Sent: c.sent.Load(), Received: c.received.Load(), SetAside: c.setAside.Load()}
	for _, from := range c.sources {
		if all := from.workers.Load(); all != nil {
			for _, w := range *all {
				s.Partitions = append(s.Partitions, w.stands())
			}
		}
	}
	if r := c.receiver.Load(); r != nil {
		s.Receives = r.stands()
	}
	return s
}

// secret reads the first line of a file.
func secret(file string) (string, error) {
	text, err := os.ReadFile(file)
	line, _, _ := strings.Cut(string(text), "\n")
	if line = strings.TrimSuffix(line, "\r"); err == nil && line == "" {
		err = fmt.Errorf("%s: its first line is empty", file)
	}
	return line, err
}

// tls gives what a connection over TLS begins with. Files are read each time, so that they can be
// renewed.
func (c *connector) tls() (*tls.Config, error) {
	t := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.o.TLS.CA != "" {
		pem, err := os.ReadFile(c.o.TLS.CA)
		if err != nil {
			return nil, err
		}
		if t.RootCAs = x509.NewCertPool(); !t.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s has no certificate", c.o.TLS.CA)
		}
	}
	if c.o.TLS.Cert != "" {
		own, err := tls.LoadX509KeyPair(c.o.TLS.Cert, c.o.TLS.Key)
		if err != nil {
			return nil, err
		}
		t.Certificates = []tls.Certificate{own}
	}
	return t, nil
}

// open connects to the other side.
func (c *connector) open(ctx context.Context, w *partitionSender) (sink, error) {
	switch {
	case c.o.Program() != "":
		return c.openProgram(w)
	case c.o.Webhook():
		return c.openWebhook(w)
	case c.o.Kafka():
		return c.openKafka(ctx, w)
	}
	return c.openBroker(ctx, w)
}

// try is Connectors.Try. A webhook that is called has to act, so that a connection is all that can
// be had.
func (c *connector) try(ctx context.Context) (string, error) {
	if c.o.Kafka() {
		return c.tryKafka(ctx)
	}
	if program := c.o.Program(); program != "" {
		_, err := exec.LookPath(program)
		return "it can be started; whether it takes messages is seen when one comes", err
	}
	if !c.o.Webhook() {
		return c.tryBroker(ctx)
	}
	u, err := url.Parse(c.o.URL)
	if err != nil {
		return "", err
	}
	t, err := c.tls()
	if err != nil {
		return "", err
	}
	port := u.Port()
	if port == "" {
		port = u.Scheme // by its name
	}
	var conn net.Conn
	if address := net.JoinHostPort(u.Hostname(), port); u.Scheme == "https" {
		conn, err = (&tls.Dialer{Config: t}).DialContext(ctx, "tcp", address)
	} else {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	if err != nil {
		return "", err
	}
	return "it can be reached; whether it takes messages is seen when one comes", conn.Close()
}
