package broker

import (
	"crypto/rand"
	"encoding/base32"
	"slices"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// pendingConnect is a CONNECT on its way to its client. It may have to wait for the client's
// earlier connection to end or for an authentication exchange, and then needs bytes of its own.
type pendingConnect struct {
	packet    *mqtt.Connect
	body      []byte
	assigned  string            // the identifier that the server chose, "" when the client did
	chosen    string            // the identifier that the client chose, once id was asked for it
	address   *netpoll.AddrRoom // where that of the client's identity may lie
	step      session.AuthStep  // how enhanced authentication ended
	rights    Rights            // what the client may do; nil: everything
	asked     uint32            // Broker.reviews when that was asked
	recalled  bool              // Access knew it by heart
	paused    bool              // the connection is not read meanwhile
	owned     bool              // body is its own
	forwarded bool              // another node has let it in
	local     bool              // no other node has a session that it would end
	claimed   bool              // no other node has a connection of the client
}

// own gives the same CONNECT with its own bytes.
func (p *pendingConnect) own() *pendingConnect {
	if p.owned {
		return p
	}
	o := *p
	o.packet, o.body, o.owned = new(mqtt.Connect), slices.Clone(p.body), true
	if err := o.packet.Decode(o.body); err != nil {
		panic("broker: a CONNECT that was decoded before: " + err.Error())
	}
	o.packet.HasWill = p.packet.HasWill // it may have been left out
	return &o
}

// id is the identifier of the client.
func (p *pendingConnect) id() string {
	if p.assigned != "" {
		return p.assigned
	}
	if p.chosen == "" {
		p.chosen = string(p.packet.ClientID)
	}
	return p.chosen
}

// assignedPrefix begins the identifiers that the broker chooses.
const assignedPrefix = "auto-"

// newClientID makes an identifier nobody can guess ([MQTT-3.1.3-6]).
func newClientID() string {
	var b [15]byte
	rand.Read(b[:])
	return assignedPrefix + base32.HexEncoding.EncodeToString(b[:])
}
