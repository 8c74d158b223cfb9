package access

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// An answer is the immutable result of one request to an HTTP service or a database.
type answer struct {
	value      any
	fault      error // a requestFault; the answer then has no value
	weight     int   // entries of the cache that it counts as
	from       *remote
	generation uint32 // answerCache.generation before the request began
	expires    time.Time
}

// requestKey is a digest of a request. It has a fixed size, and does not reveal a password.
type requestKey [sha256.Size]byte

// answerCache holds the recent answers of all of a node's external sources. It is safe for
// concurrent use.
type answerCache struct {
	// generation counts invalidations. An answer is valid for a user unless its generation is below
	// invalidBelow or the user's slot in byUser. Users that share a slot only cause extra requests.
	generation, invalidBelow atomic.Uint32
	byUser                   atomic.Pointer[[1 << 16]atomic.Uint32] // nil until it is needed
	seed                     maphash.Seed
	log                      *slog.Logger

	mu           sync.RWMutex
	answers      map[requestKey]*answer
	weight, size int
}

func newAnswerCache() *answerCache {
	return &answerCache{seed: maphash.MakeSeed(), log: slog.New(slog.DiscardHandler), answers: map[requestKey]*answer{}}
}

// invalidate makes all answers so far invalid for a user, or for all clients if user is empty.
func (c *answerCache) invalidate(user string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if user == "" {
		c.invalidBelow.Store(c.generation.Add(1))
		c.answers, c.weight = map[requestKey]*answer{}, 0
		return
	}
	if c.byUser.Load() == nil {
		c.byUser.Store(new([1 << 16]atomic.Uint32))
	}
	c.byUser.Load()[c.slotOf(user)].Store(c.generation.Add(1))
}

func (c *answerCache) slotOf(user string) uint16 {
	return uint16(maphash.String(c.seed, FoldName(user)))
}

// FoldName maps usernames that differ in case or surrounding spaces to one string. A source may
// treat them as one user.
func FoldName(user string) string { return strings.ToLower(strings.TrimSpace(user)) }

// oldestValid returns the lowest generation that is valid for a user.
func (c *answerCache) oldestValid(user string) uint32 {
	if slots := c.byUser.Load(); slots != nil {
		return max(c.invalidBelow.Load(), slots[c.slotOf(user)].Load())
	}
	return c.invalidBelow.Load()
}

// get returns the valid, unexpired answer to a request, or nil.
func (c *answerCache) get(key requestKey, user string) *answer {
	c.mu.RLock()
	a := c.answers[key]
	c.mu.RUnlock()
	if a == nil || a.generation < c.oldestValid(user) || time.Until(a.expires) <= 0 {
		return nil
	}
	return a
}

// put stores an answer. It removes a few expired ones, and arbitrary others if the cache is full.
func (c *answerCache) put(key requestKey, a *answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.answers[key]; old != nil {
		c.weight -= old.weight
	}
	c.answers[key], c.weight = a, c.weight+a.weight
	sampled, now := 0, time.Now()
	for key, old := range c.answers {
		sampled++
		if sampled > 4 && c.weight <= c.size {
			break
		}
		if c.weight > c.size || now.After(old.expires) {
			delete(c.answers, key)
			c.weight -= old.weight
		}
	}
}

func (c *answerCache) resize(size int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.size = size
}

// remote limits, shares and caches the requests to one external source, and tracks its failures. It
// is safe for concurrent use.
type remote struct {
	setting string // names the source in errors, metrics and alarms
	// salt keeps the cache keys of this source apart from those of other sources, and from those of
	// its own earlier settings.
	salt        string
	cache       *answerCache
	timeout     time.Duration
	unavailable error // if it is not nil, every request fails with it
	// slots serves the tenants in turn, and the addresses of clients whose tenant is not known.
	slots       *fairshare.Semaphore
	concurrency int
	flights     singleflight.Group

	requests, failures atomic.Uint64
	lastFailure        atomic.Pointer[remoteFailure]
}

type remoteFailure struct {
	at  time.Time
	err error
}

// A requestFault is a response without a decision, from a source that may work for other clients.
// It is cached for faultLifetime, and does not slow down the requests of other clients.
type requestFault struct {
	error
	inUserData bool // the source works, so there is no alarm
}

const (
	faultLifetime = 900 * time.Millisecond // shorter than the interval at which lookups are retried
	maxSlotWait   = 5 * time.Second
	// failurePause is how long a failed request keeps its slot. It limits the rate of requests to a
	// source that fails quickly.
	failurePause = 100 * time.Millisecond
	// failureAlarmPeriod is how long SourceStatus reports a failure.
	failureAlarmPeriod = time.Minute
)

