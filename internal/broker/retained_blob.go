package broker

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

const (
	// minRetainedBlob is the payload size in bytes from which new subscribers share one copy of a
	// retained message.
	minRetainedBlob = 64 << 10
	// maxRetainedBlobBytes limits the payloads in retainedBlobs. Further messages are not shared.
	maxRetainedBlobBytes = 64 << 20
	// retainedBlobTime is how long an entry outlasts its last use, in milliseconds.
	retainedBlobTime = 10_000
)

// retainedBlobs lets the sessions that subscribe to a large retained message at about the same time
// share it, in memory and on disk.
type retainedBlobs struct {
	mu sync.Mutex // acquired after a client's mutex, and before a shard's
	// byPayload is keyed by the address of the payload in the retained store, which is immutable.
	byPayload map[*byte]*retainedBlob
	bytes     int
}

type retainedBlob struct {
	m      *message.Message
	blob   *sessionstore.MessageBlob // nil until a durable session needs it
	usedAt int64
}

// share returns a kept copy of m, which is borrowed from the retained store. If store is not nil,
// it may also return a blob. The caller must release both.
func (r *retainedBlobs) share(m *message.Message, store *sessionstore.ShardSet, now int64) (*message.Message, *sessionstore.MessageBlob) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := r.byPayload[&m.Payload[0]]
	if e == nil {
		if r.bytes >= maxRetainedBlobBytes {
			return m.KeepWith(m.Payload), nil
		}
		if r.byPayload == nil {
			r.byPayload = map[*byte]*retainedBlob{}
		}
		e = &retainedBlob{m: m.KeepWith(m.Payload)}
		r.byPayload[&m.Payload[0]] = e
		r.bytes += len(m.Payload)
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

// sweep releases the entries that have not been used for retainedBlobTime.
func (r *retainedBlobs) sweep(now int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, e := range r.byPayload {
		if now-e.usedAt >= retainedBlobTime {
			delete(r.byPayload, key)
			r.bytes -= len(e.m.Payload)
			e.blob.Release()
			e.m.Release()
		}
	}
}
