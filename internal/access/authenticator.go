package access

import (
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

	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

// AnonymousPolicy says which clients may connect without credentials.
type AnonymousPolicy string

// Who may connect without being anybody.
const (
	// clients on the same machine, as long as there is no way to be somebody
	AnonymousAuto      AnonymousPolicy = "auto"
	AnonymousEverybody AnonymousPolicy = "true"
	AnonymousNobody    AnonymousPolicy = "false"
)

// LoginOptions are the settings of Authenticator.
type LoginOptions struct {
	Anonymous AnonymousPolicy
	// Users is a password file; "" for none. If MayLack, it need not exist, and there are no users
	// then.
	Users   string
	MayLack bool
	// UsersText counts in place of what that file holds; nil: the file does.
	UsersText *string
	// CertificateUser is where in its certificate a client's user name stands: common_name, dns,
	// email or uri; "" has certificates count for nothing.
	CertificateUser string
	Revoked         string // file with revocation lists of certificates; "" for none
	Token           JWTOptions
	Callout         HTTPAuthOptions
	// Order is in which order the ways to log in are tried, by their names in the settings:
	// certificate, jwt, users, http.
	Order []string
}

// Authenticator finds out who a client is. Its methods may be called by any goroutine.
type Authenticator struct {
	log       *slog.Logger
	passwords *passwordAuth
	guesses   *GuessLimiter
	reload    sync.Mutex // held while settings change
	now       atomic.Pointer[loginMethods]
	hinted    atomic.Int64 // when the log last said what to do about refused clients, see hint
	start     time.Time
}

// loginMethods are the configured ways to authenticate.
type loginMethods struct {
	o       LoginOptions
	methods []loginMethod // tried in this order
	revoked revocationList
	tokens  *jwtAuth // among methods; nil: none
}

// A loginMethod is one way to find out who a client is. One that lets a client in completes its
// Peer, and the others leave it as it was.
type loginMethod interface {
	// recall answers from memory, within microseconds; known is false if it cannot.
	recall(p *ClientIdentity, password []byte) (a loginVerdict, known bool)
	// ask answers, whatever it takes, until ctx is done. An error means that there is no answer
	// now.
	ask(ctx context.Context, p *ClientIdentity, password []byte) (loginVerdict, error)
	// places are how many may ask at the same time; nil: there are no passwords here to guess, and
	// nobody waits
	places() *loginSemaphore
}

// loginVerdict is the result of one loginMethod for a client.
type loginVerdict int8

const (
	pass loginVerdict = iota // somebody else may know it
	allow
	deny
)

var (
	errWrong     = &mqtt.Error{Code: mqtt.BadUserNameOrPassword, Reason: "unknown user, or wrong password"}
	errGuessing  = &mqtt.Error{Code: mqtt.ServerBusy, Reason: "too many wrong passwords from this address: try again in a while"}
	errAnonymous = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "a user name and a password are needed"}
	errRemoved   = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the user was removed"}
	errRevoked   = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the certificate was revoked"}
	errNoUsers   = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this node serves its own machine only until it has users"}
)

// OpenLogins reads the files that o names. Close ends what it began.
func OpenLogins(o LoginOptions, log *slog.Logger) (*Authenticator, error) {
	l := &Authenticator{log: log, passwords: newPasswordAuth(), guesses: NewGuessLimiter(), start: time.Now()}
	return l, l.Reload(o)
}

// Close ends what fetches keys. l may be nil.
func (l *Authenticator) Close() {
	if l == nil {
		return
	}
	l.now.Load().replacedBy(nil)
}

// Reload takes over other settings, and reads the files again. After an error all is as it was.
func (l *Authenticator) Reload(o LoginOptions) error {
	l.reload.Lock()
	defer l.reload.Unlock()
	users, err := loadUsers(o.Users, o.UsersText)
	there := err == nil && o.Users != ""
	// a node does not open itself because a file was lost
	if err != nil && (!o.MayLack || !errors.Is(err, errNoFile) || l.hasUsers()) {
		return err
	}
	w := &loginMethods{o: o}
	if w.revoked, err = readRevoked(o.Revoked, l.log); err != nil {
		return err
	}
	old := l.now.Load()
	for _, name := range o.Order {
		m, err := l.method(name, w, there)
		if err != nil {
			w.replacedBy(old)
			return err
		}
		if m != nil {
			w.methods = append(w.methods, m)
		}
	}
	if len(w.methods) > 0 {
		w.methods = append(w.methods, unknownUserAuth{l.passwords})
	}
	l.passwords.set(users)
	l.now.Store(w)
	old.replacedBy(w)
	return nil
}

