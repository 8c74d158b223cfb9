package broker

import (
	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// authenticate checks the client's credentials with Access. It waits unless the result is cached.
func (h *handshake) authenticate(w *Worker) error {
	c := h.c
	p, who := h.packet, w.b.o.Access
	if p.HasUsername {
		c.ensureRare().user = string(p.Username)
	}
	if who == nil {
		return nil
	}
	peer := h.prepareIdentity(w)
	if h.usesEnhancedAuth(p) {
		return nil
	}
	var password []byte
	if p.HasPassword {
		password = append([]byte{}, p.Password...)
	}
	if r, ok := who.(CachingAccess); ok {
		if rights, known, err := r.Recall(peer, password); known {
			h.cachedLogin = true
			return h.applyLoginResult(rights, err)
		}
	}
	return w.b.Access.logins.begin(h, password)
}

// applyLoginResult takes the rights or the error that Access returned.
func (h *handshake) applyLoginResult(rights Rights, err error) error {
	c := h.c
	if err != nil {
		c.logFailedLogin(h.id(), err)
		return classifyLoginError(err)
	}
	if user := c.rare.peer.User; user != "" {
		c.rare.user = user // Access may have replaced the username, for example from a certificate
	}
	h.rights = rights
	return nil
}

// prepareIdentity builds the ClientIdentity to pass to Access. Most identities are discarded once
// the client is connected, so it reuses the worker's spare allocations.
func (h *handshake) prepareIdentity(w *Worker) *ClientIdentity {
	c := h.c
	if c.rare == nil {
		c.rare, w.spare = w.spare, nil
	}
	m := c.ensureRare()
	if m.peer == nil {
		m.peer = new(ClientIdentity)
	}
	h.address, w.spareAddress = w.spareAddress, nil
	if h.address == nil {
		h.address = new(netpoll.AddrBuffer)
	}
	c.fillIdentity(m.peer, h.id(), m.user, h.address)
	return m.peer
}

// beginExchange starts enhanced authentication if the CONNECT requests it (MQTT 5.0, section 4.12).
// After a challenge, it waits for the client's AUTH.
func (h *handshake) beginExchange(w *Worker) error {
	c := h.c
	if p := &h.packet.Properties; !p.Has.Contains(mqtt.PropAuthMethod) && !p.Has.Contains(mqtt.PropAuthData) {
		return nil
	}
	x := &session.AuthExchange{}
	step, used, err := x.Begin(h.packet, c.mechanismOpener())
	if err != nil || !used {
		c.logFailedLogin(h.id(), err)
		return err
	}
	c.ensureRare().exchange = x
	if step.Done {
		h.lastAuthStep = step
		return nil
	}
	h.wait(stepFinishExchange)
	c.sendPacket(w, step.Auth())
	return nil
}

// finishExchange gets the rights of a client that has completed enhanced authentication.
func (h *handshake) finishExchange() (err error) {
	if !h.usesEnhancedAuth(h.packet) {
		return nil
	}
	c := h.c
	c.rare.user = c.rare.peer.User
	h.rights, err = c.b.o.Access.(EnhancedAuthAccess).Proven(c.rare.peer)
	return err
}

// usesEnhancedAuth reports whether Access authenticates this CONNECT by enhanced authentication
// instead of by password.
func (h *handshake) usesEnhancedAuth(p *mqtt.Connect) bool {
	_, ok := h.c.b.o.Access.(EnhancedAuthAccess)
	return ok && h.c.b.o.Mechanisms == nil && p.Version == mqtt.V5 && p.Properties.Has.Contains(mqtt.PropAuthMethod)
}

// finalizeIdentity returns the identity to keep with the client, or nil if the identity can be
// rebuilt from the connection. finalizeIdentity also releases the state that only authentication
// needed.
func (h *handshake) finalizeIdentity(w *Worker) *ClientIdentity {
	c := h.c
	m := c.rare
	if m == nil {
		return nil
	}
	p := m.peer
	m.peer = nil
	if p != nil && m.user == p.User {
		m.user = "" // see Connection.user
	}
	if m.user == "" && m.exchange == nil && m.quota == nil && m.tracker == nil {
		c.rare = nil
	}
	if p != nil && needsIdentity(p) {
		return p
	}
	// Reuse the identity and the rare fields for the next login if no references to them remain.
	if c.rare == nil && h.cachedLogin && h.rights == nil && w.b.o.Quotas.Empty() {
		*p, *m = ClientIdentity{}, rareConnectionFields{peer: p}
		w.spare, w.spareAddress = m, h.address
	}
	return nil
}

// loginUser returns the authenticated username of a connection that is not attached yet.
func (h *handshake) loginUser() string {
	c := h.c
	if c.rare == nil || c.rare.peer == nil {
		return ""
	}
	return c.rare.peer.User
}

// review updates the rights of an authenticated CONNECT, unless they are current. It returns
// the error for which the client is refused, and records it in h.refusal.
func (h *handshake) review(w *Worker) error {
	c := h.c
	var who *ClientIdentity
	if c.rare != nil {
		who = c.rare.peer
	}
	switch count := c.b.Access.recheckCount.Load(); {
	case h.refusal != nil:
	case h.reviewCount == count:
		h.refusal = c.b.Access.checkExpiry(w.turn, who)
	default:
		rights, err := c.review(w.turn, c.conn, h.id(), who)
		h.reviewCount, h.refusal = count, err
		if c.b.Access.rechecker != nil {
			sourcesOf(rights).Inherit(sourcesOf(h.rights))
			h.rights = rights
		}
	}
	return h.refusal
}

// checkReview returns the result of review, except that a refused reattachment continues. Only the
// session's owner can withhold its will.
func (h *handshake) checkReview(w *Worker) error {
	err := h.review(w)
	if h.reattach != nil {
		return nil
	}
	return err
}

// prepareWill waits until the authorization sources have answered for the will.
func (h *handshake) prepareWill() {
	will := &h.packet.Will
	if h.packet.HasWill && sourcesOf(h.rights) != nil {
		h.lookUp([]access.Operation{willOperation(will.Topic, will.QoS, will.Retain)}, stepAdmit)
	}
}

// lookUp waits for the answers that are not cached, and reports whether there are any.
func (h *handshake) lookUp(ops []access.Operation, resumeAt handshakeStep) (waits bool) {
	sources := sourcesOf(h.rights)
	ops = sources.Prepare(ops, access.AnyAge)
	if len(ops) == 0 {
		return false
	}
	own := h.wait(resumeAt)
	own.c.beginLookup(sources, ops, func(w *Worker) {
		own.c.conn.SetAlarm(connectGracePeriod)
		own.resume(w, nil)
	})
	return true
}
