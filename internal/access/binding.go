package access

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file binds a client to its tenant and its client ID.

// NoTenant is the value by which a user, a login response or a listener states that a client
// belongs to no tenant. An empty value never has that meaning where a tenant is expected.
const NoTenant = "*"

// ListenerBinding holds the settings tenant and client_id of a listener.
type ListenerBinding struct{ Tenant, ClientID string }

// bindings holds the parsed settings.
type bindings struct {
	tenants      map[string]template // by listener; "" is access.tenant
	clientID     *template           // nil if any ID is allowed
	allowsSuffix bool
}

func parseBindings(o *LoginOptions) (b bindings, err error) {
	b.tenants = map[string]template{}
	parse := func(setting, listener, text string) {
		if text == "" || err != nil {
			return
		}
		t, failure := parseTemplate(text, ofIdentity|ofLoginResult)
		if failure == nil && text != NoTenant {
			failure = tenant.ID(strings.Join(t.texts, "x")).Check()
		}
		if b.tenants[listener] = t; failure != nil {
			err = fmt.Errorf("%s: %w", setting, failure)
		}
	}
	parse("access.tenant", "", o.Tenant)
	for name, l := range o.Listeners {
		parse("listeners."+name+".tenant", name, l.Tenant)
	}
	if o.ClientIDPattern == "" || err != nil {
		return b, err
	}
	pattern, open := strings.CutSuffix(o.ClientIDPattern, "*")
	t, err := parseTemplate(pattern, ofIdentity|ofLoginResult)
	if strings.Contains(pattern, "*") {
		err = errors.New("* is allowed only at the end")
	}
	if b.clientID, b.allowsSuffix = &t, open; err != nil {
		err = fmt.Errorf("access.client_id_pattern: %w", err)
	}
	return b, err
}

var (
	errNoTenant      = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the client has no valid tenant"}
	errTenantChanged = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the client's tenant has changed; connect again"}
	errUnboundID     = &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: "the client identifier does not match access.client_id_pattern"}
	errNoNameForID   = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this listener requires a verified name to use as the client identifier"}
)

func refuseTenant(cause string) error { return &RefusalError{errNoTenant, "no valid tenant: " + cause} }

// ReplaceClientID applies the listener's client_id setting to a client that is about to log in.
// The login thus checks the final ID, and Review checks that the name was verified.
func (aut *Authenticator) ReplaceClientID(p *ClientIdentity) {
	w := aut.current.Load()
	if id, replaces := w.replacedID(p); replaces {
		if field := certificateFields[w.o.CertificateUser]; field != nil && p.Certificate() != nil && w.o.Listeners[p.Listener].ClientID == "username" {
			id = cmp.Or(field(p.Certificate()), id)
		}
		p.ClientID = cmp.Or(id, p.ClientID)
	}
}

func (m *loginMethods) replacedID(p *ClientIdentity) (id string, replaces bool) {
	switch m.o.Listeners[p.Listener].ClientID {
	case "username":
		return p.User, true
	case "common_name":
		if leaf := p.Certificate(); leaf != nil {
			id = leaf.Subject.CommonName
		}
		return id, true
	}
	return "", false
}

// AssignTenant sets the tenant of a client that has just logged in. An error refuses the client.
func (aut *Authenticator) AssignTenant(p *ClientIdentity) (err error) {
	var u *User
	if p.Method.usesPasswordFile() {
		u = aut.passwords.users.Load().find(p.User)
	}
	p.Tenant, err = aut.current.Load().tenantOf(p, u)
	return err
}

// tenantOf combines the tenant that the login has granted with the one in the settings. If both
// name a tenant, they must agree. u is the client's entry in the password file, or nil.
func (m *loginMethods) tenantOf(p *ClientIdentity, u *User) (tenant.ID, error) {
	name := p.grantedTenant
	if u != nil {
		name = u.Tenant
	}
	t, configured := m.bindings.tenants[p.Listener]
	if !configured && !p.IsExempt() {
		t, configured = m.bindings.tenants[""]
	}
	if configured {
		v := &templateValues{ClientIdentity: new(*p)}
		v.Tenant = tenant.ID(name)
		switch set := t.expand(v, nil); {
		case t.lacksValue(v) && name == "":
			return "", refuseTenant("a placeholder in the setting 'tenant' has no value for this client")
		case t.lacksValue(v), set == NoTenant && len(t.slots) == 0, name == NoTenant && len(t.slots) > 0:
		case set == NoTenant:
			return "", refuseTenant("a placeholder in the setting 'tenant' has the value *")
		case name != "" && name != NoTenant && name != set:
			return "", refuseTenant(fmt.Sprintf("the login gives %q, but the settings give %q", name, set))
		default:
			name = set
		}
	}
	if name == "" || name == NoTenant {
		return "", nil
	}
	if err := tenant.ID(name).Check(); err != nil {
		return "", refuseTenant(err.Error())
	}
	return tenant.ID(name), nil
}

// reviewBindings returns an error unless a new login would get the same tenant and client ID.
func (m *loginMethods) reviewBindings(p *ClientIdentity, u *User) error {
	if t, err := m.tenantOf(p, u); err != nil || t != p.Tenant {
		return errTenantChanged
	}
	if id, replaces := m.replacedID(p); replaces && id != p.ClientID {
		return errNoNameForID
	}
	if t := m.bindings.clientID; t != nil && !p.IsExempt() {
		v := &templateValues{ClientIdentity: new(*p)}
		if rest, ok := strings.CutPrefix(p.ClientID, t.expand(v, nil)); !ok || t.lacksValue(v) || rest != "" && !m.bindings.allowsSuffix {
			return errUnboundID
		}
	}
	return nil
}

// MayHaveTenant reports whether a user that has logged in outside any listener has a tenant, or
// could get one from the settings.
func (aut *Authenticator) MayHaveTenant(p *ClientIdentity) bool {
	name := p.grantedTenant
	if u := aut.passwords.users.Load().find(p.User); u != nil && p.Method.usesPasswordFile() {
		name = u.Tenant
	}
	return name != NoTenant && (name != "" || len(aut.current.Load().bindings.tenants) > 0)
}
