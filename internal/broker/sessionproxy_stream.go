package broker

import (
	"encoding/binary"
	"errors"
	"io"

	"github.com/millrace-mq/millrace/internal/broker/proxy"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// proxiedConnection pairs a client's connection with a stream that leads to the owner of the
// client's session. The connection and the stream belong to the same event loop.
type proxiedConnection struct {
	*ListenerInfo
	client, upstream *netpoll.Conn // client is nil once it has closed
	clientID         string
	identity         *ClientIdentity // nil if it can be rebuilt; see needsIdentity
	shard            int
	forwarded        *forwardedConnect  // nil once the owner has accepted the client
	tracker          *connectionTracker // nil if the connection cannot be reattached

	// partialInput is the number of bytes of the client's incomplete packet that have already been
	// forwarded. Those bytes stay in the input buffer until the packet is complete, because a new
	// owner would need the whole packet.
	partialInput int
	// streaming is the number of bytes of a large packet that still have to be passed to the
	// client.
	streaming int
	confirmed bool // the owner's first byte has arrived
	attached  bool // the owner has sent proxy.FrameAttached
	pausing   bool // the owner has sent proxy.FramePause
	draining  bool // close the connection instead of reattaching it; see Broker.Drain
	revoked   bool // a review on this node has refused the client, whose input is no longer read
	moved     bool // the stream closes because the session has another owner
}

const (
	// proxyBacklog is the number of unwritten bytes on one side of a proxy at which reading from
	// the other side pauses.
	proxyBacklog = 64 << 10
	// streamFrom is how many bytes of an incomplete packet must arrive before the proxy starts
	// passing the packet to the client. That is enough for the longest topic and the packet
	// identifier.
	streamFrom = 72 << 10
)

// proxyDownstream is the netpoll.Handler for the client side of a proxied connection.
type proxyDownstream proxiedConnection

// Data forwards the client's input to the owner. It forwards even an incomplete packet, because the
// owner checks the packet's size and counts the bytes as keep alive activity.
func (d *proxyDownstream) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	if d.tracker.isLeaving() && len(b) == 0 {
		return 0, nil
	}
	if d.revoked || d.tracker.isLeaving() || d.upstream.Backlog() >= proxyBacklog || d.pausing && d.partialInput == 0 {
		d.client.Pause() // resumed by proxyUpstream.Drained, or after reattachment
		return 0, nil
	}
	if used = len(b); d.tracker != nil {
		used = d.tracker.ObserveStream(b, d.b.worker(t).trackerOptions())
	}
	if d.tracker.isLeaving() {
		// The client has sent DISCONNECT. Keep the socket open until a session owner has received
		// that packet, because otherwise the will would be published. Call LookAhead rather than
		// Pause, because LookAhead keeps the socket open even if the client closes its side.
		defer d.client.LookAhead()
		d.client.SetAlarm(forwardTimeout)
	}
	if d.pausing && used > 0 {
		sendBytes(t, d.upstream, b[d.partialInput:used])
		d.partialInput = 0
		d.confirmPause(t)
		return used, nil
	}
	sendBytes(t, d.upstream, b[d.partialInput:])
	d.partialInput = len(b) - used
	return used, nil
}

// confirmPause stops reading from the client and notifies the owner.
func (d *proxyDownstream) confirmPause(t *netpoll.Turn) {
	d.client.Pause()
	d.client.HoldClose() // see Connection.pauseForMove
	sendBytes(t, d.upstream, []byte{proxy.FramePause})
}

func (d *proxyDownstream) Drained(*netpoll.Turn) { d.upstream.Resume() }
func (d *proxyDownstream) Alarm(t *netpoll.Turn) { d.client.Close(t) }
func (d *proxyDownstream) Closed(t *netpoll.Turn, _ error) {
	d.b.connections.Add(-1)
	d.b.proxied.Add(-1)
	d.client = nil
	d.upstream.Close(t)
}

// proxyUpstream is the netpoll.Handler for the stream to the session's owner.
type proxyUpstream proxiedConnection

// ownerRequestsConfirm is the first byte that an owner sends on a stream, before any MQTT data. The
// owner accepts the client once the proxy sends this byte back. The confirmation guards against a
// stale CONNECT: one that a network partition delayed, and that has been sent again in the
// meantime. Without the confirmation, the owner would treat the stale CONNECT as a second
// connection, disconnect the live client and publish its will message.
const ownerRequestsConfirm = 2

// Data implements netpoll.Handler. It passes the owner's output to the client. The owner's first
// byte confirms that it has the CONNECT, so from then on the CONNECT of a new connection is never
// forwarded again. A reattachment, in contrast, is retried until the owner accepts or refuses it.
func (u *proxyUpstream) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	if j := u.forwarded; j != nil && (!j.isPending() || u.b.closing.Load()) {
		u.endForwarding()
		return len(b), io.EOF
	}
	if !u.confirmed {
		u.confirmed, used = true, 1
		sendBytes(t, u.upstream, b[:1])
		if u.forwarded.connect.reattach == nil && !u.forwarded.probe {
			u.adoptClient(t)
		}
	}
	if u.forwarded != nil && u.forwarded.probe {
		if used == len(b) {
			return used, nil // the owner discards the stored session and closes the stream
		}
		u.adoptClient(t) // the owner refuses the client
	}
	switch {
	case u.client == nil:
		return len(b), nil
	case u.forwarded == nil && u.client.Backlog() >= proxyBacklog:
		u.upstream.Pause() // resumed by proxyDownstream.Drained
		return used, nil
	case u.tracker == nil:
		sendBytes(t, u.client, b[used:])
		return len(b), nil
	}
	for n := 1; n > 0 && used < len(b) && err == nil; used += n {
		n, err = u.handleOutput(t, b[used:])
	}
	return used, err
}

