package netpoll

import "net"

// ServeStreams returns a handler that makes an accepted connection one end of a Mux whose streams
// stand in for client sockets. It lets a benchmark connect more clients than it has descriptors.
// The streams do not report Multiplexed, and bypass the listener's limits and connect timeout.
// ServeStreams must be called from ListenConfig.Open.
func ServeStreams(c *Conn, accept func(*Conn) Handler) Handler {
	c.MarkActive()
	c.SetAlarm(0)
	return &Mux{conn: c, direct: true, streams: map[uint32]*muxStream{}, handler: &streamAcceptor{c.RemoteAddr(), accept}}
}

// streamAcceptor is the MuxHandler of ServeStreams.
type streamAcceptor struct {
	remote net.Addr
	accept func(*Conn) Handler
}

func (a *streamAcceptor) Opened(c *Conn, _ []byte) Handler {
	c.ext.remote = &a.remote
	return a.accept(c)
}

func (*streamAcceptor) HandleControl(*Turn, []byte) {}

func (*streamAcceptor) Closed(*Turn) {}
