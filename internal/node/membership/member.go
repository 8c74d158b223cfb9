package membership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Options configure Open.
type Options struct {
	Config  *config.Config
	Log     *slog.Logger
	Clock   *clock.Clock
	Network mesh.Network // nil means TCP
	// Answers are the RPC methods that this node serves, in addition to the methods for joining.
	Answers []mesh.RPCMethod
	// Step is called with the current startup phase. Halt is called if the node cannot become ready
	// without operator action, and receives the reason.
	Step, Halt func(text string)
	// OnDamage is called if the peers reveal that the write-ahead log is damaged.
	OnDamage func(error)
	// AwaitDisconnected blocks until the node has disconnected its clients after Halt, or until ctx
	// is done.
	AwaitDisconnected func(ctx context.Context)
	// HasSettings is true if the node's own configuration has cluster settings. Such a node is
	// preferred as the first node of a new cluster.
	HasSettings bool
	// CheckSettings returns an error if the node cannot run the settings of the cluster that it is
	// about to join.
	CheckSettings func(config.Document) error
}

// LocalMember is this node as a member of its cluster. Its methods are safe for concurrent use
// after Serve has returned.
type LocalMember struct {
	cfg           *config.Cluster
	log           *slog.Logger
	dir           *datadir.Dir
	wal           *wal.Log
	rebuild       datadir.Rebuild  // as read at startup
	id            datadir.Identity // as stored on disk
	sharedID      atomic.Pointer[datadir.Identity]
	self          catalog.Node
	settings      catalog.NodeSettings // as configured at startup
	nodes         []catalog.Node       // cluster members as known at startup
	justJoined    bool                 // the node joined the cluster during this startup
	caller        mesh.RPCClient
	network       mesh.Network // nil means TCP
	clock         *clock.Clock
	halt          func(reason string)         // Options.Halt
	logEnds       *savedLogEnds               // nil on a standalone node
	hasSettings   bool                        // Options.HasSettings
	checkSettings func(config.Document) error // Options.CheckSettings
	foreign       atomic.Pointer[[]string]    // see ListForeignContacts
	listener      *mesh.PeerListener
	mesh          *mesh.Mesh
	// Handles client connections forwarded by peers; nil without durable sessions.
	visit    func(node uint64, c net.Conn)
	replicas atomic.Pointer[replicas.Controller] // nil until Serve is called
}

// ErrStarting is returned for an RPC that arrives before the component that handles it has started.
var ErrStarting = errors.New("the node is starting")

// errMissingAddress means that the data directory of a cluster member was opened without cluster
// settings.
var errMissingAddress = errors.New("the data directory belongs to a member of a multi-node cluster, but cluster.address is not set")

// Open loads the node's cluster membership. A new node bootstraps or joins a cluster, and Open
// blocks until it has a node number or ctx is done. The caller must call Close on the result, even
// after an error.
func Open(ctx context.Context, o *Options, dir *datadir.Dir, id datadir.Identity, w *wal.Log) (*LocalMember, error) {
	cfg := o.Config
	m := &LocalMember{cfg: &cfg.Cluster, settings: catalog.NodeSettings{Zone: cfg.Node.Zone}, log: o.Log, dir: dir, wal: w, id: id, clock: o.Clock, network: o.Network, halt: o.Halt}
	m.hasSettings, m.checkSettings = o.HasSettings, o.CheckSettings
	err := dir.ReadJSON(datadir.NodesFile, &m.nodes)
	if err == nil {
		m.rebuild, err = dir.ReadRebuild(id)
	}
	if err != nil {
		return m, err
	}
	if cfg.Cluster.Address == "" {
		if len(m.nodes) > 1 {
			return m, errMissingAddress
		}
		return m, m.bootstrap()
	}
	if err := m.listen(cfg.Node.Name, append(slices.Clip(o.Answers), m.newLeaveMethod(o))); err != nil {
		return m, fmt.Errorf("cluster.address: %w", err)
	}
	switch {
	case m.id.IsMember() && len(m.nodes) <= 1:
		err = m.checkContacts(ctx)
	case m.id.IsMember():
	case len(m.cfg.Join) == 0 && m.rebuild.Cluster == "":
		err = m.bootstrap()
	default:
		o.Step("contacting the nodes in cluster.join")
		err = m.join(ctx)
	}
	if err != nil {
		return m, err
	}
	m.self.Number = m.id.Node
	if m.logEnds, err = openSavedLogEnds(o, dir, w); err != nil {
		return m, err
	}
	m.mesh = mesh.New(mesh.Options{
		Cluster: m.id.Cluster, Self: mesh.Node(m.self), Token: string(m.cfg.Token), TLS: m.caller.TLS, Network: m.network, Log: m.log, RollbackDetector: m.logEnds.RollbackDetector, Contacts: m.cfg.Join, AdvertisedAddress: m.advertisedAddress,
		FailureTimeout: m.cfg.FailureTimeout,
		OnRemoved:      func() { o.Halt(removedReason) },
		Clock:          m.clock, ServeConn: func(node uint64, c net.Conn) {
			if m.visit != nil {
				m.visit(node, c)
			}
		},
	})
	return m, nil
}

