package access

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"sync"
)

// passwordCache remembers which passwords were verified against which hashes, and with what result.
// Clients that reconnect, which is all of them after a short outage, are let in without hashing
// again. What is kept is a digest with a key that only this process has. A hash that was changed is
// another one, so an entry is never wrong, and need not end: clients come back after weeks.
type passwordCache struct {
	key [32]byte

	mu    sync.Mutex
	right map[passwordCacheKey]struct{} // guarded by mu
	// guarded by mu; apart, so that guesses do not drive out those who know
	wrong map[passwordCacheKey]struct{}
}

type passwordCacheKey [16]byte

// Entries that are kept, each about 40 bytes. Beyond, any one makes room.
const (
	maxRight = 200_000
	maxWrong = 20_000
)

func newPasswordCache() *passwordCache {
	d := &passwordCache{right: make(map[passwordCacheKey]struct{}), wrong: make(map[passwordCacheKey]struct{})}
	rand.Read(d.key[:])
	return d
}

func (d *passwordCache) of(h PasswordHash, password []byte) (v passwordCacheKey) {
	m := hmac.New(sha256.New, d.key[:])
	m.Write([]byte(h)) // has no NUL
	m.Write([]byte{0})
	m.Write(password)
	copy(v[:], m.Sum(nil))
	return v
}

// recall tells whether a password was found right or wrong before; known is false if neither.
func (d *passwordCache) recall(v passwordCacheKey) (right, known bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, right = d.right[v]; right {
		return true, true
	}
	_, known = d.wrong[v]
	return false, known
}

func (d *passwordCache) remember(v passwordCacheKey, right bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	m, most := d.wrong, maxWrong
	if right {
		m, most = d.right, maxRight
	}
	if len(m) >= most {
		for old := range m {
			delete(m, old)
			break
		}
	}
	m[v] = struct{}{}
}
