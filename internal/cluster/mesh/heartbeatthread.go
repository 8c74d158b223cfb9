package mesh

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync/atomic"
)

// A node whose heartbeats are late appears dead, and Go code runs late on a busy machine. Even a
// high-priority thread needs a P (a processor of the Go scheduler) to run Go code, and every P may
// be held by a thread that is waiting for a CPU. With 40 other busy threads on two CPUs, live nodes
// are then considered dead every few seconds.
//
// Heartbeats are therefore encoded in advance and sent by a thread that does not need the Go
// scheduler; see heartbeatThread.

// beatQueueSize is the number of heartbeats that are encoded in advance. If none of the process's
// Go code gets scheduled, the process still appears alive until these heartbeats are used up.
const beatQueueSize = maxMissedBeats

// heartbeatQueue is a ring buffer of heartbeats for one peer, already encoded for the wire. One
// goroutine adds to it, and the heartbeat thread sends from it.
type heartbeatQueue struct {
	fd     int    // duplicate of the connection's file descriptor
	put    uint32 // total heartbeats queued (put) and sent (sent); both accessed atomically
	sent   uint32
	broken uint32 // 1 after a send has failed; accessed atomically
	beats  [32]struct {
		size  int
		bytes [64]byte // a one-byte heartbeat takes 23 bytes with TLS
	}
}

var errBeatQueue = errors.New("failed to send a heartbeat")

// needsRefill reports whether fewer than beatQueueSize heartbeats are queued.
func (q *heartbeatQueue) needsRefill() bool {
	return atomic.LoadUint32(&q.put)-atomic.LoadUint32(&q.sent) < beatQueueSize
}

func (q *heartbeatQueue) err() error {
	if atomic.LoadUint32(&q.broken) != 0 {
		return errBeatQueue
	}
	return nil
}

// Write queues one encoded heartbeat. The ring buffer has more than beatQueueSize slots, because
// TLS may also write records that are not heartbeats.
func (q *heartbeatQueue) Write(b []byte) (int, error) {
	put := atomic.LoadUint32(&q.put)
	at := &q.beats[put%uint32(len(q.beats))]
	if len(b) > len(at.bytes) || put-atomic.LoadUint32(&q.sent) == uint32(len(q.beats)) {
		return 0, errBeatQueue
	}
	at.size = copy(at.bytes[:], b)
	atomic.StoreUint32(&q.put, put+1)
	return len(b), nil
}

// rawSocket is a connection to another node, underneath any TLS layer.
type rawSocket struct {
	net.Conn
	beats *heartbeatQueue // if not nil, writes are queued here instead of being sent immediately
	data  io.ReadWriter   // reads and writes Conn
}

func newRawSocket(c net.Conn) *rawSocket { return &rawSocket{Conn: c, data: newSocketIO(c)} }

func (s *rawSocket) Read(b []byte) (int, error) { return s.data.Read(b) }

func (s *rawSocket) Write(b []byte) (int, error) {
	if s.beats != nil {
		return s.beats.Write(b)
	}
	return s.data.Write(b)
}

// unwrapSocket removes the rawSocket wrapper from a connection, if it has one. Direct polling by an
// event loop and vectored writes both require an unwrapped connection.
func unwrapSocket(c net.Conn) net.Conn {
	if s, ok := c.(*rawSocket); ok {
		return s.Conn
	}
	return c
}

// socketOf returns the rawSocket underneath a connection created by dial or PeerListener. It
// unwraps repeatedly because a relayed connection has two TLS layers.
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
