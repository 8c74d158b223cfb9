package access

import (
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// This file decides whether a session may pass from one user to another.

// StoredIdentity returns what a stored session knows of its last login. clientID is the global
// client ID, and hadPassword is the result of HasPasswordUser for that login.
func StoredIdentity(clientID, user string, hadPassword bool) *ClientIdentity {
	t, id := tenant.Split(clientID)
	return &ClientIdentity{ClientID: id, User: user, Tenant: t, hadPassword: hadPassword}
}

// HasPasswordUser reports whether the client is known to have logged in as a user of the password
// file or the admin API.
func (i *ClientIdentity) HasPasswordUser() bool { return i.hadPassword || i.Method.usesPasswordFile() }

// IsUserGone reports whether the user of a session can no longer resume it, because that user was
// removed, disabled, or bound to another client ID or tenant. owner is the session's last login.
// If its method is not known, a name that the users lack counts as removed only if no other
// authentication method could accept it.
func (aut *Authenticator) IsUserGone(owner *ClientIdentity) bool {
	mustExist := owner.HasPasswordUser()
	if !mustExist && owner.Method == Anonymous {
		settings := aut.current.Load()
		hasOwnUsers := func(m loginMethod) bool { return m.method() != ByPassword && m.method() != Anonymous }
		mustExist = !settings.o.External && !slices.ContainsFunc(settings.methods, hasOwnUsers)
	}
	u, err := aut.passwords.review(owner.User, owner.ClientID, mustExist)
	return err != nil || u != nil && !u.AllowsTenant(owner.Tenant)
}

// IsBoundToClientID reports whether the settings or the credentials of an accepted client reserve
// its client ID for it, and not for the user named rival.
func (aut *Authenticator) IsBoundToClientID(p *ClientIdentity, rival string) bool {
	settings := aut.current.Load()
	if p.IsExempt() {
		return false
	}
	if id, replaces := settings.replacedID(p); replaces && id == p.ClientID {
		return true
	}
	if u := aut.passwords.users.Load().FindRestricted(p.User); u != nil && u.ClientID() == p.ClientID {
		return true
	}
	token := &settings.o.Token
	if p.Method == ByJWT && (token.ClientClaim != "" || token.DeviceClaim != "" && p.User == devicePrefix+p.ClientID) {
		return true
	}
	return settings.bindings.reserves(p, rival)
}

// reserves reports whether access.client_id_pattern gives the client's ID to that client only.
func (b *bindings) reserves(p *ClientIdentity, rival string) bool {
	if b.clientID == nil || !b.allowsID(p) {
		return false
	}
	if !b.allowsSuffix && slices.ContainsFunc(b.clientID.slots, isPersonal) {
		return true
	}
	// Several clients can match the pattern, as the users a and a-b both match a-b-1 by the pattern
	// ${username}-*.
	other := *p
	other.User = rival
	return !b.allowsID(&other)
}

// isPersonal reports whether a placeholder has a value that the credentials give to one client.
func isPersonal(s slot) bool {
	return s.name == "username" || s.name == "cert_common_name" || s.name == "cert_subject" || strings.HasPrefix(s.name, attributePrefix)
}
