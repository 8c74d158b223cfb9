package access

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file binds a client to its tenant and its client ID.

// ListenerBinding holds the settings tenant, client_id and address of a listener.
type ListenerBinding struct{ Tenant, ClientID, Address string }

// bindings holds the parsed settings.
type bindings struct {
	tenants      map[string]template // by listener; "" is access.tenant
	claims       []template          // those of the listeners for which isClaim is true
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
		if failure == nil && text != users.AllTenants {
			failure = tenant.ID(strings.Join(t.texts, "x")).Check()
		}
		b.tenants[listener] = t
		if failure != nil {
			err = fmt.Errorf("%s: %w", setting, failure)
		}
	}
	parse("access.tenant", "", o.Tenant)
	for name, l := range o.Listeners {
		parse("listeners."+name+".tenant", name, l.Tenant)
		if slices.ContainsFunc(b.tenants[name].slots, isClaim) {
			b.claims = append(b.claims, b.tenants[name])
		}
	}
	if o.ClientIDPattern == "" || err != nil {
		return b, err
	}
	pattern, open := strings.CutSuffix(o.ClientIDPattern, "*")
	t, err := parseTemplate(pattern, ofIdentity|ofLoginResult)
	if strings.Contains(pattern, "*") {
		err = errors.New("* is allowed only at the end")
	}
	b.clientID, b.allowsSuffix = &t, open
	if err != nil {
		err = fmt.Errorf("access.client_id_pattern: %w", err)
	}
	return b, err
}

// ErrOutsideTenants denies a tenant's global name to a client without a tenant.
var ErrOutsideTenants = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "only a client with the tenant * can reach tenants; set it on the user or the listener"}

var (
	errNoTenant      = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the client has no valid tenant"}
	errTenantChanged = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the client's tenant has changed; connect again"}
	errNoTenantValue = refuseTenant("a placeholder in the setting 'tenant' has no value for this client")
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
			id = commonName(leaf.Subject)
		}
		return id, true
	}
	return "", false
}

// AssignTenant sets the tenant of a client that has just logged in. An error refuses the client.
func (aut *Authenticator) AssignTenant(p *ClientIdentity) error {
	name, err := aut.current.Load().resolveTenant(p, aut.findUser(p))
	p.Tenant, p.HasAllTenants = tenantID(name), name == users.AllTenants
	return err
}

// findUser returns the entry in the password file for the client's verified name, or nil.
func (aut *Authenticator) findUser(p *ClientIdentity) *users.User {
	if !p.IsAuthenticated() {
		return nil
	}
	return aut.passwords.users.Load().Find(p.User)
}

// tenantID converts a result of resolveTenant.
func tenantID(name string) tenant.ID { return tenant.ID(strings.TrimPrefix(name, users.AllTenants)) }

// resolveTenant combines all sources of a client's tenant, and returns a name, AllTenants or "".
// All names must be equal. AllTenants applies only if no source has a name, so no source can widen
// another. u is the result of findUser.
func (m *loginMethods) resolveTenant(p *ClientIdentity, u *users.User) (string, error) {
	login := p.grantedTenant
	// Users may choose their own name in a token or a service, so that name grants nothing.
	if u != nil && (p.Method.usesPasswordFile() || p.Method == ByCertificate) {
		login = u.Tenant
	}
	name := login
	isAssigned := login != "" || u != nil && u.Tenant != ""
	settings := m.bindings.tenantSettings(p)
	for _, setting := range settings {
		value, err := evaluateTenant(setting, p, login)
		switch {
		case err != nil:
			return "", err
		case value == "" && !isAssigned && expectsValue(setting, p):
			return "", errNoTenantValue
		case value == "" || value == name:
		case name == "" || name == users.AllTenants:
			name = value
		case value != users.AllTenants:
			return "", refuseTenant(fmt.Sprintf("one source gives %q, but another gives %q", name, value))
		}
	}
	switch {
	case name == "" && len(settings) > 0:
		return "", errNoTenantValue
	case u != nil && !u.AllowsTenant(tenantID(name)):
		return "", refuseTenant(fmt.Sprintf("the password file gives %q, but this login gives %q", u.Tenant, name))
	case name == "" || name == users.AllTenants:
		return name, nil
	}
	if err := tenant.ID(name).Check(); err != nil {
		return "", refuseTenant(err.Error())
	}
	return name, nil
}

// tenantSettings returns those of the listener's tenant and access.tenant that apply to a client.
// Without placeholders, access.tenant is only the default for listeners.
func (b *bindings) tenantSettings(p *ClientIdentity) (settings []template) {
	own, hasOwn := b.tenants[p.Listener]
	if hasOwn {
		settings = append(settings, own)
	}
	general, hasGeneral := b.tenants[""]
	if hasGeneral && !p.IsExempt() && (!hasOwn || len(general.slots) > 0) {
		settings = append(settings, general)
	}
	// A claim names the client's tenant even if only another listener reads it.
	if hasOwn && len(own.slots) == 0 && !p.IsExempt() {
		settings = append(settings, b.claims...)
	}
	return settings
}

