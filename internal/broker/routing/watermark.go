package routing

import (
	"cmp"
	"encoding/binary"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// A client that gets no response connects to another node. Its previous node may read older packets
// afterwards, when it resumes after a pause or its network returns. These packets must not replace
// what the client has published since.
//
// Each node therefore sends its clock on the stream that also announces its connections. The last
// value from a peer is that peer's watermark: this node knows every connection that the peer
// accepted before it. While a watermark is late, any local connection may have been replaced.

const (
	// frameWatermark carries the sender's next connection number, as a uvarint.
	frameWatermark    = 45
	watermarkInterval = 100 * time.Millisecond
	// watermarkLifetime is how long after its watermark a linked peer cannot replace a connection
	// of this node unnoticed. To accept the client without this node's response, the peer must
	// first close the link or wait for takeoverTimeout.
	watermarkLifetime = mesh.MinSilence
	// recentWatermark is the maximum age of a watermark that KnowsTakeovers accepts as having been
	// sent after a pause of this process.
	recentWatermark = 500 * time.Millisecond
)

// sendWatermarks sends this node's clock until the link closes. It must be started after
// announceClients, because a watermark implies that all earlier connections have been announced.
func (n *PeerNodes) sendWatermarks(s *mesh.Stream) {
	tick := time.NewTicker(watermarkInterval)
	defer tick.Stop()
	for {
		// Subtract the time for which the peer has been silent. The watermark then stops advancing,
		// and expires on the peer before this node closes the link for silence.
		s.Add(frameWatermark, binary.AppendUvarint(nil, n.connects.next(n.self)-uint64(s.Silence().Microseconds())<<nodeBits))
		s.Flush()
		select {
		case <-s.Ended():
			return
		case <-tick.C:
		}
	}
}

// handleWatermark records a peer's watermark, unless this node may have been declared dead. Peers
// do not announce their connections to a dead node, which must close all its connections anyway, so
// the watermark would claim knowledge that this node lacks.
func (n *PeerNodes) handleWatermark(o *peerNode, number uint64) {
	n.connects.observe(number)
	if n.IsConfirmedAlive() {
		o.watermark.Store(number)
	}
}

// lastKnown returns the connection number up to which this node knows of all connections that have
// replaced one of its own. That is the lowest watermark of the live peers, with lifetime added for
// each linked peer. now is the current connection number, and the result never exceeds it.
func (n *PeerNodes) lastKnown(now uint64, lifetime time.Duration) uint64 {
	return n.lastKnownOf(func(*peerNode) bool { return true }, now, lifetime)
}

// lastKnownOf is like lastKnown, for the connections on some of the peers.
func (n *PeerNodes) lastKnownOf(includes func(*peerNode) bool, now uint64, lifetime time.Duration) uint64 {
	if living := n.living.Load(); living != nil {
		for _, node := range *living {
			if o := n.findPeer(node); o != nil && includes(o) {
				known := o.watermark.Load()
				if o.out.linked.Load() {
					known += uint64(lifetime.Microseconds()) << nodeBits
				}
				now = min(now, known)
			}
		}
	}
	return now
}

// pendingReleases holds the clocks of the takeover requests whose local connections are being
// closed, by the client's message.Message.Sender. The requesting node may have stopped waiting for
// the response. It is safe for concurrent use.
type pendingReleases struct {
	count atomic.Int64 // len(since)

	mu    sync.Mutex
	since map[uint64]uint64
}

// begin adds a takeover request until end is called. It keeps an earlier takeover request for the
// same client.
func (p *pendingReleases) begin(sender, clock uint64) (end func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.since[sender] != 0 {
		return func() {}
	}
	if p.since == nil {
		p.since = map[uint64]uint64{}
	}
	p.since[sender] = clock
	p.count.Add(1)
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.since, sender)
		p.count.Add(-1)
	}
}

// lastOwned is like lastKnown for the connection of one client, which a takeover request may have
// replaced.
func (n *PeerNodes) lastOwned(sender, now uint64) uint64 {
	return n.releases.bound(sender, n.lastKnown(now, watermarkLifetime))
}

// bound returns known, or the clock of the sender's pending takeover request if that is lower.
func (p *pendingReleases) bound(sender, known uint64) uint64 {
	if p.count.Load() > 0 {
		p.mu.Lock()
		defer p.mu.Unlock()
		known = min(known, cmp.Or(p.since[sender], known))
	}
	return known
}

