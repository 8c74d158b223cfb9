package cluster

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

	"github.com/millrace-mq/millrace/internal/clock"
)

// Versions of the protocol between nodes that this program speaks.
const (
	oldestProtocol = 3
	newestProtocol = 7 // see StampProtocol
	logEndProtocol = 4 // knows frameLogEnd
)

// ResumeProtocol is the first version in which ordinary messages outlive the link that they went
// on, and are answered for one by one.
const ResumeProtocol = 6

// StampProtocol is the first version in which an ordinary message says where and when it was
// published.
const StampProtocol = 7

// detourProtocol is the first version that takes connections on to a third node, and knows who
// knocks.
const detourProtocol = 6

// magic begins every connection but those of gRPC.
const magic = "MILLRACE"

// helloTime bounds how long a connection may take until both sides have said hello.
const helloTime = 2 * time.Second

// maxHello is the length of the longest hello, in bytes.
const maxHello = 4 << 10

// connectionPurpose is what a connection is for.
type connectionPurpose string

const (
	forFrames   connectionPurpose = "frames"
	forBeats    connectionPurpose = "beats"
	forSnapshot connectionPurpose = "snapshot"
	forClient   connectionPurpose = "client"
	forDetour   connectionPurpose = "via"   // see Mesh.carry
	forContact  connectionPurpose = "knock" // see Mesh.contact
)

// connectRequest says what the dialling node wants the connection for.
type connectRequest struct {
	For  connectionPurpose `json:"for,omitempty"`
	Link uint64            `json:"link,omitempty"` // which the connection belongs to
	// the third node that the connection goes over; 0: none
	Over   uint64 `json:"over,omitempty"`
	Onward uint64 `json:"onward,omitempty"` // forDetour: the node to be carried to
}

// hello is what each side says first.
type hello struct {
	Oldest  int    `json:"oldest"`
	Newest  int    `json:"newest"`
	Cluster string `json:"cluster"`
	Node    uint64 `json:"node"`
	Folder  string `json:"folder"`
	Address string `json:"address,omitempty"`
	To      uint64 `json:"to,omitempty"` // whom the dialler means
	connectRequest
	Token   string `json:"token,omitempty"`
	Refusal string `json:"refusal,omitempty"`
	Start   LogEnd `json:"start"` // where its log ended when it started
	Known   LogEnd `json:"known"` // and what it knows of the other side
	Waits   bool   `json:"waits"` // it has no links to a majority
	// earlier builds leave it out
	Time clock.Reading `json:"time,omitzero"`
	Fill string        `json:"fill"`
}

// filling makes a hello longer than a packet: a way on which only short ones arrive is none, and is
// not to look like one.
var filling = strings.Repeat(".", 1500)

var (
	// errRefused: one side does not want to talk to the other.
	errRefused = errors.New("refused")
	// errOutdated: see RollbackDetector.
	errOutdated = errors.New("the data folder of this node is an old copy")
)

