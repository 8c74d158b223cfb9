package adminauth

import (
	"crypto/sha256"
	"sync"
	"time"
)

// LoginSessions holds the active admin API logins, including those fetched from other nodes. They
// are kept only in memory.
type LoginSessions struct {
	mu  sync.Mutex
	all FairShareList[*LoginSession] // guarded by mu
}

// LoginSession is one login.
type LoginSession struct {
	Key  TokenHash
	User string
	// Proof is opaque to this package. It lets the admin API recheck the user's role.
	Proof    []byte
	Expires  time.Time
	External *ExternalLogin // nil for the password file and for single sign-on
}

// TokenHash is the SHA-256 hash of a login token.
type TokenHash [sha256.Size]byte

// HashToken returns the form in which a token is stored.
func HashToken(token string) TokenHash { return sha256.Sum256([]byte(token)) }

// Add stores a login that was made from the given address, and removes expired logins.
func (l *LoginSessions) Add(role Role, from string, in *LoginSession) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all.remove(func(old *LoginSession) bool { return old.Key == in.Key || time.Now().After(old.Expires) })
	l.all.Add(role, in.User+" "+from, in)
}

// Find returns the login with the given token hash, or nil if it is unknown or has expired.
func (l *LoginSessions) Find(key TokenHash) *LoginSession {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.all.Entries {
		if e.Value.Key == key && time.Now().Before(e.Value.Expires) {
			return e.Value
		}
	}
	return nil
}

// End removes a login, and reports whether there was one.
func (l *LoginSessions) End(key TokenHash) (found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all.remove(func(in *LoginSession) bool { return in.Key == key })
}
