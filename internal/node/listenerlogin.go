package node

import (
	"bytes"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
)

// listenerLogins maps listener names to their login mode, for listeners that override the default.
// See config.Listener.Login.
type listenerLogins map[string]string

func newListenerLogins(cfg *config.Config) listenerLogins {
	all := listenerLogins{adminListenerName: internalLogin}
	for name, l := range cfg.Listeners {
		if l.Login != "auto" {
			all[name] = l.Login
		}
	}
	return all
}

// internalLogin is the login mode of the admin API's in-process connections. These connections
// originate inside the node, so they are not authenticated. The same applies to connectors.
const internalLogin = "own"

// adminListenerName is the pseudo-listener through which the admin API publishes. It cannot collide
// with a configured listener, because those names contain no dot.
const adminListenerName = "admin.api"

// InProcessListener is the pseudo-listener of connections from Node.InProcessConn.
const InProcessListener = "embedded.conn"

// trustedListenerName is the pseudo-listener of connections from Node.TrustedConn.
const trustedListenerName = "embedded.api"

// isOwnListener reports whether name is a pseudo-listener whose clients are part of the node.
func isOwnListener(name string) bool {
	return name == adminListenerName || name == trustedListenerName || strings.HasPrefix(name, connectorListenerName(""))
}

// isReservedClientID reports whether a client of the named listener must not use id, because it has
// the form of an identifier of the node's own clients: go/publish/..., go/subscribe/...,
// connector/NAME, or admin/NAME/ followed by six characters. Those clients are anonymous, so any
// other client could otherwise take over their connections and sessions, on any node.
func isReservedClientID(listener string, id []byte) bool {
	reserved := false
	switch kind, rest, _ := bytes.Cut(id, []byte("/")); string(kind) {
	case "go":
		reserved = bytes.HasPrefix(rest, []byte("publish/")) || bytes.HasPrefix(rest, []byte("subscribe/"))
	case "connector":
		reserved = len(rest) > 0 && bytes.IndexByte(rest, '/') < 0
	case "admin":
		last := bytes.LastIndexByte(rest, '/')
		reserved = last > 0 && len(rest[last+1:]) == 6
	}
	return reserved && !isOwnListener(listener)
}

// acceptWithoutLogin reports whether the client's listener skips authentication. If so, it gives p
// an allow rule: for all actions with `login: off` and on trusted connections, and for publishing
// only on the connections of connectors and the admin API.
func (l listenerLogins) acceptWithoutLogin(p *broker.ClientIdentity) bool {
	const all = rules.Publish | rules.Subscribe | rules.Receive | rules.History
	actions, place := rules.Publish, p.Listener
	switch login := l[p.Listener]; {
	case login == "off":
		actions, place = all, "listeners."+p.Listener+".login"
	case p.Listener == trustedListenerName:
		actions = all
	case login != internalLogin && !strings.HasPrefix(p.Listener, connectorListenerName("")):
		return false
	}
	p.User = "" // clear the user name, because it was not verified
	p.Rules = []*rules.Rule{{Allow: true, Actions: actions, Place: place}}
	return true
}

var errCredentialsRequired = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this listener requires a user name and a password"}

var errCertificateRequired = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this listener requires a client certificate that contains a user name"}

// check returns an error if the client did not authenticate in the way that its listener requires.
func (l listenerLogins) check(p *broker.ClientIdentity) error {
	switch login := l[p.Listener]; {
	case login == "required" && !p.IsAuthenticated():
		return errCredentialsRequired
	case login == "certificate" && !p.AuthenticatedByCertificate():
		return errCertificateRequired
	}
	return nil
}
