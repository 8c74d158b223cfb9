package sessionstore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"weak"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// This file applies and loads a shard's copies of blobs; see blobcopy.go.

// storedCopies counts the references to the copies in a shard's tables.
type storedCopies struct {
	byMessage map[uint64]uint64 // maps a message number to the number of its copy
	refs      map[uint64]int    // messages by copy
	held      map[uint64]bool
}

func newStoredCopies() storedCopies {
	return storedCopies{byMessage: map[uint64]uint64{}, refs: map[uint64]int{}, held: map[uint64]bool{}}
}

// addMessage counts a message if its record refers to a copy, and reports whether it does.
func (c *storedCopies) addMessage(message uint64, record []byte) bool {
	number, ok := referenceOf(recordCopy, record)
	if ok {
		c.byMessage[message] = number
		c.refs[number]++
	}
	return ok
}

// copyKey returns the prefix of the keys of a copy's chunks.
func copyKey(shard int, number uint64) []byte { return appendNumber(keyOf(shard, kindCopy), number) }

func holdKey(shard int, number uint64) []byte { return appendNumber(keyOf(shard, kindHold), number) }

// storeCopyChunk applies opCopyChunk.
func (m *Machine) storeCopyChunk(c *command) {
	m.highest = max(m.highest, c.number)
	if !m.copies.held[c.number] {
		m.copies.held[c.number] = true
		m.set(holdKey(m.shard, c.number))
	}
	m.set(binary.BigEndian.AppendUint16(copyKey(m.shard, c.number), c.id), c.body)
}

// releaseCopy applies opReleaseCopy.
func (m *Machine) releaseCopy(number uint64) {
	delete(m.copies.held, number)
	m.remove(holdKey(m.shard, number))
	m.removeCopyIfUnused(number)
}

// unrefCopy drops the reference of a deleted message to its copy, if it has one.
func (m *Machine) unrefCopy(message uint64) {
	number, ok := m.copies.byMessage[message]
	if !ok {
		return
	}
	delete(m.copies.byMessage, message)
	m.copies.refs[number]--
	m.removeCopyIfUnused(number)
}

func (m *Machine) removeCopyIfUnused(number uint64) {
	if m.copies.refs[number] > 0 || m.copies.held[number] {
		return
	}
	delete(m.copies.refs, number)
	// This fails only for an indexed batch.
	_ = m.batch.DeleteRange(copyKey(m.shard, number), copyKey(m.shard, number+1), nil)
}

// loadHold restores a hold from its key.
func (m *Machine) loadHold(key, _ []byte) error {
	r := recordDecoder{wire.Decoder{Rest: key}}
	m.copies.held[r.uint64()] = true
	return r.end()
}

// releaseInheritedHold ends a hold that the shard's previous owner has left.
func (l *loader) releaseInheritedHold(key, _ []byte) error {
	r := recordDecoder{wire.Decoder{Rest: key}}
	l.shard.releaseCopy(r.uint64())
	return r.end()
}

// loadCopy returns the message in a copy. The caller must release it.
func (l *loader) loadCopy(number uint64) (*message.Message, error) {
	if m := l.messages[number].Value(); m != nil {
		return m.Keep(), nil
	}
	var chunks [][]byte
	err := scanRange(l.lookup, copyKey(l.shard.machine, number), copyKey(l.shard.machine, number+1), func(_, value []byte) error {
		chunks = append(chunks, bytes.Clone(value))
		return nil
	})
	if err != nil {
		return nil, err
	}
	m, err := l.shard.set.loading.intern(bytes.Join(chunks, nil))
	if err != nil {
		return nil, fmt.Errorf("message blob %d: %w", number, err)
	}
	l.messages[number] = weak.Make(m)
	return m.Keep(), nil
}

// intern decodes a record. Equal records give the same message while any session has it, so memory
// holds a blob once however many shards load it. The caller must release the result.
func (l *loadedMessageBlobs) intern(record []byte) (*message.Message, error) {
	sum := crc32.Checksum(record, castagnoli)
	l.mu.Lock()
	defer l.mu.Unlock()
	m := l.interned[sum].Value()
	if m != nil && bytes.Equal(appendRecord(nil, m, 0), record) {
		return m.Keep(), nil
	}
	// This reference is never released, so the message is garbage collected instead of reused.
	m, err := decodeOwnedMessage(record)
	if err != nil {
		return nil, err
	}
	if len(l.interned)%forgetEvery == forgetEvery-1 {
		l.forgetCollected()
	}
	if l.interned == nil {
		l.interned = map[uint32]weak.Pointer[message.Message]{}
	}
	l.interned[sum] = weak.Make(m)
	return m.Keep(), nil
}

// forgetCollected removes the interned messages that no session has. The caller must hold mu.
func (l *loadedMessageBlobs) forgetCollected() {
	maps.DeleteFunc(l.interned, func(_ uint32, m weak.Pointer[message.Message]) bool { return m.Value() == nil })
	maps.DeleteFunc(l.messages, func(_ uint64, m weak.Pointer[message.Message]) bool { return m.Value() == nil })
}
