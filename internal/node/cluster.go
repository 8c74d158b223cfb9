package node

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wal"
)

// membership is this node's place in a cluster.
type membership struct {
	cfg     *config.Cluster
	log     *slog.Logger
	dir     *datadir.Dir
	id      datadir.Identity // as it is on disk
	shown   atomic.Pointer[datadir.Identity]
	self    catalog.Node
	nodes   []catalog.Node // as known at the start
	joins   bool           // it is new in the cluster since this start
	caller  cluster.Caller
	network cluster.Network // nil: TCP
	clock   *clock.Clock
	past    *highWater // nil: there is no cluster
	port    *cluster.Port
	mesh    *cluster.Mesh
	queues  atomic.Pointer[queues.Set]    // nil while the node starts
	owners  atomic.Pointer[sessionOwners] // nil: the node keeps no sessions
	own     atomic.Pointer[clients]       // nil while the node starts
	routing atomic.Pointer[routing.Nodes] // likewise
	history atomic.Pointer[past]          // nil: nothing is remembered
	admin   atomic.Pointer[admin.Server]  // likewise; nil, too, if there is none
	// nil until there are listeners
	connects atomic.Pointer[connect.Connectors]
}

// Questions of nodes to each other.
type (
	whoQuestion struct{}
	whoAnswer   struct {
		Cluster string `json:"cluster,omitempty"` // none: the node is new
		Folder  string `json:"folder"`
	}
	joinQuestion struct {
		Node catalog.Node `json:"node"`
	}
	joinAnswer struct {
		Cluster string         `json:"cluster"`
		Number  uint64         `json:"number"`
		Nodes   []catalog.Node `json:"nodes"`
		Now     int64          `json:"now"` // node time
	}
)

// errAlone: a folder with other nodes is started without them.
var errAlone = errors.New("the folder is that of a node with others: cluster.address is missing")

// enterCluster has a node begin or join a cluster whose folder is new, and returns when it has a
// number.
func enterCluster(at *startProgress, cfg *config.Config, dir *datadir.Dir, id datadir.Identity, now *clock.Clock, w *wal.Log) (*membership, error) {
	m := &membership{cfg: &cfg.Cluster, log: at.log, dir: dir, id: id, clock: now, network: at.network}
	err := m.readNodes()
	if err != nil {
		return m, err
	}
	if cfg.Cluster.Address == "" {
		if len(m.nodes) > 1 {
			return m, errAlone
		}
		return m, m.found()
	}
	if err := m.listen(cfg.Node.Name); err != nil {
		return m, fmt.Errorf("cluster.address: %w", err)
	}
	switch {
	case m.id.Member():
	case len(m.cfg.Join) == 0:
		err = m.found()
	default:
		at.step("looking for the nodes of cluster.join")
		err = m.join(at.ctx)
	}
	if err != nil {
		return m, err
	}
	m.self.Number = m.id.Node
	if m.past, err = openHighWater(at, dir, w); err != nil {
		return m, err
	}
	m.mesh = cluster.New(cluster.Options{
		Cluster: m.id.Cluster, Self: cluster.Node(m.self), Token: m.cfg.Token, TLS: m.caller.TLS, Network: m.network, Log: m.log, HighWater: m.past.HighWater, Contacts: m.cfg.Join, Where: m.where,
		Visit: func(node uint64, c net.Conn) {
			if h := m.owners.Load(); h != nil {
				h.visit(node, c)
			}
		},
	})
	return m, nil
}

// found makes a new folder that of the first node of a cluster.
func (m *membership) found() error {
	if m.id.Member() {
		return nil
	}
	m.id.Found()
	return m.identify()
}

func (m *membership) identify() error {
	id := m.id
	m.shown.Store(&id)
	return m.dir.SetIdentity(id)
}

