package access

import (
	"crypto/x509"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// ClientIdentity describes the client of a connection. One is created for each CONNECT. It is
// immutable once the client is accepted, so its pointer may be used as a cache key for later
// decisions.
type ClientIdentity struct {
	Listener string   // name of the listener in the configuration
	Remote   net.Addr // the client's address, as reported by the proxy if there is one
	Version  mqtt.Version
	ClientID string // never empty: the assigned ID if the client sent none; without the tenant

	// User is the username from CONNECT. Authentication may replace it with the name in a
	// certificate or token.
	User string
	// Chains holds the certificate chains that the listener verified, each from the client's
	// certificate to a trusted CA. It is nil if the client presented no certificate.
	Chains [][]*x509.Certificate
	// Forwarded reports that another node authenticated the client and has its socket.
	Forwarded bool
	// RequiredSources describes the authorization on the node that has forwarded the client.
	RequiredSources SourceSet

	// The following fields are set by authentication.

	Method        Method
	Generation    uint16    // of the password; see users.User.Generation
	HasAllTenants bool      // the client has the tenant *; Tenant is then empty
	Tenant        tenant.ID // see Authenticator.AssignTenant
	Groups        []string
	Superuser     bool              // bypasses all ACL rules
	Attributes    map[string]string // additional client properties, such as JWT claims
	// Rules are the ACL rules from the client's JWT or HTTP authentication response, or nil. They
	// are checked before the node's rules.
	Rules []*rules.Rule
	// Expires is when the credentials or the certificate chain expire and the connection is closed.
	// Zero means never.
	Expires time.Time
	// ExternalRights holds the rights that an embedding program granted to the client, or nil. They
	// are not encoded for other nodes.
	ExternalRights any

	// These fields are not encoded for other nodes.
	token         *verifiedToken // nil unless Method is ByJWT
	login         *externalLogin // nil unless Method is ByHTTP or ByPostgreSQL
	grantedTenant string         // from the HTTP response or the database row
	// blankAttributes names the claims and attributes that were present but had no usable value.
	blankAttributes []string
	groupsError     error // why a token's groups are unknown; see Rules.CheckGroupsKnown
	hadPassword     bool  // see StoredIdentity
}

// Method is the way in which a client was authenticated. Its values are sent to other nodes.
type Method uint8

// The authentication methods.
const (
	Anonymous     Method = iota // no method verified the client
	ByPassword                  // a password in CONNECT that matches the password file
	BySCRAM                     // enhanced authentication against the password file
	ByCertificate               // a name in the client certificate
	ByJWT                       // a JSON Web Token
	ByHTTP                      // the HTTP authentication service
	ByProgram                   // only the embedding program
	ByPostgreSQL                // a password hash in PostgreSQL
)

// usesPasswordFile reports whether the client's user, with its groups, is in the password file.
func (m Method) usesPasswordFile() bool { return m == ByPassword || m == BySCRAM }

// HasBuiltInUser reports whether the client has logged in with the password of a built-in user.
func (i *ClientIdentity) HasBuiltInUser() bool { return i.Method.usesPasswordFile() }

// IsAuthenticated reports whether an authentication method verified the client. It is false for
// anonymous clients.
func (i *ClientIdentity) IsAuthenticated() bool { return i.Method != Anonymous }

// Certificate returns the client's certificate, or nil if it presented none.
func (i *ClientIdentity) Certificate() *x509.Certificate {
	if len(i.Chains) == 0 {
		return nil
	}
	return i.Chains[0][0]
}
