package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/platform/memory"
	"github.com/millrace-mq/millrace/mqtt"
)

// AnonymousPolicy determines which clients may connect without credentials.
type AnonymousPolicy string

// The values of the access.anonymous setting.
const (
	// AnonymousAuto accepts anonymous clients from the local machine only, and only while no
	// authentication method is configured.
	AnonymousAuto      AnonymousPolicy = "auto"
	AnonymousEverybody AnonymousPolicy = "true"
	AnonymousNobody    AnonymousPolicy = "false"
)

// LoginOptions configure an Authenticator.
type LoginOptions struct {
	Anonymous AnonymousPolicy
	Users     users.Input
	// CertificateUser selects the field of a client certificate that holds the username:
	// common_name, dns, email or uri. If it is empty, certificates do not authenticate clients.
	CertificateUser string
	Revoked         string   // path of a file with certificate revocation lists; "" for none
	ClientCAs       []string // paths of the PEM files with the CAs that sign those lists
	Token           JWTOptions
	Callout         HTTPAuthOptions
	Authorizer      HTTPAuthOptions
	PostgreSQL      config.PostgreSQLAccess
	Cache           config.AccessCache
	// SourceOrder and AllowsUnmatched are the settings order and no_match of access.authorization.
	SourceOrder     []string
	AllowsUnmatched bool
	// QuotasNameGroups reports whether a quota selects its clients by group.
	QuotasNameGroups bool
	// Tenant and ClientIDPattern are the settings of the same names.
	Tenant, ClientIDPattern string
	Listeners               map[string]ListenerBinding
	// Order lists the authentication methods in the order in which they are tried. The names are
	// certificate, jwt, users, postgresql and http.
	Order []string
	// External reports that an embedding program also checks clients; see LoginExternal.
	External bool
	// Unavailable holds the features whose secrets or files cannot be used, such as
	// config.FeatureJWT, each with the reason. They fail like a service that is down; see
	// unavailable.go.
	Unavailable map[string]error
}

// Authenticator authenticates clients. It is safe for concurrent use.
type Authenticator struct {
	log       *slog.Logger
	passwords *passwordAuth
	cpuSlots  *fairshare.Semaphore // may be nil
	guesses   *GuessLimiter
	issuers   issuerCache
	answers   *answerCache
	repeated  repeatedLogins
	closed    atomic.Bool
	reload    sync.Mutex // serializes Reload
	current   atomic.Pointer[loginMethods]
	lastHint  atomic.Int64 // time of the last logNoUsersHint message, in nanoseconds since start
	start     time.Time
	longLived atomic.Int64 // see setLongLived
}

// loginMethods is an immutable snapshot of the configured authentication methods.
type loginMethods struct {
	o        LoginOptions
	methods  []loginMethod // tried in this order
	revoked  revocationList
	lacksCRL bool     // the revocation lists could not be read
	tokens   *jwtAuth // the JWT method, which is also in methods; nil if not configured
	bindings bindings

	// The external sources, each of which may be nil.
	service, authorizer *httpService
	database            *database
	remotes             []*remote // of those that are not nil
	sources             []source  // see listSources
}

// A loginMethod is one authentication method. A method that accepts a client fills in its
// ClientIdentity. Any other method leaves the identity unchanged.
type loginMethod interface {
	// method returns the ClientIdentity.Method of the clients that this method accepts.
	method() Method
	// tryCached returns a verdict from memory, within microseconds. If the known result is false,
	// there is no such verdict and the caller must call authenticate.
	tryCached(p *ClientIdentity, password []byte) (a loginVerdict, known bool)
	// authenticate performs the full check, and may block until ctx is done. An error means that no
	// verdict is available at the moment.
	authenticate(ctx context.Context, p *ClientIdentity, password []byte) (loginVerdict, error)
	// semaphore limits concurrent calls of authenticate. It returns nil if the method has no
	// passwords that could be guessed; such a method is never throttled.
	semaphore() *fairshare.Semaphore
}

