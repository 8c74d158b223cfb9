package membership

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/wal"
)

// Options are what a node brings to a cluster.
type Options struct {
	Config  *config.Config
	Log     *slog.Logger
	Clock   *clock.Clock
	Network cluster.Network // nil: TCP
	// Answers are the questions of other nodes that this one answers, beside those about joining.
	Answers []cluster.RPCMethod
	// Step hears what the start is at, and Halt why the node will not be ready unless somebody does
	// something.
	Step, Halt func(text string)
}

// LocalMember is this node as a member of its cluster. Once Serve has returned its methods may be
// called by any goroutine.
type LocalMember struct {
	cfg      *config.Cluster
	log      *slog.Logger
	dir      *datadir.Dir
	id       datadir.Identity // as it is on disk
	shown    atomic.Pointer[datadir.Identity]
	self     catalog.Node
	nodes    []catalog.Node // as known at the start
	joins    bool           // it is new in the cluster since this start
	caller   cluster.RPCClient
	network  cluster.Network // nil: TCP
	clock    *clock.Clock
	past     *savedLogEnds // nil: there is no cluster
	port     *cluster.PeerListener
	mesh     *cluster.Mesh
	visit    func(node uint64, c net.Conn)       // nil: the node keeps no sessions
	replicas atomic.Pointer[replicas.Controller] // nil while the node starts
}

// ErrStarting is the answer to a question that came before the part that answers it.
var ErrStarting = errors.New("the node is starting")

// errAlone: a folder with other nodes is started without them.
var errAlone = errors.New("the folder is that of a node with others: cluster.address is missing")

// Enter has a node whose folder is new begin or join a cluster, and returns when it has a number.
// ctx bounds the wait. Close ends what Enter began, also after an error.
func Enter(ctx context.Context, o *Options, dir *datadir.Dir, id datadir.Identity, w *wal.Log) (*LocalMember, error) {
	cfg := o.Config
	m := &LocalMember{cfg: &cfg.Cluster, log: o.Log, dir: dir, id: id, clock: o.Clock, network: o.Network}
	err := dir.ReadJSON(datadir.NodesFile, &m.nodes)
	if err != nil {
		return m, err
	}
	if cfg.Cluster.Address == "" {
		if len(m.nodes) > 1 {
			return m, errAlone
		}
		return m, m.found()
	}
	if err := m.listen(cfg.Node.Name, o.Answers); err != nil {
		return m, fmt.Errorf("cluster.address: %w", err)
	}
	switch {
	case m.id.Member():
	case len(m.cfg.Join) == 0:
		err = m.found()
	default:
		o.Step("looking for the nodes of cluster.join")
		err = m.join(ctx)
	}
	if err != nil {
		return m, err
	}
	m.self.Number = m.id.Node
	if m.past, err = openSavedLogEnds(o, dir, w); err != nil {
		return m, err
	}
	m.mesh = cluster.New(cluster.Options{
		Cluster: m.id.Cluster, Self: cluster.Node(m.self), Token: m.cfg.Token, TLS: m.caller.TLS, Network: m.network, Log: m.log, HighWater: m.past.RollbackDetector, Contacts: m.cfg.Join, Where: m.where,
		Clock: m.clock, Visit: func(node uint64, c net.Conn) {
			if m.visit != nil {
				m.visit(node, c)
			}
		},
	})
	return m, nil
}

// ID gives the cluster and the number of this node in it.
func (m *LocalMember) ID() datadir.Identity { return m.id }

// Rejoins tells whether the node was one of several before this start.
func (m *LocalMember) Rejoins() bool { return len(m.nodes) > 1 && !m.joins }

// Mesh gives the links to the other nodes; nil: the node has no cluster.address.
func (m *LocalMember) Mesh() *cluster.Mesh { return m.mesh }

// Nodes gives those of the cluster, in the order of their numbers.
func (m *LocalMember) Nodes() []catalog.Node {
	list := slices.Clone(m.replicas.Load().Nodes())
	slices.SortFunc(list, func(a, b catalog.Node) int { return cmp.Compare(a.Number, b.Number) })
	return list
}

// found makes a new folder that of the first node of a cluster.
func (m *LocalMember) found() error {
	if m.id.Member() {
		return nil
	}
	m.id.Found()
	return m.identify()
}

func (m *LocalMember) identify() error {
	id := m.id
	m.shown.Store(&id)
	return m.dir.SetIdentity(id)
}

