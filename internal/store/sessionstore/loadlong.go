package sessionstore

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// This file loads long queues: it packs their messages as it reads them, and lets the caller read
// most of them later.

const (
	// maxUnpacked is the number of a session's queued messages after which the others are packed.
	maxUnpacked = 1024
	// No queue is left on disk in part before it has reached one of these sizes.
	minLoadedMessages, minLoadedBytes = 2048, 4 << 20
	// One call of Shard.ReadQueue stops at either of these sizes.
	queueReadMessages, queueReadBytes = 16384, 16 << 20
	// maxCachedShared limits loader.messages.
	maxCachedShared = 65536
	// sharedMessageBytes is the approximate memory of an entry of Machine.refs.
	sharedMessageBytes = 32
)

// LongQueueVisitor is a LoadVisitor that accepts sessions with session.Snapshot.Unloaded, and reads
// those messages with Shard.ReadQueue.
type LongQueueVisitor interface {
	// InflightLimits returns how many messages and bytes a session can have had in flight. n has no
	// messages yet. All of those are loaded at once, because their packet identifiers are in use.
	InflightLimits(n *session.Snapshot) (messages, bytes int)
}

// followsItems reports whether number is higher than those of all messages in l.items.
func (l *loader) followsItems(number uint64) bool {
	return len(l.items) > 0 && number > l.items[len(l.items)-1].Number
}

// leavesRestOnDisk reports whether the messages of the current session from the given number on are
// loaded later.
func (l *loader) leavesRestOnDisk(number uint64) bool {
	n := len(l.items) + l.current.Packed.Len()
	if l.long == nil || n < minLoadedMessages && l.bytes < minLoadedBytes || l.queued == 0 || !l.followsItems(number) {
		return false
	}
	if l.maxMessages == 0 {
		l.maxMessages, l.maxBytes = l.long.InflightLimits(l.current)
	}
	// The factor allows for limits that were lowered, and for the message that may exceed them.
	return n/2 >= l.maxMessages || l.bytes/2 >= l.maxBytes && n > 2
}

// markUnloaded leaves the current session's messages from the given number on to the visitor. It
// returns errStopScan unless it fails.
func (l *loader) markUnloaded(first uint64) error {
	from, to := appendSessionKey(nil, l.shard.machine, l.sid, partItem), appendSessionKey(nil, l.shard.machine, l.sid, partItem+1)
	l.lookup.SetBounds(from, to)
	if !l.lookup.Last() || len(l.lookup.Key()) != len(from)+8 {
		return errors.Join(l.lookup.Error(), errMalformed)
	}
	l.current.Unloaded = session.NumberRange{First: first, Last: binary.BigEndian.Uint64(l.lookup.Key()[len(from):])}
	return errStopScan
}

// packIfQueued packs a message of the current session if many are queued before it, and it needs
// nothing that packing would lose.
func (l *loader) packIfQueued(number uint64, value []byte) (isPacked bool, err error) {
	if l.queued < maxUnpacked || l.isListed(number) {
		return false, nil
	}
	var o session.SnapshotMessage
	if _, _, err := decodeItem(value, &o); err != nil {
		return false, err
	}
	// A message of a history replay has the retain flag, and may have overtaken the queued ones.
	if o.PacketID != 0 && (o.QoS == 2 || o.Retain) || o.More != nil && o.More.Claim != nil {
		return false, nil
	}
	if l.current.Packed == nil {
		l.current.Packed = new(session.PackedQueue)
	}
	size, err := l.pack(l.current.Packed, number, value)
	l.bytes += size
	return true, err
}

// isListed reports whether l.items has the given number.
func (l *loader) isListed(number uint64) bool {
	if l.followsItems(number) {
		return false
	}
	_, ok := l.findItem(number)
	return ok
}

// pack adds a session's stored message to p, and returns its size.
func (l *loader) pack(p *session.PackedQueue, number uint64, value []byte) (size int, err error) {
	var o session.SnapshotMessage
	record, isShared, err := decodeItem(value, &o)
	if err != nil {
		return 0, err
	}
	if o.Number, o.Message = number, &l.borrowed; isShared {
		o.Message, err = l.findSharedMessage(number)
	} else {
		err = decodeRecord(record, o.Message)
	}
	if err != nil {
		return 0, err
	}
	p.Add(&o)
	return o.Message.FullSize(), nil
}

// ReadQueue reads the first messages of a session's session.Snapshot.Unloaded, and returns the
// numbers that remain. It blocks, and is safe for concurrent use.
func (s *Shard) ReadQueue(sid uint64, numbers session.NumberRange) (p *session.PackedQueue, rest session.NumberRange, err error) {
	store := s.set.store
	store.reading.RLock()
	defer store.reading.RUnlock()
	if store.isClosed {
		return nil, numbers, ErrStoreClosed
	}
	items, err := store.db.NewIter(nil)
	if err != nil {
		return nil, numbers, err
	}
	l := newLoader(s, nil)
	if l.lookup, err = items.Clone(pebble.CloneOptions{}); err != nil {
		return nil, numbers, errors.Join(err, items.Close())
	}
	defer func() { _, _ = items.Close(), l.lookup.Close() }() // scanRange has reported any error
	key := func(number uint64) []byte {
		return appendNumber(appendSessionKey(nil, s.machine, sid, partItem), number)
	}
	p, from := new(session.PackedQueue), key(numbers.First)
	err = scanRange(items, from, key(numbers.Last+1), func(key, value []byte) error {
		if len(key) != len(from) {
			return errMalformed
		}
		number := binary.BigEndian.Uint64(key[len(key)-8:])
		if p.Len() == queueReadMessages || l.bytes >= queueReadBytes {
			rest = session.NumberRange{First: number, Last: numbers.Last}
			return errStopScan
		}
		size, err := l.pack(p, number, value)
		l.bytes += size
		return err
	})
	if err != nil {
		return nil, numbers, fmt.Errorf("session store: failed to load the queue of session %d in shard %d: %w", sid, s.index, err)
	}
	return p, rest, nil
}

// SharedMessageMemory returns the memory, in bytes, that this node's replicas need for the stored
// messages that several sessions share. It does not block.
func (s *Store) SharedMessageMemory() (bytes int64) {
	for _, m := range s.machines {
		bytes += m.sharedCount.Load() * sharedMessageBytes
	}
	return bytes
}
