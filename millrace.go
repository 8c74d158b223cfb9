package millrace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/node"
)

// ErrStopped is returned by operations on a node after [Node.Stop] has been called.
var ErrStopped = errors.New("millrace: node stopped")

// InProcessListener is the listener name of connections from [Node.InProcessConn]. It appears in
// [Peer] and [ClientEvent], and can be used in ACL rules and quotas.
const InProcessListener = node.InProcessListener

// An Option customizes a node in a way that a [Config] cannot express. Pass options to [Start]. If
// an option is given twice, the last one applies.
type Option func(*options)

type options struct {
	node      []node.Option
	callbacks callbacks
}

func nodeOption(opts ...node.Option) Option {
	return func(o *options) { o.node = append(o.node, opts...) }
}

// InMemory makes the node store its data in memory instead of Config.Node.DataDir. All queues,
// sessions and retained messages are lost when the node stops.
func InMemory() Option { return nodeOption(node.InMemory()) }

// WithSettings sets the function that reloads the configuration. The node calls it for
// [Node.ReloadFiles] and for a reload through the admin API. Without this option, both kinds of
// reload only reread the files that the configuration refers to.
func WithSettings(load func() (*Config, error)) Option { return nodeOption(node.WithSettings(load)) }

// A Node is a running broker, created by [Start]. Its methods are safe for concurrent use.
type Node struct {
	inner     *node.Node
	log       *slog.Logger
	publisher publisher
	events    *eventQueue // nil if there are no connection callbacks

	mu       sync.Mutex
	stopping bool           // guarded by mu
	running  atomic.Int32   // the counter of handlers, which a WaitGroup does not expose
	handlers sync.WaitGroup // goroutines that run message handlers and connection callbacks

	stop    sync.Once
	stopErr error
}

// Start starts a node and returns once all listeners accept connections. If it returns an error,
// nothing is left running. ctx limits only the startup; call [Node.Stop] to stop the node.
//
// Start does not modify cfg, but the node keeps references to its maps and slices, so do not modify
// those afterwards. To change settings, pass a new Config to [Node.Reload].
//
// If log is nil, the node uses [slog.Default]. Logging never blocks clients: records that the
// logger cannot write fast enough are counted and dropped.
func Start(ctx context.Context, cfg *Config, log *slog.Logger, opts ...Option) (*Node, error) {
	if cfg == nil {
		return nil, errors.New("millrace: cfg is nil; use Defaults or LoadConfig")
	}
	log = cmp.Or(log, slog.Default())
	var o options
	for _, apply := range opts {
		apply(&o)
	}
	n := &Node{log: log, publisher: publisher{sending: make(chan struct{}, 1)}}
	if o.callbacks.connect != nil || o.callbacks.disconnect != nil {
		n.events = newEventQueue(o.callbacks, maxQueuedEvents)
		o.node = append(o.node, node.WithConnectionEvents(n.events.push))
	}
	var err error
	if n.inner, err = node.Start(ctx, cfg, log, o.node...); err != nil {
		return nil, err
	}
	if n.events != nil {
		n.startHandler(func() { n.events.dispatch(n) })
	}
	return n, nil
}

// Stop shuts the node down. It closes the listeners, disconnects all clients with Server shutting
// down (0x8B), and closes the data directory. It then waits for message handlers to process the
// messages that their subscriptions had already received. It also waits for connection callbacks to
// process all events, including the disconnects caused by Stop.
//
// From the moment Stop is called, Publish, Subscribe and InProcessConn return [ErrStopped], also in
// handlers and callbacks. Durable queues and persistent sessions keep their unacknowledged messages
// for the next start. Other undelivered messages are discarded. If a Publish is still blocked by
// back pressure after 30 seconds, Stop closes its connection and returns an error.
//
// If ctx is done first, Stop still closes everything, but no longer waits for clients, handlers or
// callbacks, and returns an error that wraps the context's error. Handlers and callbacks then
// finish in the background. A handler or callback that wants to stop the node must call Stop on a
// new goroutine, because Stop waits for it to return.
//
// Later calls wait for the first one and return the same error.
func (n *Node) Stop(ctx context.Context) error {
	n.stop.Do(func() {
		n.mu.Lock()
		n.stopping = true
		n.mu.Unlock()
		// Close the connection that Publish uses before stopping the broker, so that the broker
		// still reads the QoS 0 messages that were written to it.
		if n.publisher.used.Load() {
			flush, cancel := context.WithTimeout(ctx, publishFlushTimeout)
			n.stopErr = wait(flush, "in-process publishes", n.publisher.close)
			cancel()
		}
		n.stopErr = errors.Join(n.stopErr, n.inner.Stop(ctx))
		if n.events != nil {
			n.events.close()
		}
		if n.running.Load() > 0 {
			n.stopErr = errors.Join(n.stopErr, wait(ctx, "message handlers and connection callbacks", n.handlers.Wait))
		}
	})
	return n.stopErr
}

