package access

import (
	"crypto/x509"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/mqtt"
)

// ClientIdentity describes the client of a connection. One is created for each CONNECT. It is
// immutable once the client is accepted, so its pointer may be used as a cache key for later
// decisions.
type ClientIdentity struct {
	Listener string   // name of the listener in the configuration
	Remote   net.Addr // the client's address, as reported by the proxy if there is one
	Version  mqtt.Version
	ClientID string // never empty: the assigned ID if the client sent none

	// User is the username from CONNECT. Authentication may replace it with the name in a
	// certificate or token.
	User string
	// Certificates is the client's certificate chain, leaf first, as verified by the listener. It
	// is nil if the client presented none.
	Certificates []*x509.Certificate

	// The following fields are set by authentication.

	Groups     []string
	Superuser  bool              // bypasses all ACL rules
	Attributes map[string]string // additional client properties, such as JWT claims
	// Rules are the ACL rules from the client's JWT or HTTP authentication response, or nil. They
	// are checked before the node's rules.
	Rules []*rules.Rule
	// Expires is when the credentials expire and the connection is closed. Zero means never.
	Expires time.Time
	// ExternalRights holds the rights that an embedding program granted to the client, or nil. They
	// are not encoded for other nodes.
	ExternalRights any

	method loginMethod // the method that authenticated the client; nil if none did
}

// IsAuthenticated reports whether an authentication method verified the client. It is false for
// anonymous clients.
func (i *ClientIdentity) IsAuthenticated() bool { return i.method != nil }

// AuthenticatedByCertificate reports whether the user name was taken from a client certificate.
func (i *ClientIdentity) AuthenticatedByCertificate() bool {
	_, ok := i.method.(*certificateAuth)
	return ok
}