// listen opens the port for other nodes.
func (m *membership) listen(name string) (err error) {
	var conf *tls.Config
	if t := &m.cfg.TLS; t.Cert != "" {
		if conf, err = (&cluster.Files{Cert: t.Cert, Key: t.Key, CA: t.CA}).TLS(); err != nil {
			return err
		}
	}
	id := m.id
	m.shown.Store(&id)
	m.caller = cluster.Caller{Token: m.cfg.Token, TLS: conf, Network: m.network}
	m.port, err = cluster.Listen(m.network, m.cfg.Address, conf, m.cfg.Token, m.log,
		cluster.Answer("Who", func(context.Context, *whoQuestion) (*whoAnswer, error) {
			id := m.shown.Load()
			return &whoAnswer{id.Cluster, id.Folder}, nil
		}),
		cluster.Answer("Join", m.add),
		cluster.Answer("Clients", m.answerClients),
		cluster.Answer("Login", m.answerLogin),
		cluster.Answer("Connectors", func(context.Context, *struct{}) (*[]connect.ConnectorStatus, error) {
			list := m.connects.Load().Status()
			return &list, nil
		}),
		cluster.Answer("History", m.answerHistory),
		cluster.Answer("Tree", m.answerTree),
		cluster.Answer("HistoryCut", m.answerCut),
		cluster.Answer("Retained", m.answerRetained))
	if err != nil {
		return err
	}
	m.self = catalog.Node{Name: name, Folder: m.id.Folder}
	m.self.Address = m.where()
	return nil
}