// ID returns the node's identity, including the cluster ID and the node number.
func (m *LocalMember) ID() datadir.Identity { return m.id }

// Rejoins reports whether the node was a member of a multi-node cluster before this start.
func (m *LocalMember) Rejoins() bool { return len(m.nodes) > 1 && !m.justJoined }

// Mesh returns the links to the peers, or nil if cluster.address is not set.
func (m *LocalMember) Mesh() *mesh.Mesh { return m.mesh }

// Nodes returns the members of the cluster, sorted by node number.
func (m *LocalMember) Nodes() []catalog.Node {
	list := slices.Clone(m.replicas.Load().Nodes())
	slices.SortFunc(list, func(a, b catalog.Node) int { return cmp.Compare(a.Number, b.Number) })
	return list
}

// bootstrap makes this node the first node of a new cluster. It does nothing if the node is already
// a member of one.
func (m *LocalMember) bootstrap() error {
	if m.id.IsMember() {
		return nil
	}
	m.id.Bootstrap()
	return m.saveIdentity()
}

func (m *LocalMember) saveIdentity() error {
	id := m.id
	m.sharedID.Store(&id)
	return m.dir.SetIdentity(id)
}

// NewRPCClient returns a client with the credentials of a node.
func NewRPCClient(cfg *config.Cluster, network mesh.Network) (c mesh.RPCClient, err error) {
	c = mesh.RPCClient{Token: string(cfg.Token), Network: network}
	if t := &cfg.TLS; t.Cert != "" {
		c.TLS, err = (&mesh.TLSFiles{Cert: t.Cert, Key: t.Key, CA: t.CA}).TLS()
	}
	return c, err
}

// listen starts the listener for peer connections and RPCs.
func (m *LocalMember) listen(name string, answers []mesh.RPCMethod) (err error) {
	if m.caller, err = NewRPCClient(m.cfg, m.network); err != nil {
		return err
	}
	id := m.id
	m.sharedID.Store(&id)
	who := mesh.NewRPCMethod("Who", func(context.Context, *identityRequest) (*identityResponse, error) {
		id := m.sharedID.Load()
		return &identityResponse{id.Cluster, id.Folder, mesh.SupportedProtocols(), m.hasSettings}, nil
	})
	answers = append([]mesh.RPCMethod{who, mesh.NewRPCMethod("Join", m.handleJoin), mesh.NewRPCMethod("ReadSettings", m.handleReadSettings), mesh.NewRPCMethod("CheckMember", m.handleCheckMember)}, answers...)
	answers = append(answers, mesh.NewRPCMethod("ReadEntry", m.handleReadEntry), mesh.NewRPCMethod("CheckRebuild", m.handleCheckRebuild))
	m.listener, err = mesh.Listen(m.network, m.cfg.Address, m.caller.TLS, string(m.cfg.Token), m.log, answers...)
	if err != nil {
		return err
	}
	m.self = catalog.Node{Name: name, Folder: m.id.Folder}
	m.self.Address = m.advertisedAddress()
	return nil
}

// advertisedAddress returns the address at which peers can currently reach this node. The machine's
// addresses may change while the node runs.
func (m *LocalMember) advertisedAddress() string {
	if m.cfg.Advertise != "" {
		return m.cfg.Advertise
	}
	return dialableAddress(m.listener.Addr(), m.self.Address)
}

