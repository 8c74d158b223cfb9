package sessionstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// StoredSessions holds the sessions that a shard had when Shard.BeginLoad was called. Its methods
// pass each session to the LoadVisitor at most once. They read from disk, and are safe for
// concurrent use. After an error, only Close may be called.
type StoredSessions struct {
	mu sync.Mutex // guards all fields, and is held while the visitor runs
	loader
	sessions     *pebble.Iterator // nil after Close
	hasWildcards bool
	// The loaded sessions are those with a number below next, and those in early.
	next  uint64
	early map[uint64]bool
	// nextFilter is the index entry at which CountFilters continues, or nil at the end.
	nextFilter []byte
}

// Pebble counts its memtables against the block cache, and they can fill all of idleCache. Lookups
// would then read and decompress several blocks per table, so the cache grows by viewCache while
// sessions load on demand.
const (
	idleCache = 2 * memTable
	viewCache = 96 << 20
)

// openViews holds a store's open StoredSessions, and sizes the block cache for them.
type openViews struct {
	mu        sync.Mutex
	views     []*StoredSessions
	cache     *pebble.Cache
	growCache func() // releases the reservation of viewCache
}

// init creates the cache. The caller must release it after pebble.Open has taken a reference.
func (v *openViews) init() {
	v.cache = pebble.NewCache(idleCache + viewCache)
	v.growCache = v.cache.Reserve(viewCache)
}

func (v *openViews) add(view *StoredSessions) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.views = append(v.views, view)
	if len(v.views) == 1 {
		v.growCache()
	}
}

func (v *openViews) remove(view *StoredSessions) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.views = slices.DeleteFunc(v.views, func(other *StoredSessions) bool { return other == view })
	if len(v.views) == 0 {
		v.growCache = v.cache.Reserve(viewCache)
	}
}

func (v *openViews) list() []*StoredSessions {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.views)
}

// ErrStoreClosed is the error of a read after its shard or the store has closed.
var ErrStoreClosed = errors.New("the shard is closed")

func newStoredSessions(s *Shard, v LoadVisitor) (l *StoredSessions, err error) {
	l = &StoredSessions{early: map[uint64]bool{}, nextFilter: keyOf(s.machine, kindFilter)}
	l.loader = newLoader(s, v)
	// Unlike a Pebble snapshot, an iterator is not affected by Store.Import.
	if l.sessions, err = l.store.db.NewIter(nil); err != nil {
		return nil, err
	}
	if l.lookup, err = l.sessions.Clone(pebble.CloneOptions{}); err != nil {
		return nil, errors.Join(err, l.sessions.Close())
	}
	l.store.views.add(l)
	if l.hasWildcards, err = l.hasWildcardBelow(nil); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// Close releases the tables and messages that l holds. Later calls do nothing.
func (l *StoredSessions) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sessions == nil {
		return
	}
	_, _ = l.sessions.Close(), l.lookup.Close() // scanRange has reported any error
	l.sessions, l.messages = nil, nil
	l.store.views.remove(l)
}

// read runs f under the lock, unless l is closed.
func (l *StoredSessions) read(f func() error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := ErrStoreClosed
	if l.sessions != nil {
		err = f()
	}
	if err != nil {
		return fmt.Errorf("session store: failed to load shard %d: %w", l.shard.index, err)
	}
	return nil
}

// LoadNext advances over up to limit sessions in the order of their creation, and loads those that
// are not loaded yet. It stops early after a long session. It reports whether all sessions are
// loaded.
func (l *StoredSessions) LoadNext(limit int) (done bool, err error) {
	const maxSkippedKeys = 4096
	done = true
	err = l.read(func() error {
		from, skipped := appendNumber(keyOf(l.shard.machine, kindSession), l.next), 0
		err := scanRange(l.sessions, from, keyOf(l.shard.machine, kindSession+1), func(key, value []byte) (err error) {
			if len(key) < len(from) {
				return errMalformed
			}
			sid := binary.BigEndian.Uint64(key[2:])
			if sid >= l.next {
				limit--
				if limit < 0 {
					done = false
					return errStopScan
				}
				l.next = sid + 1
			}
			if !l.early[sid] {
				err = l.loadSessionPart(key[2:], value)
			} else if skipped++; skipped == maxSkippedKeys {
				err = errStopScan
			}
			done = err != errStopScan
			return err
		})
		if err != nil {
			return err
		}
		return l.finish()
	})
	return done, err
}

// LoadClient loads the sessions of a client identifier, oldest first.
func (l *StoredSessions) LoadClient(clientID string) error {
	return l.loadIndexed(kindClient, []byte(clientID))
}

// LoadEager loads the sessions that have had a subscription for which IsIndexed is false, or one
// that was stored with a group. It loads their whole queues, because a leased message can be in
// flight after any number of queued ones. A LongQueueVisitor takes effect for the later sessions.
func (l *StoredSessions) LoadEager() error {
	err := l.loadIndexed(kindEager, nil)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.long, _ = l.v.(LongQueueVisitor)
	return err
}

