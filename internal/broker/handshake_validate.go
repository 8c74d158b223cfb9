package broker

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// validate runs the checks of a CONNECT that do not depend on the client's identity.
func (h *handshake) validate(w *Worker) error {
	p := h.packet
	if w.b.closing.Load() {
		return &mqtt.Error{Code: mqtt.ServerShuttingDown, Reason: "the server is shutting down"}
	}
	if len(p.ClientID) == 0 {
		h.assigned = newClientID()
	}
	if err := h.checkClientID(p.ClientID); err != nil {
		return err
	}
	h.reviewCount = w.b.Access.recheckCount.Load()
	// Check the address before the costly login. The ID depends on the tenant, which is not known.
	if err := h.checkBans(w, func() string { return "" }, ""); err != nil && !w.b.isOwnClient(h.id()) {
		return err
	}
	if p.HasWill {
		if err := h.checkWill(p); err != nil {
			return err
		}
	}
	return nil
}

// admit runs the checks of a CONNECT that depend on the client's identity.
func (h *handshake) admit(w *Worker) error {
	if err := h.authorizeWill(); err != nil {
		return err
	}
	if err := h.globalizeConnect(); err != nil {
		return err
	}
	return h.checkBans(w, h.id, h.loginUser())
}

// applyConnectRateLimit waits until the connection rate limit allows the CONNECT. It returns
// errConnectRate if the wait would be too long.
func (h *handshake) applyConnectRateLimit(w *Worker) error {
	c := h.c
	if w.b.o.Quotas.Empty() {
		return nil
	}
	delay, ok := w.b.o.Quotas.Connect(c.quotaIdentity(h.id()), w.turn.Awake())
	if !ok {
		return errConnectRate
	}
	if delay > 0 {
		h.wait(stepPacing)
		c.conn.SetAlarm(delay + connectGracePeriod)
		time.AfterFunc(delay, func() { c.resumeHandshake(nil) })
	}
	return nil
}

// checkClientID returns an error if a client may not use the identifier.
func (h *handshake) checkClientID(id []byte) error {
	c := h.c
	reason := ""
	switch limit, reserved := c.b.limits.Load().MaxClientID, c.b.o.IsReservedClientID; {
	case limit > 0 && len(id) > limit:
		reason = nameSetting("the client identifier is too long", "limits.max_client_id", limit)
	case reserved != nil && reserved(c.listener, id):
		reason = "the client identifier is reserved for the server's own clients; use another one"
	case bytes.HasPrefix(id, []byte(tenant.Prefix)):
		reason = "client identifiers that begin with " + tenant.Prefix + " are reserved; use another one"
	default:
		return nil
	}
	return &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: reason}
}

// checkBans returns an error if the connection's client ID, user or address is banned. The username
// may be empty. The client ID is passed as a function so that it is computed only if there are
// bans.
func (h *handshake) checkBans(w *Worker, id func() string, user string) error {
	c := h.c
	l := c.b.Access.bans.Load()
	if l == nil {
		return nil
	}
	return l.check(c.b, w.turn.Now(), id(), user, fairshare.AddressOf(c.conn.RemoteAddr()))
}

// checkWill validates the will topic of a CONNECT, and returns an error if the CONNECT must be
// refused. A CONNECT is not refused for having a will under $SYS, because every Mosquitto bridge
// sets such a will. The will is kept if it is the client's own bridge notification, and is
// discarded otherwise.
func (h *handshake) checkWill(p *mqtt.Connect) error {
	name := p.Will.Topic
	err := topic.ValidateName(name, h.c.b.limits.Load().MaxTopicLevels)
	switch {
	case err != nil:
		return h.invalidWillError("invalid will topic: " + h.c.b.limits.Load().DescribeTopicError(err))
	case bytes.HasPrefix(name, queuePrefix):
		return h.invalidWillError("a will message cannot be published directly to a queue: use a topic that matches the queue's 'capture' setting")
	case bytes.HasPrefix(name, sysPrefix):
		if !isBridgeState(string(p.ClientID), name, p.Will.Payload) {
			h.discardWill(p, "the will topic is reserved for the server")
		}
	case isServerTopic(name) || isReservedForTenants(name):
		return h.invalidWillError("the will topic is reserved for the server")
	}
	return nil
}

