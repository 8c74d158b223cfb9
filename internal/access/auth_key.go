package access

import "github.com/millrace-mq/millrace/mqtt"

// KeyListener is the pseudo-listener of the in-process connections with which API keys act as
// users. Their client IDs begin with KeyClientPrefix.
const (
	KeyListener     = "admin.key"
	KeyClientPrefix = "$key:"
)

var (
	errNoKeyUser   = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "there is no built-in user with that name"}
	errNoKeyTenant = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "listeners assign tenants, so the user needs a tenant of its own, or the tenant *"}
)

// LogInKey is like Login and AssignTenant for a client of KeyListener, whose key the admin API has
// verified. The client counts as logged in with the user's current password.
func (aut *Authenticator) LogInKey(p *ClientIdentity) error {
	u := aut.passwords.users.Load().Find(p.User)
	if u == nil {
		return errNoKeyUser
	}
	p.Method, p.Groups, p.Superuser, p.Generation = ByPassword, u.Groups, u.Superuser, u.Generation
	if err := aut.AssignTenant(p); err != nil {
		return err
	}
	if p.Tenant == "" && aut.MayHaveTenant(p) { // over MQTT, it may never get outside a tenant
		return errNoKeyTenant
	}
	return nil
}
