package cluster

import (
	"net"
	"sync/atomic"
)

// Traffic is the bytes of frames that went to a node and came from it, since this node started.
type Traffic struct{ Sent, Received uint64 }

// Traffic gives that of each other node, by number.
func (m *Mesh) Traffic() map[uint64]Traffic {
	all := map[uint64]Traffic{}
	for _, p := range m.all() {
		all[p.number] = Traffic{p.traffic.sent.Load(), p.traffic.received.Load()}
	}
	return all
}

type trafficCounters struct{ sent, received atomic.Uint64 }

// countedConn is a connection whose bytes are counted.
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

// count counts what goes over a connection, unless it is for heartbeats.
func (p *peer) count(what connectionPurpose, c net.Conn) net.Conn {
	if what == forBeats {
		return c
	}
	return countedConn{c, &p.traffic}
}
