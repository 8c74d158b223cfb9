package access

import (
	"crypto/x509"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/mqtt"
)

// ClientIdentity is who is behind a connection. It is made for each CONNECT, and does not change
// any more once the client is let in: whoever decides about it later may remember what it found out
// by the pointer.
type ClientIdentity struct {
	Listener string   // its name in the configuration
	Remote   net.Addr // of the client, also behind a proxy that says it
	Version  mqtt.Version
	ClientID string // never empty: a client that sent none has the one that it is given

	// User is the name that the client gave, until the login finds a better one: in a certificate,
	// or a token.
	User string
	// Certificates are those of the client, verified by the listener; leaf first. nil: it showed
	// none.
	Certificates []*x509.Certificate

	// What the login finds out beside the name.

	Groups     []string
	Superuser  bool              // may do everything
	Attributes map[string]string // more about the client, from a token for one
	Rules      []*rules.Rule     // go before those of the node; nil: the login brought none
	// the date at which the login ends, and the connection with it; zero: never
	Expires time.Time

	by loginMethod // what let it in; nil: nothing did
}

// Proven tells whether the login has found out who the client is, in place of letting in whoever
// comes.
func (p *ClientIdentity) Proven() bool { return p.by != nil }