func newRemote(setting string, cache *answerCache, concurrency int, timeout time.Duration) *remote {
	return &remote{setting: setting, salt: rand.Text(), cache: cache, timeout: timeout, slots: fairshare.NewSemaphore(concurrency), concurrency: concurrency}
}

// keyOf returns the key of the request of the given kind that contains the placeholders.
func (r *remote) keyOf(kind byte, slots []slot, v *templateValues) requestKey {
	b := append(append(make([]byte, 0, 256), r.salt...), kind)
	for _, p := range slots {
		b = wire.AppendBytes(b, p.value(v))
	}
	return sha256.Sum256(b)
}

// requestFunc performs a request. It may outlive the call that has started it.
type requestFunc func(context.Context) (value any, weight int, err error)

// ask returns a cached answer, joins an identical request, or starts one. It blocks until ctx is
// done, and at most for maxSlotWait plus the source's timeout. Outages are not cached. from is the
// result of ClientIdentity.ShareKey.
func (r *remote) ask(ctx context.Context, key requestKey, user string, from netip.Addr, ttl time.Duration, request requestFunc) (*answer, error) {
	// A request that began before the user's last invalidation must not be joined.
	flight := binary.AppendUvarint(key[:], uint64(r.cache.oldestValid(user)))
	select {
	case result := <-r.flights.DoChan(string(flight), func() (any, error) { return r.perform(key, user, from, ttl, request) }):
		a := result.Val.(*answer)
		if a != nil && a.fault != nil {
			return nil, a.fault
		}
		return a, result.Err
	case <-ctx.Done():
		return nil, fmt.Errorf("%s: %w", r.setting, context.Cause(ctx))
	}
}

func (r *remote) perform(key requestKey, user string, from netip.Addr, ttl time.Duration, request requestFunc) (a *answer, err error) {
	a = r.cache.get(key, user)
	if a != nil {
		return a, nil
	}
	waiting, cancelWait := context.WithTimeout(context.Background(), maxSlotWait)
	defer cancelWait()
	slot, err := r.slots.Acquire(waiting, from, fairshare.Continuing)
	if err != nil {
		return nil, fmt.Errorf("%s: too many requests in progress (see max_concurrency): %w", r.setting, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.timeout)
	defer cancel()
	r.requests.Add(1)
	a = &answer{from: r, generation: r.cache.generation.Load()}
	if err = r.unavailable; err == nil {
		a.value, a.weight, err = request(ctx)
	}
	fault, isFault := errors.AsType[requestFault](err)
	if fault.inUserData {
		r.cache.log.Warn("invalid data for one user in an access source", "source", r.setting, "user", user, "error", err)
	} else if err != nil {
		r.failures.Add(1)
		r.lastFailure.Store(&remoteFailure{time.Now(), err})
	}
	if err != nil && !isFault {
		time.AfterFunc(failurePause, slot.Release)
		return nil, fmt.Errorf("%s: %w", r.setting, err)
	}
	slot.Release()
	if isFault {
		a.fault, a.weight = fmt.Errorf("%s: %w", r.setting, err), 1
		ttl = min(ttl, faultLifetime)
	}
	a.expires = time.Now().Add(ttl)
	if ttl > 0 {
		r.cache.put(key, a)
	}
	return a, nil
}

// SourceStatus describes an HTTP service or a database that the node queries for access decisions.
type SourceStatus struct {
	Setting            string // its section in the configuration
	Requests, Failures uint64 // since its settings last changed
	Err                error  // the last failure if it was within a minute, or nil
}

// SourceStatus returns the status of each configured external source.
func (aut *Authenticator) SourceStatus() (all []SourceStatus) {
	for _, r := range aut.current.Load().remotes {
		s := SourceStatus{Setting: r.setting, Requests: r.requests.Load(), Failures: r.failures.Load()}
		if f := r.lastFailure.Load(); f != nil && time.Since(f.at) < failureAlarmPeriod {
			s.Err = f.err
		}
		all = append(all, s)
	}
	return all
}

// ShareKey returns the key by which a fairshare.Semaphore divides its slots among clients: the
// client's tenant or, if that is not known, its address.
func (p *ClientIdentity) ShareKey() netip.Addr {
	if p.Tenant == "" {
		return fairshare.Origin(p.Remote)
	}
	sum := sha256.Sum256([]byte(p.Tenant))
	return netip.AddrFrom16([16]byte(sum[:16]))
}
