package sessionstore

import (
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Blobs.
//
// A message that is large, or that goes to sessions in many shards, is written once to a separate
// blob log. The shards store only a reference to it.
//
//   - A reference is proposed only after the blob is on disk, so a crash never leaves a dangling
//     reference in a log or a table.
//   - References are counted in memory. A reference that is stored in a shard is counted until no
//     session of that shard has the message. Holding a MessageBlob also adds one to the count,
//     because the holder may still store references in shards. The blob is deleted from the tables
//     when the count reaches zero.
//   - A blob is proposed in chunks, one or two at a time, so that a large message does not delay
//     other writes.
//   - Blobs are local to one node. Export replaces each reference with the message itself, and any
//     code that sends a shard's log to another node must do the same. A cluster therefore gives
//     each shard a copy instead; see blobcopy.go.

// Logs is the number of logs on a standalone node: one per shard, followed by the blob log.
const Logs = Shards + 1

const (
	// LocalMachine is the index of the first state machine used by the shards that NewLocal
	// creates.
	LocalMachine = Logs
	// Machines is the total number of state machines in a Store, including the ones for NewLocal.
	Machines = LocalMachine + topicShards
)

const (
	blobShard = Shards
	// chunkSize is the maximum size of a blob chunk in bytes.
	chunkSize = 256 << 10
)

// MessageBlob is a reference-counted message that is stored once and shared by all shards. It is
// safe for concurrent use.
type MessageBlob struct {
	set *ShardSet

	// These fields are for a standalone node.
	number     uint64
	generation uint64 // sequence number of the blob log's proposal that holds the last chunk

	// These fields are for a cluster.
	record []byte
	refs   atomic.Int32
	mu     sync.Mutex // guards copies; acquired after a shard's mutex
	copies []*blobCopy
}

// Blob stores m as a blob that any number of sessions can refer to. The caller must release the
// result. In a cluster, each shard writes the blob when its first session refers to it.
func (ss *ShardSet) Blob(m *message.Message) *MessageBlob {
	record := appendRecord(make([]byte, 0, m.Size()+64), m, 0)
	if ss.shared {
		b := &MessageBlob{set: ss, record: record}
		b.Hold()
		return b
	}
	s := ss.Shard(blobShard)
	s.mu.Lock()
	defer s.mu.Unlock()
	b := &MessageBlob{set: ss, number: s.mu.next}
	s.mu.next++
	ss.store.blobs.hold(b.number)
	for part := uint64(0); b.generation == 0; part++ {
		n := min(len(record), chunkSize)
		p := s.mu.open
		p.essential = true // must not be rejected, because shards will refer to the blob
		p.data = appendOp(p.data, opBlob, b.number, part)
		p.data = appendSized(p.data, func(dst []byte) []byte { return append(dst, record[:n]...) })
		var w CommitWaiters
		record = record[n:]
		if len(record) == 0 {
			b.generation, w.First = p.generation, b
		}
		s.afterAppend(p, w)
	}
	s.flushLocked()
	return b
}

// Expect implements CommitWaiter. It holds a reference to the blob until the last chunk has been
// applied.
func (b *MessageBlob) Expect() { b.Hold() }

// Done implements CommitWaiter.
func (b *MessageBlob) Done(uint64, error) (again bool) {
	b.Release()
	return false
}

// Hold adds a reference to the blob. It does nothing if the blob is nil.
func (b *MessageBlob) Hold() {
	switch {
	case b == nil:
	case b.set.shared:
		b.refs.Add(1)
	default:
		b.set.store.blobs.hold(b.number)
	}
}

// Release drops a reference to the blob. It does nothing if the blob is nil. The caller must not
// hold a shard's mutex.
func (b *MessageBlob) Release() {
	if b == nil {
		return
	}
	if !b.set.shared {
		b.set.store.blobs.release(b.number)
		return
	}
	left := b.refs.Add(-1)
	if left == 0 {
		for _, c := range b.copies {
			c.shard.releaseCopy(c.number)
		}
	}
}

// addReference returns a message record that refers to the blob, for use in p. It returns nil if
// the blob is nil. The caller must hold the mutex of p's shard.
func (b *MessageBlob) addReference(p *proposal) []byte {
	if b == nil {
		return nil
	}
	if !b.set.shared {
		b.Hold()
		return appendOp(nil, recordBlob, b.number)
	}
	c := b.copyFor(p.shard)
	p.copies = append(p.copies, c)
	return appendOp(nil, recordCopy, c.number)
}

// blobOf returns the number of the blob that a record refers to. ok is false if the record is not a
// blob reference.
func blobOf(record []byte) (blob uint64, ok bool) { return referenceOf(recordBlob, record) }

// referenceOf is like blobOf for a kind of reference: recordBlob or recordCopy.
func referenceOf(kind byte, record []byte) (blob uint64, ok bool) {
	if len(record) == 0 || record[0] != kind {
		return 0, false
	}
	r := recordDecoder{wire.Decoder{Rest: record[1:]}}
	blob = r.Uvarint()
	return blob, r.end() == nil
}

// messageBlobRefCounts holds the reference count of each blob.
type messageBlobRefCounts struct {
	mu sync.Mutex
	// count maps each blob number to the blob's reference count. It is nil until all stored
	// references have been counted at startup. While it is nil, release does nothing, so that no
	// blob is deleted too early.
	count        map[uint64]int32
	unreferenced map[uint64]struct{} // blobs with no references that may still be in tables
}

func (r *messageBlobRefCounts) hold(blob uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.count[blob]++
}

func (r *messageBlobRefCounts) release(blob uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.count == nil {
		return
	}
	r.count[blob]--
	if r.count[blob] == 0 {
		delete(r.count, blob)
		r.unreferenced[blob] = struct{}{}
	}
}

// releaseAll drops the blob references of a rejected proposal.
func (r *messageBlobRefCounts) releaseAll(proposal []byte) {
	s, err := parse(proposal)
	var c command
	for ok := err == nil; ok; {
		_, ok, err = s.next(&c)
		if ok && err == nil && c.op == opMessage {
			if blob, is := blobOf(c.body); is {
				r.release(blob)
			}
		}
	}
}

func (r *messageBlobRefCounts) countUnreferenced() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.unreferenced)
}

