package proxy

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Tracker holds the state needed to reattach a connection when its session moves to
// another node. The tracker lives on the node that has the client's socket, and observes the
// packets in both directions. See docs/design/reattach.md.
//
// The Observe methods are safe for concurrent use. Only the connection's event loop may call the
// others, and use the exported fields.
type Tracker struct {
	Version    mqtt.Version
	Attachment Attachment // the token is 0 until an owner has stored it
	// ConnectionNumber is from the latest attachment, or 0.
	ConnectionNumber uint64
	Owner            uint64 // the node of the latest attachment through a proxy, or 0
	KeepAlive        uint16 // in seconds
	Urgent           bool   // see Forwarder.Hasten
	// ViaOwner is set once the owner handles all packets, including QoS 0 and QoS 1 publishes.
	ViaOwner bool
	// Cause is set if this node has closed the socket. HasWillGrace is set if the cluster was at
	// fault.
	Cause        session.DisconnectCause
	HasWillGrace bool

	hasNewAliases bool // the owner may lack some of the inbound aliases
	// heldOutput is not nil while the client has only a part of a packet; see Write.
	heldOutput *[]byte

	mu           sync.Mutex
	ended        bool  // the session owner is closing the connection, or will after a bad packet
	leaving      bool  // the client has sent DISCONNECT
	pings        int32 // unanswered PINGREQs; negative if some were answered early
	pinnedUntil  int64 // no reattachment before this awake time (ms); it could reorder messages
	requestBytes int
	requests     []unansweredRequest      // in arrival order
	next         session.ObservedDelivery // describes the next outbound QoS 1 PUBLISH
	state        session.ConnectionState
}

// Attachment identifies the link between a connection and its session.
type Attachment struct {
	Token  uint64 // random and not 0; stored as session.Snapshot.Token
	Term   uint64 // Raft term of the owner
	Limits uint32 // see session.Limits.DigestAnnounced
}

// unansweredRequest is a packet from the client that has not been answered yet. If the session
// moves, its next owner must process the packet again.
type unansweredRequest struct {
	packet []byte // nil if it was not copied
	id     uint16
	answer mqtt.Type
	// successor is the latest retained QoS 0 PUBLISH that followed this request on the same topic,
	// or nil. It is set only if the request is a retained QoS 1 PUBLISH. If the request is
	// repeated, the successor is repeated after it, so that the older message does not stay
	// retained.
	successor []byte
	buffer    *requestBuffer // holds packet; may be nil
}

// requestBuffer is pooled memory for the first unanswered request of a connection. A typical device
// has one such request for each message that it publishes, usually for less than a turn, so the
// pool saves allocations for each message.
type requestBuffer struct {
	list   [1]unansweredRequest
	packet []byte
}

var requestBuffers = sync.Pool{New: func() any { return new(requestBuffer) }}

// maxRequestBytes is the maximum total size of the unanswered packets that are copied for one
// connection.
const maxRequestBytes = 1 << 20

// readPacketID returns the packet identifier from a packet's body, or 0 if the body is too short.
// The packet must be of a kind that has an identifier.
func readPacketID(h mqtt.Header, body []byte) uint16 {
	at := 0
	if h.Type == mqtt.PUBLISH && len(body) >= 2 {
		at = 2 + int(binary.BigEndian.Uint16(body))
	}
	if len(body) < at+2 {
		return 0
	}
	return binary.BigEndian.Uint16(body[at:])
}

// InputOptions are the circumstances in which a Tracker observes input.
type InputOptions struct {
	Scratch       *mqtt.Publish
	MaxTopicAlias int
	// SavesMemory keeps packets from being copied. The connection then cannot be reattached until
	// they are answered.
	SavesMemory bool
}

// IsLeaving reports whether the client has sent DISCONNECT. k may be nil.
func (k *Tracker) IsLeaving() bool { return k != nil && k.leaving }

// ObserveStream is like ObserveInput for input that may end with an incomplete packet. It returns
// the size of the complete packets, or len(b) if their boundaries no longer matter.
func (k *Tracker) ObserveStream(b []byte, o InputOptions) (used int) {
	for !k.ended {
		h, ok, err := mqtt.ParseHeader(b[used:])
		k.ended = err != nil
		if !k.ended && (!ok || int(h.Len()) > len(b)-used) {
			k.ObserveInput(b[:used], o)
			return used
		}
		used += int(h.Len())
	}
	return len(b) // the owner rejects a malformed packet
}

// ObserveInput records complete packets from the client. It must be called before the session's
// owner can respond to those packets.
func (k *Tracker) ObserveInput(b []byte, o InputOptions) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for len(b) > 0 {
		h, _, _ := mqtt.ParseHeader(b)
		k.recordInput(&o, h, b[:h.Len()])
		b = b[h.Len():]
	}
}

