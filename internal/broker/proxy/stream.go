package proxy

import (
	"encoding/binary"
	"errors"
	"io"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// ProxiedClient is a client whose socket is on this node. Its methods run on the socket's loop.
type ProxiedClient interface {
	ID() string
	Listener() string
	// Connected reports that the owner has accepted the CONNECT of a tracked connection.
	Connected(t *netpoll.Turn, socket *netpoll.Conn)
	// SocketClosed reports that the socket has closed while it was proxied. The cause is known only
	// for a tracked connection.
	SocketClosed(t *netpoll.Turn, socket *netpoll.Conn, cause session.DisconnectCause, err error)
	// Review returns the reason why this node now refuses the client, or nil.
	Review(t *netpoll.Turn, socket *netpoll.Conn) *mqtt.Error
	// Reattach takes the socket back after the session has lost its owner. If err is not nil, it
	// must close the socket.
	Reattach(t *netpoll.Turn, socket *netpoll.Conn, err error)
}

// stream pairs a client's connection with a stream that leads to the owner of the
// client's session. The connection and the stream belong to the same event loop.
type stream struct {
	group            *streamGroup
	forwarder        *Forwarder
	socket, upstream *netpoll.Conn // socket is nil once it has closed
	client           ProxiedClient
	forwarded        *attempt // nil once the owner has accepted the client
	tracker          *Tracker // nil if the connection cannot be reattached

	// partialInput is the number of bytes of the client's incomplete packet that have already been
	// forwarded. Those bytes stay in the input buffer until the packet is complete, because a new
	// owner would need the whole packet.
	partialInput int
	// streaming is the number of bytes of a large packet that still have to be passed to the
	// client.
	streaming int
	confirmed bool // the owner's first byte has arrived
	attached  bool // the owner has sent FrameAttached
	pausing   bool // the owner has sent FramePause
	draining  bool // close the connection instead of reattaching it; see Drain
	revoked   bool // a review on this node has refused the client, whose input is no longer read
	moved     bool // the stream closes because the session has another owner
	isRecent  bool // it is in streamGroup.recent
	closed    bool

	cause session.DisconnectCause // from FrameClosing
}

const (
	// maxBacklog is the number of unwritten bytes on one side of a proxy at which reading from
	// the other side pauses.
	maxBacklog = 64 << 10
	// StreamFrom is how many bytes of an incomplete packet must arrive before the proxy starts
	// passing the packet to the client. That is enough for the longest topic and the packet
	// identifier.
	StreamFrom = 72 << 10
)

// downstream is the netpoll.Handler for the client side of a proxied connection.
type downstream stream

// Data forwards the client's input to the owner. It forwards even an incomplete packet, because the
// owner checks the packet's size and counts the bytes as keep alive activity.
func (d *downstream) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	if d.tracker.IsLeaving() && len(b) == 0 {
		return 0, nil
	}
	(*upstream)(d).noteActivity(t)
	if d.group.abandoned {
		d.socket.Pause()
		d.socket.HoldClose() // the input is for the next owner
		return 0, nil
	}
	if d.revoked || d.tracker.IsLeaving() || d.upstream.Backlog() >= maxBacklog || d.pausing && d.partialInput == 0 {
		d.socket.Pause() // resumed by upstream.Drained, or after reattachment
		return 0, nil
	}
	used = len(b)
	if d.tracker != nil {
		used = d.tracker.ObserveStream(b, d.forwarder.host.InputOptions(t))
	}
	if d.tracker.IsLeaving() {
		// The client has sent DISCONNECT. Keep the socket open until a session owner has received
		// that packet, because otherwise the will would be published. Call LookAhead rather than
		// Pause, because LookAhead keeps the socket open even if the client closes its side.
		defer d.socket.LookAhead()
		d.socket.SetAlarm(Timeout)
	}
	if d.pausing && used > 0 {
		Send(t, d.upstream, b[d.partialInput:used])
		d.partialInput = 0
		d.confirmPause(t)
		return used, nil
	}
	Send(t, d.upstream, b[d.partialInput:])
	d.partialInput = len(b) - used
	return used, nil
}

// confirmPause stops reading from the client and notifies the owner.
func (d *downstream) confirmPause(t *netpoll.Turn) {
	d.socket.Pause()
	d.socket.HoldClose() // the next owner must see the close, to publish the will
	Send(t, d.upstream, []byte{FramePause})
}

