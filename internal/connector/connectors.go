package connector

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
)

// QueueOf returns the name of the queue that buffers the outbound messages of the named connector.
func QueueOf(name string) string { return queues.ConnectorGroup + "." + name }

// Queue returns the settings for the queue of connector k, based on defaults.
func Queue(k *config.Connector, defaults config.Queue) config.Queue {
	q := defaults.Clone()
	// Do not inherit the default capture filters, because the connector has no routes for them.
	q.Capture = []string{}
	routes := k.OutRoutes()
	q.RecordPublisher = usesVariable(routes, "client_id") || usesVariable(routes, "username")
	for _, r := range routes {
		if r.Queue() == "" && !slices.Contains(q.Capture, r.Filter) {
			q.Capture = append(q.Capture, r.Filter)
		}
	}
	for _, filter := range k.BirthFilters() {
		if !slices.Contains(q.Capture, filter) {
			q.Capture = append(q.Capture, filter)
		}
	}
	q.PartitionKey = k.PartitionKey
	q.ReplicationFactor = 0 // follow cluster.replication_factor
	q.Partitions = k.Partitions
	q.MaxDepth = 0
	q.MaxBytes = k.MaxBytes
	q.MaxAge = k.MaxAge
	q.Overflow = k.Overflow
	q.Paused = k.Paused
	q.Retention = "work"
	q.Dispatch = "shared"
	if keyShare(k) > 0 {
		q.Dispatch = "key_ordered"
	}
	q.MaxDeliveries = 0
	q.MaxMessageSize = 0
	q.GroupExpiry = 0 // keep the backlog no matter how long the connector is down
	return q
}

// Options holds the node services that connectors depend on.
type Options struct {
	driver.Services
	// IsStillAuthorized reports whether the publisher of a retained message may still publish it.
	IsStillAuthorized func(*message.Message) bool
	// IsCurrent reports whether the settings last passed to Set are the current ones in this node's
	// catalog. It must not block. Sync waits until that catalog has all changes that were committed
	// before the call.
	IsCurrent func() bool
	Sync      func(context.Context) error
	// MemoryLimit is the node's memory limit in bytes, or 0 if it is unknown. All connectors
	// together use up to a sixteenth of this limit to buffer outbound messages.
	MemoryLimit int64
}

// Connectors runs the connectors of a node. It is safe for concurrent use.
type Connectors struct {
	o        Options
	buffered atomic.Int64                 // bytes in the buffers of all senders
	all      atomic.Pointer[[]*connector] // sorted by name

	changing sync.Mutex    // held while connectors are started or stopped
	stopped  bool          // guarded by changing
	routes   []routeRecord // guarded by changing
	// retiring has a channel for each stopped connector, which is closed when that has exited or
	// stopTimeout has passed. It is guarded by changing.
	retiring map[string]chan struct{}
}

func (con *Connectors) list() []*connector { return *con.all.Load() }

// isOverBudget reports whether the senders have used up their share of the node's memory.
func (con *Connectors) isOverBudget() bool {
	return con.o.MemoryLimit > 0 && con.buffered.Load() > con.o.MemoryLimit/16
}

// New returns a set without connectors. routes is the result of NextRoutes for the settings with
// which the connectors last ran.
func New(o Options, routes []byte) *Connectors {
	s := &Connectors{o: o, routes: decodeRoutes(routes), retiring: map[string]chan struct{}{}}
	s.all.Store(new([]*connector))
	return s
}

// Set replaces the running connectors with the given ones, whose queues must already exist.
// Connectors with unchanged settings keep running. Changed connectors reconnect and resend their
// unacknowledged messages. routes is the result of NextRoutes for these settings. Set does not
// wait for the connectors that it stops.
func (con *Connectors) Set(all map[string]config.Connector, routes []byte) {
	con.changing.Lock()
	defer con.changing.Unlock()
	if con.stopped {
		return
	}
	going := map[string]*connector{}
	for _, c := range con.list() {
		if k, ok := all[c.Name]; ok && reflect.DeepEqual(k, c.Settings) {
			going[c.Name] = c
		} else {
			con.retire(c)
		}
	}
	changed := con.replaceRoutes(decodeRoutes(routes))
	var next []*connector
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if going[name] == nil {
			going[name] = con.start(name, all[name], slices.Contains(changed, name))
		}
		next = append(next, going[name])
	}
	con.all.Store(&next)
}

