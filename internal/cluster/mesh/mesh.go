package mesh

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// Node identifies a cluster node and its address.
type Node struct {
	Number  uint64 `json:"number"`  // never reused
	Name    string `json:"name"`    // display name
	Address string `json:"address"` // HOST:PORT that other nodes connect to
	Folder  string `json:"folder"`  // ID of the data directory; see datadir.Identity
}

// RaftGroups is the mesh's interface to the Raft groups of this node. Except for Export and Import,
// its methods must return quickly.
type RaftGroups interface {
	Receive(node, group uint64, m *raftpb.Message)
	ReportUnreachable(group, replica uint64)
	ReportSnapshot(group, replica uint64, ok bool)
	// Export opens the bulk data that accompanies a Raft group's snapshot message, or returns nil
	// if the message is self-contained. Import stores that data on the receiving node, before
	// Receive is called, and returns once the data is on disk. Export and Import may block for a
	// long time.
	Export(group uint64) (io.ReadCloser, error)
	Import(group uint64, from io.Reader) error
	NodeDown(node uint64)
	NodeUp(node uint64)
}

// MessageHandler receives the messages that other nodes send with Mesh.Post.
type MessageHandler interface {
	// HandleMessage is called for each message, in the order in which the node sent them. It must
	// return quickly and must not retain message.
	HandleMessage(node uint64, message []byte)
	// Lost is called when the link to a node ends; messages in flight in either direction may have
	// been lost. Linked is called when a link is established.
	Lost(node uint64)
	Linked(node uint64)
}

// Options configures a Mesh.
type Options struct {
	Cluster          string // cluster ID; see datadir.Identity
	Self             Node
	Token            string
	TLS              *tls.Config // nil disables TLS
	Network          Network     // nil means TCP
	Log              *slog.Logger
	RollbackDetector *RollbackDetector // nil disables the detection of rolled-back data directories
	// Additional HOST:PORT addresses at which to look for unreachable nodes.
	Contacts []string
	// Clock is the node's clock. Its reading is exchanged with each peer during the handshake,
	// before the link is used. If it is nil, a clock based on system time is used.
	Clock *clock.Clock
	// AdvertisedAddress returns the address at which other nodes can currently reach this node. If
	// it is nil, Self.Address is used.
	AdvertisedAddress func() string
	// ServeConn serves a connection that another node opened with Connect. The connection is closed
	// when ServeConn returns.
	ServeConn func(node uint64, c net.Conn)
	// OnRemoved, if not nil, is called once when a peer reports that this node was removed from the
	// cluster. The mesh has no links from then on.
	OnRemoved func()
	// FailureTimeout raises the shortest silence after which a link is closed, which is 150 ms.
	FailureTimeout time.Duration
	// MaxQueuedBytes limits the bytes queued for sending to one node; 0 means 64 MiB.
	MaxQueuedBytes int
}

// Mesh manages this node's links to all other nodes. It is safe for concurrent use.
type Mesh struct {
	o          Options
	checkOwner bool // see needsOwnerCheck
	groups     RaftGroups
	messages   MessageHandler
	streams    []*streamSet // read-only after Start
	closing    context.Context
	close      context.CancelFunc
	running    sync.WaitGroup
	pauses     pauseDetector
	beats      heartbeatThread
	level      atomic.Pointer[func() feature.Level] // set by RequireLevel; nil until then
	isRemoved  atomic.Pointer[func(uint64) bool]    // set by ReportRemovals; nil until then
	removed    atomic.Bool                          // see checkRemoval
	mu         sync.Mutex
	peers      map[uint64]*peer // guarded by mu

	serveStandby atomic.Pointer[func(net.Conn)] // set by ServeStandbys; nil until then
}

// New returns a Mesh. It makes no connections until Start is called.
func New(o Options) *Mesh {
	o.MaxQueuedBytes = cmp.Or(o.MaxQueuedBytes, 64<<20)
	o.FailureTimeout = max(o.FailureTimeout, minMissedBeats*heartbeatInterval)
	if o.RollbackDetector == nil {
		o.RollbackDetector = &RollbackDetector{}
	}
	if o.Clock == nil {
		o.Clock = clock.New(clock.System())
	}
	if o.AdvertisedAddress == nil {
		o.AdvertisedAddress = func() string { return o.Self.Address }
	}
	m := &Mesh{o: o, checkOwner: needsOwnerCheck(o.Network, o.TLS, o.Token), pauses: pauseDetector{began: time.Now()}, peers: map[uint64]*peer{}}
	m.closing, m.close = context.WithCancel(context.Background())
	return m
}

