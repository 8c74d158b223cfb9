package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/clock"
)

// Node is a node of a cluster, as the others know it.
type Node struct {
	Number  uint64 `json:"number"`  // never used again
	Name    string `json:"name"`    // for people
	Address string `json:"address"` // HOST:PORT where other nodes connect
	Folder  string `json:"folder"`  // see datadir.Identity
}

// RaftGroups are the replicated logs of a node. Their methods do not block for long.
type RaftGroups interface {
	Receive(node, group uint64, m *raftpb.Message)
	ReportUnreachable(group, replica uint64)
	ReportSnapshot(group, replica uint64, ok bool)
	// Export opens what goes beside a snapshot message of a group; nil: it has everything in it.
	// Import takes it on the other side, before Receive, and returns when it is on disk. Both may
	// take as long as they need.
	Export(group uint64) (io.ReadCloser, error)
	Import(group uint64, from io.Reader) error
	NodeDown(node uint64)
	NodeUp(node uint64)
}

// MessageHandler receives the messages that other nodes post.
type MessageHandler interface {
	// Message takes one, in the order in which they were posted. It must not keep the bytes, nor
	// block for long.
	Message(node uint64, message []byte)
	// Lost says that letters to and from a node that were under way may be lost, Linked that there
	// is a link again.
	Lost(node uint64)
	Linked(node uint64)
}

// Options of a Mesh.
type Options struct {
	Cluster   string // see datadir.Identity
	Self      Node
	Token     string
	TLS       *tls.Config // nil: none
	Network   Network     // nil: TCP
	Log       *slog.Logger
	HighWater *RollbackDetector // nil: nobody looks whether folders are old copies
	Contacts  []string          // HOST:PORT where nodes may be, beside their addresses
	// Clock is told to other nodes, and hears their time before there is a link; nil: the date.
	Clock *clock.Clock
	// Where gives where other nodes connect now; nil: Self.Address, for good.
	Where func() string
	// Visit serves a connection that another node has made with Connect, and returns when it is
	// done with it. It is closed then.
	Visit func(node uint64, c net.Conn)
	// Budget bounds what waits to be sent to one node, in bytes; 0: 64 MiB.
	Budget int
}

// Mesh is this node's links with all others. Its methods may be called by any goroutine.
type Mesh struct {
	o        Options
	owned    bool // see byOwner
	groups   RaftGroups
	messages MessageHandler
	streams  []*streamSet // constant after Start
	closing  context.Context
	close    context.CancelFunc
	running  sync.WaitGroup
	pauses   pauseDetector
	beats    heartbeatThread
	mu       sync.Mutex
	peers    map[uint64]*peer // guarded by mu
}

// New makes a mesh that sends nothing before Start.
func New(o Options) *Mesh {
	if o.Budget == 0 {
		o.Budget = 64 << 20
	}
	if o.HighWater == nil {
		o.HighWater = &RollbackDetector{}
	}
	if o.Clock == nil {
		o.Clock = clock.New(clock.System())
	}
	if o.Where == nil {
		o.Where = func() string { return o.Self.Address }
	}
	m := &Mesh{o: o, owned: byOwner(o.Network, o.TLS, o.Token), pauses: pauseDetector{began: time.Now()}, peers: map[uint64]*peer{}}
	m.closing, m.close = context.WithCancel(context.Background())
	return m
}

// Start begins to talk to nodes, of which this one may be one. Those with higher numbers connect to
// port.
func (m *Mesh) Start(port *PeerListener, nodes []Node, groups RaftGroups, letters MessageHandler) {
	m.groups, m.messages = groups, letters
	m.SetNodes(nodes)
	m.spawn(m.heartbeat)
	m.spawn(m.remember)
	port.mesh.Store(m)
	m.spawn(m.contact)
}

// remember has what is known of other nodes saved now and then, until Close.
func (m *Mesh) remember() {
	tick := time.NewTicker(saveTime)
	defer tick.Stop()
	for {
		select {
		case <-m.closing.Done():
			return
		case <-tick.C:
			m.o.HighWater.save()
		}
	}
}

// SetNodes says who belongs to the cluster. Nodes that do no more are not talked to.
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
			p.list(n.Address)
		default:
			p = newPeer(m, &n)
			m.peers[n.Number] = p
			if n.Number < m.o.Self.Number {
				m.running.Go(p.dial)
			}
		}
	}
	for number, p := range m.peers {
		if !slices.ContainsFunc(nodes, func(n Node) bool { return n.Number == number }) {
			delete(m.peers, number)
			p.leave()
		}
	}
}

func (m *Mesh) peer(number uint64) *peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.peers[number]
}

func (m *Mesh) all() []*peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	list := make([]*peer, 0, len(m.peers))
	for _, p := range m.peers {
		list = append(list, p)
	}
	return list
}

// Others gives the numbers of the other nodes of the cluster, whether there are links to them or
// not.
func (m *Mesh) Others() (list []uint64) {
	for _, p := range m.all() {
		list = append(list, p.number)
	}
	return list
}

// Up tells whether there is a link to a node. To this node there always is.
func (m *Mesh) Up(node uint64) bool {
	if node == m.o.Self.Number {
		return true
	}
	p := m.peer(node)
	return p != nil && p.link.Load() != nil
}

// errAway: a node is none that this one knows.
var errAway = errors.New("there is no such node")

// Connect makes a connection to a node of its own, for the Visit there, and says which version of
// the protocol both speak.
func (m *Mesh) Connect(node uint64) (c net.Conn, version int, err error) {
	p := m.peer(node)
	if p == nil {
		return nil, 0, errAway
	}
	if c, err = p.open(forClient); err != nil {
		return nil, 0, err
	}
	giveUpAfter(c, lentTime)
	return bare(c), min(newestProtocol, int(p.newest.Load())), nil
}

// spawn runs f, which ends with Close, unless that was called.
func (m *Mesh) spawn(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closing.Err() == nil {
		m.running.Go(f)
	}
}

// Close ends all links.
func (m *Mesh) Close() {
	m.mu.Lock()
	m.close()
	m.mu.Unlock()
	m.running.Wait()
}
