package access

import (
	"context"
	"hash/maphash"
	"net/netip"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// GuessLimiter rate-limits password guessing, regardless of how cheap a password check is. It is
// safe for concurrent use.
//
// Each address may fail guessBurst times in a burst, and then once per guessEvery. While an address
// is throttled, credentials that succeeded from it before are still checked. One device with a
// wrong password therefore does not lock out other devices behind the same NAT. An attacker could
// use this exemption to keep guessing a user's password. The user therefore loses the exemption
// after userGuessBurst attempts with other passwords.
type GuessLimiter struct {
	seed  maphash.Seed
	start time.Time

	mu    sync.Mutex
	spent map[uint64]guessAllowance // guarded by mu; keyed by address hash
	known map[uint64]knownGoodLogin // guarded by mu; keyed by hash of address and user
	// wrong is the set of hashes of failed attempts, kept so that repeating a failed attempt does
	// not count as a new guess. It is guarded by mu.
	failed map[uint64]struct{}
}

const (
	guessBurst     = 50 // failures allowed per address in a burst
	userGuessBurst = 10 // failures allowed per known user while its address is throttled
	guessEvery     = time.Second

	// Size limits of the spent, known and wrong maps. A full map evicts an arbitrary entry.
	maxTrackedAddresses = 10_000
	maxKnownLogins      = 100_000
	maxFailed           = 20_000
)

// guessAllowance is a token bucket for failed attempts. Its value is the time, measured from the
// limiter's start, at which the bucket is full again.
type guessAllowance time.Duration

// delay returns the time until the next guess is allowed, or a value of zero or less if it is
// allowed now. atOnce is the burst size.
func (a guessAllowance) delay(now time.Duration, atOnce int) time.Duration {
	return time.Duration(a) - now - time.Duration(atOnce-1)*guessEvery
}

func (a guessAllowance) spend(now time.Duration) guessAllowance {
	return guessAllowance(max(time.Duration(a), now) + guessEvery)
}

// knownGoodLogin records that a user has sent the correct password from an address.
type knownGoodLogin struct {
	password uint64
	spent    guessAllowance
}

// PasswordAttempt identifies a login attempt by hashes of its address, user and password. The
// hashes use a secret seed. The zero value means that no password was sent.
type PasswordAttempt struct{ from, user, password uint64 }

// NewGuessLimiter returns a GuessLimiter with no recorded attempts.
func NewGuessLimiter() *GuessLimiter {
	return &GuessLimiter{
		seed: maphash.MakeSeed(), start: time.Now(),
		spent: make(map[uint64]guessAllowance), known: make(map[uint64]knownGoodLogin), failed: make(map[uint64]struct{}),
	}
}

// Attempt returns the PasswordAttempt for a user and password. The first argument is the client's
// address, as returned by fairshare.Origin.
func (g *GuessLimiter) Attempt(from netip.Addr, user string, password []byte) (a PasswordAttempt) {
	var h maphash.Hash
	h.SetSeed(g.seed)
	at := from.As16()
	h.Write(at[:])
	a.from = h.Sum64()
	h.WriteString(user)
	a.user = h.Sum64()
	h.WriteByte(0)
	h.Write(password)
	a.password = h.Sum64()
	return a
}

// Allows reports whether the attempt's password may be checked now.
func (g *GuessLimiter) Allows(a PasswordAttempt) bool { return g.delay(a) <= 0 || g.isExempt(a) }

// delay returns how long the attempt's address remains throttled. The result is zero or negative if
// it is not throttled.
func (g *GuessLimiter) delay(a PasswordAttempt) time.Duration {
	if a == (PasswordAttempt{}) {
		return 0
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.spent[a.from].delay(time.Since(g.start), guessBurst)
}

// isExempt reports whether the attempt bypasses throttling because the same credentials succeeded
// from this address before. While the address is throttled, isExempt also counts the user's
// attempts with any other password. The user loses the exemption after userGuessBurst such
// attempts.
func (g *GuessLimiter) isExempt(a PasswordAttempt) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Since(g.start)
	u, ok := g.known[a.user]
	switch {
	case !ok || u.spent.delay(now, userGuessBurst) > 0:
		return false
	case u.password == a.password:
		return true
	case g.spent[a.from].delay(now, guessBurst) > 0:
		u.spent = u.spent.spend(now)
		g.known[a.user] = u
	}
	return false
}

// wait blocks until the address may try another password. If ctx is done first, it returns the
// context's cause.
func (g *GuessLimiter) wait(ctx context.Context, a PasswordAttempt) error {
	for {
		left := g.delay(a)
		if left <= 0 {
			return nil
		}
		if !clock.Sleep(ctx, left) {
			return context.Cause(ctx)
		}
	}
}

// RecordSuccess records that the attempt's password was correct.
func (g *GuessLimiter) RecordSuccess(a PasswordAttempt) {
	if a == (PasswordAttempt{}) {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if u := g.known[a.user]; u.password != a.password {
		u.password = a.password
		putBounded(g.known, a.user, u, maxKnownLogins)
		delete(g.failed, a.password)
	}
}

// RecordFailure records that the attempt's password was wrong. Repeating the same wrong password
// counts only once.
func (g *GuessLimiter) RecordFailure(a PasswordAttempt) {
	if a == (PasswordAttempt{}) {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, again := g.failed[a.password]; again {
		return
	}
	putBounded(g.failed, a.password, struct{}{}, maxFailed)
	putBounded(g.spent, a.from, g.spent[a.from].spend(time.Since(g.start)), maxTrackedAddresses)
}

// FailedBefore reports whether the same attempt has already failed.
func (g *GuessLimiter) FailedBefore(a PasswordAttempt) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, ok := g.failed[a.password]
	return ok
}

// putBounded stores a value in a map whose size is limited to the number of entries given by
// limit. If the map is full, an arbitrary entry is evicted.
func putBounded[K comparable, V any](in map[K]V, key K, value V, limit int) {
	if _, ok := in[key]; !ok && len(in) >= limit {
		for old := range in {
			delete(in, old)
			break
		}
	}
	in[key] = value
}