// Start begins connecting to the given nodes, which may include this node. It dials the nodes with
// lower numbers than this node. Nodes with higher numbers dial this node, and their connections
// arrive through the given PeerListener.
func (m *Mesh) Start(port *PeerListener, nodes []Node, groups RaftGroups, letters MessageHandler) {
	m.groups, m.messages = groups, letters
	m.SetNodes(nodes)
	m.spawn(m.heartbeat)
	m.spawn(m.saveLoop)
	port.mesh.Store(m)
	m.spawn(m.rediscoverLoop)
}

// saveLoop saves the state of the RollbackDetector every saveInterval, until Close is called.
func (m *Mesh) saveLoop() {
	tick := time.NewTicker(saveInterval)
	defer tick.Stop()
	for {
		select {
		case <-m.closing.Done():
			return
		case <-tick.C:
			m.o.RollbackDetector.save()
		}
	}
}

// SetNodes updates the list of cluster members. It closes the links to nodes that are no longer
// listed.
func (m *Mesh) SetNodes(nodes []Node) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closing.Err() != nil {
		return
	}
	for _, n := range nodes {
		p := m.peers[n.Number]
		switch {
		case n.Number == m.o.Self.Number:
		case p != nil:
			p.setListedAddress(n.Address)
		default:
			p = newPeer(m, &n)
			m.peers[n.Number] = p
			if n.Number < m.o.Self.Number {
				m.running.Go(p.dialLoop)
			}
		}
	}
	for number, p := range m.peers {
		if !slices.ContainsFunc(nodes, func(n Node) bool { return n.Number == number }) {
			delete(m.peers, number)
			p.cancel()
		}
	}
}

func (m *Mesh) peer(number uint64) *peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.peers[number]
}

func (m *Mesh) allPeers() []*peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.AppendSeq(make([]*peer, 0, len(m.peers)), maps.Values(m.peers))
}

// PeerNumbers returns the numbers of all other nodes in the cluster, whether or not they are
// linked.
func (m *Mesh) PeerNumbers() (list []uint64) {
	for _, p := range m.allPeers() {
		list = append(list, p.number)
	}
	return list
}

// Up reports whether the link to a node is up. It always returns true for this node.
func (m *Mesh) Up(node uint64) bool {
	if node == m.o.Self.Number {
		return true
	}
	p := m.peer(node)
	return p != nil && p.link.Load() != nil
}

// PeerLevel returns the highest feature level that a node reported in its last accepted hello. It
// returns feature.Base if no hello from that node has been accepted.
func (m *Mesh) PeerLevel(node uint64) feature.Level {
	if p := m.peer(node); p != nil {
		return feature.Level(p.level.Load())
	}
	return feature.Base
}

// RequireLevel makes the mesh refuse new connections with nodes that do not support the cluster's
// feature level. currentLevel returns that level, and may be called by any goroutine.
func (m *Mesh) RequireLevel(currentLevel func() feature.Level) { m.level.Store(&currentLevel) }

// requiredLevel returns the feature level that other nodes must support.
func (m *Mesh) requiredLevel() feature.Level {
	if current := m.level.Load(); current != nil {
		return (*current)()
	}
	return feature.Base
}

// errUnknownNode means that a node number is not in this node's list of peers.
var errUnknownNode = errors.New("no such node")

// Connect opens a dedicated connection to a node. The remote node serves it with Options.ServeConn.
func (m *Mesh) Connect(node uint64) (c net.Conn, err error) {
	p := m.peer(node)
	if p == nil {
		return nil, errUnknownNode
	}
	if c, err = p.open(forClient); err != nil {
		return nil, err
	}
	setTCPTimeout(c, dedicatedConnTimeout)
	return unwrapSocket(c), nil
}

// spawn runs f in a goroutine that Close waits for. f must return once Close is called. After
// Close, spawn does nothing.
func (m *Mesh) spawn(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closing.Err() == nil {
		m.running.Go(f)
	}
}

// Close closes all links and waits for the mesh's goroutines to exit.
func (m *Mesh) Close() {
	m.mu.Lock()
	m.close()
	m.mu.Unlock()
	m.running.Wait()
}