func (k *Tracker) recordInput(o *InputOptions, h mqtt.Header, packet []byte) {
	body := packet[h.Size:]
	id := readPacketID(h, body)
	rejected := len(body) > 2 && mqtt.ReasonCode(body[2]).IsError() // for acknowledgements
	switch h.Type {
	case mqtt.PUBLISH:
		packet = k.resolveAlias(o, h, packet)
		switch h.Flags >> 1 & 3 {
		case 0:
			k.addSuccessor(o, packet)
		case 1:
			k.addRequest(o, packet, id, mqtt.PUBACK)
		case 2:
			k.ViaOwner = true
			k.addRequest(o, packet, id, mqtt.PUBREC)
		}
	case mqtt.PUBACK:
		k.completeDelivery(id, session.OpenQoS1, rejected)
	case mqtt.PUBREC:
		if rejected {
			k.completeDelivery(id, session.OpenQoS2, true)
		} else {
			k.addRequest(o, packet, id, mqtt.PUBREL)
		}
	case mqtt.PUBREL:
		k.addRequest(o, packet, id, mqtt.PUBCOMP)
	case mqtt.PUBCOMP:
		k.completeDelivery(id, session.OpenQoS2, false)
	case mqtt.SUBSCRIBE:
		k.addRequest(o, packet, id, mqtt.SUBACK)
	case mqtt.UNSUBSCRIBE:
		k.addRequest(o, packet, id, mqtt.UNSUBACK)
	case mqtt.PINGREQ:
		k.pings++
	case mqtt.DISCONNECT: // answered by the end of the stream
		k.leaving = true
		k.addRequest(o, packet, 0, mqtt.DISCONNECT)
	default:
		k.ended = true
	}
}

// resolveAlias records the topic alias of a PUBLISH, if it has one. If the packet may be repeated,
// resolveAlias returns the packet with its full topic, because the client may remap the alias
// before the session's next owner processes the packet again.
func (k *Tracker) resolveAlias(o *InputOptions, h mqtt.Header, packet []byte) []byte {
	p := o.Scratch
	if k.Version != mqtt.V5 || p.Decode(k.Version, h.Flags, packet[h.Size:]) != nil || !p.Properties.Has.Contains(mqtt.PropTopicAlias) {
		return packet
	}
	n, aliases := int(p.Properties.TopicAlias), k.state.Aliases
	if n == 0 || n > len(aliases) && n > o.MaxTopicAlias {
		k.ended = true
		return packet
	}
	if n > len(aliases) {
		aliases = append(aliases, make([][]byte, n-len(aliases))...)
		k.state.Aliases = aliases
	}
	if len(p.Topic) > 0 && !bytes.Equal(p.Topic, aliases[n-1]) {
		aliases[n-1] = bytes.Clone(p.Topic)
	}
	if p.QoS == 0 && !p.Retain || aliases[n-1] == nil || len(packet) > maxRequestBytes {
		return packet
	}
	p.Topic, p.Properties.Has = aliases[n-1], p.Properties.Has.Without(mqtt.PropTopicAlias)
	return p.Append(nil, k.Version)
}

func (k *Tracker) addRequest(o *InputOptions, packet []byte, id uint16, answer mqtt.Type) {
	r := unansweredRequest{id: id, answer: answer}
	switch size := k.requestBytes + len(packet); {
	case size > maxRequestBytes || o.SavesMemory:
	case len(k.requests) == 0:
		b := requestBuffers.Get().(*requestBuffer)
		// Do not reuse a much larger buffer, because its unused capacity would not count against
		// maxRequestBytes.
		if cap(b.packet) > 2*len(packet) {
			b.packet = nil
		}
		b.packet = append(b.packet[:0], packet...)
		r.packet, r.buffer, k.requests, k.requestBytes = b.packet, b, b.list[:0], size
	default:
		r.packet, k.requestBytes = bytes.Clone(packet), size
	}
	k.requests = append(k.requests, r)
}

// retainedTopic returns the topic of a retained PUBLISH, or nil for any other packet.
func retainedTopic(packet []byte) []byte {
	h, ok, _ := mqtt.ParseHeader(packet)
	if !ok || h.Type != mqtt.PUBLISH || h.Flags&retainFlag == 0 || len(packet) < h.Size+2 {
		return nil
	}
	body := packet[h.Size:]
	return body[2:min(len(body), 2+int(binary.BigEndian.Uint16(body)))]
}

const retainFlag = 0x01

