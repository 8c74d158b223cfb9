package access

import (
	"crypto/x509"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/mqtt"
)

// ErrExpired is the error for a client whose credentials or certificate chain have expired.
var ErrExpired = &mqtt.Error{Code: mqtt.MaximumConnectTime, Reason: "the credentials have expired"}

var (
	errUserRemoved   = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the user was removed"}
	errUserDisabled  = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the user is disabled"}
	errOldPassword   = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the password was changed"}
	errOtherClientID = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the user is bound to another client identifier"}
	errLoginChanged  = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the authentication settings have changed; connect again"}
	errSourceMissing = &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "the session's node has weaker authorization settings; configure the same sources on all nodes"}
	errTokenRejected = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the token is no longer accepted"}
)

// Review decides whether a client that has logged in would be accepted now with the same
// credentials. It returns an *mqtt.Error if not. Otherwise it returns the identity with the user's
// current groups: p itself if they are unchanged, and a copy if they have changed.
//
// Review repeats a request to an external service only after Invalidate. It leaves
// ClientIdentity.Expires to the caller, which has the clock. It never blocks. It verifies a JWT
// again, once, after the keys or the JWT settings have changed.
//
// The authentication methods and the anonymous policy are settings of one node, so they are not
// applied to a forwarded identity. The node that has the client's socket must review it too.
func (aut *Authenticator) Review(p *ClientIdentity) (*ClientIdentity, error) {
	w := aut.current.Load()
	if err := w.checkRevoked(p); err != nil {
		return nil, err
	}
	u, err := aut.passwords.review(p.User, p.ClientID, p.Method.usesPasswordFile())
	if err == nil && !p.Forwarded && !p.IsExempt() {
		err = w.review(p)
	}
	if err == nil && !p.Forwarded {
		err = w.reviewBindings(p, aut.findUser(p))
	}
	if err == nil && p.RequiredSources != 0 && p.RequiredSources&^w.sourceSet() != 0 {
		err = errSourceMissing
	}
	if err == nil && w.sources != nil && !p.Superuser && !p.IsExempt() {
		err = w.checkValues(p)
	}
	if err == nil && p.login != nil {
		err = aut.reviewExternalLogin(p)
	}
	switch {
	case err != nil:
		return nil, err
	case u != nil && !u.AcceptsGeneration(p.Generation):
		return nil, errOldPassword
	case u != nil && !u.AllowsTenant(p.Tenant):
		return nil, errTenantChanged
	case u == nil || u.Superuser == p.Superuser && slices.Equal(u.Groups, p.Groups):
		return p, nil
	}
	current := *p
	current.Groups, current.Superuser = u.Groups, u.Superuser
	return &current, nil
}

// review checks an authenticated username against the password file. If mustExist is true, it
// returns the user's entry or an error. Otherwise the entry is nil.
func (pa *passwordAuth) review(user, clientID string, mustExist bool) (*users.User, error) {
	switch u := pa.users.Load().FindRestricted(user); {
	case u == nil:
	case u.IsDisabled():
		return nil, errUserDisabled
	case u.ClientID() != clientID:
		return nil, errOtherClientID
	}
	if !mustExist {
		return nil, nil
	}
	if u := pa.users.Load().Find(user); u != nil {
		return u, nil
	}
	return nil, errUserRemoved
}

// review returns an error unless the method that accepted the client would do so again.
func (m *loginMethods) review(p *ClientIdentity) error {
	for _, method := range m.methods {
		switch method := method.(type) {
		case *certificateAuth:
			// SCRAM does not go through the list of methods.
			switch user := method.userOf(p); {
			case user == "" || p.Method == BySCRAM:
				continue
			case user != p.User || p.Method != ByCertificate:
				return errLoginChanged
			}
		case *passwordAuth:
			// A user in the password file never reaches a later method.
			table := method.users.Load()
			if p.login != nil && table.Find(p.User) != nil || p.Method == ByJWT && table.Find(p.token.username) != nil {
				return errLoginChanged
			}
		case *jwtAuth:
			if p.Method == ByJWT && !method.stillAccepts(p) {
				return errTokenRejected
			}
		}
		if is := method.method(); is != Anonymous && (is == p.Method || is == ByPassword && p.Method == BySCRAM) {
			return nil
		}
	}
	if p.Method != Anonymous && p.Method != ByProgram {
		return errLoginChanged
	}
	return m.checkAnonymous(p)
}

// limitToChains makes the identity expire no later than the last of its certificate chains.
func (i *ClientIdentity) limitToChains() {
	var last time.Time
	for _, chain := range i.Chains {
		first := slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		if first.NotAfter.After(last) {
			last = first.NotAfter
		}
	}
	i.Expires = earlierExpiry(i.Expires, last)
}

// Exempt accepts a client without authentication, and gives it one rule that allows the actions on
// all topics. place names the cause for logs. See IsExempt.
func (i *ClientIdentity) Exempt(actions rules.Operation, place string) {
	i.User = "" // the username was not verified
	i.Rules = []*rules.Rule{{Allow: true, Actions: actions, Place: place, IncludesProtected: true}}
	i.limitToChains()
}
