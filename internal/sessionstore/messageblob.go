package sessionstore

import (
	"encoding/binary"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/wire"
)

// Blobs.
//
// A message that sessions of many shards get, or a large one, is written once, in pieces, to a log
// of its own beside those of the shards. The shards write down a reference.
//
//   - A reference is proposed only when the blob is on disk. So what the logs and the tables refer
//     to is there, whatever crashes.
//   - References are counted in memory: each time that a shard has written down the message, until
//     no session of it has it any more, and each holder of a MessageBlob, who may have it written
//     down again. The last one gone has the blob taken out of the tables.
//   - Pieces are proposed one or two at a time, so that others need not wait until all of a large
//     message is written.
//   - Blobs are a matter of this node's storage. Export gives messages whole; so must whoever sends
//     a shard's log elsewhere.

// Logs is the number of logs of a node alone: one for each shard, and that of the blobs, which is
// the last.
const Logs = Shards + 1

const (
	// LocalMachine is the machine of the first of the shards of NewLocal.
	LocalMachine = Logs
	// Machines is the number of machines of a store, with those.
	Machines = LocalMachine + topicShards
)

const (
	blobs = Shards
	// pieceSize is the length of a piece of a blob in bytes.
	pieceSize = 256 << 10
)

// MessageBlob is a message that is stored once for all shards, which refer to it until its last
// holder releases it. Its methods may be called by any goroutine.
type MessageBlob struct {
	set        *ShardSet
	number     uint64
	generation uint64 // of the blobs' log, which has the last piece
}

// Blob stores a message for any number of sessions. The caller holds it. It gives nil where other
// nodes have the shards too: their logs must be whole.
func (t *ShardSet) Blob(m *message.Message) *MessageBlob {
	if t.shared {
		return nil
	}
	record := appendRecord(make([]byte, 0, m.Size()+64), m, 0)
	s := t.Shard(blobs)
	s.mu.Lock()
	defer s.mu.Unlock()
	b := &MessageBlob{set: t, number: s.mu.next}
	s.mu.next++
	t.store.blobs.hold(b.number)
	for part := uint64(0); b.generation == 0; part++ {
		n := min(len(record), pieceSize)
		p := s.mu.open
		p.essential = true // others count on it, and Full keeps new ones away
		p.data = appendOp(p.data, opBlob, b.number, part)
		p.data = appendSized(p.data, func(dst []byte) []byte { return append(dst, record[:n]...) })
		var w CommitWaiters
		if record = record[n:]; len(record) == 0 {
			b.generation, w.First = p.generation, b
		}
		s.changed(p, w)
	}
	s.push()
	return b
}

// Expect implements CommitWaiter: the log holds the blob until it has been applied.
func (b *MessageBlob) Expect() { b.Hold() }

// Done implements CommitWaiter.
func (b *MessageBlob) Done(uint64, error) (again bool) {
	b.Release()
	return false
}

// Hold adds a holder. A nil MessageBlob has none.
func (b *MessageBlob) Hold() {
	if b != nil {
		b.set.store.blobs.hold(b.number)
	}
}

// Release takes a holder away.
func (b *MessageBlob) Release() {
	if b != nil {
		b.set.store.blobs.release(b.number)
	}
}

// appendReference encodes the record of a message that is a blob.
func appendReference(dst []byte, blob uint64) []byte {
	return binary.AppendUvarint(append(dst, recordBlob), blob)
}

// blobOf gives the blob that a record refers to; not ok when it is the message itself.
func blobOf(record []byte) (blob uint64, ok bool) {
	if len(record) == 0 || record[0] != recordBlob {
		return 0, false
	}
	r := recordDecoder{wire.Decoder{Rest: record[1:]}}
	blob = r.Uvarint()
	return blob, r.end() == nil
}

// messageBlobRefCounts counts what refers to each blob.
type messageBlobRefCounts struct {
	mu sync.Mutex
	// nil until the node has started: nothing is taken out before every reference is known
	count map[uint64]int32
	gone  map[uint64]struct{} // blobs that nothing refers to, and that may be in tables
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
	if r.count[blob]--; r.count[blob] == 0 {
		delete(r.count, blob)
		r.gone[blob] = struct{}{}
	}
}

// releaseAll releases the blobs that a refused proposal refers to.
func (r *messageBlobRefCounts) releaseAll(proposal []byte) {
	s, err := parse(proposal)
	var c command
	for ok := err == nil; ok; {
		if _, ok, err = s.next(&c); ok && err == nil && c.op == opMessage {
			if blob, is := blobOf(c.body); is {
				r.release(blob)
			}
		}
	}
}

// take gives the blobs that can go. Their pieces have been applied.
func (r *messageBlobRefCounts) take() map[uint64]struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.gone) == 0 {
		return nil
	}
	gone := r.gone
	r.gone = map[uint64]struct{}{}
	return gone
}

// countBlobs begins to count references, with those that there are when every log has been applied
// and written to tables.
func (s *Store) countBlobs() {
	r := &s.blobs
	r.mu.Lock()
	defer r.mu.Unlock()
	r.count, r.gone = map[uint64]int32{}, map[uint64]struct{}{}
	for _, m := range s.machines[:Shards] {
		for _, blob := range m.blobs {
			r.count[blob]++
		}
	}
	for blob := range s.machines[blobs].refs {
		if r.count[blob] == 0 {
			r.gone[blob] = struct{}{}
		}
	}
}

func appendPieceKey(dst []byte, blob uint64, part uint16) []byte {
	dst = appendNumber(append(dst, blobs, kindMessage), blob)
	return binary.BigEndian.AppendUint16(dst, part)
}

// piece stores a piece of a blob, unless nobody needs it any more.
func (m *Machine) piece(c *command, buf []byte) {
	m.highest = max(m.highest, c.number)
	if _, gone := m.gone[c.number]; !gone {
		m.refs[c.number]++
		m.set(appendPieceKey(buf, c.number, c.id), c.body)
	}
}

// removeBlobs takes those out of the tables that nothing refers to.
func (m *Machine) removeBlobs() {
	for blob := range m.gone {
		for part := range m.refs[blob] {
			m.remove(appendPieceKey(m.key[:0], blob, uint16(part)))
		}
		delete(m.refs, blob)
	}
	m.gone = nil
}

// readBlob puts the record of a blob together.
func readBlob(db pebble.Reader, blob uint64) (record []byte, err error) {
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: appendPieceKey(nil, blob, 0), UpperBound: appendPieceKey(nil, blob+1, 0)})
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
		err = fmt.Errorf("the message that is blob %d is missing", blob)
	}
	return record, err
}

// loadedMessageBlobs is the blobs that were read while the node starts: sessions of all shards
// share them.
type loadedMessageBlobs struct {
	mu       sync.Mutex
	messages map[uint64]*message.Message
}

// blob gives the message of a blob, kept for the caller.
func (t *ShardSet) blob(number uint64) (*message.Message, error) {
	l := &t.loading
	l.mu.Lock()
	defer l.mu.Unlock()
	if m := l.messages[number]; m != nil {
		return m.Keep(), nil
	}
	record, err := readBlob(t.store.db, number)
	if err != nil {
		return nil, err
	}
	m, err := keep(record)
	if err != nil {
		return nil, err
	}
	if l.messages == nil {
		l.messages = map[uint64]*message.Message{}
	}
	l.messages[number] = m
	return m.Keep(), nil
}

// Loaded ends the loading of shards: what they share is left to those who have kept it.
func (t *ShardSet) Loaded() {
	l := &t.loading
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range l.messages {
		m.Release()
	}
	l.messages = nil
}