// dialableAddress converts a listen address to one that peers can dial. A specific address is
// returned unchanged. For a wildcard address, the function returns previousResult if the machine
// still has that address, and otherwise the machine's first global unicast address.
func dialableAddress(a net.Addr, previousResult string) string {
	host, port, err := net.SplitHostPort(a.String())
	if ip := net.ParseIP(host); err != nil || !ip.IsUnspecified() {
		return a.String()
	}
	all, _ := net.InterfaceAddrs() // on error, fall back to localhost
	var now []string
	for _, one := range all {
		if n, ok := one.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			now = append(now, net.JoinHostPort(n.IP.String(), port))
		}
	}
	if slices.Contains(now, previousResult) {
		return previousResult
	}
	return append(now, net.JoinHostPort("localhost", port))[0]
}

func (m *LocalMember) writeNodes(list []catalog.Node) error {
	b, err := json.Marshal(list)
	if err != nil {
		return err
	}
	return m.dir.Write(datadir.NodesFile, string(b)+"\n")
}

// updateNodes passes a changed list of cluster members to the mesh and saves it for the next start.
func (m *LocalMember) updateNodes(list []catalog.Node) {
	all := make([]mesh.Node, len(list))
	for i, n := range list {
		all[i] = mesh.Node(n)
	}
	m.mesh.SetNodes(all)
	if err := m.writeNodes(list); err != nil {
		m.log.Warn("failed to save the list of cluster nodes", "file", datadir.NodesFile, "error", err)
	}
}

// Transport returns the transport for Raft messages, or nil on a standalone node.
func (m *LocalMember) Transport() replog.Transport {
	if m.mesh == nil {
		return nil
	}
	return m.mesh
}

// HasJustResumed is mesh.Mesh.HasJustResumed, or false on a standalone node.
func (m *LocalMember) HasJustResumed() bool { return m.mesh != nil && m.mesh.HasJustResumed() }

// RoundTrip is like mesh.Mesh.RoundTrip. It returns 0 on a standalone node.
func (m *LocalMember) RoundTrip(node uint64) time.Duration {
	if m.mesh == nil {
		return 0
	}
	return m.mesh.RoundTrip(node)
}

// Connect starts the links to the peers and fills in the cluster-related fields of o.
// serveForwarded handles client connections forwarded by peers, and is nil if the node has no
// durable sessions.
func (m *LocalMember) Connect(host *replog.Host, nodes *routing.PeerNodes, serveForwarded func(uint64, net.Conn), o *replicas.Options) {
	if m.mesh == nil {
		o.Logs = replicas.NewStandaloneLogs(host, m.id.Node)
		return
	}
	o.Peers = replicas.NewPeers(m.id.Node, m.mesh.Post, m.mesh.PauseCount)
	o.Peers.UseRoundTrips(m.mesh.RoundTrip)
	m.visit, o.Settings = serveForwarded, m.settings
	o.Logs = replicas.NewClusterLogs(host, o.Peers)
	o.Self = &m.self
	o.Nodes = m.updateNodes
	o.Successor = nodes
	o.PeerLevel = m.mesh.PeerLevel
	all := make([]mesh.Node, len(m.nodes))
	for i, n := range m.nodes {
		all[i] = mesh.Node(n)
	}
	nodes.Use(m.id.Node, serveForwarded != nil)
	nodes.SetPeerLister(m.mesh.PeerNumbers)
	m.mesh.HandleStreams("publish", nodes)
	m.mesh.Start(m.listener, all, host, o.Peers)
}

// Serve starts accepting join requests. From then on, the node also refuses peers whose version
// does not support the cluster's feature level.
func (m *LocalMember) Serve(all *replicas.Controller) {
	m.replicas.Store(all)
	if m.mesh != nil {
		m.mesh.RequireLevel(all.Level)
		m.mesh.ReportRemovals(all.IsRemoved)
	}
}

// Close closes all links and the peer listener. It may be called on a nil LocalMember.
func (m *LocalMember) Close() error {
	if m == nil || m.listener == nil {
		return nil
	}
	if m.mesh != nil {
		m.mesh.Close()
		m.logEnds.save()
	}
	return m.listener.Close()
}

var errDown = errors.New("the node is not connected")

// Call invokes an RPC method on node n. If n is this node, Call runs callLocal instead. Call fails
// immediately if there is no link to n.
func Call[A, Q any](ctx context.Context, m *LocalMember, n *catalog.Node, method string, q *Q, callLocal func() (*A, error)) (*A, error) {
	switch {
	case n.Number == m.id.Node:
		return callLocal()
	case !m.mesh.Up(n.Number):
		return nil, errDown
	}
	return mesh.Call[A](ctx, m.mesh.RPCClientFor(n.Number), n.Address, method, q)
}