// drainUnreferenced returns the set of blobs that can be deleted, and empties that set. Every chunk
// of the returned blobs has been applied.
func (r *messageBlobRefCounts) drainUnreferenced() map[uint64]struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.unreferenced) == 0 {
		return nil
	}
	gone := r.unreferenced
	r.unreferenced = map[uint64]struct{}{}
	return gone
}

// countBlobs initializes the blob reference counts from the shards' state machines. Every log must
// have been applied and written to tables.
func (s *Store) countBlobs() {
	r := &s.blobs
	r.mu.Lock()
	defer r.mu.Unlock()
	r.count, r.unreferenced = map[uint64]int32{}, map[uint64]struct{}{}
	for _, m := range s.machines[:Shards] {
		for _, blob := range m.blobs {
			r.count[blob]++
		}
	}
	for blob := range s.machines[blobShard].refs {
		if r.count[blob] == 0 {
			r.unreferenced[blob] = struct{}{}
		}
	}
}

func appendChunkKey(dst []byte, blob uint64, part uint16) []byte {
	dst = appendNumber(append(dst, blobShard, kindMessage), blob)
	return binary.BigEndian.AppendUint16(dst, part)
}

// storeChunk stores one chunk of a blob, unless the blob is already unreferenced.
func (m *Machine) storeChunk(c *command, buf []byte) {
	m.highest = max(m.highest, c.number)
	if _, gone := m.unreferenced[c.number]; !gone {
		m.refs[c.number]++
		m.set(appendChunkKey(buf, c.number, c.id), c.body)
	}
}

// removeBlobs deletes the unreferenced blobs from the tables.
func (m *Machine) removeBlobs() {
	for blob := range m.unreferenced {
		for part := range m.refs[blob] {
			m.remove(appendChunkKey(m.key[:0], blob, uint16(part)))
		}
		delete(m.refs, blob)
	}
	m.unreferenced = nil
}

// readBlob reads the chunks of a blob and returns the reassembled message record.
func readBlob(db pebble.Reader, blob uint64) (record []byte, err error) {
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: appendChunkKey(nil, blob, 0), UpperBound: appendChunkKey(nil, blob+1, 0)})
	if err != nil {
		return nil, err
	}
	for it.First(); it.Valid() && err == nil; it.Next() {
		var v []byte
		v, err = it.ValueAndErr()
		record = append(record, v...)
	}
	if e := it.Error(); err == nil {
		err = e
	}
	if e := it.Close(); err == nil {
		err = e
	}
	if err == nil && len(record) == 0 {
		err = fmt.Errorf("message blob %d is missing", blob)
	}
	return record, err
}

// loadedMessageBlobs tracks the blobs that were read and are still in memory, so that sessions in
// all shards share one copy of each message.
type loadedMessageBlobs struct {
	mu       sync.Mutex
	messages map[uint64]weak.Pointer[message.Message] // by blob number
	interned map[uint32]weak.Pointer[message.Message] // by the checksum of their records
}

// forgetEvery is the number of entries by which a map in loadedMessageBlobs grows before the
// entries of garbage-collected messages are removed.
const forgetEvery = 1024

// loadBlob returns the message stored in a blob. The caller must release it.
func (ss *ShardSet) loadBlob(number uint64) (*message.Message, error) {
	l := &ss.loading
	l.mu.Lock()
	defer l.mu.Unlock()
	if m := l.messages[number].Value(); m != nil {
		return m.Keep(), nil
	}
	// Write the buffered blobs first. A shard's reference to a blob can reach Pebble before the
	// blob's last chunk does.
	if err := ss.store.WriteShard(blobShard); err != nil {
		return nil, err
	}
	if len(l.messages)%forgetEvery == forgetEvery-1 {
		l.forgetCollected()
	}
	record, err := readBlob(ss.store.db, number)
	if err != nil {
		return nil, err
	}
	m, err := decodeOwnedMessage(record)
	if err != nil {
		return nil, err
	}
	if l.messages == nil {
		l.messages = map[uint64]weak.Pointer[message.Message]{}
	}
	l.messages[number] = weak.Make(m)
	return m.Keep(), nil
}

// Loaded must be called after all shards are loaded. It releases the blob cache; sessions keep
// their own references to the messages.
func (ss *ShardSet) Loaded() {
	l := &ss.loading
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forgetCollected()
}