// invalidWillError returns the error for a CONNECT with an invalid will topic. MQTT 3.1.1 has no
// code for an invalid topic, so an MQTT 3.1.1 client gets Not authorized (0x87). That code is more
// informative than a closed connection.
func (h *handshake) invalidWillError(reason string) error {
	code := mqtt.TopicNameInvalid
	if h.c.version != mqtt.V5 {
		code = mqtt.NotAuthorized
	}
	return &mqtt.Error{Code: code, Reason: reason}
}

func (h *handshake) discardWill(p *mqtt.Connect, why string) {
	p.HasWill = false
	h.c.Log(slog.LevelInfo, "will message ignored", "client", string(p.ClientID), "topic", string(p.Will.Topic), "detail", why)
}

// authorizeWill checks that the client may publish its will message, and returns an error if the
// CONNECT must be refused. If the will is denied, the CONNECT is refused except in two cases: the
// denial is an IgnorableWillError whose Lenient method returns true, or the will's topic is
// reserved for the server. In those cases the will is discarded and the CONNECT continues.
func (h *handshake) authorizeWill() error {
	p := h.packet
	if p.HasWill && addressesTenant(p.Will.Topic, &p.Will.Properties) && (h.c.rare == nil || isOutsideTenants(h.c.rare.peer)) {
		return access.ErrOutsideTenants
	}
	if !p.HasWill {
		return nil
	}
	var t tenant.ID
	if h.c.rare != nil && h.c.rare.peer != nil {
		t = h.c.rare.peer.Tenant
	}
	if err := h.c.checkProperties(t, &p.Will.Properties); err != nil || h.rights == nil {
		return err
	}
	err := h.rights.Publish(p.Will.Topic, p.Will.QoS, p.Will.Retain)
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[IgnorableWillError](err); ok && e.Lenient() || isServerTopic(p.Will.Topic) {
		h.discardWill(p, denialDetail(err))
		return nil
	}
	if _, isUnavailable := errors.AsType[*authUnavailableError](err); isUnavailable {
		return err
	}
	code, reason := codeAndReason(err)
	cause := fmt.Sprintf("the client may not publish its will to %s: %s", insight.Truncate(string(p.Will.Topic), insight.MaxTopic), denialDetail(err))
	return &access.RefusalError{Public: &mqtt.Error{Code: code, Reason: reason}, Cause: cause}
}

// globalizeConnect rewrites an authenticated CONNECT with the client ID that the login has
// determined and with global names. Later steps, also on other nodes, see only the result.
func (h *handshake) globalizeConnect() error {
	c := h.c
	if c.rare == nil || c.rare.peer == nil {
		return nil
	}
	who := c.rare.peer
	if who.Tenant == "" && who.ClientID == h.id() {
		return nil
	}
	p, id := *h.packet, who.Tenant.Qualify(who.ClientID)
	if len(id) > math.MaxUint16 {
		return errTooLongInTenant(mqtt.ClientIdentifierNotValid, "client identifier", who.Tenant)
	}
	if who.ClientID != h.id() {
		if err := h.checkClientID([]byte(who.ClientID)); err != nil {
			return err
		}
	}
	if h.assigned != "" {
		h.assigned = id
	} else {
		h.chosen, p.ClientID = id, []byte(id)
	}
	if p.HasWill {
		if _, err := globalizeMessage(who.Tenant, nil, &p.Will.Topic, &p.Will.Properties); err != nil {
			return err
		}
	}
	p.HasUsername, p.HasPassword = false, false
	packet := p.Append(nil, c.version)
	header, _, _ := mqtt.ParseHeader(packet)
	h.packet, h.body = new(mqtt.Connect), packet[header.Size:]
	return h.packet.Decode(h.body)
}