// endForwarding cancels the timeout and the retries of the forwarded CONNECT.
func (u *proxyUpstream) endForwarding() {
	j := u.forwarded
	u.forwarded, j.owner = nil, nil
	j.timeout.Stop()
	j.connection.rare.connect = nil // makes a concurrently firing timeout a no-op
}

// adoptClient starts forwarding the client's input.
func (u *proxyUpstream) adoptClient(t *netpoll.Turn) {
	stale := u.forwarded.connect.reviewCount != u.b.recheckCount.Load()
	u.endForwarding()
	u.client.SetHandler((*proxyDownstream)(u))
	u.client.SetAlarm(0)
	u.client.Resume()
	u.b.proxied.Add(1)
	if stale {
		(*proxiedReview)(u).RunTask(t)
	}
}

// proxiedReview is a task that reviews a proxied client on the node that has its socket.
type proxiedReview proxiedConnection

// RunTask stops the input of a refused client, and has the owner disconnect it. The socket stays
// open until then, so that the refusal reaches the next owner if the session moves first.
func (r *proxiedReview) RunTask(t *netpoll.Turn) {
	if r.revoked || r.client == nil || r.client.Handler() != (*proxyDownstream)(r) {
		return
	}
	_, err := r.review(t, r.client, r.clientID, r.identity)
	if err == nil {
		return
	}
	r.revoked = true
	r.client.Pause()
	r.client.HoldClose()
	r.client.SetAlarm(forwardTimeout)
	request := binary.LittleEndian.AppendUint32([]byte{muxRevokeClient}, r.upstream.StreamNumber())
	r.upstream.Mux().SendControl(t, proxy.AppendRefusal(request, asRefusal(err)))
}

// handleOutput handles the packet or proxy frame at the start of b, and returns the number of bytes
// consumed. That is 0 if it needs more data.
func (u *proxyUpstream) handleOutput(t *netpoll.Turn, b []byte) (int, error) {
	if u.streaming == 0 {
		if kind := int(b[0]); kind > 0 && kind < len(proxy.FrameSizes) {
			if len(b) < proxy.FrameSizes[kind] {
				return 0, nil
			}
			return proxy.FrameSizes[kind], u.handleFrame(t, b)
		}
		h, ok, err := mqtt.ParseHeader(b)
		if !ok || len(b) < min(int(h.Len()), streamFrom) {
			return 0, err
		}
		u.streaming = int(h.Len())
		u.tracker.ObserveOutput(b[:min(len(b), u.streaming)])
	}
	n := min(len(b), u.streaming)
	u.streaming -= n
	sendBytes(t, u.client, b[:n])
	return n, nil
}

// handleFrame handles a proxy frame. It returns io.EOF if the frame ends the stream.
func (u *proxyUpstream) handleFrame(t *netpoll.Turn, frame []byte) error {
	switch frame[0] {
	case proxy.FrameAttached:
		a, restored := proxy.DecodeAttached(frame)
		u.tracker.Attachment, u.attached = a, true
		if u.forwarded != nil {
			u.tracker.ForgetNumbersAbove(restored)
			u.b.worker(t).finishReattach(u.forwarded.connection)
			u.adoptClient(t)
		}
	case proxy.FrameDescription:
		u.tracker.ObserveDescription(proxy.DecodeDescription(frame))
	case proxy.FrameBuffering, proxy.FrameFlushed:
		u.tracker.ObserveBuffering(t.Awake(), frame[0])
	case proxy.FrameAccessVersion:
		u.b.accessVersions.observe(binary.LittleEndian.Uint64(frame[1:]))
	case proxy.FramePause:
		if u.pausing = true; u.partialInput == 0 {
			(*proxyDownstream)(u).confirmPause(t)
		}
	case proxy.FrameMoved:
		u.moved = true
		return io.EOF
	case proxy.FrameRefused:
		if u.forwarded != nil {
			u.endForwarding()
		}
		return io.EOF
	}
	return nil
}

func (u *proxyUpstream) Drained(*netpoll.Turn) {
	if u.forwarded == nil && u.client != nil && !u.revoked && !u.tracker.isLeaving() {
		u.client.Resume()
	}
}

// Alarm aborts the stream. It fires if the owner has closed the stream but the client is not
// reading the remaining data.
func (u *proxyUpstream) Alarm(*netpoll.Turn) { u.upstream.Abort() }

var errPartialPacket = errors.New("forwarding was interrupted after the client had received only part of a large packet")

// Closed implements netpoll.Handler. If the owner has failed or changed, the client's connection is
// reattached. Otherwise the client's connection is closed along with the stream.
func (u *proxyUpstream) Closed(t *netpoll.Turn, _ error) {
	switch {
	case u.forwarded != nil:
		u.forwarded.retry()
	case u.client == nil:
	case u.attached && !u.draining && (u.moved || u.upstream.MuxFailed()):
		var err error
		if u.streaming > 0 {
			err = errPartialPacket
		}
		u.b.proxied.Add(-1)
		u.b.worker(t).reattach(u.client, u.tracker, err)
	default:
		u.client.Pause() // ends a LookAhead
		u.client.Close(t)
	}
}