// addSuccessor records a QoS 0 PUBLISH if it replaces the retained message of a request.
func (k *Tracker) addSuccessor(o *InputOptions, packet []byte) {
	topic := retainedTopic(packet)
	for i := len(k.requests) - 1; i >= 0 && len(topic) > 0; i-- {
		r := &k.requests[i]
		if r.answer != mqtt.PUBACK || !bytes.Equal(retainedTopic(r.packet), topic) {
			continue
		}
		k.requestBytes -= len(r.successor)
		if r.successor = nil; k.requestBytes+len(packet) <= maxRequestBytes && !o.SavesMemory {
			r.successor = bytes.Clone(packet)
			k.requestBytes += len(packet)
		}
		return
	}
}

// HasDeliveries reports whether the client has not acknowledged all messages that it was sent.
func (k *Tracker) HasDeliveries() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.ContainsFunc(k.state.Deliveries, func(d session.ObservedDelivery) bool { return d.Stage != session.Unused })
}

// RemoveLastRequest undoes ObserveInput for the most recent SUBSCRIBE or QoS 1 or 2 PUBLISH. It is
// called if that packet is left in the input, to be parsed again later.
func (k *Tracker) RemoveLastRequest() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.removeRequest(len(k.requests) - 1)
}

// removeRequest removes the request at index i, if i is not negative. It closes the gap by shifting
// the earlier requests. Usually there are no earlier requests, because most requests are answered
// in order.
func (k *Tracker) removeRequest(i int) {
	if i < 0 {
		return
	}
	k.requestBytes -= len(k.requests[i].packet) + len(k.requests[i].successor)
	buffer := k.requests[i].buffer
	copy(k.requests[1:], k.requests[:i])
	k.requests[0] = unansweredRequest{}
	k.requests = k.requests[1:]
	if len(k.requests) == 0 {
		k.requests = nil
	}
	if buffer != nil { // k.requests is empty now, or has outgrown buffer.list
		buffer.list[0] = unansweredRequest{}
		requestBuffers.Put(buffer)
	}
}

func (k *Tracker) completeDelivery(id uint16, from session.DeliveryStage, rejected bool) {
	if id == 0 || int(id) > len(k.state.Deliveries) || k.state.Deliveries[id-1].Stage != from {
		return
	}
	d := &k.state.Deliveries[id-1]
	d.Stage = session.Completed
	if rejected {
		d.Number = 0 // an owner must see the rejection in order to report the drop
	}
}

// ObserveDescription records d, which identifies the message in the next QoS 1 PUBLISH that is sent
// to the client.
func (k *Tracker) ObserveDescription(d session.ObservedDelivery) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.next = d
}

// bufferingTime is the longest time, in milliseconds, for which a session's owner may buffer a
// message for a destination node that is still considered alive. After that time, either the
// message has reached the destination through a third node, or the cluster has declared the
// destination dead.
const bufferingTime = 5000

// ObserveBuffering records a frame of the given kind from the session's owner. A FrameBuffering
// frame prevents reattachment for bufferingTime, because reattaching could reorder messages. A
// FrameFlushed frame allows it again. awakeNow is the current awake time.
func (k *Tracker) ObserveBuffering(awakeNow int64, kind byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pinnedUntil = 0
	if kind == FrameBuffering {
		k.pinnedUntil = awakeNow + bufferingTime
	}
}

// ObserveOutput records packets that are sent to the client. It must be called before the client
// can respond to those packets. The last packet in b may be truncated after its packet identifier.
func (k *Tracker) ObserveOutput(b []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for len(b) > 0 {
		h, _, _ := mqtt.ParseHeader(b)
		end := min(len(b), int(h.Len()))
		k.recordOutput(h, readPacketID(h, b[h.Size:end]))
		b = b[end:]
	}
}

func (k *Tracker) recordOutput(h mqtt.Header, id uint16) {
	switch h.Type {
	case mqtt.PUBLISH:
		switch h.Flags >> 1 & 3 {
		case 1:
			k.next.Stage = session.OpenQoS1
			k.openDelivery(id, k.next)
			k.next = session.ObservedDelivery{}
		case 2:
			k.openDelivery(id, session.ObservedDelivery{Stage: session.OpenQoS2})
		}
	case mqtt.PINGRESP:
		k.pings--
	case mqtt.DISCONNECT:
		k.ended = true
	default:
		i := slices.IndexFunc(k.requests, func(r unansweredRequest) bool { return r.answer == h.Type && r.id == id })
		if h.Type == mqtt.UNSUBACK {
			k.dropSubscribeCopies(k.requests[:max(i, 0)])
		}
		k.removeRequest(i)
		if i < 0 && h.Type == mqtt.PUBREL { // resent for an earlier connection
			k.openDelivery(id, session.ObservedDelivery{Stage: session.OpenQoS2})
		}
	}
}