// stopTimeout is how long a connector may take to close its connections and to end its program.
const stopTimeout = 10 * time.Second

// retire stops a connector in the background. The caller must hold the changing mutex.
func (con *Connectors) retire(c *connector) {
	maps.DeleteFunc(con.retiring, func(_ string, done chan struct{}) bool {
		select {
		case <-done:
			return true
		default:
			return false
		}
	})
	done := make(chan struct{})
	con.retiring[c.Name] = done
	c.stop()
	timeout := time.AfterFunc(stopTimeout, func() {
		con.o.Log.Warn("timed out waiting for a connector to stop", "connector", c.Name)
		close(done)
	})
	go func() { // exits with the connector
		if c.running.Wait(); timeout.Stop() {
			close(done)
		}
	}()
}

// newConnector returns a connector that is not running. k must be valid.
func (con *Connectors) newConnector(name string, k config.Connector) *connector {
	c := &connector{Instance: driver.NewInstance(&con.o.Services, name, k), set: con, resync: make(chan struct{}, 1)}
	c.Runner, c.driver = c, c.Kind.New(c.Instance)
	c.sources = newSources(c, k.OutRoutes())
	return c
}

// start starts a connector. The connector sends nothing until a retiring one with the same name has
// stopped. If resync is true, it resends the retained messages.
func (con *Connectors) start(name string, k config.Connector, resync bool) *connector {
	c := con.newConnector(name, k)
	c.removed = con.listRemovedRoutes(name)
	for _, r := range c.removed {
		if r.Inbound {
			c.RemovedFilters = append(c.RemovedFilters, r.Filter)
		}
	}
	if resync {
		wake.Signal(c.resync)
	}
	c.stopped, c.stop = context.WithCancel(context.Background())
	c.birthFilters, c.keyShare = k.BirthFilters(), keyShare(&k)
	predecessor := con.retiring[name]
	for _, from := range c.sources {
		c.running.Go(func() { // exits when the connector stops
			if predecessor != nil {
				<-predecessor
			}
			from.run()
		})
	}
	return c
}

// Stop closes all connections and waits up to 10 seconds for the connectors to exit. Unacknowledged
// messages are resent after a restart or by the next leader.
func (con *Connectors) Stop() {
	if con == nil {
		return
	}
	con.changing.Lock()
	con.stopped = true
	for _, c := range con.list() {
		con.retire(c)
	}
	retiring := slices.Collect(maps.Values(con.retiring))
	con.changing.Unlock()
	for _, done := range retiring {
		<-done
	}
}

// Status returns the status of all connectors, sorted by name.
func (con *Connectors) Status() []ConnectorStatus {
	all := []ConnectorStatus{}
	if con != nil {
		for _, c := range con.list() {
			all = append(all, c.status())
		}
	}
	return all
}

// ErrNotFound is returned if no connector has the given name.
var ErrNotFound = errors.New("no such connector")

// Try tests the named connector by opening a separate connection to its remote endpoint. It returns
// a description of the result for display. After a successful test, connections on this node that
// are waiting to reconnect do so at once. The test fails if they still cannot deliver.
func (con *Connectors) Try(ctx context.Context, name string) (string, error) {
	for _, c := range con.list() {
		if c.Name == name {
			ctx, cancel := context.WithTimeout(ctx, c.ConnectTimeout())
			defer cancel()
			result, err := c.tryAddresses(ctx)
			if err == nil {
				c.endBackoff()
				err = c.awaitRecovery(ctx)
			}
			return result, err
		}
	}
	return "", ErrNotFound
}

