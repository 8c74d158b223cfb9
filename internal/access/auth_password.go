package access

import (
	"context"
	"crypto/hmac"
	"crypto/sha512"
	"runtime"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// passwordAuth authenticates clients against a password file.
type passwordAuth struct {
	users atomic.Pointer[users.Table]
	// externalSample is the last hash that was read from a database; see users.Table.SampleHashes.
	externalSample atomic.Pointer[users.PasswordHash]
	cache          *passwordCache
	// hashing limits password hashing to half of the CPU cores, so that the rest can serve clients.
	hashing *fairshare.Semaphore
}

func newPasswordAuth() *passwordAuth {
	return &passwordAuth{cache: newPasswordCache(), hashing: fairshare.NewSemaphore(max(1, runtime.GOMAXPROCS(0)/2))}
}

func (pa *passwordAuth) method() Method { return ByPassword }

func (pa *passwordAuth) semaphore() *fairshare.Semaphore { return pa.hashing }

func (pa *passwordAuth) tryCached(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	return pa.cachedVerdict(pa.users.Load().Find(p.User), p, password)
}

func (pa *passwordAuth) authenticate(_ context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	return pa.verify(pa.users.Load().Find(p.User), p, password), nil
}

// cachedVerdict returns the verdict for user u if it needs no slow hashing. u is nil for an unknown
// user.
func (pa *passwordAuth) cachedVerdict(u *users.User, p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	switch {
	case u == nil:
		return pass, true
	case password == nil || u.Hash == "":
		return deny, true
	}
	var right bool
	if u.Hash.IsFast() {
		right = u.Hash.Verify(password)
	} else if right, known = pa.cache.lookup(pa.cache.keyFor(u.Hash, password)); !known {
		return pass, false
	}
	if !right && u.OldHash != "" {
		return pa.cachedVerdict(u.WithOldPassword(), p, password)
	}
	return pa.decide(u, p, right), true
}

// verify hashes the password, caches the result and returns the verdict for user u, which may be
// nil.
func (pa *passwordAuth) verify(u *users.User, p *ClientIdentity, password []byte) loginVerdict {
	if u == nil {
		return pass
	}
	right := u.Hash.Verify(password)
	pa.cache.store(pa.cache.keyFor(u.Hash, password), right)
	if !right && u.OldHash != "" {
		return pa.verify(u.WithOldPassword(), p, password)
	}
	return pa.decide(u, p, right)
}

func (pa *passwordAuth) decide(u *users.User, p *ClientIdentity, right bool) loginVerdict {
	if !right || u.ClientID() != "" && u.ClientID() != p.ClientID {
		return deny
	}
	p.Groups, p.Superuser, p.Generation = u.Groups, u.Superuser, u.Generation
	return allow
}

// unknownUserAuth denies clients that send an unknown username, or a password without a username.
// It takes as long as passwordAuth takes for a wrong password, so that timing does not reveal which
// users exist.
type unknownUserAuth struct{ *passwordAuth }

func (uua unknownUserAuth) method() Method { return Anonymous }

func (uua unknownUserAuth) tryCached(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	if p.User == "" && password == nil {
		return pass, true
	}
	_, known = uua.cachedVerdict(uua.decoyUser(p.User), p, password)
	return deny, known
}

func (uua unknownUserAuth) authenticate(_ context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	uua.verify(uua.decoyUser(p.User), p, password)
	return deny, nil
}

// decoyUser returns a fake user that no password matches: a real hash with its salt replaced. The
// same name always yields the same decoy.
func (uua unknownUserAuth) decoyUser(name string) *users.User {
	u := &users.User{Name: name}
	costs := uua.users.Load().SampleHashes()
	if sample := uua.externalSample.Load(); sample != nil {
		costs = append(costs, *sample)
	}
	if len(costs) > 0 {
		mac := hmac.New(sha512.New, uua.cache.key[:])
		mac.Write([]byte("double of " + name))
		sum := mac.Sum(nil)
		u.Hash = costs[int(sum[0])%len(costs)].WithSalt(sum[1:])
	}
	return u
}