// dropSubscribeCopies prevents reattachment until the SUBSCRIBE packets among the requests are
// answered. Repeating them could undo a later UNSUBSCRIBE.
func (k *Tracker) dropSubscribeCopies(requests []unansweredRequest) {
	for i := range requests {
		if r := &requests[i]; r.answer == mqtt.SUBACK {
			k.requestBytes -= len(r.packet)
			r.packet = nil
		}
	}
}

func (k *Tracker) openDelivery(id uint16, d session.ObservedDelivery) {
	if missing := int(id) - len(k.state.Deliveries); missing > 0 {
		k.state.Deliveries = append(k.state.Deliveries, make([]session.ObservedDelivery, missing)...)
	}
	k.state.Deliveries[id-1] = d
}

var (
	errConnectionEnding = errors.New("the connection was already closing")
	errMayReorder       = errors.New("messages could be reordered: the node that previously owned the session may still be waiting to forward this client's messages to an unreachable node")
	errRequestNotCopied = errors.New("the client's unanswered packets could not be resent to the session's new node because they were too large to buffer, or would undo a later packet")
)

// AwaitsSubscriptions reports whether a SUBSCRIBE or UNSUBSCRIBE is unanswered.
func (k *Tracker) AwaitsSubscriptions() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.ContainsFunc(k.requests, func(r unansweredRequest) bool { return r.answer == mqtt.SUBACK || r.answer == mqtt.UNSUBACK })
}

// InboundAliases returns the client's topic aliases, as in session.ConnectionState.
func (k *Tracker) InboundAliases() [][]byte { return k.state.Aliases }

// SetInboundAliases records the client's topic aliases after packets that k has not observed.
func (k *Tracker) SetInboundAliases(aliases [][]byte) {
	k.state.Aliases, k.hasNewAliases = aliases, aliases != nil
}

// Write sends a copy of complete response packets to the client. If the client has received only a
// part of a packet from the owner, the responses are held until that packet is complete.
func (k *Tracker) Write(t *netpoll.Turn, socket *netpoll.Conn, packets []byte) {
	if !k.HoldOutput(packets) {
		SendUrgent(t, socket, packets)
	}
}

// HeldOutputSize returns the number of bytes that HoldOutput has delayed.
func (k *Tracker) HeldOutputSize() int {
	if k.heldOutput == nil {
		return 0
	}
	return len(*k.heldOutput)
}

// HoldOutput holds a copy of packets, and returns true, if the client has received only a part of a
// packet from the owner. Otherwise it returns false, and the caller must send the packets.
func (k *Tracker) HoldOutput(packets []byte) bool {
	if k.heldOutput != nil {
		*k.heldOutput = append(*k.heldOutput, packets...)
	}
	return k.heldOutput != nil
}

// IsIdle reports whether the client waits for no response, and could be reattached at the awake
// time now.
func (k *Tracker) IsIdle(now int64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.requests) == 0 && k.pings == 0 && !k.ended && now >= k.pinnedUntil
}

// TakeRequests removes the unanswered packets and returns them as input for the next owner. It
// returns an error if the connection cannot be reattached at the awake time now.
func (k *Tracker) TakeRequests(now int64) ([]byte, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now < k.pinnedUntil {
		return nil, errMayReorder
	}
	if k.ended {
		return nil, errConnectionEnding
	}
	var input []byte
	for ; k.pings > 0; k.pings-- {
		input = (*mqtt.Pingreq)(nil).Append(input, k.Version)
	}
	for _, r := range k.requests {
		if r.packet == nil {
			return nil, errRequestNotCopied
		}
		if r.answer == mqtt.PUBACK {
			const dup = 0x08
			r.packet[0] |= dup // see Connection.isRepeated
		}
		input = append(append(input, r.packet...), r.successor...)
	}
	k.requests = nil
	k.requestBytes = 0
	k.pings = 0
	k.leaving = false
	k.next = session.ObservedDelivery{}
	return input, nil
}

// ReattachRequest asks a session's owner to attach an established connection.
type ReattachRequest struct {
	Attachment
	State            *session.ConnectionState
	ConnectionNumber uint64 // from the previous attachment
}

// NewRequest returns the request that reattaches the connection. It shares the tracker's state.
func (k *Tracker) NewRequest() *ReattachRequest {
	return &ReattachRequest{k.Attachment, &k.state, k.ConnectionNumber}
}

// ForgetNumbersAbove is called when a new owner has restored the messages up to the given number;
// see session.ConnectionState.ForgetNumbersAbove.
func (k *Tracker) ForgetNumbersAbove(restored uint64) { k.state.ForgetNumbersAbove(restored) }