// listen opens the port for other nodes.
func (m *LocalMember) listen(name string, answers []cluster.RPCMethod) (err error) {
	var conf *tls.Config
	if t := &m.cfg.TLS; t.Cert != "" {
		if conf, err = (&cluster.TLSFiles{Cert: t.Cert, Key: t.Key, CA: t.CA}).TLS(); err != nil {
			return err
		}
	}
	id := m.id
	m.shown.Store(&id)
	m.caller = cluster.RPCClient{Token: m.cfg.Token, TLS: conf, Network: m.network}
	who := cluster.Answer("Who", func(context.Context, *identityRequest) (*identityResponse, error) {
		id := m.shown.Load()
		return &identityResponse{id.Cluster, id.Folder}, nil
	})
	answers = append([]cluster.RPCMethod{who, cluster.Answer("Join", m.add)}, answers...)
	m.port, err = cluster.Listen(m.network, m.cfg.Address, conf, m.cfg.Token, m.log, answers...)
	if err != nil {
		return err
	}
	m.self = catalog.Node{Name: name, Folder: m.id.Folder}
	m.self.Address = m.where()
	return nil
}

// where gives where other nodes connect now: the addresses of a machine may change while the node
// runs.
func (m *LocalMember) where() string {
	if m.cfg.Advertise != "" {
		return m.cfg.Advertise
	}
	return reachable(m.port.Addr(), m.self.Address)
}

// reachable gives an address that others can connect to, for one that may stand for all of the
// machine: the one before, if the machine still has it.
func reachable(a net.Addr, before string) string {
	host, port, err := net.SplitHostPort(a.String())
	if ip := net.ParseIP(host); err != nil || !ip.IsUnspecified() {
		return a.String()
	}
	all, _ := net.InterfaceAddrs() // without any there is the name
	var now []string
	for _, one := range all {
		if n, ok := one.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			now = append(now, net.JoinHostPort(n.IP.String(), port))
		}
	}
	if slices.Contains(now, before) {
		return before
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

// follow hears which nodes there are.
func (m *LocalMember) follow(list []catalog.Node) {
	all := make([]cluster.Node, len(list))
	for i, n := range list {
		all[i] = cluster.Node(n)
	}
	m.mesh.SetNodes(all)
	if err := m.writeNodes(list); err != nil {
		m.log.Warn("the nodes of the cluster are not noted for the next start", "file", datadir.NodesFile, "error", err)
	}
}

// Transport gives what carries messages of logs; nil: there are no other nodes.
func (m *LocalMember) Transport() replog.Transport {
	if m.mesh == nil {
		return nil
	}
	return m.mesh
}

// Connect begins to talk to the other nodes, and lays into o what the logs need for that. visit
// takes the connections that others make for their clients; nil: the node keeps no sessions.
func (m *LocalMember) Connect(host *replog.Host, nodes *routing.PeerNodes, visit func(uint64, net.Conn), o *replicas.Options) {
	if m.mesh == nil {
		o.Logs = replicas.OnHost(host, m.id.Node)
		return
	}
	o.Peers = replicas.NewPeers(m.id.Node, m.mesh.Post, m.mesh.Stops)
	m.visit = visit
	o.Logs = replicas.OnCluster(host, o.Peers)
	o.Self, o.Nodes, o.Successor = &m.self, m.follow, nodes
	all := make([]cluster.Node, len(m.nodes))
	for i, n := range m.nodes {
		all[i] = cluster.Node(n)
	}
	nodes.Use(m.id.Node, visit != nil)
	nodes.Among(m.mesh.Others)
	m.mesh.HandleStreams("publish", nodes)
	m.mesh.Start(m.port, all, host, o.Peers)
}

// Serve has the node let others join from now on, by the catalog that it has read.
func (m *LocalMember) Serve(all *replicas.Controller) { m.replicas.Store(all) }

// Close ends all links. m may be nil.
func (m *LocalMember) Close() error {
	if m == nil || m.port == nil {
		return nil
	}
	if m.mesh != nil {
		m.mesh.Close()
		m.past.save()
	}
	return m.port.Close()
}

// errSelf: who leaves cannot see to it that others have all.
var errSelf = fmt.Errorf("%w: it is the node that was asked; ask another one", replicas.ErrNeeded)

// Remove takes a node out of the cluster. successor gets what it keeps; 0: all
// others.
func (m *LocalMember) Remove(ctx context.Context, number, successor uint64) error {
	if number == m.id.Node {
		return errSelf
	}
	return m.replicas.Load().RemoveNode(ctx, number, successor)
}

var errDown = errors.New("there is no link to the node")

// Ask asks a node of the cluster, by whichever way there is. This one gives its own answer.
func Ask[A, Q any](ctx context.Context, m *LocalMember, n *catalog.Node, method string, q *Q, own func() (*A, error)) (*A, error) {
	switch {
	case n.Number == m.id.Node:
		return own()
	case !m.mesh.Up(n.Number):
		return nil, errDown
	}
	return cluster.Ask[A](ctx, m.mesh.Caller(n.Number), n.Address, method, q)
}