// loginVerdict is the result of one loginMethod for a client.
type loginVerdict int8

const (
	pass loginVerdict = iota // no decision; try the next method
	allow
	deny
)

var (
	errBadCredentials = &mqtt.Error{Code: mqtt.BadUserNameOrPassword, Reason: "unknown user or wrong password"}
	errTooManyGuesses = &mqtt.Error{Code: mqtt.ServerBusy, Reason: "too many wrong passwords from this address: try again later"}
	errAnonymous      = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "a username and password are required"}
	errRevoked        = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the certificate was revoked"}
	errNoUsers        = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this node accepts only local clients until a user is created"}
)

// OpenLogins returns an Authenticator that uses the files named in o. The caller must call Close.
func OpenLogins(o LoginOptions, log *slog.Logger) (*Authenticator, error) {
	l := &Authenticator{log: log, passwords: newPasswordAuth(), guesses: NewGuessLimiter(), answers: newAnswerCache(), start: time.Now()}
	l.answers.log = log
	return l, l.Reload(o)
}

// Close stops the refresh of JWT keys and closes database connections. It may be called on a nil
// Authenticator.
func (aut *Authenticator) Close() {
	if aut == nil {
		return
	}
	aut.closed.Store(true)
	aut.setLongLived(0)
	aut.current.Load().stopUnused(nil)
}

// setLongLived records the memory size of the user table, in bytes, and reports the difference from
// the previous size to memory.AddLongLived.
func (aut *Authenticator) setLongLived(size int) {
	memory.AddLongLived(int64(size) - aut.longLived.Swap(int64(size)))
}

// Reload applies new options and rereads the files. If it returns an error, the previous
// configuration stays in effect.
func (aut *Authenticator) Reload(o LoginOptions) error {
	aut.reload.Lock()
	defer aut.reload.Unlock()
	w, old := &loginMethods{o: o}, cmp.Or(aut.current.Load(), new(loginMethods))
	err := w.loadRevoked(old, aut.log)
	if err != nil {
		return err
	}
	if w.bindings, err = parseBindings(&o); err != nil {
		return err
	}
	if err = w.openSources(aut.answers, old); err != nil {
		return err
	}
	return aut.install(w)
}

// openSources creates the external sources, or takes them from old if they are unchanged.
func (m *loginMethods) openSources(cache *answerCache, old *loginMethods) error {
	var errs [3]error
	m.service, errs[0] = m.openService(config.FeatureHTTP, m.o.Callout, loginScope, cache, old.service)
	if m.service != nil {
		m.remotes = append(m.remotes, m.service.remote)
	}
	m.authorizer, errs[1] = m.openService(config.FeatureHTTPAuthorization, m.o.Authorizer, authorizationScope, cache, old.authorizer)
	if m.authorizer != nil {
		m.remotes = append(m.remotes, m.authorizer.remote)
	}
	m.database, errs[2] = m.openDatabase(cache, old.database)
	if m.database != nil {
		m.remotes = append(m.remotes, m.database.remote)
	}
	m.sources = m.listSources()
	return errors.Join(errs[:]...)
}

// HasAuthorizationSources reports whether an HTTP service or PostgreSQL authorizes clients.
func (aut *Authenticator) HasAuthorizationSources() bool { return aut.current.Load().sources != nil }

// SetUsers replaces the users. Unlike Reload, it reads no file, so a damaged file on one node
// cannot keep a removed user valid there.
func (aut *Authenticator) SetUsers(s users.Input) error {
	aut.reload.Lock()
	defer aut.reload.Unlock()
	w := *aut.current.Load()
	w.o.Users, w.methods = s, nil
	return aut.install(&w)
}

