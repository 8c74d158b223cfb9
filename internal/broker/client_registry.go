package broker

import (
	"hash/maphash"
	"sync"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// registryShards is the number of independently locked tables in the registry, which limits lock
// contention when many clients connect at once. The clients of one session shard have their own
// tables, so that a move does not visit any others.
const (
	tablesPerShard = 4
	registryShards = sessionstore.Shards * tablesPerShard
)

// clientRegistry maps client identifiers to clients. It holds every client that is connected or
// still has a session.
type clientRegistry struct {
	seed   maphash.Seed
	shards [registryShards]clientRegistryShard
	// onChange is called with 1 for each added client, and with -1 for each removed one. It may
	// acquire only leaf locks.
	onChange func(c *Client, delta int64)
}

type clientRegistryShard struct {
	mu struct {
		sync.Mutex
		// clients holds the shard's clients. A client's dead flag is set in the same critical
		// section that removes it from this table.
		clients clientTable
		order   *clientOrder // nil unless the clients have been listed
	}
	_ [16]byte // pads the shard to a full cache line
}

func newClientRegistry() *clientRegistry {
	return &clientRegistry{seed: maphash.MakeSeed(), onChange: func(*Client, int64) {}}
}

// shard returns the registry shard for a client identifier, and the hash to use in that shard's
// table.
func (r *clientRegistry) shard(id string) (*clientRegistryShard, uint64) {
	h := maphash.String(r.seed, id)
	return &r.shards[uint64(sessionstore.ShardOf(id))*tablesPerShard+h%tablesPerShard], h / registryShards
}

// hash returns the hash of c in its shard's table.
func (r *clientRegistry) hash(c *Client) uint64 {
	return maphash.String(r.seed, c.id()) / registryShards
}

// findOrCreate returns the client with the given identifier. If there is none, it calls the create
// callback and registers the client that the callback returns.
func (r *clientRegistry) findOrCreate(id string, create func() *Client) (c *Client, existed bool) {
	s, h := r.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.mu.clients.find(id, h); c != nil {
		return c, true
	}
	c = create()
	s.mu.clients.add(c, h, r.hash)
	s.updateOrder(c, true)
	r.onChange(c, 1)
	return c, false
}

// find returns the client with the given identifier, or nil.
func (r *clientRegistry) find(id string) *Client {
	s, h := r.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.clients.find(id, h)
}

// remove removes c and marks it dead if shouldRemove(c) returns true. It reports whether c was
// removed. shouldRemove runs with both the shard's lock and c.mu held.
func (r *clientRegistry) remove(c *Client, shouldRemove func(*Client) bool) bool {
	s, h := r.shard(c.id())
	s.mu.Lock()
	defer s.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hasFlag(dead) || !shouldRemove(c) {
		return false
	}
	c.setFlag(dead, true)
	s.mu.clients.remove(c, h, r.hash)
	s.updateOrder(c, false)
	r.onChange(c, -1)
	return true
}

// each calls visit for every client. It copies one shard at a time and holds no lock during visit.
// Clients that are added or removed concurrently may be missed.
func (r *clientRegistry) each(visit func(*Client)) { r.eachIn(allShards, visit) }

// eachIn is like each for the client identifiers of the session shards in a bit mask.
func (r *clientRegistry) eachIn(shards uint64, visit func(*Client)) {
	var batch []*Client
	for i := range r.shards {
		if shards>>(i/tablesPerShard)&1 == 0 {
			continue
		}
		batch = r.appendShard(batch[:0], i)
		for _, c := range batch {
			visit(c)
		}
	}
}

// count returns the number of clients, online and offline.
func (r *clientRegistry) count() int {
	n := 0
	for i := range r.shards {
		s := &r.shards[i]
		s.mu.Lock()
		n += s.mu.clients.count
		s.mu.Unlock()
	}
	return n
}
