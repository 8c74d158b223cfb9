package access

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

// externalLogin lets the node with a client's socket repeat a login through HTTP or PostgreSQL.
type externalLogin struct {
	username   string // as the client has sent it
	password   []byte
	generation atomic.Uint32 // of the last answer
	queued     atomic.Bool
	refusal    atomic.Pointer[mqtt.Error]
}

func newExternalLogin(username string, password []byte, a *answer) *externalLogin {
	l := &externalLogin{username: username, password: password}
	l.generation.Store(a.generation)
	return l
}

var (
	errLoginRefused   = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the credentials are no longer accepted"}
	errUserChanged    = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the user has changed; connect again"}
	errLoginUnchecked = &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "the credentials could not be checked; connect again"}
)

// repeatedLogins holds the connected clients whose logins have been invalidated.
type repeatedLogins struct {
	mu      sync.Mutex
	waiting []*ClientIdentity
	running bool
	review  func() // see Authenticator.OnRefusal
}

// OnRefusal sets the function that reviews the connected clients after a repeated login has
// failed. It must be called before Invalidate.
func (aut *Authenticator) OnRefusal(review func()) { aut.repeated.review = review }

// Invalidate discards what HTTP services and PostgreSQL have answered for a user, or for all
// clients if user is empty. The caller must then review the affected clients, which repeats their
// logins in the background.
func (aut *Authenticator) Invalidate(user string) { aut.answers.invalidate(user) }

// Generation returns a number that grows with each invalidation that may concern the user.
func (aut *Authenticator) Generation(user string) uint32 { return aut.answers.oldestValid(user) }

// IsRepeatingLogins reports whether any invalidated login has yet to be repeated and acted on.
func (aut *Authenticator) IsRepeatingLogins() bool {
	aut.repeated.mu.Lock()
	defer aut.repeated.mu.Unlock()
	return aut.repeated.running
}

// reviewExternalLogin returns the error of a repeated login, and schedules one if it is due.
func (aut *Authenticator) reviewExternalLogin(p *ClientIdentity) error {
	if refusal := p.login.refusal.Load(); refusal != nil {
		return refusal
	}
	if p.login.generation.Load() >= aut.answers.oldestValid(p.User) || p.login.queued.Swap(true) {
		return nil
	}
	r := &aut.repeated
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting = append(r.waiting, p)
	if !r.running {
		r.running = true
		go aut.repeatLogins() // exits when no client is waiting
	}
	return nil
}

func (aut *Authenticator) repeatLogins() {
	const batchSize, concurrency = 4096, 16
	for r := &aut.repeated; ; {
		r.mu.Lock()
		batch := r.waiting[:min(batchSize, len(r.waiting))]
		r.waiting = r.waiting[len(batch):]
		if len(batch) == 0 {
			r.waiting, r.running = nil, false
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		var all errgroup.Group
		all.SetLimit(concurrency)
		for _, p := range batch {
			all.Go(func() error { // exits when the login has a result
				p.login.refusal.Store(aut.repeatLogin(p))
				p.login.queued.Store(false)
				return aut.reviewExternalLogin(p) // there may have been another invalidation
			})
		}
		if all.Wait() != nil {
			r.review()
		}
	}
}

// repeatLogin returns nil if a new login with the same credentials has the same result.
func (aut *Authenticator) repeatLogin(p *ClientIdentity) *mqtt.Error {
	methods := aut.current.Load().methods
	i := slices.IndexFunc(methods, func(m loginMethod) bool { return m.method() == p.Method })
	if i < 0 || aut.closed.Load() {
		return errLoginUnchecked
	}
	ctx, cancel := context.WithTimeout(context.Background(), fairshare.MaxQueueTime)
	defer cancel()
	again := &ClientIdentity{Listener: p.Listener, Remote: p.Remote, Version: p.Version, ClientID: p.ClientID, User: p.login.username, Chains: p.Chains}
	switch verdict, err := methods[i].authenticate(ctx, again, p.login.password); {
	case err != nil && verdict != deny:
		return errLoginUnchecked
	case verdict != allow:
		return errLoginRefused
	case again.Superuser != p.Superuser || again.grantedTenant != p.grantedTenant || !slices.Equal(again.Groups, p.Groups) ||
		!maps.Equal(again.Attributes, p.Attributes) || !reflect.DeepEqual(again.Rules, p.Rules):
		return errUserChanged
	case again.User != p.User || !earlierExpiry(p.Expires, again.Expires).Equal(p.Expires):
		return errUserChanged
	}
	p.login.generation.Store(again.login.generation.Load())
	return nil
}
