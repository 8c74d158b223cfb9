package sessionstore

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/topic"
)

// loadCounter counts how often each session is loaded.
type loadCounter struct {
	dump
	loads map[uint64]int
}

func (c *loadCounter) Session(sid uint64, _ *session.Snapshot) error {
	c.loads[sid]++
	return nil
}

// After any changes, the indexes find exactly the matching sessions. They are empty in the end.
func TestIndexesAgainstModel(t *testing.T) {
	store, rng, none := newStored(t, vfs.NewMem()), tier.NewRand(t), CommitWaiters{}
	s, model := store.set.Shard(0), map[uint64]map[string]bool{}
	path := func(levels ...string) string {
		parts := make([]string, 1+rng.IntN(3))
		for i := range parts {
			parts[i] = levels[rng.IntN(len(levels))]
		}
		return strings.Join(parts, "/")
	}
	for range 150 {
		sid := s.NewSession()
		s.Head(none, sid, &session.Snapshot{ClientID: fmt.Sprint(sid), Version: mqtt.V5, Expiry: 9})
		model[sid] = map[string]bool{}
		for range 8 {
			sid := slices.Sorted(maps.Keys(model))[rng.IntN(len(model))]
			switch filter := path("a", "ab", "$a", "", "+", "#", "$queue"); {
			case topic.ValidateFilter([]byte(filter), 0) != nil:
			case len(model) > 1 && rng.IntN(9) == 0:
				s.DeleteSession(none, sid, nil)
				delete(model, sid)
			case model[sid][filter]:
				s.Unsubscribe(none, sid, filter)
				delete(model[sid], filter)
			default:
				s.Subscribe(none, sid, filter, new(session.SubOptions), "")
				model[sid][filter] = true
			}
		}
		if name := path("a", "ab", "$a", ""); name != "" && rng.IntN(3) > 0 {
			store.sync()
			checkIndexes(t, s, model, name)
		}
	}
	for sid := range model {
		s.DeleteSession(none, sid, nil)
	}
	store.sync()
	for _, kind := range []byte{kindEager, kindFilter, kindWildcard, kindClient} {
		if err := store.scan(0, kind, func(key, _ []byte) error { return fmt.Errorf("entry %c %q is left", kind, key) }); err != nil {
			t.Error(err)
		}
	}
}

func checkIndexes(t *testing.T, s *Shard, model map[uint64]map[string]bool, name string) {
	visitor := &loadCounter{loads: map[uint64]int{}}
	stored, err := s.BeginLoad(visitor)
	if err != nil {
		t.Fatal(err)
	}
	defer stored.Close()
	repeat := func(step func() (bool, error)) {
		for done := false; !done; {
			if done, err = step(); err != nil {
				t.Fatal(err)
			}
		}
	}
	all, subscribers := map[uint64]int{}, map[uint64]int{}
	counts, wantCounts := map[string]int{}, map[string]int{}
	for sid, filters := range model {
		all[sid] = 1
		for filter := range filters {
			if IsIndexed(filter) {
				wantCounts[filter]++
			}
			if topic.Match([]byte(filter), []byte(name)) {
				subscribers[sid] = 1
			}
		}
	}
	if repeat(func() (bool, error) { return stored.LoadSubscribers([]byte(name), 2) }); !maps.Equal(visitor.loads, subscribers) {
		t.Fatalf("topic %q loads %v, want %v", name, visitor.loads, subscribers)
	}
	if repeat(func() (bool, error) { return stored.CountFilters(counts, 7) }); !maps.Equal(counts, wantCounts) {
		t.Fatalf("filters %v, want %v", counts, wantCounts)
	}
	last := slices.Max(slices.Collect(maps.Keys(model)))
	if err := stored.LoadClient(fmt.Sprint(last, "\x00")); err != nil {
		t.Fatal("an invalid identifier fails the shard: ", err)
	}
	if err := stored.LoadClient(fmt.Sprint(last)); err != nil || visitor.loads[last] != 1 {
		t.Fatalf("client %d was loaded %d times: %v", last, visitor.loads[last], err)
	}
	if repeat(func() (bool, error) { return stored.LoadNext(3) }); !maps.Equal(visitor.loads, all) {
		t.Fatalf("loaded %v, want %v", visitor.loads, all)
	}
}

// Memtables must not displace the blocks that lookups need, and an idle store must free them.
func TestLookupsUseTheBlockCache(t *testing.T) { synctest.Test(t, checkBlockCache) }

func checkBlockCache(t *testing.T) {
	store := newStored(t, vfs.NewMem())
	s := store.set.Shard(0)
	for range 300 { // grow the memtables to their full size
		if err := store.db.Set([]byte{0xfe}, make([]byte, 64<<10), pebble.NoSync); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 8 {
		s.Head(CommitWaiters{}, s.NewSession(), &session.Snapshot{ClientID: fmt.Sprint(i), Version: mqtt.V5, Expiry: 9})
		store.sync()
	}
	stored, err := s.BeginLoad(&loadCounter{loads: map[uint64]int{}})
	if err != nil {
		t.Fatal(err)
	}
	synctest.Wait() // compactions and table statistics use the cache too
	lookUp := func() (misses int64) {
		before := store.db.Metrics().BlockCache.Misses
		for i := range 8 {
			if err := stored.LoadClient(fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
		}
		return store.db.Metrics().BlockCache.Misses - before
	}
	lookUp()
	if misses := lookUp(); misses > 0 {
		t.Errorf("repeated lookups read %d blocks again", misses)
	}
	if stored.Close(); store.db.Metrics().BlockCache.Size > 0 {
		t.Error("blocks stay in memory after the last view has closed")
	}
}

// A mass deletion would otherwise keep a core busy when its tables are written.
func TestDeletingSessionsReadsEachBlockOnce(t *testing.T) {
	store := newStored(t, vfs.NewMem())
	s := store.set.Shard(0)
	sessions := make([]uint64, 1000)
	for i := range sessions {
		sessions[i] = s.NewSession()
		s.Head(CommitWaiters{}, sessions[i], &session.Snapshot{ClientID: fmt.Sprint(i), Version: mqtt.V5, Expiry: 9})
	}
	store.sync()
	before := store.db.Metrics().BlockCache
	for i := range sessions {
		s.DeleteSession(CommitWaiters{}, sessions[i*389%len(sessions)], nil)
	}
	store.sync()
	after := store.db.Metrics().BlockCache
	if reads := after.Hits + after.Misses - before.Hits - before.Misses; reads > 100 {
		t.Errorf("deleting %d sessions read %d blocks", len(sessions), reads)
	}
}