// startHandler runs f on a goroutine that Stop waits for.
func (n *Node) startHandler(f func()) {
	n.running.Add(1)
	n.handlers.Go(func() {
		defer n.running.Add(-1)
		f()
	})
}

// wait runs f on a new goroutine and waits until it returns or ctx is done.
func wait(ctx context.Context, what string, f func()) error {
	done := make(chan struct{})
	go func() { // exits when f returns
		defer close(done)
		f()
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("millrace: waiting for %s to finish: %w", what, ctx.Err())
	}
}

func (n *Node) isStopping() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stopping
}

// InProcessConn returns a connection to the node that needs no listener. Pass it to an MQTT client
// library to use features that [Node.Publish] and [Node.Subscribe] lack, such as persistent
// sessions and will messages.
//
// The node treats it like a connection from the local machine to a listener named
// [InProcessListener]: the client must send CONNECT, and authentication, authorization, quotas and
// connection callbacks apply. The caller must close the connection. Stop closes the node's end.
func (n *Node) InProcessConn() (net.Conn, error) {
	if n.isStopping() {
		return nil, ErrStopped
	}
	conn, err := n.inner.InProcessConn()
	return conn, n.publicError(err)
}

// Addr returns the address of the listener with the given key in Config.Listeners, or nil if there
// is none. Use it to find the port of a listener configured with port 0.
func (n *Node) Addr(listener string) net.Addr { return n.inner.Addr(listener) }

// AdminAddr returns the address of the admin API and dashboard, or nil if Config.Admin.Address is
// empty.
func (n *Node) AdminAddr() net.Addr { return n.inner.AdminAddr() }

// AccessSummary describes which clients may connect, such as "3 users". The text is meant for logs
// and may change.
func (n *Node) AccessSummary() string { return n.inner.Admits() }

// Failed returns a channel that is closed when the node cannot continue: its disk has failed, or
// its cluster has committed data that this version cannot apply. The node does not stop by itself.
// Call [Node.Err] for the reason, and then [Node.Stop]. If a cluster member has failed because of
// damaged data, the next [Start] rebuilds it from its peers.
func (n *Node) Failed() <-chan struct{} { return n.inner.Failed() }

// Err returns the error that closed the [Node.Failed] channel, or nil if the node has not failed.
func (n *Node) Err() error { return n.inner.Err() }

// Reload makes cfg the node's own configuration, and rereads the password and ACL files. A
// standalone node applies all of it. A cluster node applies only its node settings; see
// [Node.ApplyConfig]. Changed settings that require a restart are logged. As with [Start], do not
// modify cfg afterwards.
//
// If cfg or one of the files is invalid, Reload returns an error and applies nothing.
func (n *Node) Reload(cfg *Config) error { return n.inner.Reload(cfg) }

// ApplyConfig is like [Node.Reload], and then makes the cluster settings of cfg those of all nodes.
// It returns when the nodes that respond have them in effect. If a node rejects them, nothing
// changes. Unlike "millrace config apply", it does not ask before a lower limit drops messages.
func (n *Node) ApplyConfig(ctx context.Context, cfg *Config) error {
	return n.inner.ApplyConfig(ctx, cfg)
}

// Config returns the settings in effect. In a cluster, they can differ from those that were passed
// to [Start]. The caller must not modify them.
func (n *Node) Config() *Config { return n.inner.Config() }

// ReloadFiles rereads the TLS certificates and the password and ACL files, and reloads the settings
// if the node was started with [WithSettings]. Certificates and settings are reloaded
// independently; all errors are logged and returned joined. Clients stay connected unless their
// user was removed or their certificate was revoked.
func (n *Node) ReloadFiles() error { return n.inner.ReloadFiles() }

// ReloadCertificates rereads the TLS certificates and keys, and returns the names of the updated
// listeners. A listener whose new certificate is unusable keeps the previous one and is named in
// the error. Existing connections are not affected.
func (n *Node) ReloadCertificates() (listeners []string, err error) {
	return n.inner.ReloadCertificates()
}