// KnowsTakeovers reports whether this node has learned of the connections on other nodes that have
// replaced its own during a pause. It is safe for concurrent use.
func (n *PeerNodes) KnowsTakeovers() bool {
	now := n.connects.next(n.self)
	return n.lastKnown(now, recentWatermark) == now
}

// IsContested implements broker.RetainedVersions.
func (n *PeerNodes) IsContested(topic []byte, sender, connection uint64) bool {
	return n.followsUnknownTakeover(sender, connection, n.RetainedVersion(topic)) && !n.IsInMinority()
}

// followsUnknownTakeover reports whether a topic's retained message, which has the version current,
// was published through another node at a time when the given connection may already have been
// replaced without this node's knowledge.
func (n *PeerNodes) followsUnknownTakeover(sender, connection, current uint64) bool {
	const isWill = 1 << nodeBits
	if connection == 0 || current <= connection || uint8(current) == uint8(n.self) || current&isWill != 0 {
		return false
	}
	// Ignore an unreachable peer if its last watermark arrived while this node already had its
	// present link to the node that wrote the current message. That link has survived, so the
	// failure is the peer's, and this node's clients had no reason to reconnect elsewhere. Without
	// this exception, each node failure would delay all topics that are written through several
	// nodes.
	linkedAt := uint64(math.MaxUint64)
	for _, o := range *n.all.Load() {
		if uint8(o.number) == uint8(current) && o.out.linked.Load() {
			linkedAt = o.linkedAt.Load()
		}
	}
	matters := func(o *peerNode) bool { return o.out.linked.Load() || o.watermark.Load() < linkedAt }
	return n.releases.bound(sender, n.lastKnownOf(matters, current, watermarkLifetime)) != current
}

// isSuperseded reports whether the client of a connection has since retained a message on the topic
// of m through another node. A third node can relay that message before its connection is
// announced. current is the version of the topic.
func (n *PeerNodes) isSuperseded(m *message.Message, connection, current uint64) bool {
	if !n.followsUnknownTakeover(m.Sender, connection, current) {
		return false
	}
	stored := n.b.Retained.Get(m.Topic)
	if stored == nil {
		return false
	}
	defer stored.Release()
	return stored.Sender == m.Sender
}

// assignVersion returns the version of a retained message that replaces the version current.
// connection is the number of the client connection from which it was just read, or 0.
//
// If that connection may have been replaced, the version is from the last moment at which the
// connection was certainly current. The message is then older than any that the client has
// published on a new connection, which this node may not have received yet.
func (n *PeerNodes) assignVersion(sender, connection, current uint64) uint64 {
	now := n.connects.next(n.self)
	known := n.lastOwned(sender, now)
	if connection == 0 || known == now {
		return now
	}
	micros := (max(known, connection, current)>>nodeBits | 1) + 1 // odd values are for wills
	version := micros<<nodeBits | now&(1<<nodeBits-1)
	n.connects.observe(version)
	return version
}

// RankDisconnect implements broker.ConnectionReports. The will ranks like a last PUBLISH of its
// connection.
func (n *PeerNodes) RankDisconnect(will *message.Message, connection uint64) uint64 {
	if now := n.connects.next(n.self); n.lastOwned(will.Sender, now) == now {
		return 0
	}
	current := n.RetainedVersion(will.Topic)
	if n.isSuperseded(will, connection, current) {
		current = 0
	}
	return n.assignVersion(will.Sender, connection, current)
}

// maxMissedConnections limits the announcements that are kept for an unreachable peer. The limit
// matters if the cluster cannot declare that peer dead.
const maxMissedConnections = 1 << 16

// missedConnections holds the announcements that a live peer has missed because its link was down.
// They cannot be rebuilt from the connected clients, because a client may have disconnected by the
// time the link is back. It is safe for concurrent use.
type missedConnections struct {
	mu     sync.Mutex
	frames [][]byte // each is a kind and a body, without a will
}

func (m *missedConnections) add(frame []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.frames) < maxMissedConnections {
		m.frames = append(m.frames, frame)
	}
}

// take removes and returns the announcements.
func (m *missedConnections) take() [][]byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	frames := m.frames
	m.frames = nil
	return frames
}
