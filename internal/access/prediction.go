package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Prediction is the result of a future login, as far as the node can tell without credentials.
type Prediction struct {
	// Method is Anonymous if no method can authenticate the user.
	Method Method
	// Tenants lists the tenants that the client can get, depending on its listener. It is sorted,
	// and has "" for a client outside all tenants.
	Tenants []tenant.ID
	// IsIncomplete is true if credentials, such as a token, can give the client another tenant.
	IsIncomplete bool
}

// PredictIdentity predicts the login of a client. user is "" for an anonymous client. It can block
// for a query, and returns an error if that fails.
func (aut *Authenticator) PredictIdentity(ctx context.Context, clientID, user string) (Prediction, error) {
	w := aut.current.Load()
	v := &templateValues{ClientIdentity: &ClientIdentity{ClientID: clientID, User: user}}
	method, granted, err := w.predictMethod(ctx, v)
	p := Prediction{Method: method}
	switch granted {
	case "":
		p.addTenantsOfListeners(w, v)
	case users.AllTenants:
		p.Tenants = []tenant.ID{""}
	default:
		p.Tenants = []tenant.ID{tenant.ID(granted)}
	}
	return p, err
}

// HasExternalUsers reports whether clients can log in with names that are no built-in users.
func (aut *Authenticator) HasExternalUsers() bool { return aut.current.Load().hasExternalUsers() }

func (m *loginMethods) hasExternalUsers() bool {
	return m.o.External || slices.ContainsFunc(m.methods, func(one loginMethod) bool {
		_, isLast := one.(unknownUserAuth)
		return !isLast && one.method() != ByPassword
	})
}

// PredictRefusal returns the error that refuses a client whatever its credentials, or nil. user is
// "" for an anonymous client. isCertain is false if other methods than the built-in users decide.
func (aut *Authenticator) PredictRefusal(user string, from netip.Addr) (isCertain bool, refusal error) {
	w := aut.current.Load()
	switch {
	case user != "" && aut.passwords.users.Load().Find(user) != nil:
		return true, nil
	case w.hasExternalUsers():
		return false, nil
	case user != "" && len(w.methods) > 0:
		return true, fmt.Errorf("there is no user %s", user)
	}
	return true, w.checkAnonymous(&ClientIdentity{User: user, Remote: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))})
}

// predictMethod returns a user's method, and the tenant in the password file or the database.
func (m *loginMethods) predictMethod(ctx context.Context, v *templateValues) (method Method, granted string, err error) {
	if v.User == "" {
		return Anonymous, "", nil
	}
	for _, candidate := range m.methods {
		switch candidate := candidate.(type) {
		case unknownUserAuth:
			continue
		case *passwordAuth:
			u := candidate.users.Load().Find(v.User)
			if u == nil {
				continue
			}
			return ByPassword, u.Tenant, nil
		case *postgresAuth:
			limited, cancel := context.WithTimeout(ctx, m.database.o.Timeout)
			rows, err := m.database.query(limited, m.database.users, v)
			cancel()
			if err != nil && !errors.Is(err, errUnusableValue) {
				return Anonymous, "", fmt.Errorf("failed to look up the user %.100q in access.postgresql: %w", v.User, err)
			}
			if len(rows) > 0 { // without a row, the query may depend on the connection
				return ByPostgreSQL, rows[0]["tenant"], nil
			}
		}
		method = candidate.method()
	}
	return method, "", nil
}

func (p *Prediction) addTenantsOfListeners(m *loginMethods, v *templateValues) {
	for v.Listener = range m.o.Listeners {
		t, isOwn := m.bindings.tenants[v.Listener]
		if !isOwn {
			t = m.bindings.tenants[""]
		}
		name := t.expand(v, nil)
		switch {
		case t.lacksValue(v):
			p.IsIncomplete = true
		case name == users.AllTenants:
			p.Tenants = append(p.Tenants, "")
		case v.User == "" && !isOwn: // access.tenant does not apply with login: off
			p.Tenants = append(p.Tenants, "", tenant.ID(name))
		default:
			p.Tenants = append(p.Tenants, tenant.ID(name))
		}
	}
	slices.Sort(p.Tenants)
	p.Tenants = slices.Compact(p.Tenants)
}

// HasLoginService reports whether HTTP authentication is configured. PredictIdentity cannot know
// whether its responses name tenants.
func (aut *Authenticator) HasLoginService() bool { return aut.current.Load().service != nil }

// ListenerTenants returns the tenants that listeners name without a placeholder, sorted.
func (aut *Authenticator) ListenerTenants() (all []tenant.ID) {
	for _, l := range aut.current.Load().o.Listeners {
		if tenant.ID(l.Tenant).Check() == nil {
			all = append(all, tenant.ID(l.Tenant))
		}
	}
	slices.Sort(all)
	return all
}

// TenantOfPort returns the tenant that the listener on a port names, or "" for none. known is false
// unless exactly one listener has the port, and its tenant does not depend on the client.
func (aut *Authenticator) TenantOfPort(port uint16) (t tenant.ID, known bool) {
	o := &aut.current.Load().o
	var settings []string
	for _, l := range o.Listeners {
		if port != 0 && strings.HasSuffix(l.Address, fmt.Sprint(":", port)) {
			settings = append(settings, cmp.Or(l.Tenant, o.Tenant))
		}
	}
	if len(settings) != 1 || strings.Contains(settings[0], "${") {
		return "", false
	}
	return tenantID(settings[0]), true
}