// install loads the users, creates the methods of w that do not exist yet, and puts w into effect.
// The caller must hold aut.reload.
func (aut *Authenticator) install(w *loginMethods) error {
	o := &w.o
	hasUsers := o.Users.File != "" || o.Users.HasText
	table, err := o.Users.Load(aut.passwords.users.Load())
	if err != nil {
		return fmt.Errorf("access.users: %w", err)
	}
	old := aut.current.Load()
	for _, name := range o.Order {
		m, err := aut.newMethod(name, w, hasUsers)
		if err != nil {
			w.stopUnused(old)
			return err
		}
		if m != nil {
			w.methods = append(w.methods, m)
		}
	}
	// If no method checks passwords, a username does not keep a client from being anonymous.
	checksPasswords := slices.ContainsFunc(w.methods, func(m loginMethod) bool { return m.method() != ByCertificate })
	if checksPasswords || len(w.methods) > 0 && o.Anonymous != AnonymousEverybody {
		w.methods = append(w.methods, unknownUserAuth{aut.passwords})
	}
	aut.warnAboutLostTenants(aut.passwords.users.Load(), table)
	aut.passwords.users.Store(table)
	aut.setLongLived(table.Size())
	aut.answers.resize(o.Cache.MaxEntries)
	aut.current.Store(w)
	old.stopUnused(w)
	return nil
}

// stopUnused is called when the snapshot next replaces m. It stops the JWT key refresh and
// closes the database of m, unless next uses them too. Both m and next may be nil.
func (m *loginMethods) stopUnused(next *loginMethods) {
	if m != nil && m.tokens != nil && (next == nil || next.tokens != m.tokens) {
		m.tokens.stop()
	}
	if m != nil && m.database != nil && (next == nil || next.database != m.database) {
		m.database.close()
	}
}

// newMethod creates the authentication method with the given name. It returns nil if that method is
// not configured.
func (aut *Authenticator) newMethod(name string, w *loginMethods, hasUsers bool) (m loginMethod, err error) {
	switch old := aut.current.Load(); {
	case name == "users" && hasUsers:
		return aut.passwords, nil
	case name == "certificate" && w.o.CertificateUser != "":
		return &certificateAuth{certificateFields[w.o.CertificateUser]}, nil
	case name == "jwt" && (w.o.Token.Secret != "" || w.o.Token.Keys != ""):
		if why := w.o.Unavailable[config.FeatureJWT]; w.tokens == nil && why != nil {
			w.tokens = replaceUnavailableJWT(w.o.Token, why, old, aut.log)
		} else if w.tokens == nil && old != nil && old.tokens.renew(w.o.Token) {
			w.tokens = old.tokens
		} else if w.tokens == nil {
			w.tokens, err = newJWTAuth(w.o.Token, aut.log)
		}
		return w.tokens, err
	case name == "postgresql" && w.database != nil && w.database.users != nil:
		return &postgresAuth{w.database, aut, w.o.Cache.LoginTTL, fairshare.NewSemaphore(max(maxCalls, w.database.concurrency))}, nil
	case name == "http" && w.service != nil:
		return &httpAuth{w.service, w.o.Cache.LoginTTL, fairshare.NewSemaphore(w.service.concurrency), w.o.Anonymous == AnonymousEverybody}, nil
	case !slices.Contains(DefaultOrder(), name):
		return nil, fmt.Errorf("access.order: unknown authentication method %q: expected one of %s", name, strings.Join(DefaultOrder(), ", "))
	}
	return nil, nil
}

// DefaultOrder returns the names of all authentication methods, fastest first.
func DefaultOrder() []string { return []string{"certificate", "jwt", "users", "postgresql", "http"} }

// HasUsers reports whether there is a password file, or the API has ever created a user.
func (aut *Authenticator) HasUsers() bool {
	w := aut.current.Load()
	return w != nil && slices.Contains(w.methods, loginMethod(aut.passwords))
}

// HasLoginMethods reports whether at least one authentication method is configured.
func (aut *Authenticator) HasLoginMethods() bool { return len(aut.current.Load().methods) > 0 }

// HasRevocationList reports whether a file with revocation lists is configured.
func (aut *Authenticator) HasRevocationList() bool { return aut.current.Load().o.Revoked != "" }

