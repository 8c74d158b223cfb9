package node

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/transport/listener"
	"github.com/millrace-mq/millrace/mqtt"
)

// listenerLogins holds the login mode of each listener; see config.Listener.Login. It is safe for
// concurrent use.
type listenerLogins struct {
	modes atomic.Pointer[map[string]string]
	open  atomic.Pointer[listener.Set] // nil until the listeners are open
}

func newListenerLogins(cfg *config.Config) *listenerLogins {
	l := new(listenerLogins)
	l.set(cfg)
	return l
}

// set applies the modes in cfg.
func (l *listenerLogins) set(cfg *config.Config) {
	all := map[string]string{adminListenerName: internalLogin}
	for name, c := range cfg.Listeners {
		all[name] = c.Login
	}
	l.modes.Store(&all)
}

// modeOf returns the login mode of a listener. It returns "" for a pseudo-listener that has no
// login mode. A pseudo-listener is the listener name given to a kind of in-process connection.
func (l *listenerLogins) modeOf(listener string) string { return (*l.modes.Load())[listener] }

// hasMode reports whether any listener has the given login mode.
func (l *listenerLogins) hasMode(mode string) bool {
	return slices.Contains(slices.Collect(maps.Values(*l.modes.Load())), mode)
}

func loginSetting(listener string) string { return "listeners." + listener + ".login" }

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

// isReservedClientID reports whether a client of the named listener must not use id, because the ID
// is reserved for the node's internal clients. Reserved IDs have the forms go/publish/...,
// go/subscribe/..., connector/NAME, and admin/NAME/ followed by six characters. The internal
// clients are anonymous. Without this check, any client on any node could take over their
// connections and sessions by using the same ID.
//
// The broker passes no listener to ask whether a client is internal. The IDs of API keys are
// reserved too, but their clients are ordinary ones, to which bans and quotas apply.
func isReservedClientID(listener string, id []byte) bool {
	if bytes.HasPrefix(id, []byte(access.KeyClientPrefix)) {
		return listener != access.KeyListener && listener != ""
	}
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
// an allow rule. The rule allows all actions on trusted connections and on listeners with `login:
// off`. It allows only publishing on the connections of connectors, and no history on those of the
// admin API.
func (l *listenerLogins) acceptWithoutLogin(p *broker.ClientIdentity) bool {
	const all = rules.Publish | rules.Subscribe | rules.Receive | rules.History
	actions, place := rules.Publish, p.Listener
	switch login := l.modeOf(p.Listener); {
	case login == "off":
		actions, place = all, loginSetting(p.Listener)
	case p.Listener == trustedListenerName:
		actions = all
	case login == internalLogin:
		actions = all &^ rules.History
	case !strings.HasPrefix(p.Listener, connectorListenerName("")):
		return false
	}
	p.Exempt(actions, place)
	if isOwnListener(p.Listener) { // API keys and routes have their own limits
		p.GrantAllTenants()
	}
	return true
}

var errCredentialsRequired = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this listener requires a user name and a password"}

var errCertificateRequired = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this listener requires a client certificate that contains a user name"}

var errLoginModeChanged = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the listener now requires authentication"}

var errUntrustedIssuer = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the listener no longer trusts the CA of the client certificate"}

// check returns an error if the client did not authenticate in the way that its listener now
// requires.
func (l *listenerLogins) check(p *broker.ClientIdentity) error {
	switch login, open := l.modeOf(p.Listener), l.open.Load(); {
	case p.Chains != nil && open != nil && !open.Trusts(p.Listener, p.Chains):
		return errUntrustedIssuer
	case p.IsExempt() && login != "off" && !isOwnListener(p.Listener):
		return errLoginModeChanged
	case login == "required" && !p.IsAuthenticated():
		return errCredentialsRequired
	case login == "certificate" && p.Method != access.ByCertificate:
		return errCertificateRequired
	}
	return nil
}