// EndBackoff makes the named connector retry its failed connections on this node at once. It does
// nothing if there is no such connector.
func (con *Connectors) EndBackoff(name string) {
	for _, c := range con.list() {
		if c.Name == name {
			c.endBackoff()
		}
	}
}

func (c *connector) endBackoff() {
	for _, k := range c.keepers() {
		if k.currentState().Error != "" {
			wake.Signal(k.retry)
		}
	}
}

// findDeliveryFailure returns the error of an outbound connection that is down on this node, or
// nil.
func (c *connector) findDeliveryFailure() error {
	for _, k := range c.keepers() {
		if s := k.currentState(); k.wake != nil && s.Error != "" {
			return errors.New(s.Error)
		}
	}
	return nil
}

// awaitRecovery waits briefly until findDeliveryFailure returns nil, and returns an error
// otherwise.
func (c *connector) awaitRecovery(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	for {
		if err := c.findDeliveryFailure(); err == nil {
			return nil
		} else if !driver.SleepWithJitter(ctx, driver.MinBackoff) {
			return fmt.Errorf("the endpoint is reachable, but the connector cannot deliver its messages: %w", err)
		}
	}
}

// connector runs one entry of the connectors section of the configuration.
type connector struct {
	*driver.Instance
	driver       driver.Driver
	set          *Connectors
	sources      []*sourceQueue // queues to send from; the first is the connector's own queue
	removed      []routeRecord  // filters that were removed from the settings
	keyShare     int            // see driver.Kind
	birthFilters []string       // see config.Connector.BirthFilters
	resync       chan struct{}  // signaled when the remote broker may lack the retained messages

	stopped context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	// receiver manages the inbound connection. It is nil if the connector has no inbound routes or
	// its queue is not open yet.
	receiver atomic.Pointer[connectionKeeper]

	sent     atomic.Int64
	filtered atomic.Int64 // messages that the routes filtered out
}

// IsUp implements driver.Runner.
func (c *connector) IsUp() bool {
	return slices.ContainsFunc(c.keepers(), func(k *connectionKeeper) bool { return k.currentState().Up })
}

// IsDelivering implements driver.Runner.
func (c *connector) IsDelivering() bool { return c.sent.Load() > 0 && c.findDeliveryFailure() == nil }

// countSettled returns the number of messages that were sent, filtered out or dead-lettered.
func (c *connector) countSettled() int64 {
	return c.sent.Load() + c.filtered.Load() + c.DeadLettered.Load()
}

// countTransfers returns the number of messages transferred on the inbound connection. If the
// connection also carries outbound messages, the count includes all settled outbound messages.
func (c *connector) countTransfers() int64 {
	if c.sharesConnection() {
		return c.Received.Load() + c.countSettled()
	}
	return c.Received.Load()
}

// keepers returns the connector's connection keepers on this node.
func (c *connector) keepers() (all []*connectionKeeper) {
	for _, from := range c.sources {
		if workers := from.workers.Load(); workers != nil {
			for _, w := range *workers {
				all = append(all, &w.connectionKeeper)
			}
		}
	}
	if r := c.receiver.Load(); r != nil {
		all = append(all, r)
	}
	return all
}

