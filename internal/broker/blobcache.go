package broker

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

const (
	// minCachedBlob is the message size in bytes from which blobCache is used.
	minCachedBlob = 64 << 10
	// maxCachedBlobBytes limits the messages in blobCache, apart from the newest one.
	maxCachedBlobBytes = 64 << 20
	// cachedBlobTime is how long an entry outlasts its last use, in milliseconds.
	cachedBlobTime = 10_000
)

// blobCache lets sessions share a large message, in memory and on disk, if they get it one by one
// instead of in a publish. That applies to a retained message and to an import.
type blobCache struct {
	mu sync.Mutex // acquired after a client's mutex, and before a shard's
	// byPayload is keyed by the address of the borrowed payload.
	byPayload map[*byte]*cachedBlob
	bytes     int
}

type cachedBlob struct {
	m      *message.Message
	blob   *sessionstore.MessageBlob // nil until a durable session needs it
	usedAt int64
}

// share returns a kept copy of m, whose borrowed payload must be immutable. If store is not nil,
// it may also return a blob. The caller must release both.
func (c *blobCache) share(m *message.Message, store *sessionstore.ShardSet, now int64) (*message.Message, *sessionstore.MessageBlob) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.byPayload[&m.Payload[0]]
	if e == nil {
		for c.bytes >= maxCachedBlobBytes {
			c.remove(c.findLeastRecentlyUsed())
		}
		if c.byPayload == nil {
			c.byPayload = map[*byte]*cachedBlob{}
		}
		e = &cachedBlob{m: m.Keep()}
		c.byPayload[&m.Payload[0]] = e
		c.bytes += m.Size()
	}
	e.usedAt = now
	if store == nil || store.Full() { // a blob would use the disk reserve
		return e.m.Keep(), nil
	}
	if e.blob == nil {
		e.blob = store.Blob(e.m)
	}
	e.blob.Hold()
	return e.m.Keep(), e.blob
}

// sweep releases the entries that have not been used for cachedBlobTime.
func (c *blobCache) sweep(now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range c.byPayload {
		if now-e.usedAt >= cachedBlobTime {
			c.remove(key)
		}
	}
}

// isWorthCaching reports whether m may be passed to blobCache.share.
func isWorthCaching(m *message.Message) bool { return len(m.Payload) > 0 && m.Size() >= minCachedBlob }

// findLeastRecentlyUsed returns the key of an entry. The caller must hold mu.
func (c *blobCache) findLeastRecentlyUsed() (oldest *byte) {
	for key, e := range c.byPayload {
		if oldest == nil || e.usedAt < c.byPayload[oldest].usedAt {
			oldest = key
		}
	}
	return oldest
}

// remove releases an entry. The caller must hold mu.
func (c *blobCache) remove(key *byte) {
	e := c.byPayload[key]
	delete(c.byPayload, key)
	c.bytes -= e.m.Size()
	e.blob.Release()
	e.m.Release()
}
