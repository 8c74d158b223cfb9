package insight

import (
	"hash/maphash"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// RecentConnections stores the connections that ended last on this node, in about 1 MiB. It
// holds up to 16,384 connections, and up to 8 for each client, so that a client that reconnects in
// a loop does not evict the others. It is safe for concurrent use.
type RecentConnections struct {
	seed    maphash.Seed
	buckets [1024]struct {
		mu   sync.Mutex
		list []EndedConnection // oldest first; guarded by mu
	}
}

const (
	connectionsPerBucket = 16
	connectionsPerClient = 8
)

// EndedConnection describes a connection that has ended.
type EndedConnection struct {
	Since int64 // when it was accepted, in milliseconds on the node's clock
	session.LastSeen
	client uint64 // hash of the client identifier, which can be 64 KiB long
	tenant uint64 // hash of the tenant
}

// NewRecentConnections returns an empty table.
func NewRecentConnections() *RecentConnections { return &RecentConnections{seed: maphash.MakeSeed()} }

// Record adds a connection of a client. If the table is full, it evicts an old connection.
func (r *RecentConnections) Record(client string, c EndedConnection) {
	t, _ := tenant.Split(client)
	c.client, c.tenant = maphash.String(r.seed, client), maphash.String(r.seed, string(t))
	b := &r.buckets[c.client%uint64(len(r.buckets))]
	b.mu.Lock()
	defer b.mu.Unlock()
	own, oldest := 0, 0
	for i := len(b.list) - 1; i >= 0; i-- {
		if b.list[i].client == c.client {
			own, oldest = own+1, i
		}
	}
	if own == connectionsPerClient {
		b.list = slices.Delete(b.list, oldest, oldest+1)
	} else if len(b.list) == connectionsPerBucket {
		b.list = slices.Delete(b.list, 0, 1)
	}
	b.list = append(b.list, c)
}

// List returns the stored connections of a client, newest first.
func (r *RecentConnections) List(client string) (list []EndedConnection) {
	hash := maphash.String(r.seed, client)
	b := &r.buckets[hash%uint64(len(r.buckets))]
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range slices.Backward(b.list) {
		if c.client == hash {
			list = append(list, c)
		}
	}
	return list
}

// Forget deletes the connections of a tenant's clients.
func (r *RecentConnections) Forget(t tenant.ID) {
	hash := maphash.String(r.seed, string(t))
	for i := range r.buckets {
		b := &r.buckets[i]
		b.mu.Lock()
		b.list = slices.DeleteFunc(b.list, func(c EndedConnection) bool { return c.tenant == hash })
		b.mu.Unlock()
	}
}