func (d *downstream) Drained(*netpoll.Turn) { d.upstream.Resume() }
func (d *downstream) Alarm(t *netpoll.Turn) { d.socket.Close(t) }
func (d *downstream) Closed(t *netpoll.Turn, err error) {
	switch {
	case d.cause != session.Lost:
	case d.tracker.IsLeaving():
		d.cause = session.ClientDisconnected
	case d.revoked:
		d.cause = session.Revoked
	case d.draining:
		d.cause = session.ShuttingDown
	}
	d.client.SocketClosed(t, d.socket, d.cause, err)
	d.forwarder.proxied.Add(-1)
	d.socket = nil
	d.upstream.Close(t)
}

// upstream is the netpoll.Handler for the stream to the session's owner.
type upstream stream

// ownerRequestsConfirm is the first byte that an owner sends on a stream, before any MQTT data. The
// owner accepts the client once the proxy sends this byte back. The confirmation guards against a
// stale CONNECT: one that a network partition delayed, and that has been sent again in the
// meantime. Without the confirmation, the owner would treat the stale CONNECT as a second
// connection, disconnect the live client and publish its will message.
const ownerRequestsConfirm = 2

// Data implements netpoll.Handler. It passes the owner's output to the client. The owner's first
// byte confirms that it has the CONNECT, so from then on the CONNECT of a new connection is never
// forwarded again. A reattachment, in contrast, is retried until the owner accepts or refuses it.
func (u *upstream) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	if u.group.abandoned {
		return len(b), io.EOF
	}
	if a := u.forwarded; a != nil && (!a.Connect.IsPending() || u.forwarder.host.IsStopping()) {
		u.endForwarding()
		return len(b), io.EOF
	}
	if !u.confirmed {
		u.confirmed, used = true, 1
		Send(t, u.upstream, b[:1])
		if !u.forwarded.Reattaches && !u.forwarded.Probe {
			u.adoptClient(t)
		}
	}
	if u.forwarded != nil && u.forwarded.Probe {
		if used == len(b) {
			return used, nil // the owner discards the stored session and closes the stream
		}
		u.adoptClient(t) // the owner refuses the client
	}
	switch {
	case u.socket == nil:
		return len(b), nil
	case u.forwarded == nil && u.socket.Backlog() >= maxBacklog:
		u.upstream.Pause() // resumed by downstream.Drained
		return used, nil
	case u.tracker == nil:
		Send(t, u.socket, b[used:])
		return len(b), nil
	}
	for n := 1; n > 0 && used < len(b) && err == nil; used += n {
		n, err = u.handleOutput(t, b[used:])
	}
	return used, err
}

// endForwarding cancels the timeout and the retries of the forwarded CONNECT.
func (u *upstream) endForwarding() {
	a := u.forwarded
	u.forwarded, a.owner = nil, nil
	a.timeout.Stop()
	a.Connect.Release() // makes a concurrently firing timeout a no-op
}

// adoptClient starts forwarding the client's input.
func (u *upstream) adoptClient(t *netpoll.Turn) {
	stale := u.forwarded.Connect.Accepted(t)
	u.endForwarding()
	u.socket.SetHandler((*downstream)(u))
	u.socket.SetAlarm(0)
	u.socket.Resume()
	u.forwarder.proxied.Add(1)
	if stale {
		(*review)(u).RunTask(t)
	}
}

// review is a task that reviews a proxied client on the node that has its socket.
type review stream

// RunTask stops the input of a refused client, and has the owner disconnect it. The socket stays
// open until then, so that the refusal reaches the next owner if the session moves first.
func (r *review) RunTask(t *netpoll.Turn) {
	if r.revoked || r.socket == nil || r.socket.Handler() != (*downstream)(r) {
		return
	}
	refusal := r.client.Review(t, r.socket)
	if refusal == nil {
		return
	}
	r.revoked = true
	(*upstream)(r).noteActivity(t)
	r.socket.Pause()
	r.socket.HoldClose()
	r.socket.SetAlarm(Timeout)
	request := binary.LittleEndian.AppendUint32([]byte{muxRevokeClient}, r.upstream.StreamNumber())
	r.upstream.Mux().SendControl(t, AppendRefusal(request, refusal))
}

// handleOutput handles the packet or proxy frame at the start of b, and returns the number of bytes
// consumed. That is 0 if it needs more data.
func (u *upstream) handleOutput(t *netpoll.Turn, b []byte) (int, error) {
	if u.streaming == 0 {
		if kind := int(b[0]); kind > 0 && kind < len(FrameSizes) {
			if len(b) < FrameSizes[kind] {
				return 0, nil
			}
			return FrameSizes[kind], u.handleFrame(t, b)
		}
		h, ok, err := mqtt.ParseHeader(b)
		if !ok || len(b) < min(int(h.Len()), StreamFrom) {
			return 0, err
		}
		u.streaming = int(h.Len())
		u.tracker.ObserveOutput(b[:min(len(b), u.streaming)])
	}
	n := min(len(b), u.streaming)
	u.streaming -= n
	Send(t, u.socket, b[:n])
	return n, nil
}

// handleFrame handles a proxy frame. It returns io.EOF if the frame ends the stream.
func (u *upstream) handleFrame(t *netpoll.Turn, frame []byte) error {
	switch frame[0] {
	case FrameAttached:
		a, restored := DecodeAttached(frame)
		u.tracker.Attachment, u.attached = a, true
		u.group.attach(u)
		if u.forwarded != nil {
			u.tracker.ForgetNumbersAbove(restored)
			u.adoptClient(t)
		} else {
			u.client.Connected(t, u.socket)
		}
	case FrameClosing:
		u.cause = session.DisconnectCause(frame[1])
	case FrameDescription:
		u.tracker.ObserveDescription(DecodeDescription(frame))
	case FrameBuffering, FrameFlushed:
		u.tracker.ObserveBuffering(t.Awake(), frame[0])
		u.noteActivity(t)
	case FrameAccessVersion:
		u.forwarder.host.ObserveAccessVersion(binary.LittleEndian.Uint64(frame[1:]))
	case FramePause:
		u.pausing = true
		u.noteActivity(t)
		if u.partialInput == 0 {
			(*downstream)(u).confirmPause(t)
		}
	case FrameMoved:
		u.moved = true
		return io.EOF
	case FrameRefused:
		if u.forwarded != nil {
			u.endForwarding()
		}
		return io.EOF
	}
	return nil
}

func (u *upstream) Drained(*netpoll.Turn) {
	if u.forwarded == nil && u.socket != nil && !u.revoked && !u.tracker.IsLeaving() {
		u.socket.Resume()
	}
}

// Alarm aborts the stream. It fires if the owner has closed the stream but the client is not
// reading the remaining data.
func (u *upstream) Alarm(*netpoll.Turn) { u.upstream.Abort() }

var errPartialPacket = errors.New("forwarding was interrupted after the client had received only part of a large packet")

// Closed implements netpoll.Handler. If the owner has failed or changed, the client's connection is
// reattached. Otherwise the client's connection is closed along with the stream.
func (u *upstream) Closed(t *netpoll.Turn, _ error) {
	defer u.group.remove(u) // after Reattach, so that the connection always counts as waiting
	switch {
	case u.forwarded != nil:
		u.forwarded.retry()
	case u.socket == nil:
	case u.attached && !u.draining && (u.moved || u.group.moved || u.upstream.MuxFailed()):
		var err error
		if u.streaming > 0 {
			err = errPartialPacket
		}
		u.forwarder.proxied.Add(-1)
		u.client.Reattach(t, u.socket, err)
	default:
		u.socket.Pause() // ends a LookAhead
		u.socket.Close(t)
	}
}

// Drain is like Forwarder.AnnounceStop for one socket. It does nothing unless that is proxied.
func Drain(t *netpoll.Turn, socket *netpoll.Conn, server string) {
	if d, ok := socket.Handler().(*downstream); ok {
		d.draining = true
		(*upstream)(d).noteActivity(t)
		d.upstream.Mux().SendControl(t, append(wire.AppendBytes([]byte{muxDrainClient}, d.client.ID()), server...))
	}
}

// Send sends a copy of b.
func Send(t *netpoll.Turn, to *netpoll.Conn, b []byte) {
	to.Send(t, t.End(append(t.Begin(len(b)), b...)))
}
