package cluster

import (
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
)

// Beats that are late look like death, and Go code is late on a busy machine: whatever rank its
// thread has, it waits for one of Go's processors, and those are with threads that wait for the
// machine's. With 40 other busy threads on two processors living nodes were taken for dead every
// few seconds. So beats are made in advance, and a thread that needs nothing of Go sends
// them: see beats.

// beatQueueSize is how many beats are made in advance: for so long a node counts as alive that
// runs, but none of its Go code does.
const beatQueueSize = mostSilence

// heartbeatQueue holds heartbeats for another node, encoded as they go over the wire. One goroutine
// puts them, one thread sends them.
type heartbeatQueue struct {
	fd     int    // the connection's, by a number of its own
	put    uint32 // how many ever were, of both: atomic
	sent   uint32
	broken uint32 // 1: the connection did not take one; atomic
	beats  [32]struct {
		size  int
		bytes [64]byte // TLS makes 23 of one
	}
}

var errBeatQueue = errors.New("a beat was not taken")

// wanted tells whether there is to be another beat.
func (s *heartbeatQueue) wanted() bool {
	return atomic.LoadUint32(&s.put)-atomic.LoadUint32(&s.sent) < beatQueueSize
}

func (s *heartbeatQueue) err() error {
	if atomic.LoadUint32(&s.broken) != 0 {
		return errBeatQueue
	}
	return nil
}

// Write puts a beat. There is room for some more than are wanted, as TLS may have something to say.
func (s *heartbeatQueue) Write(b []byte) (int, error) {
	put := atomic.LoadUint32(&s.put)
	at := &s.beats[put%uint32(len(s.beats))]
	if len(b) > len(at.bytes) || put-atomic.LoadUint32(&s.sent) == uint32(len(s.beats)) {
		return 0, errBeatQueue
	}
	at.size = copy(at.bytes[:], b)
	atomic.StoreUint32(&s.put, put+1)
	return len(b), nil
}

// rawSocket is a connection with another node, below TLS if there is any.
type rawSocket struct {
	net.Conn
	beats *heartbeatQueue // gets what is written, to be sent in time; nil: it is sent at once
}

func (s *rawSocket) Write(b []byte) (int, error) {
	if s.beats != nil {
		return s.beats.Write(b)
	}
	return s.Conn.Write(b)
}

// bare is a connection as others get it: event loops drive one of the kernel's themselves, and any
// other by goroutines. The kernel also takes many pieces with one call from it alone.
func bare(c net.Conn) net.Conn {
	if s, ok := c.(*rawSocket); ok {
		return s.Conn
	}
	return c
}

// socketOf gives that of a connection which dial or PeerListener made. A detour has TLS within TLS.
func socketOf(c net.Conn) *rawSocket {
	for {
		switch t := c.(type) {
		case countedConn:
			c = t.Conn
		case *tls.Conn:
			c = t.NetConn()
		default:
			return c.(*rawSocket)
		}
	}
}