// isClaim reports whether a placeholder is a statement about the client's organization.
func isClaim(s slot) bool {
	return strings.HasPrefix(s.name, attributePrefix) || s.name == "cert_organization" || s.name == "cert_unit"
}

// expectsValue reports whether a setting reads something that this kind of login should have. A
// listener cannot make up for such a value.
func expectsValue(setting template, p *ClientIdentity) bool {
	return slices.ContainsFunc(setting.slots, func(s slot) bool {
		switch {
		case strings.HasPrefix(s.name, attributePrefix):
			return p.Method == ByJWT || p.Method == ByHTTP
		case strings.HasPrefix(s.name, "cert_"):
			return p.Certificate() != nil
		}
		return s.name == "tenant"
	})
}

// evaluateTenant returns the value of a tenant setting for a client, or "" if it has none. login is
// the tenant from the client's user, row or login response.
func evaluateTenant(setting template, p *ClientIdentity, login string) (string, error) {
	if len(setting.slots) == 0 {
		return setting.texts[0], nil
	}
	v := &templateValues{ClientIdentity: new(*p)}
	v.Tenant = tenant.ID(login)
	readsCredentials := false
	for _, slot := range setting.slots {
		attribute, isAttribute := strings.CutPrefix(slot.name, attributePrefix)
		if isAttribute && slices.Contains(p.blankAttributes, attribute) {
			return "", refuseTenant("the attribute " + attribute + " is empty or is not a string")
		}
		readsCredentials = readsCredentials || isAttribute || strings.HasPrefix(slot.name, "cert_")
	}
	// A backend has a username too, which must not make it a tenant.
	if setting.lacksValue(v) || login == users.AllTenants && !readsCredentials {
		return "", nil
	}
	value := setting.expand(v, nil)
	if value == users.AllTenants {
		return "", refuseTenant("a placeholder in the setting 'tenant' has the value *")
	}
	return value, nil
}

// reviewBindings returns an error unless a new login would get the same tenant and client ID.
func (m *loginMethods) reviewBindings(p *ClientIdentity, u *users.User) error {
	name, err := m.resolveTenant(p, u)
	if err != nil || tenantID(name) != p.Tenant || (name == users.AllTenants) != p.HasAllTenants {
		return errTenantChanged
	}
	if id, replaces := m.replacedID(p); replaces && id != p.ClientID {
		return errNoNameForID
	}
	if m.bindings.clientID != nil && !p.IsExempt() && p.Listener != KeyListener && !m.bindings.allowsID(p) {
		return errUnboundID
	}
	return nil
}

// allowsID reports whether the client's ID matches b.clientID, which must not be nil.
func (b *bindings) allowsID(p *ClientIdentity) bool {
	v := &templateValues{ClientIdentity: new(*p)}
	rest, ok := strings.CutPrefix(p.ClientID, b.clientID.expand(v, nil))
	return ok && !b.clientID.lacksValue(v) && (rest == "" || b.allowsSuffix)
}

// MayHaveTenant reports whether a user that has logged in outside any listener has a tenant, or
// could get one from the settings.
func (aut *Authenticator) MayHaveTenant(p *ClientIdentity) bool {
	name := p.grantedTenant
	if u := aut.findUser(p); u != nil && (p.Method.usesPasswordFile() || tenantID(u.Tenant) != "") {
		name = u.Tenant
	}
	return name != users.AllTenants && (name != "" || aut.UsesTenants())
}

// UsesTenants reports whether access.tenant or a listener assigns tenants.
func (aut *Authenticator) UsesTenants() bool { return len(aut.current.Load().bindings.tenants) > 0 }

// warnAboutLostTenants logs the users that have a tenant in old, but none in next.
func (aut *Authenticator) warnAboutLostTenants(old, next *users.Table) {
	// Nothing is checked if the password file is the same and only the admin API has changed users.
	if old == nil || old.HasSameTexts(next) {
		return
	}
	old.Scan(func(before *users.User) bool {
		if before.Tenant == "" {
			return true
		}
		if after := next.Find(before.Name); after != nil && after.Tenant == "" {
			aut.log.Warn("a user has lost its tenant; mosquitto_passwd removes tenants, so change passwords with `millrace user passwd`", "user", before.Name, "tenant", before.Tenant)
		}
		return true
	})
}

// GrantAllTenants gives one of the node's own clients the tenant *. It must precede AssignTenant.
func (i *ClientIdentity) GrantAllTenants() { i.grantedTenant = users.AllTenants }
