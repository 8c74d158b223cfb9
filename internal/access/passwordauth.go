package access

import (
	"context"
	"crypto/hmac"
	"crypto/sha512"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
)

// passwordAuth authenticates clients against a password file.
type passwordAuth struct {
	users atomic.Pointer[map[string]*User]
	// one for each amount of work that checks of users take, sorted
	costs   atomic.Pointer[[]PasswordHash]
	known   *passwordCache
	hashing *loginSemaphore // half of the cores at most: the others serve clients
}

func newPasswordAuth() *passwordAuth {
	return &passwordAuth{known: newPasswordCache(), hashing: newLoginSemaphore(max(1, runtime.GOMAXPROCS(0)/2))}
}

func (m *passwordAuth) set(users map[string]*User) {
	costs := make(map[string]PasswordHash)
	for _, u := range users {
		costs[u.Hash.cost()] = u.Hash
	}
	var all []PasswordHash
	for _, cost := range slices.Sorted(maps.Keys(costs)) {
		all = append(all, costs[cost])
	}
	m.costs.Store(&all)
	m.users.Store(&users)
}

var errNoFile = errors.New("there is no such file")

// loadUsers reads a password file, or text in place of it; "" has none.
func loadUsers(file string, text *string) (map[string]*User, error) {
	switch {
	case file == "":
		return nil, nil
	case text != nil:
		return ParseUsers(*text, file)
	}
	read, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, fmt.Errorf("users: %s: %w", file, errNoFile)
	}
	if err != nil {
		return nil, fmt.Errorf("users: %w", err)
	}
	return ParseUsers(string(read), file)
}

// ParseUsers gives the users of a password file, by name. Its own name tells which of the forms it
// has.
func ParseUsers(text, file string) (map[string]*User, error) {
	if dynamicSecurity(file) {
		return readDynamicSecurity(strings.NewReader(text), file)
	}
	return readUsers(strings.NewReader(text), file)
}

func (m *passwordAuth) places() *loginSemaphore { return m.hashing }

func (m *passwordAuth) recall(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	return m.recallOf((*m.users.Load())[p.User], p, password)
}

func (m *passwordAuth) ask(_ context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	return m.check((*m.users.Load())[p.User], p, password), nil
}

// recallOf says what is known of a user; nil: there is none.
func (m *passwordAuth) recallOf(u *User, p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	switch {
	case u == nil:
		return pass, true
	case password == nil || u.Hash == "":
		return deny, true
	case u.Hash.quick():
		return m.decide(u, p, u.Hash.Verify(password)), true
	}
	right, known := m.known.recall(m.known.of(u.Hash, password))
	if !known {
		return pass, false
	}
	return m.decide(u, p, right), true
}

// check does the work of finding out.
func (m *passwordAuth) check(u *User, p *ClientIdentity, password []byte) loginVerdict {
	if u == nil {
		return pass
	}
	right := u.Hash.Verify(password)
	m.known.remember(m.known.of(u.Hash, password), right)
	return m.decide(u, p, right)
}

func (m *passwordAuth) decide(u *User, p *ClientIdentity, right bool) loginVerdict {
	if !right || u.clientID != "" && u.clientID != p.ClientID {
		return deny
	}
	p.Groups, p.Superuser = u.Groups, u.Superuser
	return allow
}

// unknownUserAuth denies clients that give an unknown user name, or a password without a name. It
// takes as long about it as passwords does about a wrong password, so that nobody finds out who is
// a user.
type unknownUserAuth struct{ *passwordAuth }

func (m unknownUserAuth) recall(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	if p.User == "" && password == nil {
		return pass, true
	}
	return m.recallOf(m.double(p.User), p, password)
}

func (m unknownUserAuth) ask(_ context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	return m.check(m.double(p.User), p, password), nil
}

// double makes a user whom no password lets in: the sum is that of another salt. A name has the
// same one each time.
func (m unknownUserAuth) double(name string) *User {
	u := &User{Name: name}
	if costs := *m.costs.Load(); len(costs) > 0 {
		mac := hmac.New(sha512.New, m.known.key[:])
		mac.Write([]byte("double of " + name))
		sum := mac.Sum(nil)
		u.Hash = costs[int(sum[0])%len(costs)].salted(sum[1:])
	}
	return u
}
