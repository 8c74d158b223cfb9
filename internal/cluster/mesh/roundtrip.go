package mesh

import (
	"encoding/binary"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// pingInterval is how often a link measures its round trip.
	pingInterval = time.Second
	// maxRoundTrip limits a measured round trip, so that a congested link cannot raise the timeouts
	// without bound.
	maxRoundTrip = 600 * time.Millisecond
)

// roundTripMeter estimates the round trip to a peer. It takes the shortest recent sample, because
// the others include time in send queues. It is safe for concurrent use.
type roundTripMeter struct {
	shortest atomic.Int64 // a time.Duration

	mu      sync.Mutex
	samples []time.Duration // oldest first
}

func (m *roundTripMeter) get() time.Duration { return time.Duration(m.shortest.Load()) }

// record adds a sample. The first sample of a new link replaces all others, because the link may
// take a different route than the previous one.
func (m *roundTripMeter) record(sample time.Duration, isFirst bool) {
	const kept = 5
	m.mu.Lock()
	defer m.mu.Unlock()
	if isFirst {
		m.samples = nil
	}
	m.samples = append(m.samples[max(0, len(m.samples)-kept+1):], min(sample, maxRoundTrip))
	m.shortest.Store(int64(slices.Min(m.samples)))
}

// RoundTrip returns the round trip of the current or last link to a node, without the time in send
// queues. It is at most 600 ms, and 0 if there has been no link.
func (m *Mesh) RoundTrip(node uint64) time.Duration {
	if p := m.peer(node); p != nil {
		return p.roundTrip.get()
	}
	return 0
}

// ping sends a framePing every pingInterval, until the link ends.
func (l *link) ping() error {
	tick := time.NewTicker(pingInterval)
	defer tick.Stop()
	for {
		select {
		case <-l.ended:
			return nil
		case <-tick.C:
			l.send(framePing, binary.AppendUvarint(nil, uint64(time.Since(l.createdAt))))
		}
	}
}

func (l *link) handlePong(body []byte) {
	if sent, n := binary.Uvarint(body); n > 0 {
		l.peer.roundTrip.record(time.Since(l.createdAt)-time.Duration(sent), false)
	}
}

// confirm is the last step of establishing a link. Both ends exchange single bytes in lockstep,
// until both have sent 1 in the same round. The first two rounds measure the round trip, so the
// failure detector knows it from the start. An end sends 0 for as long as the link is on probation.
func (l *link) confirm() error {
	c, began := l.conns[forBeats], time.Now()
	probation, timeout := l.peer.probationFor(l), helloTimeout
	for round := 0; ; round++ {
		var own, theirs [1]byte
		if round > 0 && time.Since(began) >= probation {
			own[0] = 1
		}
		_ = c.SetDeadline(time.Now().Add(timeout)) // after an error, Write fails
		if _, err := c.Write(own[:]); err != nil {
			return err
		}
		if _, err := io.ReadFull(c, theirs[:]); err != nil {
			return err
		}
		if round == 1 {
			l.firstRoundTrip = time.Since(began)
			timeout = time.Duration(l.peer.missableBeats(l.firstRoundTrip)) * heartbeatInterval
		}
		if own[0] == 1 && theirs[0] == 1 {
			return c.SetDeadline(time.Time{})
		}
		if round > 0 {
			time.Sleep(heartbeatInterval)
		}
	}
}

// missableBeats returns the number of heartbeats that the peer may miss before its link is closed.
// It adds two round trips, which TCP may need to retransmit a lost heartbeat.
func (p *peer) missableBeats(roundTrip time.Duration) int32 {
	configured := int32(p.mesh.o.FailureTimeout / heartbeatInterval)
	return max(p.detector.threshold(), configured) + int32(2*min(roundTrip, maxRoundTrip)/heartbeatInterval)
}

// Client requests wait for any node that has a link, and each new link counts as contact with that
// node. A node whose links keep failing (flapping) would therefore delay clients forever, and never
// be declared dead. As in BGP's route flap damping (RFC 2439), a direct link to such a node must
// first stay up without being used. This period is the link's probation. A relayed link has no
// probation, because the relay's own links have passed that test.
const (
	// stableTime is the shortest life of a link that does not count as a flap. It is also the
	// length of a probation.
	stableTime = 2 * time.Second
	// maxFlaps is the number of consecutive flaps after which new links are on probation.
	maxFlaps = 2
	// flapRetention is how long new links are on probation after the last flap.
	flapRetention = time.Minute
)

// flapCounter counts the consecutive direct links to a peer that ended within stableTime.
type flapCounter struct {
	count  int
	lastAt time.Time
}

func (f *flapCounter) isOnProbation() bool {
	return f.count >= maxFlaps && time.Since(f.lastAt) < flapRetention
}

// recordLinkEnd counts l as a flap if it was short.
func (p *peer) recordLinkEnd(l *link) {
	if l.via != 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := &p.flaps; time.Since(l.createdAt) < stableTime+5*l.firstRoundTrip {
		f.count, f.lastAt = f.count+1, time.Now()
	} else {
		*f = flapCounter{}
	}
}

// probationFor returns how long the new link l must work before this node uses it. There is no
// probation while this node lacks a majority, because it may need the link to reach one.
func (p *peer) probationFor(l *link) time.Duration {
	hasMajority := p.mesh.hasMajority()
	p.mu.Lock()
	defer p.mu.Unlock()
	if hasMajority && l.via == 0 && p.flaps.isOnProbation() {
		return stableTime
	}
	return 0
}

// IsFlapping reports whether a node has no link because its last ones failed soon after they
// opened.
func (m *Mesh) IsFlapping(node uint64) bool {
	p := m.peer(node)
	if p == nil || p.link.Load() != nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.flaps.isOnProbation()
}

// IsSlow reports whether a node has a link whose round trip exceeds Options.FailureTimeout.
func (m *Mesh) IsSlow(node uint64) bool { return m.Up(node) && m.RoundTrip(node) > m.o.FailureTimeout }