// hello gives that of this node to another one.
func (m *Mesh) hello(to uint64) *hello {
	id := &m.o.Self
	return &hello{
		Oldest: oldestProtocol, Newest: newestProtocol, Cluster: m.o.Cluster, Node: id.Number, Folder: id.Folder, Address: m.o.Where(),
		Start: m.o.HighWater.start, Known: m.o.HighWater.of(to), Waits: !m.majority(), Time: m.o.Clock.Reading(), Fill: filling,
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

// readHello reads no byte more than the hello has.
func readHello(r io.Reader) (*hello, error) {
	var head [len(magic) + 4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := binary.LittleEndian.Uint32(head[len(magic):])
	if !bytes.HasPrefix(head[:], []byte(magic)) || n > maxHello {
		return nil, errors.New("what answers is no node of a cluster")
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

// HelloInfo says which two nodes a connection is between, as read from its hello. It is for those
// who stand between nodes to lose what they say.
type HelloInfo struct {
	Address string // of the node that speaks; "": there is no such word
	To      uint64 // number of the one that it has dialled; 0: it only looks who is there
	Over    uint64 // number of a third one, which has dialled for it; 0: none
}

// Introduced reads them, and no byte more.
func Introduced(r io.Reader) HelloInfo {
	h, err := readHello(r)
	if err != nil {
		return HelloInfo{}
	}
	if h.For == forContact {
		h.To = 0
	}
	return HelloInfo{h.Address, h.To, h.Over}
}

// greet says hello on a connection that this node dialled, and hears whether the other side agrees.
func (m *Mesh) greet(c net.Conn, p *peer, w connectRequest) error {
	_ = c.SetDeadline(time.Now().Add(helloTime))
	mine := m.hello(p.number)
	mine.To, mine.connectRequest, mine.Token = p.number, w, m.o.Token
	if err := writeHello(c, mine); err != nil {
		return err
	}
	theirs, err := readHello(c)
	if err != nil {
		return err
	}
	if m.outdated(theirs) {
		return errOutdated
	}
	if theirs.Refusal != "" {
		return fmt.Errorf("%w by the other side: %s", errRefused, theirs.Refusal)
	}
	if _, why := m.judge(theirs); why != "" {
		return fmt.Errorf("%w: %s", errRefused, why)
	}
	p.newest.Store(int32(theirs.Newest))
	m.o.Clock.Hear(theirs.Time)
	return c.SetDeadline(time.Time{})
}

// welcome answers a hello, and gives it with the node that it came from. stranger is why nobody is
// welcome who comes by that connection, or nil. Who has not proven to be a node hears nothing of
// the cluster.
func (m *Mesh) welcome(c net.Conn, r io.Reader, stranger error) (*peer, *hello, error) {
	theirs, err := readHello(r)
	if err != nil {
		return nil, nil, err
	}
	answer := m.hello(theirs.Node)
	p, why := m.judge(theirs)
	switch {
	case stranger != nil:
		answer, why = &hello{Oldest: oldestProtocol, Newest: newestProtocol}, stranger.Error()
	case !sameToken(theirs.Token, m.o.Token):
		answer, why = &hello{Oldest: oldestProtocol, Newest: newestProtocol}, "it has another cluster.token"
	case why == "" && theirs.To != m.o.Self.Number && theirs.For != forContact:
		why = fmt.Sprintf("node %d is wanted, and this is node %d", theirs.To, m.o.Self.Number)
	case theirs.To == m.o.Self.Number && m.outdated(theirs):
		// else it is another node that it knows to have come so far
		why = errOutdated.Error()
	}
	answer.Refusal = why
	if err := writeHello(c, answer); err != nil {
		return nil, nil, err
	}
	if why != "" {
		return nil, nil, fmt.Errorf("%w: %s", errRefused, why)
	}
	p.setAddress(theirs.Address)
	p.called(c.RemoteAddr(), theirs)
	p.newest.Store(int32(theirs.Newest))
	m.o.Clock.Hear(theirs.Time)
	return p, theirs, c.SetDeadline(time.Time{})
}

// judge says which node a hello is from, or what is wrong with it.
func (m *Mesh) judge(h *hello) (p *peer, why string) {
	switch p = m.peer(h.Node); {
	case h.Oldest > newestProtocol || h.Newest < oldestProtocol:
		return nil, fmt.Sprintf("it speaks versions %d to %d of the protocol between nodes, and the other side %d to %d: upgrade the older one",
			h.Oldest, h.Newest, oldestProtocol, newestProtocol)
	case h.Cluster != m.o.Cluster:
		return nil, fmt.Sprintf("it is of cluster %s, and the other side of %s", h.Cluster, m.o.Cluster)
	case p == nil:
		return nil, fmt.Sprintf("there is no node %d in the cluster: it was removed, or has just joined", h.Node)
	case p.folder != h.Folder:
		return nil, fmt.Sprintf("node %d had another data folder: one that has lost its data joins as a new node", h.Node)
	}
	if before := m.o.HighWater.of(h.Node); h.Start.forgot(&before) {
		if !p.old.Swap(true) {
			m.o.Log.Warn("another node has an old copy of its folder, and is not let in; this one has a newer one: keep it", "node", h.Node, "name", p.name)
		}
		return nil, fmt.Sprintf("node %d had more in its data folder, which is an old copy: without one it joins as a new node", h.Node)
	}
	return p, ""
}

// outdated tells whether another node of the cluster knows, or has known, this one to have had more
// than it started with: see RollbackDetector. Then no link stays.
func (m *Mesh) outdated(theirs *hello) bool {
	if theirs.Cluster != m.o.Cluster || !m.o.HighWater.outdated(theirs) {
		return false
	}
	for _, p := range m.all() {
		if l := p.link.Load(); l != nil {
			l.end(errOutdated.Error())
		}
	}
	return true
}

// majority tells whether there are links to so many nodes that they are one with this.
func (m *Mesh) majority() bool {
	all, up := m.all(), 1
	for _, p := range all {
		if p.link.Load() != nil {
			up++
		}
	}
	return 2*up > len(all)+1
}

func sameToken(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }
