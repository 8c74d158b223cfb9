package access

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"sync"

	"github.com/millrace-mq/millrace/internal/access/users"
)

// passwordCache caches the results of verifying passwords against hashes. A client that reconnects
// is accepted without hashing its password again. This matters after a short outage, when all
// clients reconnect.
//
// The cache stores only HMAC digests, under a key that is private to this process. The stored
// password hash is an input to the digest, so an old entry no longer matches after the password has
// changed. Entries therefore do not expire, which also helps clients that reconnect after weeks.
type passwordCache struct {
	key [32]byte

	mu    sync.Mutex
	right map[passwordCacheKey]struct{} // guarded by mu
	// wrong holds the failed checks. It is a separate map so that guesses cannot evict correct
	// passwords. It is guarded by mu.
	failed map[passwordCacheKey]struct{}
}

type passwordCacheKey [16]byte

// Maximum numbers of cached correct and wrong passwords. An entry takes about 40 bytes. A full map
// evicts an arbitrary entry. Correct passwords take one entry per user, also of a database, and the
// limit is above the size of any fleet.
const (
	maxRight = 5_000_000
	maxWrong = 20_000
)

func newPasswordCache() *passwordCache {
	d := &passwordCache{right: make(map[passwordCacheKey]struct{}), failed: make(map[passwordCacheKey]struct{})}
	rand.Read(d.key[:])
	return d
}

func (c *passwordCache) keyFor(h users.PasswordHash, password []byte) (v passwordCacheKey) {
	m := hmac.New(sha256.New, c.key[:])
	m.Write([]byte(h)) // a hash contains no NUL, so the separator is unambiguous
	m.Write([]byte{0})
	m.Write(password)
	copy(v[:], m.Sum(nil))
	return v
}

// lookup returns the cached result of a password check. The second result is false on a cache miss.
func (c *passwordCache) lookup(v passwordCacheKey) (right, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, right = c.right[v]
	if right {
		return true, true
	}
	_, known = c.failed[v]
	return false, known
}

func (c *passwordCache) store(v passwordCacheKey, right bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m, limit := c.failed, maxWrong
	if right {
		m, limit = c.right, maxRight
	}
	if len(m) >= limit {
		for old := range m {
			delete(m, old)
			break
		}
	}
	m[v] = struct{}{}
}