// AccessSummary returns a short description of which clients may connect, for logs and the startup
// banner.
func (aut *Authenticator) AccessSummary() string {
	w := aut.current.Load()
	who := map[AnonymousPolicy]string{AnonymousEverybody: "any client", AnonymousAuto: "this machine only, until a user is created", AnonymousNobody: "no clients"}[w.o.Anonymous]
	if len(w.methods) > 0 {
		who = "clients with valid credentials"
		if len(w.methods) == 2 && aut.HasUsers() { // the second method is unknownUserAuth
			who = "1 user"
			if n := aut.passwords.users.Load().Len(); n != 1 {
				who = fmt.Sprintf("%d users", n)
			}
		}
		if w.o.Anonymous == AnonymousEverybody {
			who = "anonymous clients and " + who
		}
	}
	return who
}

// LoginCached is like Login but never blocks. If it cannot decide from memory, its known result is
// false and the caller must call Login.
func (aut *Authenticator) LoginCached(p *ClientIdentity, password []byte) (known bool, err error) {
	return aut.tryMethods(p, password, nil)
}

// Login authenticates a client and fills in p. password is nil if the client sent none. An
// *mqtt.Error means that the client is refused. Any other error means that authentication is
// temporarily unavailable.
func (aut *Authenticator) Login(ctx context.Context, p *ClientIdentity, password []byte) error {
	_, err := aut.tryMethods(p, password, func(m loginMethod, try PasswordAttempt) (loginVerdict, error) {
		return aut.authenticateThrottled(ctx, m, p, password, try)
	})
	return err
}

// tryMethods tries the authentication methods in order. If a method has no cached verdict,
// tryMethods calls the ask callback to run that method's full check. If the callback is nil,
// tryMethods stops there instead, and its known result is false.
func (aut *Authenticator) tryMethods(p *ClientIdentity, password []byte, ask func(loginMethod, PasswordAttempt) (loginVerdict, error)) (known bool, err error) {
	w := aut.current.Load()
	if err := w.checkRevoked(p); err != nil {
		return true, err
	}
	var try PasswordAttempt
	if password != nil && len(w.methods) > 0 {
		try = aut.guesses.Attempt(fairshare.Origin(p.Remote), p.User, password)
	}
	for _, m := range w.methods {
		a, known := pass, false
		if m.semaphore() == nil || aut.guesses.Allows(try) {
			a, known = m.tryCached(p, password)
		} else if aut.guesses.FailedBefore(try) {
			return true, errBadCredentials
		}
		if !known && ask == nil {
			return false, nil
		} else if !known {
			if a, err = ask(m, try); err != nil {
				return true, err
			}
		}
		if a != pass {
			return true, aut.applyVerdict(m, a, p, try)
		}
	}
	err = w.checkAnonymous(p)
	if err == errNoUsers {
		aut.logNoUsersHint(p)
	} else if err == nil {
		p.User = "" // the username was not verified
		p.limitToChains()
	}
	return true, err
}

// applyVerdict records a method's allow or deny verdict in p and in the guess limiter. It returns
// an error for deny.
func (aut *Authenticator) applyVerdict(m loginMethod, a loginVerdict, p *ClientIdentity, try PasswordAttempt) error {
	guessed := m.semaphore() != nil
	switch {
	case a == allow && guessed:
		aut.guesses.RecordSuccess(try)
		fallthrough
	case a == allow:
		p.Method = m.method()
		p.limitToChains()
		return nil
	case guessed:
		aut.guesses.RecordFailure(try)
	}
	return errBadCredentials
}