// replacedBy ends what w has begun and its successor does not use.
func (w *loginMethods) replacedBy(next *loginMethods) {
	if w != nil && w.tokens != nil && (next == nil || next.tokens != w.tokens) {
		w.tokens.stop()
	}
}

// method makes one of the ways to log in; nil if it is not set up.
func (l *Authenticator) method(name string, w *loginMethods, users bool) (m loginMethod, err error) {
	switch old := l.now.Load(); {
	case name == "users" && users:
		return l.passwords, nil
	case name == "certificate" && w.o.CertificateUser != "":
		return &certificateAuth{names[w.o.CertificateUser]}, nil
	case name == "jwt" && (w.o.Token.Secret != "" || w.o.Token.Keys != ""):
		if old != nil && old.tokens != nil && old.tokens.fetches && old.o.Token == w.o.Token {
			w.tokens = old.tokens // with the keys that it has fetched
		} else if w.tokens, err = newJWTAuth(w.o.Token, l.log); err != nil {
			return nil, err
		}
		return w.tokens, nil
	case name == "http" && w.o.Callout.URL != "":
		return newHTTPAuth(w.o.Callout)
	case !slices.Contains(DefaultOrder(), name):
		return nil, fmt.Errorf("order: %q is none of %s", name, strings.Join(DefaultOrder(), ", "))
	}
	return nil, nil
}

// DefaultOrder is every way to log in there is: what takes no time first.
func DefaultOrder() []string { return []string{"certificate", "jwt", "users", "http"} }

// Check says what is wrong with o, and with the files that it names.
func (o LoginOptions) Check() error {
	if strings.Contains(o.Token.Keys, "://") {
		o.Token = JWTOptions{} // nothing is fetched to see whether it could be
	}
	l, err := OpenLogins(o, slog.New(slog.DiscardHandler))
	l.Close()
	return err
}

func (l *Authenticator) hasUsers() bool {
	w := l.now.Load()
	return w != nil && slices.Contains(w.methods, loginMethod(l.passwords))
}

// Knows tells whether there is a way to be somebody.
func (l *Authenticator) Knows() bool { return len(l.now.Load().methods) > 0 }

// Admits says in a few words who may connect.
func (l *Authenticator) Admits() string {
	w := l.now.Load()
	who := map[AnonymousPolicy]string{AnonymousEverybody: "everybody", AnonymousAuto: "this machine only, until there are users", AnonymousNobody: "nobody"}[w.o.Anonymous]
	if len(w.methods) > 0 {
		who = "who has a name and a password or token"
		if len(w.methods) == 2 && l.hasUsers() { // and strangers
			who = fmt.Sprintf("%d users", len(*l.passwords.users.Load()))
		}
		if w.o.Anonymous == AnonymousEverybody {
			who = "everybody, " + who + " by name"
		}
	}
	return who
}

// Recall answers what Login would, if it takes no more than memory and microseconds.
func (l *Authenticator) Recall(p *ClientIdentity, password []byte) (known bool, err error) {
	return l.find(p, password, nil)
}

// Login finds out who a client is, and completes p. An error that is no *mqtt.Error says that it
// cannot be known now. password is nil if there is none.
func (l *Authenticator) Login(ctx context.Context, p *ClientIdentity, password []byte) error {
	_, err := l.find(p, password, func(m loginMethod, try PasswordAttempt) (loginVerdict, error) { return l.ask(ctx, m, p, password, try) })
	return err
}

