package broker

import (
	"crypto/rand"
	"encoding/base32"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// handshakeStep is a step of a CONNECT. The steps run in this order.
type handshakeStep uint8

const (
	stepNone handshakeStep = iota // the handshake waits or has ended

	// These steps run once, on the node that has the socket.
	stepValidate
	stepPassword
	stepBeginExchange
	stepFinishExchange
	stepWillLookup
	stepAdmit
	stepEndVacancy
	stepConnectRate
	stepPacing

	// A proxied or reattached connection begins here. These steps can run repeatedly.
	stepReview
	stepFindOwner
	stepFlapping
	stepRequestTakeover
	stepTakeover
	stepAttach
)

// runStep runs one step. An error refuses the client. Otherwise the next step follows, unless the
// step has called wait or stop.
func (h *handshake) runStep(w *Worker, step handshakeStep) error {
	switch step {
	case stepValidate: // checks that need no identity
		return h.validate(w)
	case stepPassword: // can wait for a hash, a service or a database
		return h.authenticate(w)
	case stepBeginExchange: // can wait for the client's AUTH
		return h.beginExchange(w)
	case stepFinishExchange:
		return h.finishExchange()
	case stepWillLookup: // can wait for an authorization source
		h.prepareWill()
	case stepAdmit: // checks that need the identity; names are global afterwards
		return h.admit(w)
	case stepEndVacancy: // can wait for the other nodes, if this one is drained
		h.endVacancy(w)
	case stepConnectRate: // can wait for the quota
		return h.applyConnectRateLimit(w)
	case stepPacing: // can wait while the cluster is overloaded
		return h.awaitCapacity(w)
	case stepReview: // a reattachment can wait for a new link
		if h.awaitAnnouncements(w) {
			return nil
		}
		return h.checkReview(w)
	case stepFindOwner: // can wait for the session's owner, which may take the connection
		h.forwardToOwner(w)
	case stepFlapping:
		return h.checkFlapping(w)
	case stepRequestTakeover: // can wait for the other nodes
		h.requestTakeover(w)
	case stepTakeover: // can wait for the previous connection
		return h.takeOver(w)
	case stepAttach: // reviews again; can wait for a source, a commit or the previous will
		h.attachOrRetry(w)
	}
	return nil
}

// onConnect handles the CONNECT packet.
func (c *Connection) onConnect(w *Worker, body []byte) {
	p := &w.connect
	err := p.Decode(body)
	c.version = p.Version
	if err != nil {
		c.refuseConnect(w, err, nil)
		return
	}
	w.handshake = handshake{c: c, packet: p, body: body}
	w.handshake.run(w, stepValidate)
	w.handshake = handshake{} // the worker must not keep the connection alive
}

// run runs the steps from first on, until the handshake waits or ends.
func (h *handshake) run(w *Worker, first handshakeStep) {
	h.next = first
	for h.next != stepNone {
		step := h.next
		h.next++
		if err := h.runStep(w, step); err != nil {
			h.c.refuseConnect(w, err, h.packet)
			return
		}
	}
}

// endVacancy suspends the CONNECT if this node is vacant, that is, drained and unused. Peers do not
// wait for a vacant node to receive subscriptions and retained messages, so the node must catch up
// on those before it accepts a client.
func (h *handshake) endVacancy(w *Worker) {
	if w.peers != nil && w.peers.IsVacant() {
		c := h.wait(stepConnectRate).c
		w.peers.EndVacancy(func() { c.resumeHandshake(nil) })
	}
}

// stop makes the current step the last one.
func (h *handshake) stop() { h.next = stepNone }

// wait suspends the handshake, which later resumes at the given step. It returns a copy that owns
// its bytes. The caller must continue with the copy, and arrange a call of its resume method.
func (h *handshake) wait(resumeAt handshakeStep) *handshake {
	h.stop()
	own, c := h.ensureOwned(), h.c
	own.resumeAt = resumeAt
	if resumeAt == stepFinishExchange { // the handshake waits for the client
		c.becomeAuthenticating(own)
		return own
	}
	own.hold = connectPaused
	c.becomeWaiting(own)
	return own
}

// isWaiting reports whether the handshake is suspended, and its connection is still open.
func (h *handshake) isWaiting() bool {
	c := h.c
	return (c.state == connWaiting || c.state == connAuth) && c.rare.handshake == h
}

// resume ends a wait, on the connection's event loop. If err is not nil, it refuses the client. It
// does nothing if the connection has closed.
func (h *handshake) resume(w *Worker, err error) {
	if !h.isWaiting() {
		return
	}
	h.c.becomeNew()
	if err != nil {
		h.c.refuseConnect(w, err, h.packet)
		return
	}
	h.run(w, h.resumeAt)
}

// resumeHandshake is like handshake.resume, but may be called from any goroutine.
func (c *Connection) resumeHandshake(err error) {
	c.do(func(t *netpoll.Turn) {
		if c.state == connWaiting && c.rare.handshake != nil {
			c.rare.handshake.resume(c.b.worker(t), err)
		}
	})
}

// handshake is a CONNECT that has not been answered yet; runStep lists its steps. It lives in the
// worker and points into the read buffer until it first waits. The connection's event loop owns it.
type handshake struct {
	c           *Connection
	next        handshakeStep // follows the step that is running
	resumeAt    handshakeStep
	paced       *pacedConnect  // set during the wait of stepPacing
	client      *Client        // result of stepTakeover
	isNewClient bool           // stepTakeover has just created the client
	allocated   *durableClient // see newClient

	packet       *mqtt.Connect
	body         []byte
	assigned     string              // server-assigned client identifier, or ""
	chosen       string              // identifier that the client sent; cached by the id method
	address      *netpoll.AddrBuffer // storage for the remote address in the client's identity
	lastAuthStep session.AuthStep    // final step of enhanced authentication
	rights       Rights              // nil allows everything
	reviewCount  uint32              // recheckCount at the last review or login; 0 if none
	refusal      error               // why a review has refused the client, here or on the proxy
	// accessVersion is the version of users and ACL rules that the session's owner must have.
	accessVersion uint64
	cachedLogin   bool // Access answered from its cache
	hold          connectHold
	origin        connectOrigin
	discards      bool                   // see proxy.Header.Discards
	reattach      *proxy.ReattachRequest // nil for a CONNECT from the client
	// local means that this node serves the client itself instead of forwarding the connection to
	// another node. Before local is set, the broker makes sure that no peer has a stored session
	// for the client that must be discarded.
	local bool
	// requestedTakeover means that the peers have been asked to close their connections with this
	// client identifier.
	requestedTakeover bool

	flappingChecked bool // checkFlapping has accepted the CONNECT
	isNewSession    bool // see proxy.Connect.MarkNewSession
	isUnprobed      bool // see handshake_unprobed.go; cleared once it is announced
}

// connectHold says how a handshake is kept. It only advances: from connectBorrowed to
// connectCopied in ensureOwned, and to connectPaused in wait.
type connectHold uint8

const (
	connectBorrowed connectHold = iota // body points into the read buffer
	connectCopied                      // body is a private copy
	connectPaused                      // and reading from the connection is paused
)

// connectOrigin says where a CONNECT comes from. It never changes.
type connectOrigin uint8

const (
	fromSocket        connectOrigin = iota
	fromProxy                       // another node authenticated and forwarded the client
	fromTrackingProxy               // and that node can reattach the connection
)

// isForwarded reports whether the client's socket is on another node.
func (h *handshake) isForwarded() bool { return h.origin != fromSocket }

// ensureOwned returns h if it owns its bytes, and otherwise a copy that does.
func (h *handshake) ensureOwned() *handshake {
	if h.hold != connectBorrowed {
		return h
	}
	o := *h
	o.packet, o.body, o.hold = new(mqtt.Connect), slices.Clone(h.body), connectCopied
	if err := o.packet.Decode(o.body); err != nil {
		panic("broker: failed to decode a copy of a valid CONNECT: " + err.Error())
	}
	o.packet.HasWill = h.packet.HasWill // the will may have been discarded
	return &o
}

// id returns the client identifier, whether assigned by the server or chosen by the client.
func (h *handshake) id() string {
	if h.assigned != "" {
		return h.assigned
	}
	if h.chosen == "" {
		h.chosen = string(h.packet.ClientID)
	}
	return h.chosen
}

// looksAssigned reports whether the client identifier has the form that newClientID returns.
func (h *handshake) looksAssigned() bool {
	_, id := tenant.Split(h.id())
	return strings.HasPrefix(id, insight.AssignedPrefix)
}

// hasNewID reports whether the server has just generated the identifier, so that no session has it.
func (h *handshake) hasNewID() bool { return h.assigned != "" && h.looksAssigned() }

// newClientID returns a random, unguessable client identifier ([MQTT-3.1.3-6]).
func newClientID() string {
	var b [15]byte
	rand.Read(b[:])
	return insight.AssignedPrefix + base32.HexEncoding.EncodeToString(b[:])
}