// clientID returns the client ID that the connection for partition p uses at the remote broker. It
// is the same on all nodes, so that a new leader takes over the session of the previous leader.
func (c *connector) clientID(p *queues.Partition) string {
	q := p.Queue()
	id := c.Settings.ClientID
	if id == "" {
		id = fmt.Sprintf("millrace-%s-%s", c.Self(), c.Name)
		if c.Kind.DefaultClientID != nil {
			id = c.Kind.DefaultClientID(c.Instance)
		}
		// With exactly_once, packet identifiers are derived from queue offsets, so a queue that is
		// deleted and recreated reuses them. Add the queue ID, so that such a queue gets a new
		// remote session.
		if c.Settings.ExactlyOnce {
			id = fmt.Sprintf("%s-q%d", id, q.ID)
		}
	}
	// A restore reuses offsets too, so the state of the previous cluster must not apply.
	if c.Settings.ExactlyOnce && c.Lineage.ContinuedAt != 0 && c.Kind.DefaultClientID == nil {
		id += "-" + c.Generation()[:6]
	}
	// The ID for a queue other than the connector's own normally ends with the queue name. The name
	// is omitted if the connector has a configured client ID and does nothing but forward this one
	// queue. With exactly_once the name is never omitted, because a remote session under the longer
	// ID may still hold unreleased packet identifiers.
	sole := c.Settings.ClientID != "" && !c.Settings.ExactlyOnce && len(c.In) == 0 && len(c.sources) == 2 && len(c.sources[0].out) == 0
	if q.Name != QueueOf(c.Name) && !sole {
		id += "-" + q.Name
	}
	if len(q.Partitions()) > 1 {
		id = fmt.Sprintf("%s-%d", id, p.Number)
	}
	return id
}

// ConnectorStatus is the status of a connector on this node.
type ConnectorStatus struct {
	Name, Address string
	Out, In       []string // the configured routes
	Partitions    []ConnectionState
	Receives      ConnectionState // the inbound connection; zero if there is none
	// Number of messages that this node sent and that were acknowledged.
	Sent     int64
	Filtered int64 // messages that the routes filtered out on this node
	Received int64 // messages that this node received from the remote endpoint
	SetAside int64 // number of messages that were dead-lettered, in either direction
	// SessionsLost counts the connections on which the remote broker did not resume a session.
	SessionsLost int64
	// Rewritten and Lost count the messages that PostgreSQL lost after it had committed them: those
	// that were written again, and those that the queue no longer had. LostAt is the time of the
	// last loss, and ForkedAt is when another writer was last found to use the same progress row.
	// Both are node times, or 0.
	Rewritten, Lost, LostAt, ForkedAt int64
	// BirthBytes is the memory that Sparkplug B birth certificates use in this node's replicas.
	BirthBytes int
}

// Connections returns the states of the outbound connections, followed by the inbound connection if
// there is one.
func (s *ConnectorStatus) Connections() []ConnectionState {
	if s.Receives.Since.IsZero() {
		return s.Partitions
	}
	return append(s.Partitions[:len(s.Partitions):len(s.Partitions)], s.Receives)
}

func (c *connector) status() ConnectorStatus {
	s := ConnectorStatus{
		Name: c.Name, Address: c.Address(), Out: c.Settings.Out, In: c.Settings.In,
		Sent: c.sent.Load(), Filtered: c.filtered.Load(), Received: c.Received.Load(), SetAside: c.DeadLettered.Load(), SessionsLost: c.SessionsLost.Load(),
		Rewritten: c.Rewritten.Load(), Lost: c.Lost.Load(), LostAt: c.LostAt.Load(), ForkedAt: c.ForkedAt.Load(),
	}
	for _, k := range c.keepers() {
		if k.wake != nil {
			s.BirthBytes += k.p.BirthBytes()
			s.Partitions = append(s.Partitions, k.currentState())
		} else {
			s.Receives = k.currentState()
		}
	}
	return s
}

// CheckFiles returns an error for each secret or certificate file of a connector that is missing,
// unreadable or empty.
func CheckFiles(name string, k config.Connector) error {
	var errs []error
	c := driver.NewInstance(nil, name, k)
	report := func(setting string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("connectors.%s.%s: %w", name, setting, err))
		}
	}
	check := func(setting, file string) {
		if file != "" {
			_, err := textfile.ReadSecret(file)
			report(setting, err)
		}
	}
	check("password_file", k.PasswordFile)
	check("secret_file", k.SecretFile)
	for _, item := range k.HeaderFiles {
		_, file := config.SplitPair(item)
		check("header_files", file)
	}
	if c.Kind.Check != nil {
		report("url", c.Kind.Check(k.URL))
	}
	_, err := c.TLSConfig()
	report("tls", err)
	return errors.Join(errs...)
}