// where gives where other nodes connect now: the addresses of a machine may change while the node
// runs.
func (m *membership) where() string {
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

// add answers a node that wants to join.
func (m *membership) add(ctx context.Context, q *joinQuestion) (*joinAnswer, error) {
	queues := m.queues.Load()
	if queues == nil {
		return nil, errors.New("the node is starting")
	}
	number, err := queues.AddNode(ctx, &q.Node)
	if err != nil {
		return nil, err
	}
	return &joinAnswer{Cluster: m.shown.Load().Cluster, Number: number, Nodes: queues.Nodes(), Now: m.clock.Now()}, nil
}

// joinPause is the time between two rounds in which a new node asks those of cluster.join.
const joinPause = 200 * time.Millisecond

// join has a new node join the cluster of the nodes that it was told, or begin one with them if
// they are all new and it is the first of them in the order of their folders' names, which are
// random.
func (m *membership) join(ctx context.Context) error {
	said := ""
	for {
		joined, err := m.ask(ctx)
		if joined || ctx.Err() != nil {
			return errors.Join(err, context.Cause(ctx))
		}
		if err != nil && err.Error() != said {
			said = err.Error()
			m.log.Info("no cluster yet", "waiting for", said)
		}
		select {
		case <-ctx.Done():
		case <-time.After(joinPause):
		}
	}
}

// ask does a round. The error says what is missing.
func (m *membership) ask(ctx context.Context) (joined bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	first := true
	var missing []error
	for _, address := range m.cfg.Join {
		who, err := cluster.Ask[whoAnswer](ctx, &m.caller, address, "Who", &whoQuestion{})
		switch {
		case err != nil:
			missing = append(missing, err)
		case who.Cluster != "":
			a, err := cluster.Ask[joinAnswer](ctx, &m.caller, address, "Join", &joinQuestion{m.self})
			if err == nil {
				return true, m.joined(a)
			}
			missing = append(missing, err)
		case who.Folder < m.id.Folder:
			first = false
		}
	}
	if first && len(missing) == 0 {
		return true, m.found()
	}
	return false, errors.Join(missing...)
}

// joined takes over what a cluster says to a new node.
func (m *membership) joined(a *joinAnswer) error {
	// times in queues are of all nodes
	m.clock.Continue(clock.SavedTime{Node: a.Now, Date: m.clock.Date(m.clock.Now()).UnixMilli()})
	m.id.Cluster, m.id.Node, m.nodes, m.joins = a.Cluster, a.Number, a.Nodes, true
	if err := m.writeNodes(a.Nodes); err != nil {
		return err
	}
	m.log.Info("joined a cluster", "cluster", a.Cluster, "node", a.Number, "nodes", len(a.Nodes))
	return m.identify()
}

func (m *membership) readNodes() error {
	text, err := m.dir.Read(datadir.NodesFile)
	if errors.Is(err, vfs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal([]byte(text), &m.nodes)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", datadir.NodesFile, err)
	}
	return nil
}

func (m *membership) writeNodes(list []catalog.Node) error {
	b, err := json.Marshal(list)
	if err != nil {
		return err
	}
	return m.dir.Write(datadir.NodesFile, string(b)+"\n")
}

// follow hears which nodes there are.
func (m *membership) follow(list []catalog.Node) {
	all := make([]cluster.Node, len(list))
	for i, n := range list {
		all[i] = cluster.Node(n)
	}
	m.mesh.SetNodes(all)
	if err := m.writeNodes(list); err != nil {
		m.log.Warn("the nodes of the cluster are not noted for the next start", "file", datadir.NodesFile, "error", err)
	}
}

// transport gives what carries messages of logs; nil: there are no other nodes.
func (m *membership) transport() replog.Transport {
	if m.mesh == nil {
		return nil
	}
	return m.mesh
}

// connect begins to talk to the other nodes, and lays into o what queues need for that.
func (m *membership) connect(host *replog.Host, nodes *routing.Nodes, o *queues.Options) {
	if m.mesh == nil {
		o.Logs = queues.OnHost(host, m.id.Node)
		return
	}
	o.Peers = queues.NewPeers(m.id.Node, m.mesh.Post, m.mesh.Stops)
	o.Sessions = m.owners.Load().machines()
	o.Logs = queues.OnCluster(host, o.Peers)
	o.Self, o.Nodes, o.Successor = &m.self, m.follow, nodes
	all := make([]cluster.Node, len(m.nodes))
	for i, n := range m.nodes {
		all[i] = cluster.Node(n)
	}
	nodes.Use(m.id.Node, m.owners.Load() != nil)
	nodes.Among(m.mesh.Others)
	m.mesh.HandleStreams("publish", nodes)
	m.mesh.Start(m.port, all, host, o.Peers)
}

// close ends all links.
func (m *membership) close() error {
	if m == nil || m.port == nil {
		return nil
	}
	if m.mesh != nil {
		m.mesh.Close()
		m.past.save()
	}
	return m.port.Close()
}

// describe says how the cluster stands.
func (m *membership) describe() *admin.Cluster {
	queues := m.queues.Load()
	c := &admin.Cluster{ID: m.id.Cluster, Node: m.id.Node}
	loads, drained, distances := queues.NodeLoads(), queues.Drained(), queues.Distances()
	following, leaderless := queues.Following()
	c.Leaderless = leaderless
	for _, n := range queues.Nodes() {
		l, f := loads[n.Number], following[n.Number]
		c.Nodes = append(c.Nodes, admin.ClusterNode{
			Number: n.Number, Name: n.Name, Address: n.Address, Up: m.mesh.Up(n.Number), Replicas: l.Replicas, Leads: l.Leads,
			Drained: slices.Contains(drained, n.Number), OutOfSync: f.OutOfSync, Lag: f.LagTime.Milliseconds(), RoundTrip: milliseconds(distances[n.Number].RoundTrip),
		})
	}
	return c
}

// errSelf: who leaves cannot see to it that others have all.
var errSelf = fmt.Errorf("%w: it is the node that was asked; ask another one", queues.ErrNeeded)

// remove takes a node out of the cluster. successor gets what it keeps; 0: all others.
func (m *membership) remove(ctx context.Context, number, heir uint64) error {
	if number == m.id.Node {
		return errSelf
	}
	return m.queues.Load().RemoveNode(ctx, number, heir)
}