func (l *StoredSessions) loadIndexed(kind byte, name []byte) error {
	return l.read(func() error {
		search := indexSearch{StoredSessions: l, limit: math.MaxInt}
		search.collect(kind, name)
		if search.err != nil {
			return search.err
		}
		return l.loadSessions(search.found)
	})
}

// LoadSubscribers loads up to limit sessions that have a filter matching the topic name. It reports
// whether all such sessions are loaded.
func (l *StoredSessions) LoadSubscribers(name []byte, limit int) (done bool, err error) {
	search := indexSearch{StoredSessions: l, limit: limit + 1}
	err = l.read(func() error {
		search.collect(kindFilter, name)
		if l.hasWildcards {
			search.walk(nil, name)
		}
		if search.err != nil {
			return search.err
		}
		return l.loadSessions(search.found[:min(limit, len(search.found))])
	})
	return len(search.found) <= limit, err
}

// CountFilters adds up to limit further subscriptions to counts, which is keyed by filter. It
// reports whether it has covered all subscriptions for which IsIndexed is true, loaded or not.
func (l *StoredSessions) CountFilters(counts map[string]int, limit int) (done bool, err error) {
	const suffix = 1 + 8 // separator and session number
	err = l.read(func() error {
		from := l.nextFilter
		l.nextFilter, done = nil, true
		if from == nil {
			return nil
		}
		var filter string
		return scanRange(l.lookup, from, keyOf(l.shard.machine, kindWildcard+1), func(key, _ []byte) error {
			if len(key) < 2+suffix {
				return errMalformed
			}
			limit--
			if limit < 0 {
				l.nextFilter, done = bytes.Clone(key), false
				return errStopScan
			}
			if name := key[2 : len(key)-suffix]; filter != string(name) {
				filter = string(name)
			}
			counts[filter]++
			return nil
		})
	})
	return done, err
}

func (l *StoredSessions) loadSessions(numbers []uint64) error {
	for _, sid := range numbers {
		if sid < l.next || l.early[sid] {
			continue
		}
		l.early[sid] = true
		from, to := appendSessionKey(nil, l.shard.machine, sid, 0), appendSessionKey(nil, l.shard.machine, sid+1, 0)
		err := scanRange(l.sessions, from, to, func(key, value []byte) error { return l.loadSessionPart(key[2:], value) })
		if err == nil {
			err = l.finish()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// hasWildcardBelow reports whether a wildcard filter starts with prefix.
func (l *StoredSessions) hasWildcardBelow(prefix []byte) (found bool, err error) {
	from := append(keyOf(l.shard.machine, kindWildcard), prefix...)
	err = scanRange(l.lookup, from, append(from, 0xff), func(_, _ []byte) error {
		found = true
		return errStopScan
	})
	return found, err
}

// indexSearch collects the numbers of up to limit sessions that are not loaded yet.
type indexSearch struct {
	*StoredSessions
	limit int
	found []uint64
	err   error
}

func (s *indexSearch) isOver() bool { return s.err != nil || len(s.found) >= s.limit }

// collect adds the sessions that an index lists under name.
func (s *indexSearch) collect(kind byte, name []byte) {
	if s.isOver() || bytes.IndexByte(name, 0) >= 0 {
		return
	}
	prefix := slices.Clip(append(keyOf(s.shard.machine, kind), name...))
	from := appendNumber(append(prefix, 0), s.next)
	s.err = scanRange(s.lookup, from, append(prefix, 1), func(key, _ []byte) error {
		if len(key) != len(from) {
			return errMalformed
		}
		if sid := binary.BigEndian.Uint64(key[len(key)-8:]); !s.early[sid] {
			s.found = append(s.found, sid)
		}
		if s.isOver() {
			return errStopScan
		}
		return nil
	})
}

// walk collects the wildcard filters that start with prefix, and whose remaining levels match rest
// (MQTT 5.0, section 4.7). prefix is empty or ends with a slash.
func (s *indexSearch) walk(prefix, rest []byte) {
	level, below, hasMore := bytes.Cut(rest, []byte("/"))
	choices := [][]byte{level}
	if len(prefix) > 0 || !bytes.HasPrefix(level, []byte("$")) { // [MQTT-4.7.2-1]
		s.collect(kindWildcard, slices.Concat(prefix, []byte("#")))
		choices = append(choices, []byte("+"))
	}
	for _, choice := range choices {
		filter := slices.Concat(prefix, choice)
		if !hasMore {
			s.collect(kindWildcard, filter)
			s.collect(kindWildcard, append(filter, "/#"...))
		} else if !s.isOver() {
			var exists bool
			filter = append(filter, '/')
			exists, s.err = s.hasWildcardBelow(filter)
			if exists {
				s.walk(filter, below)
			}
		}
	}
}
