package mesh

import (
	"net"
	"sync/atomic"
)

// Traffic is the number of frame bytes sent to and received from one peer since this node started.
type Traffic struct {
	Sent, Received uint64
	Frames         uint64 // number of frames sent
}

// Traffic returns the traffic of each peer, keyed by node number.
func (m *Mesh) Traffic() map[uint64]Traffic {
	all := map[uint64]Traffic{}
	for _, p := range m.allPeers() {
		all[p.number] = Traffic{p.traffic.sent.Load(), p.traffic.received.Load(), p.traffic.frames.Load()}
	}
	return all
}

type trafficCounters struct{ sent, received, frames atomic.Uint64 }

// countedConn is a connection that counts the bytes read and written.
type countedConn struct {
	net.Conn
	t *trafficCounters
}

func (c countedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.t.received.Add(uint64(n))
	return n, err
}

func (c countedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.t.sent.Add(uint64(n))
	return n, err
}

// countTraffic wraps a connection so that its bytes count towards the peer's traffic. Heartbeat
// connections are returned unwrapped.
func (p *peer) countTraffic(what connectionPurpose, c net.Conn) net.Conn {
	if what == forBeats {
		return c
	}
	return countedConn{c, &p.traffic}
}
