package access

import (
	"context"
	"hash/maphash"
	"net/netip"
	"sync"
	"time"
)

// GuessLimiter slows down the guessing of passwords, however cheap a check is. An address may be
// wrong so many times at once, and then once in a while. Until then its passwords are not looked
// at, but for those that were right from there before: a house keeps its lamps while one of them
// has a wrong password. So that nobody finds out which ones were, who tries others for such a user
// soon has it wait, too. Its methods may be called by any goroutine.
type GuessLimiter struct {
	seed  maphash.Seed
	start time.Time

	mu    sync.Mutex
	spent map[uint64]guessAllowance // guarded by mu; by address
	known map[uint64]knownGoodLogin // guarded by mu; by address and user
	wrong map[uint64]struct{}       // guarded by mu; what has failed: again it is no other guess
}

const (
	guesses       = 50 // of an address at once
	guessesOfUser = 10 // of one of its users that is known, while the address has to wait
	guessEvery    = time.Second

	// What is remembered; beyond, any one makes room.
	maxGuessing   = 10_000
	maxAcquainted = 100_000
	maxFailed     = 20_000
)

// guessAllowance is the time, counted from the start, at which all wrong guesses of an address or a
// user are forgotten.
type guessAllowance time.Duration

// left is how long one has to wait who may guess so many times at once.
func (a guessAllowance) left(now time.Duration, atOnce int) time.Duration {
	return time.Duration(a) - now - time.Duration(atOnce-1)*guessEvery
}

func (a guessAllowance) spend(now time.Duration) guessAllowance {
	return guessAllowance(max(time.Duration(a), now) + guessEvery)
}

// knownGoodLogin remembers that a user has given the right password from an address.
type knownGoodLogin struct {
	password uint64
	spent    guessAllowance
}

// PasswordAttempt is a password that somebody shows, as hashes with a secret seed. The zero value
// is none.
type PasswordAttempt struct{ from, user, password uint64 }

// NewGuessLimiter makes one that nobody has guessed at.
func NewGuessLimiter() *GuessLimiter {
	return &GuessLimiter{
		seed: maphash.MakeSeed(), start: time.Now(),
		spent: make(map[uint64]guessAllowance), known: make(map[uint64]knownGoodLogin), wrong: make(map[uint64]struct{}),
	}
}

// Attempt is the one of a user at an address, see Origin.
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

// Admits tells whether an attempt may be looked at now.
func (g *GuessLimiter) Admits(a PasswordAttempt) bool { return g.left(a) <= 0 || g.exempts(a) }

// left is how long the address has to wait.
func (g *GuessLimiter) left(a PasswordAttempt) time.Duration {
	if a == (PasswordAttempt{}) {
		return 0
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.spent[a.from].left(time.Since(g.start), guesses)
}

// exempts tells whether an attempt may be looked at though its address has to wait.
func (g *GuessLimiter) exempts(a PasswordAttempt) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Since(g.start)
	u, ok := g.known[a.user]
	switch {
	case !ok || u.spent.left(now, guessesOfUser) > 0:
		return false
	case u.password == a.password:
		return true
	case g.spent[a.from].left(now, guesses) > 0:
		u.spent = u.spent.spend(now)
		g.known[a.user] = u
	}
	return false
}

// wait returns when the address may try another password. The error is that of ctx.
func (g *GuessLimiter) wait(ctx context.Context, a PasswordAttempt) error {
	for {
		left := g.left(a)
		if left <= 0 {
			return nil
		}
		select {
		case <-time.After(left):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Right notes a password that was right.
func (g *GuessLimiter) Right(a PasswordAttempt) {
	if a == (PasswordAttempt{}) {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if u := g.known[a.user]; u.password != a.password {
		u.password = a.password
		remember(g.known, a.user, u, maxAcquainted)
		delete(g.wrong, a.password)
	}
}

// Wrong notes one that was not.
func (g *GuessLimiter) Wrong(a PasswordAttempt) {
	if a == (PasswordAttempt{}) {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, again := g.wrong[a.password]; again {
		return
	}
	remember(g.wrong, a.password, struct{}{}, maxFailed)
	remember(g.spent, a.from, g.spent[a.from].spend(time.Since(g.start)), maxGuessing)
}

// Failed tells whether an attempt was wrong before.
func (g *GuessLimiter) Failed(a PasswordAttempt) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, ok := g.wrong[a.password]
	return ok
}

// remember puts something into a map that has so many entries at most: any one makes room.
func remember[K comparable, V any](in map[K]V, key K, value V, most int) {
	if _, ok := in[key]; !ok && len(in) >= most {
		for old := range in {
			delete(in, old)
			break
		}
	}
	in[key] = value
}
