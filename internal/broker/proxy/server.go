package proxy

import (
	"encoding/binary"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// SessionHost is the broker on the node that owns the sessions. Its methods run on the mux's loop.
type SessionHost interface {
	// Serves passes true to done once this node serves the shard, or false once another node does.
	// done may run on any goroutine.
	Serves(shard int, done func(here bool))
	// IsStored reports whether a client has a durable session.
	IsStored(clientID string) bool
	// Accept returns the handler for a new stream with an encoded Header, or nil to refuse it.
	Accept(stream *netpoll.Conn, header []byte) netpoll.Handler
	// Find returns the handler of a client that is connected through mux, or nil.
	Find(mux *netpoll.Mux, clientID string) netpoll.Handler
	// Disconnect disconnects a client because the node with its socket is stopping or draining.
	Disconnect(t *netpoll.Turn, client netpoll.Handler, server string)
	// Revoke disconnects a client that the node with its socket refuses.
	Revoke(t *netpoll.Turn, client netpoll.Handler, refusal error)
	// DiscardWill reports that the client has sent a normal DISCONNECT, which follows later.
	DiscardWill(client netpoll.Handler)
	// Closing reports why the node with the socket has closed it. The stream ends next.
	Closing(client netpoll.Handler, cause session.DisconnectCause, hasWillGrace bool)
	// Moving reports that the client stays connected, and goes to another owner of its session.
	Moving(t *netpoll.Turn, client netpoll.Handler)
	// PublisherStopped is the reply to StopPublisher.
	PublisherStopped(t *netpoll.Turn, client netpoll.Handler)
	// SetTopicAlias maps one of the client's topic aliases.
	SetTopicAlias(client netpoll.Handler, alias uint16, topic []byte)
	// IsIdle reports whether no other client is affected while a client's stream stays open.
	IsIdle(client netpoll.Handler) bool
	// NextVersion returns the current time as a version of retained messages.
	NextVersion() uint64
	// Pacer returns the node's pacer.
	Pacer() *fairshare.Pacer
}

// Server serves the clients that other nodes proxy to this one. The zero value is ready, and safe
// for concurrent use.
type Server struct {
	served atomic.Uint64 // number of muxes so far

	mu    sync.Mutex
	muxes []*muxServer
}

// Serve serves the clients that a node proxies over conn. The loops take turns.
func (s *Server) Serve(loops []*netpoll.Loop, node uint64, conn net.Conn, sessions SessionHost) error {
	loop := loops[s.served.Add(1)%uint64(len(loops))]
	return loop.Multiplex(conn, func(mux *netpoll.Mux) netpoll.MuxHandler {
		m := &muxServer{server: s, sessions: sessions, loop: loop, mux: mux, node: node}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.muxes = append(s.muxes, m)
		return m
	})
}

func (s *Server) each(node uint64, visit func(*muxServer)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.muxes {
		if m.node == node {
			visit(m)
		}
	}
}

// CloseNode closes the muxes that a node had when it became unreachable. It is called once the node
// was declared down or has restarted. TCP alone can take long to detect a partition, and never
// detects a frozen process.
func (s *Server) CloseNode(node uint64) {
	s.each(node, func(m *muxServer) {
		if m.lastAlive.Load() != 0 {
			m.loop.Do(func(*netpoll.Turn) { m.mux.Close() })
		}
	})
}

// SetLastAlive sets the result of LastAlive for the existing muxes of a node.
func (s *Server) SetLastAlive(node, version uint64) {
	s.each(node, func(m *muxServer) { m.lastAlive.Store(version) })
}

// LastAlive returns a version at which an unreachable node still had the socket of a stream, or 0
// if the node is reachable.
func LastAlive(stream *netpoll.Conn) uint64 {
	if !stream.Multiplexed() {
		return 0
	}
	return stream.Mux().Handler().(*muxServer).lastAlive.Load()
}

// muxServer is the session owner's end of a mux.
type muxServer struct {
	server    *Server
	sessions  SessionHost
	loop      *netpoll.Loop
	mux       *netpoll.Mux
	node      uint64
	lastAlive atomic.Uint64
	failedAt  uint64 // see FailedAt
}

// Opened implements netpoll.MuxHandler.
func (s *muxServer) Opened(c *netpoll.Conn, header []byte) netpoll.Handler {
	return s.sessions.Accept(c, header)
}

// NodeOf returns the number of the node that has the socket of a stream.
func NodeOf(stream *netpoll.Conn) uint64 { return stream.Mux().Handler().(*muxServer).node }

// FailedAt returns the version at which the mux of a stream failed, or 0. It must be called on the
// stream's loop.
func FailedAt(stream *netpoll.Conn) uint64 {
	if !stream.Multiplexed() {
		return 0
	}
	return stream.Mux().Handler().(*muxServer).failedAt
}

const (
	// detachBatch is the number of streams of a failed mux that one task handles.
	detachBatch = 16
	// detachCost is the nominal CPU time for taking a session offline.
	detachCost = 30 * time.Microsecond
)

// Failed implements netpoll.LazyMuxHandler.
func (s *muxServer) Failed(*netpoll.Turn) {
	s.failedAt = s.sessions.NextVersion()
	for batch := range slices.Chunk(s.mux.StreamNumbers(), detachBatch) {
		s.loop.DoBulk(func(t *netpoll.Turn) { s.abortBusy(t, batch) })
	}
}

// abortBusy closes the streams that are not idle, and leaves the others to the pacer.
func (s *muxServer) abortBusy(t *netpoll.Turn, numbers []uint32) {
	for _, number := range numbers {
		h := s.mux.Stream(number)
		if h != nil && !s.sessions.IsIdle(unwrap(h)) {
			s.mux.AbortStream(number)
			t.Spend(netpoll.ConnCost)
		}
	}
	abortAll := func(*netpoll.Turn) {
		for _, number := range numbers {
			s.mux.AbortStream(number)
		}
	}
	s.sessions.Pacer().Submit(fairshare.Cleanup, time.Duration(len(numbers))*detachCost, func() { s.loop.Do(abortAll) })
}

// Closed implements netpoll.MuxHandler.
func (s *muxServer) Closed(*netpoll.Turn) {
	s.server.mu.Lock()
	defer s.server.mu.Unlock()
	s.server.muxes = slices.DeleteFunc(s.server.muxes, func(m *muxServer) bool { return m == s })
}

// HandleControl implements netpoll.MuxHandler.
func (s *muxServer) HandleControl(t *netpoll.Turn, control []byte) {
	if len(control) == 0 {
		return
	}
	switch kind, body := control[0], control[1:]; {
	case kind == muxNodeStopping:
		server := string(body)
		s.mux.Each(func(h netpoll.Handler) {
			t.Loop().DoBulk(func(t *netpoll.Turn) { s.sessions.Disconnect(t, unwrap(h), server) })
		})
	case kind == muxDrainClient:
		d := wire.Decoder{Rest: body}
		if h := s.sessions.Find(s.mux, d.Text()); h != nil {
			s.sessions.Disconnect(t, h, string(d.Rest))
		}
	case kind == muxRevokeClient && len(control) > muxHeaderSize:
		if h := s.mux.Stream(binary.LittleEndian.Uint32(body)); h != nil {
			s.sessions.Revoke(t, unwrap(h), DecodeRefusal(&wire.Decoder{Rest: control[muxHeaderSize:]}))
		}
	case (kind == muxClientClosing || kind == muxTopicAlias) && len(control) >= muxHeaderSize+2:
		switch h, rest := s.mux.Stream(binary.LittleEndian.Uint32(body)), control[muxHeaderSize:]; {
		case h == nil:
		case kind == muxClientClosing:
			s.sessions.Closing(unwrap(h), session.DisconnectCause(rest[0]), rest[1] != 0)
		default:
			s.sessions.SetTopicAlias(unwrap(h), binary.LittleEndian.Uint16(rest), rest[2:])
		}
	case kind == muxClientStays && len(control) >= muxHeaderSize:
		if h := s.mux.Stream(binary.LittleEndian.Uint32(body)); h != nil {
			s.sessions.Moving(t, unwrap(h))
		}
	case kind == muxDiscardWill && len(control) >= muxHeaderSize:
		if h := s.mux.Stream(binary.LittleEndian.Uint32(body)); h != nil {
			s.sessions.DiscardWill(unwrap(h))
		}
	case kind == muxPublisherStopped && len(control) >= muxHeaderSize:
		if h := s.mux.Stream(binary.LittleEndian.Uint32(body)); h != nil {
			s.sessions.PublisherStopped(t, unwrap(h))
		}
	case kind == muxProbeSession && len(control) >= muxHeaderSize:
		loop, number, id := t.Loop(), binary.LittleEndian.Uint32(body), string(control[muxHeaderSize:])
		s.sessions.Serves(sessionstore.ShardOf(id), func(here bool) {
			loop.Do(func(t *netpoll.Turn) { s.replyToProbe(t, number, id, here) })
		})
	}
}

// replyToProbe sends the reply to muxProbeSession for the client with the given identifier.
func (s *muxServer) replyToProbe(t *netpoll.Turn, number uint32, id string, here bool) {
	kind := byte(muxNotOwner)
	if here {
		kind = muxNoSession
		if s.sessions.IsStored(id) {
			kind = muxHasSession
		}
	}
	s.mux.SendControl(t, binary.LittleEndian.AppendUint32([]byte{kind}, number))
}

// Confirm asks the proxy whether it still waits for the CONNECT of a paused stream; see
// ownerRequestsConfirm. If so, confirmed runs with the stream paused again.
func Confirm(t *netpoll.Turn, c *netpoll.Conn, hasSession bool, confirmed func(*netpoll.Turn)) {
	request := byte(ownerRequestsConfirm)
	if !hasSession {
		request |= ownerHasNoSession
	}
	Send(t, c, []byte{request})
	c.SetHandler(&unconfirmed{c.Handler(), c, confirmed})
	c.Resume()
}

// RequestRetry sends muxRetryConnect for a stream of this owner, which must be closed next.
func RequestRetry(t *netpoll.Turn, stream *netpoll.Conn) {
	stream.Mux().SendControl(t, binary.LittleEndian.AppendUint32([]byte{muxRetryConnect}, stream.StreamNumber()))
}

// unconfirmed wraps a stream's handler while the owner waits for the proxy's confirmation.
type unconfirmed struct {
	netpoll.Handler
	conn      *netpoll.Conn
	confirmed func(*netpoll.Turn)
}

// Data implements netpoll.Handler.
func (u *unconfirmed) Data(t *netpoll.Turn, _ []byte) (int, error) {
	u.conn.Pause()
	u.conn.SetHandler(u.Handler)
	u.confirmed(t)
	return 1, nil
}

// unwrap returns the handler that SessionHost.Accept returned.
func unwrap(h netpoll.Handler) netpoll.Handler {
	if u, ok := h.(*unconfirmed); ok {
		return u.Handler
	}
	return h
}
