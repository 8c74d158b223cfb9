package proxy

import (
	"encoding/binary"
	"net"

	"github.com/millrace-mq/millrace/internal/platform/wire"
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
}

// Serve serves the clients that another node proxies over conn.
func Serve(loop *netpoll.Loop, conn net.Conn, sessions SessionHost) error {
	return loop.Multiplex(conn, func(mux *netpoll.Mux) netpoll.MuxHandler { return &muxServer{sessions, mux} })
}

// muxServer is the session owner's end of a mux.
type muxServer struct {
	sessions SessionHost
	mux      *netpoll.Mux
}

// Opened implements netpoll.MuxHandler.
func (s *muxServer) Opened(c *netpoll.Conn, header []byte) netpoll.Handler {
	return s.sessions.Accept(c, header)
}

// Closed implements netpoll.MuxHandler.
func (s *muxServer) Closed(*netpoll.Turn) {}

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
func Confirm(t *netpoll.Turn, c *netpoll.Conn, confirmed func(*netpoll.Turn)) {
	Send(t, c, []byte{ownerRequestsConfirm})
	c.SetHandler(&unconfirmed{c.Handler(), c, confirmed})
	c.Resume()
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