// authenticateThrottled runs a method's full check. It first waits until the guess limiter allows
// the attempt, and then acquires the method's semaphore.
func (aut *Authenticator) authenticateThrottled(ctx context.Context, m loginMethod, p *ClientIdentity, password []byte, try PasswordAttempt) (loginVerdict, error) {
	places := m.semaphore()
	if places == nil {
		return m.authenticate(ctx, p, password)
	}
	from, queue := fairshare.Origin(p.Remote), ctx
	hashes := places == aut.passwords.hashing
	if hashes {
		queue = enterPasswordQueue(ctx)
	}
	var slot fairshare.Slot
	var err error
	// While this login waits for the semaphore, other failed logins may cause its address to be
	// throttled. In that case, release the semaphore and wait for the guess limiter again.
	for exempt := try == (PasswordAttempt{}) || aut.guesses.isExempt(try); ; slot.Release() {
		if !exempt {
			if err := aut.guesses.wait(ctx, try); err != nil {
				return pass, fmt.Errorf("too many wrong passwords from this address: %w", err)
			}
		}
		if slot, err = places.Acquire(queue, from, fairshare.Starting); err != nil {
			return pass, fmt.Errorf("too many password checks in progress: %w", err)
		}
		if exempt || aut.guesses.delay(try) <= 0 {
			break
		}
	}
	defer slot.Release()
	// Check the cache again. Thousands of devices may share one user, so another login may have
	// cached the result while this one was waiting.
	if a, known := m.tryCached(p, password); known {
		return a, nil
	}
	if hashes && aut.cpuSlots != nil {
		cpu, err := aut.cpuSlots.Acquire(queue, from, fairshare.Continuing)
		if err != nil {
			return pass, fmt.Errorf("too many TLS handshakes and password checks in progress: %w", err)
		}
		defer cpu.Release()
	}
	return m.authenticate(ctx, p, password)
}

// UseCPUSlots makes password hashing acquire the semaphore slots in addition to its own semaphore.
// Other CPU-heavy work, such as TLS handshakes, also uses slots, and yields to logins while logins
// are overloaded. UseCPUSlots must be called before the first login.
func (aut *Authenticator) UseCPUSlots(slots *fairshare.Semaphore) {
	aut.cpuSlots = slots
	slots.YieldTo(aut.isOverloaded)
}

// isOverloaded reports whether logins wait too long for a password check or an HTTP request.
func (aut *Authenticator) isOverloaded() bool {
	w := aut.current.Load()
	return w != nil && slices.ContainsFunc(w.methods, func(m loginMethod) bool { return m.semaphore() != nil && m.semaphore().Overloaded() })
}

// PasswordFingerprint returns a digest of the user's password hash, or "" if the password file has
// no such user. The digest changes when the password changes or the user is recreated.
func (aut *Authenticator) PasswordFingerprint(user string) string {
	u := aut.passwords.users.Load().Find(user)
	if u == nil {
		return ""
	}
	sum := sha256.Sum256([]byte(u.Hash))
	return hex.EncodeToString(sum[:16])
}

// checkAnonymous applies the anonymous policy to a client that no method accepted or denied. If any
// method is configured, only clients without a username and password get this far.
func (m *loginMethods) checkAnonymous(p *ClientIdentity) error {
	switch {
	case m.o.Anonymous == AnonymousEverybody:
		return nil
	case len(m.methods) > 0:
		return errAnonymous
	case m.o.External && m.o.Anonymous == AnonymousNobody && p.User == "":
		return errAnonymous
	case m.o.External, m.o.Anonymous == AnonymousAuto && IsLocal(p.Remote):
		return nil
	}
	return errNoUsers
}

// logNoUsersHint logs why a node without users refuses remote clients and how to fix that. It logs
// at most once a minute.
func (aut *Authenticator) logNoUsersHint(p *ClientIdentity) {
	now := int64(time.Since(aut.start)) + 1
	last := aut.lastHint.Load()
	if last != 0 && now-last < int64(time.Minute) || !aut.lastHint.CompareAndSwap(last, now) {
		return
	}
	aut.log.Warn("refused a remote client because this node has no users: add a user with `millrace user add NAME`,"+
		" or allow anonymous clients with access.anonymous: true", "peer", p.Remote, "client", p.ClientID, "listener", p.Listener)
}

// IsLocal reports whether remote is a Unix socket or a loopback address.
func IsLocal(remote net.Addr) bool {
	switch a := remote.(type) {
	case *net.UnixAddr:
		return true
	case *net.TCPAddr:
		return a.IP.IsLoopback()
	}
	return false
}
