package broker

import (
	"crypto/rand"
	"encoding/base32"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/broker/proxy"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// pendingConnect is a CONNECT that has not been answered yet. It initially points into the read
// buffer. Copy it with ensureOwned before the CONNECT has to wait, for example for authentication
// or for the client's previous connection to close.
type pendingConnect struct {
	packet      *mqtt.Connect
	body        []byte
	assigned    string              // server-assigned client identifier, or ""
	chosen      string              // identifier that the client sent; cached by the id method
	address     *netpoll.AddrBuffer // storage for the remote address in the client's identity
	step        session.AuthStep    // final step of enhanced authentication
	rights      Rights              // nil allows everything
	reviewCount uint32              // Broker.recheckCount at the last review or login; 0 if none
	refusal     error               // why a review has refused the client, here or on the proxy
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
	// claimed means that the peers have been asked to close their connections with this client
	// identifier.
	claimed bool

	flappingChecked bool // refuseIfFlapping has accepted the CONNECT
}

// connectHold says how a pendingConnect is kept. It only advances: from connectBorrowed to
// connectCopied in ensureOwned, and to connectPaused in Connection.suspend.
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
func (p *pendingConnect) isForwarded() bool { return p.origin != fromSocket }

// ensureOwned returns p if it owns its bytes, and otherwise a copy that does.
func (p *pendingConnect) ensureOwned() *pendingConnect {
	if p.hold != connectBorrowed {
		return p
	}
	o := *p
	o.packet, o.body, o.hold = new(mqtt.Connect), slices.Clone(p.body), connectCopied
	if err := o.packet.Decode(o.body); err != nil {
		panic("broker: failed to decode a copy of a valid CONNECT: " + err.Error())
	}
	o.packet.HasWill = p.packet.HasWill // the will may have been discarded
	return &o
}

// id returns the client identifier, whether assigned by the server or chosen by the client.
func (p *pendingConnect) id() string {
	if p.assigned != "" {
		return p.assigned
	}
	if p.chosen == "" {
		p.chosen = string(p.packet.ClientID)
	}
	return p.chosen
}

// looksAssigned reports whether the client identifier has the form that newClientID returns.
func (p *pendingConnect) looksAssigned() bool {
	_, id := tenant.Split(p.id())
	return strings.HasPrefix(id, insight.AssignedPrefix)
}

// hasNewID reports whether the server has just generated the identifier, so that no session has it.
func (p *pendingConnect) hasNewID() bool { return p.assigned != "" && p.looksAssigned() }

// newClientID returns a random, unguessable client identifier ([MQTT-3.1.3-6]).
func newClientID() string {
	var b [15]byte
	rand.Read(b[:])
	return insight.AssignedPrefix + base32.HexEncoding.EncodeToString(b[:])
}
