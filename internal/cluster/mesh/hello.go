package mesh

import (
	"bytes"
	"crypto/subtle"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// The range of peer protocol versions that this build supports. Each release also supports the
// protocol versions of the previous release. Development builds used the versions below
// firstProtocol.
const (
	firstProtocol  = 24
	oldestProtocol = firstProtocol
	newestProtocol = firstProtocol
)

// ProtocolRange is the range of peer protocol versions that a node supports.
type ProtocolRange struct {
	Oldest int `json:"oldest"`
	Newest int `json:"newest"`
}

// SupportedProtocols returns the range of this build.
func SupportedProtocols() ProtocolRange { return ProtocolRange{oldestProtocol, newestProtocol} }

// Check returns an error unless this build supports a version in the range. Both nodes log the
// error, so its text does not depend on which of them created it.
func (r ProtocolRange) Check() error {
	switch {
	case r.Newest < firstProtocol:
		return errors.New("incompatible cluster protocol versions: one node runs a development build of Millrace, which cannot form a cluster with other versions; " +
			"run the same version on all nodes (see millrace version), and give the nodes of the development build empty data directories")
	case r.Oldest > newestProtocol || r.Newest < oldestProtocol:
		return fmt.Errorf("incompatible cluster protocol versions: one node supports %d to %d, the other %d to %d; upgrade the older node",
			r.Oldest, r.Newest, oldestProtocol, newestProtocol)
	}
	return nil
}

// magic is the prefix of every connection between nodes, except gRPC connections.
const magic = "MILLRACE"

// helloTimeout limits the time to establish a connection and to exchange hellos.
const helloTimeout = 2 * time.Second

// maxHello is the maximum size of a hello, in bytes.
const maxHello = 4 << 10

// connectionPurpose identifies the type of traffic that a connection carries.
type connectionPurpose string

const (
	forFrames   connectionPurpose = "frames"
	forBeats    connectionPurpose = "beats"
	forSnapshot connectionPurpose = "snapshot"
	forClient   connectionPurpose = "client"
	forStandby  connectionPurpose = "standby"
	forRelay    connectionPurpose = "via"   // relay to another node; see Mesh.relay
	forContact  connectionPurpose = "knock" // address announcement; see Mesh.rediscoverLoop
)

// connectRequest is the part of a hello in which the dialing node states the purpose of the
// connection.
type connectRequest struct {
	For  connectionPurpose `json:"for,omitempty"`
	Link uint64            `json:"link,omitempty"` // ID of the link that the connection belongs to
	// Relay is the node that relays the connection, or 0 for a direct connection.
	Relay       uint64 `json:"over,omitempty"`
	RelayTarget uint64 `json:"onward,omitempty"` // final destination of a forRelay connection
}

// hello is the handshake message that each side sends at the start of a connection.
type hello struct {
	ProtocolRange
	Cluster string `json:"cluster"`
	Node    uint64 `json:"node"`
	Folder  string `json:"folder"`
	Address string `json:"address,omitempty"`
	To      uint64 `json:"to,omitempty"` // the node that the dialer intends to reach
	connectRequest
	Token         string `json:"token,omitempty"`
	Refusal       string `json:"refusal,omitempty"`
	Start         LogEnd `json:"start"` // end of the sender's log when its process started
	ReceiverEnd   LogEnd `json:"known"` // end of the receiver's log, as last seen by the sender
	LacksMajority bool   `json:"waits"` // true if the sender is not linked to a majority
	// Removed is set in a hello response to notify the dialing node that it is no longer a member
	// of the cluster.
	Removed bool `json:"removed,omitempty"`
	// Time is the sender's clock reading.
	Time clock.Reading `json:"time,omitzero"`
	// Supports is the highest feature level that the sender's binary supports.
	Supports feature.Level `json:"supports,omitempty"`
	Padding  string        `json:"fill"`
}

// helloPadding makes a hello larger than one packet, so that the handshake fails on a network path
// that drops full-size packets.
var helloPadding = strings.Repeat(".", 1500)

var (
	// errRefused means that one of the two nodes refused the connection.
	errRefused = errors.New("refused")
	// errOutdated means that this node's data directory was rolled back; see RollbackDetector.
	errOutdated = errors.New("the data directory of this node is an outdated copy")
)

// hello returns this node's hello for the node with the given number.
func (m *Mesh) hello(to uint64) *hello {
	id := &m.o.Self
	return &hello{
		ProtocolRange: SupportedProtocols(), Cluster: m.o.Cluster, Node: id.Number, Folder: id.Folder, Address: m.o.AdvertisedAddress(),
		Start: m.o.RollbackDetector.start, ReceiverEnd: m.o.RollbackDetector.peerEnd(to), LacksMajority: !m.hasMajority(), Time: m.o.Clock.Reading(), Padding: helloPadding,
		Supports: feature.Supported(),
	}
}

func writeHello(c net.Conn, h *hello) error {
	b, err := json.Marshal(h)
	if err != nil {
		return err
	}
	out := binary.LittleEndian.AppendUint32([]byte(magic), uint32(len(b)))
	_, err = c.Write(append(out, b...))
	return err
}

// readHello reads one hello, without reading past its end.
func readHello(r io.Reader) (*hello, error) {
	var head [len(magic) + 4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := binary.LittleEndian.Uint32(head[len(magic):])
	if !bytes.HasPrefix(head[:], []byte(magic)) || n > maxHello {
		return nil, errors.New("the remote end is not a Millrace cluster node")
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, err
	}
	h := new(hello)
	if err := json.Unmarshal(b, h); err != nil {
		return nil, fmt.Errorf("malformed hello: %w", err)
	}
	return h, nil
}

// HelloInfo identifies the nodes at the ends of a connection, as read from its hello. It is used by
// fault-injection proxies between nodes.
type HelloInfo struct {
	Address string // address of the dialing node; empty if no hello could be read
	To      uint64 // number of the dialed node; 0 for an address announcement
	Over    uint64 // number of the relaying node; 0 for a direct connection
}

// ReadHelloInfo reads one hello from r, without reading past its end. It returns the zero value on
// error.
func ReadHelloInfo(r io.Reader) HelloInfo {
	h, err := readHello(r)
	if err != nil {
		return HelloInfo{}
	}
	if h.For == forContact {
		h.To = 0
	}
	return HelloInfo{h.Address, h.To, h.Relay}
}

// clientHandshake sends this node's hello on a connection that it dialed, and validates the peer's
// response.
func (m *Mesh) clientHandshake(c net.Conn, p *peer, w connectRequest) error {
	_ = c.SetDeadline(time.Now().Add(helloTimeout))
	mine := m.hello(p.number)
	mine.To = p.number
	mine.connectRequest = w
	mine.Token = m.o.Token
	if err := writeHello(c, mine); err != nil {
		return err
	}
	theirs, err := readHello(c)
	if err != nil {
		return err
	}
	if err := theirs.Check(); err != nil {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	m.checkRemoval(theirs)
	if m.checkRollback(theirs) {
		return errOutdated
	}
	if theirs.Refusal != "" {
		return fmt.Errorf("%w by the remote node: %s", errRefused, theirs.Refusal)
	}
	from, why := m.validateHello(theirs)
	if why != "" {
		return fmt.Errorf("%w: %s", errRefused, why)
	}
	from.level.Store(int64(theirs.Supports))
	m.o.Clock.SyncWithPeer(theirs.Time)
	return c.SetDeadline(time.Time{})
}

// serverHandshake reads and answers the hello on an accepted connection, and returns the peer and
// the hello that the peer sent. ownerErr is the error from the socket owner check; if it is not
// nil, the connection is refused with that error. A peer that fails authentication receives no
// information about the cluster. The peer is nil for a standby.
func (m *Mesh) serverHandshake(c net.Conn, r io.Reader, ownerErr error) (*peer, *hello, error) {
	theirs, err := readHello(r)
	if err != nil {
		return nil, nil, err
	}
	answer := m.hello(theirs.Node)
	answer.Removed = m.isFromRemovedNode(theirs)
	p, why := m.validateHello(theirs)
	switch {
	case ownerErr != nil:
		answer, why = &hello{ProtocolRange: SupportedProtocols()}, ownerErr.Error()
	case !sameToken(theirs.Token, m.o.Token):
		answer, why = &hello{ProtocolRange: SupportedProtocols()}, "the two nodes have different values for cluster.token"
	case theirs.For == forStandby:
		why = m.validateStandby(theirs)
	case why == "" && theirs.To != m.o.Self.Number && theirs.For != forContact:
		why = fmt.Sprintf("expected node %d at this address, but found node %d", theirs.To, m.o.Self.Number)
	case theirs.To == m.o.Self.Number && m.checkRollback(theirs):
		// Check for a rollback only if the hello is addressed to this node. Otherwise the hello's
		// ReceiverEnd describes the log of a different node.
		why = errOutdated.Error()
	}
	answer.Refusal = why
	if err := writeHello(c, answer); err != nil {
		return nil, nil, err
	}
	if why != "" {
		return nil, nil, fmt.Errorf("%w: %s", errRefused, why)
	}
	if theirs.For == forStandby {
		return nil, theirs, nil
	}
	p.setAddress(theirs.Address)
	p.recordObservedAddress(c.RemoteAddr(), theirs)
	p.level.Store(int64(theirs.Supports))
	m.o.Clock.SyncWithPeer(theirs.Time)
	return p, theirs, c.SetDeadline(time.Time{})
}

// validateHello returns the peer that sent a hello, or the reason for refusing it.
func (m *Mesh) validateHello(h *hello) (p *peer, why string) {
	if err := h.Check(); err != nil {
		return nil, err.Error()
	}
	p = m.peer(h.Node)
	switch {
	case h.Cluster != m.o.Cluster:
		return nil, fmt.Sprintf("the nodes belong to different clusters: %s and %s", h.Cluster, m.o.Cluster)
	case h.Supports < m.requiredLevel():
		return nil, fmt.Sprintf("the cluster is at feature level %d, and node %d supports level %d: upgrade that node", m.requiredLevel(), h.Node, h.Supports)
	case m.removed.Load():
		return nil, fmt.Sprintf("node %d was removed from the cluster", m.o.Self.Number)
	case p == nil:
		return nil, fmt.Sprintf("node %d is not a known cluster member: it was removed, or joined only a moment ago", h.Node)
	case p.folder != h.Folder:
		return nil, fmt.Sprintf("node %d has a different data directory than when it joined; a node that lost its data must join as a new node", h.Node)
	}
	if before := m.o.RollbackDetector.peerEnd(h.Node); h.Start.rolledBackFrom(&before) {
		if !p.rollbackLogged.Swap(true) {
			m.o.Log.Warn("refused a connection from another node whose data directory is an outdated copy; do not delete the local node's data directory, which has the newer data", "node", h.Node, "name", p.name)
		}
		return nil, fmt.Sprintf("the data directory of node %d is an outdated copy; start that node with an empty data directory to join as a new node", h.Node)
	}
	return p, ""
}

// checkRollback reports whether this hello or an earlier one shows that this node's data directory
// was rolled back; see RollbackDetector. If so, it closes all links.
func (m *Mesh) checkRollback(theirs *hello) bool {
	if theirs.Cluster != m.o.Cluster || !m.o.RollbackDetector.checkHello(theirs) {
		return false
	}
	m.endLinks(errOutdated.Error())
	return true
}

// hasMajority reports whether this node and its linked peers form a majority of the cluster.
func (m *Mesh) hasMajority() bool {
	all, up := m.allPeers(), 1
	for _, p := range all {
		if p.link.Load() != nil {
			up++
		}
	}
	return 2*up > len(all)+1
}

func sameToken(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }
