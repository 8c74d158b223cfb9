package proxy

import (
	"encoding/binary"
	"errors"
	"io"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// ProxiedClient is a client whose socket is on this node. Its methods run on the socket's loop.
type ProxiedClient interface {
	ID() string
	Listener() string
	// Attached reports that an owner has accepted a tracked connection. isNew is false for a
	// reattachment.
	Attached(t *netpoll.Turn, socket *netpoll.Conn, isNew bool)
	// ReadPublishes handles the packets at the start of b that need no session. used is their size.
	// forOwner is the number of bytes after them that may now be forwarded to the owner. The
	// connection must be tracked.
	ReadPublishes(t *netpoll.Turn, b []byte) (used, forOwner int, err error)
	// WhenFlushed calls done on the socket's loop once the packets that ReadPublishes has handled
	// have taken effect on all nodes.
	WhenFlushed(t *netpoll.Turn, done func(*netpoll.Turn))
	// TimeOut closes a tracked connection whose keep alive has expired.
	TimeOut(t *netpoll.Turn)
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
	// lastInput is nil until a write to the socket fails. It then collects the remaining input that
	// cannot be handled yet, which downstream.Closed forwards to the owner.
	lastInput *[]byte
	// lastSeen is the awake time of the client's last activity in milliseconds, modulo 2^32. parts
	// is the size of its incomplete packet at that time, in units of partSize.
	lastSeen  uint32
	parts     uint16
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
	// maxBuffered is the number of unwritten bytes on one side of a proxy at which reading from
	// the other side pauses.
	maxBuffered = 64 << 10
	// StreamFrom is how many bytes of an incomplete packet must arrive before the proxy starts
	// passing the packet to the client. That is enough for the longest topic and the packet
	// identifier.
	StreamFrom = 72 << 10
	// partSize is the number of bytes of an incomplete packet that count as keep alive activity.
	partSize = 64
)

// downstream is the netpoll.Handler for the client side of a proxied connection.
type downstream stream

// Data divides the client's input between this node and the owner.
func (d *downstream) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	if d.lastInput == nil || len(*d.lastInput) == 0 {
		used, err = d.divide(t, b)
	}
	if parts := uint16((len(b) - used) / partSize); used > 0 || parts != d.parts {
		d.lastSeen, d.parts = uint32(t.Awake()+1), parts
	}
	if d.lastInput != nil {
		*d.lastInput = append(*d.lastInput, b[used:]...)
		d.socket.Resume()
		return len(b), err
	}
	return used, err
}

func (d *downstream) divide(t *netpoll.Turn, b []byte) (used int, err error) {
	if d.tracker == nil || d.revoked || d.tracker.IsLeaving() {
		return d.forward(t, b), nil
	}
	for used < len(b) {
		n, forOwner, err := d.client.ReadPublishes(t, b[used:])
		used += n
		if err != nil || forOwner == 0 {
			return used, err
		}
		n = d.forward(t, b[used:used+forOwner])
		used += n
		if n < forOwner || d.pausing {
			break
		}
	}
	return used, nil
}

// ReadLastInput implements netpoll.LastInputHandler.
func (d *downstream) ReadLastInput(*netpoll.Turn) {
	if d.tracker != nil && !d.pausing && !d.revoked && !d.tracker.IsLeaving() && d.lastInput == nil {
		d.lastInput = new([]byte)
		d.socket.Resume()
	}
	d.socket.ReadNow()
}

// forward passes input to the owner, and returns the number of bytes consumed. It forwards even an
// incomplete packet, because the owner checks the packet's size.
func (d *downstream) forward(t *netpoll.Turn, b []byte) (used int) {
	if d.tracker.IsLeaving() && len(b) == 0 {
		return 0
	}
	(*upstream)(d).noteActivity(t)
	if d.group.abandoned {
		d.socket.Pause()
		d.socket.HoldClose() // the input is for the next owner
		return 0
	}
	if d.revoked || d.tracker.IsLeaving() || d.upstream.Buffered() >= maxBuffered || d.pausing && d.partialInput == 0 {
		d.socket.Pause() // resumed by upstream.Drained, or after reattachment
		return 0
	}
	used = len(b)
	if d.tracker != nil {
		d.sendNewAliases(t)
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
		return used
	}
	Send(t, d.upstream, b[d.partialInput:])
	d.partialInput = len(b) - used
	return used
}

// sendNewAliases tells the owner the client's topic aliases before it gets a PUBLISH.
func (d *downstream) sendNewAliases(t *netpoll.Turn) {
	k := d.tracker
	if !k.ViaOwner || !k.hasNewAliases {
		return
	}
	k.hasNewAliases = false
	for i, topic := range k.state.Aliases {
		if topic != nil {
			d.upstream.Mux().SendControl(t, append(binary.LittleEndian.AppendUint16(d.beginControl(muxTopicAlias), uint16(i+1)), topic...))
		}
	}
}

func (d *downstream) beginControl(kind byte) []byte {
	return binary.LittleEndian.AppendUint32([]byte{kind}, d.upstream.StreamNumber())
}

// Resume ends a pause that ProxiedClient.ReadPublishes has begun. It does nothing unless the socket
// is proxied.
func Resume(socket *netpoll.Conn) {
	if d, ok := socket.Handler().(*downstream); ok && !d.revoked && !d.tracker.IsLeaving() && (!d.pausing || d.partialInput > 0) {
		socket.Resume()
	}
}

// DiscardWill sends muxDiscardWill. It does nothing unless the socket is proxied.
func DiscardWill(t *netpoll.Turn, socket *netpoll.Conn) {
	if d, ok := socket.Handler().(*downstream); ok {
		d.upstream.Mux().SendControl(t, d.beginControl(muxDiscardWill))
	}
}

// IsProxied reports whether the socket is open and has a stream to the owner of its session. It
// must be called on the socket's loop.
func IsProxied(socket *netpoll.Conn) bool {
	_, ok := socket.Handler().(*downstream)
	return ok
}

// confirmPause stops reading from the client and notifies the owner.
func (d *downstream) confirmPause(t *netpoll.Turn) {
	d.socket.Pause()
	d.socket.HoldClose() // the next owner must see the close, to publish the will
	Send(t, d.upstream, []byte{FramePause})
}

func (d *downstream) Drained(*netpoll.Turn) { d.upstream.Resume() }

// Alarm closes a connection that should have ended, or whose keep alive has expired
// ([MQTT-3.1.2-22]). This node enforces the keep alive of a tracked connection, because the owner
// does not see all of its packets.
func (d *downstream) Alarm(t *netpoll.Turn) {
	if d.revoked || d.tracker == nil || d.tracker.IsLeaving() {
		d.socket.Close(t)
		return
	}
	if d.keepAliveLeft(t) <= 0 {
		// Read pending input before timing out, in case this event loop has stalled.
		d.socket.ReadNow()
	}
	switch {
	case d.socket == nil || d.tracker.IsLeaving():
	case d.keepAliveLeft(t) > 0:
		d.socket.SetAlarm(d.keepAliveLeft(t))
	default:
		d.client.TimeOut(t)
	}
}

func (d *downstream) keepAliveLeft(t *netpoll.Turn) time.Duration {
	left := time.Duration(d.tracker.KeepAlive) * 1500 * time.Millisecond
	if d.socket.IsPaused() {
		return left
	}
	return left - time.Duration(int32(uint32(t.Awake())-d.lastSeen))*time.Millisecond
}

