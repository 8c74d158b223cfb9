package broker

import (
	"bytes"
	"hash/maphash"
	"math"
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
// instead of in a publish. That applies to retained messages, imports and history subscriptions.
type blobCache struct {
	mu      sync.Mutex // acquired after a client's mutex, and before a shard's
	entries map[blobKey]*cachedBlob
	bytes   int
}

// blobKey holds the fields of a message. Its properties and payload are represented by hashes.
type blobKey struct {
	topic, author  string
	props, payload uint64
	expires        int64
	sender         uint64
	stamp          message.NodeTimestamp
	qos            uint8
	retain         bool
}

var blobSeed = maphash.MakeSeed()

func blobKeyOf(m *message.Message) blobKey {
	return blobKey{
		topic: string(m.Topic), author: m.Author,
		props: maphash.Bytes(blobSeed, m.Props), payload: maphash.Bytes(blobSeed, m.Payload),
		expires: m.Expires, sender: m.Sender, stamp: m.Stamp, qos: m.QoS, retain: m.Retain,
	}
}

type cachedBlob struct {
	m      *message.Message
	blob   *sessionstore.MessageBlob // nil until a durable session needs it
	usedAt int64
}

// share returns a kept copy of m. If store is not nil, it may also return a blob.
// The caller must release both.
func (c *blobCache) share(m *message.Message, store *sessionstore.ShardSet, now int64) (*message.Message, *sessionstore.MessageBlob) {
	key := blobKeyOf(m)
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	if e != nil && !(bytes.Equal(e.m.Payload, m.Payload) && bytes.Equal(e.m.Props, m.Props)) {
		return m.Keep(), nil // the hashes collide
	}
	if e == nil {
		for c.bytes >= maxCachedBlobBytes {
			c.remove(c.findLeastRecentlyUsed())
		}
		if c.entries == nil {
			c.entries = map[blobKey]*cachedBlob{}
		}
		e = &cachedBlob{m: m.Keep()}
		c.entries[key] = e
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

// shareIfLarge prepares the delivery of m to c by a subscription with the given QoS. It returns the
// message to deliver, and a function to call afterwards. The caller must hold c.mu.
func (w *Worker) shareIfLarge(c *Client, m *message.Message, qos uint8) (*message.Message, func()) {
	if !isWorthCaching(m) || min(m.QoS, qos) == 0 {
		return m, func() {}
	}
	d := c.durable
	if d == nil {
		shared, _ := w.b.blobs.share(m, nil, w.turn.Now())
		return shared, shared.Release
	}
	shared, blob := w.b.blobs.share(m, w.b.sessions, w.turn.Now())
	isNested := d.delivery != nil
	d.beginDelivery(w).blob = blob
	return shared, func() {
		w.delivery.blob = nil
		if !isNested {
			d.endDelivery()
		}
		blob.Release()
		shared.Release()
	}
}

// sweep releases the entries that have not been used for cachedBlobTime.
func (c *blobCache) sweep(now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range c.entries {
		if now-e.usedAt >= cachedBlobTime {
			c.remove(key)
		}
	}
}

// isWorthCaching reports whether m may be passed to blobCache.share.
func isWorthCaching(m *message.Message) bool { return m.Size() >= minCachedBlob }

// findLeastRecentlyUsed returns the key of an entry. The caller must hold mu.
func (c *blobCache) findLeastRecentlyUsed() (oldest blobKey) {
	usedAt := int64(math.MaxInt64)
	for key, e := range c.entries {
		if e.usedAt < usedAt {
			oldest, usedAt = key, e.usedAt
		}
	}
	return oldest
}

// remove releases an entry. The caller must hold mu.
func (c *blobCache) remove(key blobKey) {
	e := c.entries[key]
	delete(c.entries, key)
	c.bytes -= e.m.Size()
	e.blob.Release()
	e.m.Release()
}
