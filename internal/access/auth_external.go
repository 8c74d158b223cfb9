package access

import (
	"context"
	"errors"
	"slices"
	"time"
)

var errIdentityChanged = errors.New("Access.Connect must not change Peer.User or Peer.Groups when Peer.Authenticated is true")

// LoginExternal is like Login for a node whose embedding program also checks clients. The
// configured methods, if any, must accept the client first. LoginExternal then calls the accept
// callback, which may modify p. If no method is configured, only the callback verifies the
// username. LoginOptions.External must be set.
func (aut *Authenticator) LoginExternal(ctx context.Context, p *ClientIdentity, password []byte, accept func() error) error {
	w := aut.current.Load()
	if w.revoked.coversAll(p.Chains) {
		return errRevoked
	}
	if len(w.methods) > 0 {
		if err := aut.Login(ctx, p, password); err != nil {
			return err
		}
	}
	user, groups, expires := p.User, p.Groups, p.Expires
	if err := accept(); err != nil {
		return err
	}
	p.Expires = earlierExpiry(expires, p.Expires)
	switch {
	case p.IsAuthenticated():
		// A configured method has authenticated the client. The accept callback must then not
		// change p.User or p.Groups, because a reload compares these fields with the password file.
		if p.User != user || !slices.Equal(p.Groups, groups) {
			return errIdentityChanged
		}
	case p.User != "":
		p.Method = ByProgram
	}
	p.limitToChains()
	return nil
}

// earlierExpiry returns the earlier of two expiry times, where zero means never.
func earlierExpiry(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