// find goes through the ways to log in. known is false if memory is not enough, and ask is nil.
func (l *Authenticator) find(p *ClientIdentity, password []byte, ask func(loginMethod, PasswordAttempt) (loginVerdict, error)) (known bool, err error) {
	w := l.now.Load()
	if w.revoked.has(p.Certificates) {
		return true, errRevoked
	}
	var try PasswordAttempt
	if password != nil && len(w.methods) > 0 {
		try = l.guesses.Attempt(fairshare.Origin(p.Remote), p.User, password)
	}
	for _, m := range w.methods {
		a, known := pass, false
		if m.places() == nil || l.guesses.Admits(try) {
			a, known = m.recall(p, password)
		} else if l.guesses.Failed(try) {
			return true, errWrong
		}
		if !known && ask == nil {
			return false, nil
		} else if !known {
			if a, err = ask(m, try); err != nil {
				return true, err
			}
		}
		if a != pass {
			return true, l.decided(m, a, p, try)
		}
	}
	return true, l.stranger(w, p)
}

// decided goes by what a method says of a client.
func (l *Authenticator) decided(m loginMethod, a loginVerdict, p *ClientIdentity, try PasswordAttempt) error {
	guessed := m.places() != nil
	switch {
	case a == allow && guessed:
		l.guesses.Right(try)
		fallthrough
	case a == allow:
		p.by = m
		return nil
	case guessed:
		l.guesses.Wrong(try)
	}
	return errWrong
}

// ask has a method find out what it does not know by heart, when it is the client's turn.
func (l *Authenticator) ask(ctx context.Context, m loginMethod, p *ClientIdentity, password []byte, try PasswordAttempt) (loginVerdict, error) {
	places := m.places()
	if places == nil {
		return m.ask(ctx, p, password)
	}
	// once more if one before it in the line was wrong
	for exempt := l.guesses.exempts(try); ; places.leave() {
		if !exempt {
			if err := l.guesses.wait(ctx, try); err != nil {
				return pass, fmt.Errorf("too many wrong passwords from this address: %w", err)
			}
		}
		if err := places.enter(ctx, fairshare.Origin(p.Remote)); err != nil {
			return pass, fmt.Errorf("too many passwords to check: %w", err)
		}
		if exempt || l.guesses.left(try) <= 0 {
			break
		}
	}
	defer places.leave()
	// thousands of devices may share a user, and one of them was first
	if a, known := m.recall(p, password); known {
		return a, nil
	}
	return m.ask(ctx, p, password)
}

// Stands tells whether a client that was let in would still be known; a password that has changed
// meanwhile does not count against it. The error is a *mqtt.Error.
func (l *Authenticator) Stands(p *ClientIdentity) error {
	if l.now.Load().revoked.has(p.Certificates) {
		return errRevoked
	}
	if p.by == loginMethod(l.passwords) && (*l.passwords.users.Load())[p.User] == nil {
		return errRemoved
	}
	return nil
}

// SecretOf changes when a user has another password, or is another one of the same name; "": no
// file has the user.
func (l *Authenticator) SecretOf(user string) string {
	u := (*l.passwords.users.Load())[user]
	if u == nil {
		return ""
	}
	sum := sha256.Sum256([]byte(u.Hash))
	return hex.EncodeToString(sum[:16])
}

// stranger decides about a client that nobody knows, and that gives no name where there are some.
func (l *Authenticator) stranger(w *loginMethods, p *ClientIdentity) error {
	switch {
	case len(w.methods) == 0 && (w.o.Anonymous == AnonymousEverybody || w.o.Anonymous == AnonymousAuto && Local(p.Remote)):
		p.User = "" // which nobody has proven
		return nil
	case len(w.methods) == 0:
		l.hint(p)
		return errNoUsers
	case w.o.Anonymous == AnonymousEverybody:
		return nil
	}
	return errAnonymous
}

// hint tells the operator of a new node why nobody can connect, and what to do: once a minute.
func (l *Authenticator) hint(p *ClientIdentity) {
	now := int64(time.Since(l.start)) + 1
	last := l.hinted.Load()
	if last != 0 && now-last < int64(time.Minute) || !l.hinted.CompareAndSwap(last, now) {
		return
	}
	l.log.Warn("clients of other machines are refused, since this node has no users: add one with `millrace user add NAME`,"+
		" or let everybody in with access.anonymous: true", "peer", p.Remote, "client", p.ClientID, "listener", p.Listener)
}

// Local tells whether a client is on the same machine.
func Local(remote net.Addr) bool {
	switch a := remote.(type) {
	case *net.UnixAddr:
		return true
	case *net.TCPAddr:
		return a.IP.IsLoopback()
	}
	return false
}