// Closed ends the stream after the client's last messages, so that its will follows them.
func (d *downstream) Closed(t *netpoll.Turn, err error) {
	k := d.tracker
	var lastInput []byte
	if d.lastInput != nil && len(*d.lastInput) > 0 {
		k.ViaOwner = true
		d.sendNewAliases(t)
		k.ObserveStream(*d.lastInput, d.forwarder.host.InputOptions(t))
		lastInput = (*d.lastInput)[d.partialInput:]
	}
	switch {
	case d.cause != session.Lost:
	case k != nil && k.Cause != session.Lost:
		d.cause = k.Cause
		d.upstream.Mux().SendControl(t, appendFlag(append(d.beginControl(muxClientClosing), byte(k.Cause)), k.HasWillGrace))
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
	d.client.WhenFlushed(t, func(t *netpoll.Turn) {
		Send(t, d.upstream, lastInput)
		d.upstream.Close(t)
	})
}

// upstream is the netpoll.Handler for the stream to the session's owner.
type upstream stream

// ownerRequestsConfirm is the first byte that an owner sends on a stream, before any MQTT data. The
// owner accepts the client once the proxy sends this byte back. The confirmation guards against a
// stale CONNECT: one that a network partition delayed, and that has been sent again in the
// meantime. Without the confirmation, the owner would treat the stale CONNECT as a second
// connection, disconnect the live client and publish its will message.
const ownerRequestsConfirm = 2

// ownerHasNoSession is added to ownerRequestsConfirm if the CONNECT will create the session.
const ownerHasNoSession = 1

// Data implements netpoll.Handler. It passes the owner's output to the client. The client's input
// stays unread until the owner has answered the CONNECT, so that the CONNECT can go to the next
// owner if this one fails first. The next owner treats the repeated CONNECT as a reconnect.
func (u *upstream) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	if u.group.abandoned {
		u.leaveOwner(t)
		return len(b), io.EOF
	}
	if a := u.forwarded; a != nil && (!a.Connect.IsPending() || u.forwarder.host.IsStopping()) {
		u.endForwarding()
		return len(b), io.EOF
	}
	if !u.confirmed {
		u.confirmed, used = true, 1
		Send(t, u.upstream, b[:1])
		if a := u.forwarded; !a.Reattaches && !a.Probe {
			a.isWithOwner, a.createsSession = true, a.createsSession || b[0]&ownerHasNoSession != 0
		}
	}
	if u.forwarded != nil && !u.forwarded.Reattaches {
		if used == len(b) {
			return used, nil // after a probe, the owner may only discard the session and close
		}
		u.adoptClient(t)
	}
	switch {
	case u.socket == nil:
		return len(b), nil
	case u.forwarded == nil && u.socket.Buffered() >= maxBuffered:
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
	u.socket.Pause()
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
	r.upstream.Mux().SendControl(t, AppendRefusal((*downstream)(r).beginControl(muxRevokeClient), refusal))
}

// handleOutput handles the packet or proxy frame at the start of b, and returns the number of bytes
// consumed. That is 0 if it needs more data.
func (u *upstream) handleOutput(t *netpoll.Turn, b []byte) (int, error) {
	send := (*netpoll.Conn).SendContinuation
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
		u.streaming, send = int(h.Len()), (*netpoll.Conn).SendUrgent
		if h.Type == mqtt.PUBLISH || h.Type == mqtt.DISCONNECT || u.streaming > len(b) {
			send = (*netpoll.Conn).Send
		}
		u.tracker.ObserveOutput(b[:min(len(b), u.streaming)])
		if (h.Type == mqtt.SUBACK || h.Type == mqtt.UNSUBACK) && u.socket.IsPaused() {
			Resume(u.socket) // a PUBLISH may be waiting for this response
		}
	}
	n := min(len(b), u.streaming)
	u.streaming -= n
	send(u.socket, t, t.End(append(t.Begin(n), b[:n]...)))
	if k := u.tracker; u.streaming > 0 && k.heldOutput == nil {
		k.heldOutput = new([]byte)
	} else if u.streaming == 0 && k.heldOutput != nil {
		SendUrgent(t, u.socket, *k.heldOutput)
		k.heldOutput = nil
	}
	return n, nil
}

// handleFrame handles a proxy frame. It returns io.EOF if the frame ends the stream.
func (u *upstream) handleFrame(t *netpoll.Turn, frame []byte) error {
	switch frame[0] {
	case FrameAttached:
		u.attach(t, DecodeAttached(frame))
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

// attach handles a FrameAttached.
func (u *upstream) attach(t *netpoll.Turn, a Attached) {
	k, isNew := u.tracker, u.forwarded == nil
	k.Attachment, k.ConnectionNumber, k.ViaOwner = a.Attachment, a.ConnectionNumber, k.ViaOwner || a.NeedsOwner
	k.Owner, u.attached = u.group.via.node, true
	u.group.attach(u)
	if !isNew {
		k.ForgetNumbersAbove(a.Restored)
		u.adoptClient(t)
	}
	u.client.Attached(t, u.socket, isNew)
	if !u.revoked && !k.IsLeaving() && k.KeepAlive > 0 {
		u.lastSeen = uint32(t.Awake() + 1)
		u.socket.SetAlarm((*downstream)(u).keepAliveLeft(t))
	}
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
func (u *upstream) Closed(t *netpoll.Turn, err error) {
	defer u.group.remove(u) // after Reattach, so that the connection always counts as waiting
	switch {
	case u.forwarded != nil && u.forwarded.isWithOwner && err == io.EOF && !u.group.abandoned && !u.upstream.MuxFailed():
		u.endForwarding() // the owner has ended the connection, for example after a takeover
		u.socket.Close(t)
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

// SendUrgent sends a copy of b with netpoll.Conn.SendUrgent.
func SendUrgent(t *netpoll.Turn, to *netpoll.Conn, b []byte) {
	to.SendUrgent(t, t.End(append(t.Begin(len(b)), b...)))
}

// StopPublisher sends muxStopPublisher for a stream of this owner. SessionHost.PublisherStopped is
// called next, unless the stream closes first.
func StopPublisher(t *netpoll.Turn, stream *netpoll.Conn) {
	stream.Mux().SendControl(t, binary.LittleEndian.AppendUint32([]byte{muxStopPublisher}, stream.StreamNumber()))
}

func (u *upstream) stopPublisher(t *netpoll.Turn) {
	if u.tracker == nil || u.socket == nil {
		// No reply is needed, because the stream closes after the client's last message.
		return
	}
	u.tracker.ViaOwner = true
	mux, reply := u.upstream.Mux(), (*downstream)(u).beginControl(muxPublisherStopped)
	u.client.WhenFlushed(t, func(t *netpoll.Turn) { mux.SendControl(t, reply) })
}
