package sessionstore

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"unique"
	"weak"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// LoadVisitor receives the contents of a shard when it is loaded.
type LoadVisitor interface {
	// Session receives one session. The visitor must call Keep on any message that it uses after
	// the call. Most messages of a long backlog are descriptions; see maxLoadedBytes. The
	// visitor must also handle n.Packed.
	Session(sid uint64, n *session.Snapshot) error
	// Retained receives a retained message, which is valid only during the call. A message without
	// a payload is a tombstone for a cleared topic. version is the version stored by Shard.Retain.
	Retained(m *message.Message, version uint64) error
	// Posted receives a message from the QoS 2 outbox, with its publisher's session number and
	// packet identifier. The visitor must release the message. Messages with the same
	// OutboxOrigin.Lane arrive in sequence order.
	Posted(p OutboxOrigin, sid uint64, id uint16, m *message.Message, rank OutboxRank)
}

// Load passes the whole contents of the shard to the visitor v. Load must be called once. Until it
// returns, only the visitor may append commands to the shard. Call ShardSet.Loaded after loading
// the last shard.
func (s *Shard) Load(v LoadVisitor) error {
	stored, err := s.BeginLoad(v)
	if err != nil {
		return err
	}
	defer stored.Close()
	if _, ok := v.(LongQueueVisitor); ok {
		err = stored.LoadEager()
	}
	for done := false; !done && err == nil; {
		done, err = stored.LoadNext(math.MaxInt)
	}
	return err
}

// BeginLoad is like Load, but passes only the sessions that have a message in the outbox. The
// caller loads the others through the result, while the shard is in use, and must close the result.
func (s *Shard) BeginLoad(v LoadVisitor) (*StoredSessions, error) {
	l, err := newStoredSessions(s, v)
	if err != nil {
		return nil, err
	}
	steps := []struct {
		kind  byte
		visit func(key, value []byte) error
	}{
		{kindRetained, l.loadRetained}, {kindOrigin, l.loadDedupState}, {kindWill, l.loadSeenWill},
		{kindLane, l.loadLane}, {kindOutbox, l.loadOutboxMessage}, {kindHold, l.releaseInheritedHold},
	}
	for _, step := range steps {
		if err := l.store.scan(s.machine, step.kind, step.visit); err != nil {
			l.Close()
			return nil, fmt.Errorf("session store: failed to load shard %d (key kind %c): %w", s.index, step.kind, err)
		}
	}
	return l, nil
}

// loader reassembles the sessions and other contents of a shard from their keys.
type loader struct {
	shard  *Shard
	store  *Store
	v      LoadVisitor
	lookup *pebble.Iterator // for reading indexes and shared messages
	// messages holds the shared messages that were read and are still in memory, by number.
	messages map[uint64]weak.Pointer[message.Message]

	sid      uint64
	current  *session.Snapshot // session being loaded, or nil
	items    []loadedMessage   // messages of the current session, sorted by number
	bytes    int               // size of those messages, including the packed ones
	queued   int               // number of those that have no packet identifier
	borrowed message.Message   // points into the record that is being packed
	// long is nil unless a long queue may be left on disk in part.
	long LongQueueVisitor
	// maxMessages and maxBytes cache the result of LongQueueVisitor.InflightLimits, or are 0.
	maxMessages, maxBytes int
}

// maxLoadedBytes is the size of a session's messages from which further ones are loaded without
// their properties and payloads, as by message.Residue.Describe.
const maxLoadedBytes = 1 << 20

func newLoader(s *Shard, v LoadVisitor) loader {
	return loader{shard: s, store: s.set.store, v: v, messages: map[uint64]weak.Pointer[message.Message]{}}
}

// loadedMessage is an in-flight or queued message of the session being loaded.
type loadedMessage struct {
	session.SnapshotMessage
	hint bool // the QoS 1 packet ID is only a hint, because it may have been reused
}

func decodeOwnedMessage(record []byte) (*message.Message, error) {
	var m message.Message
	if err := decodeRecord(record, &m); err != nil {
		return nil, err
	}
	m.Author = unique.Make(m.Author).Value() // interned, since many messages have the same author
	kept := m.Keep()
	m.Return()
	return kept, nil
}

// findSharedMessage returns a message that several sessions refer to. The loader holds it only
// through a weak pointer and never releases its own reference, so the garbage collector frees the
// message once no session uses it.
func (l *loader) findSharedMessage(number uint64) (m *message.Message, err error) {
	m = l.messages[number].Value()
	if m != nil {
		return m, nil
	}
	key := appendNumber(keyOf(l.shard.machine, kindMessage), number)
	var copyNumber uint64
	var isCopy bool
	err = scanRange(l.lookup, key, append(key, 0), func(_, value []byte) (err error) {
		copyNumber, isCopy = referenceOf(recordCopy, value)
		if blob, ok := blobOf(value); ok {
			m, err = l.shard.set.loadBlob(blob)
		} else if !isCopy {
			m, err = decodeOwnedMessage(value)
		}
		return err
	})
	if isCopy {
		m, err = l.loadCopy(copyNumber)
	}
	if err != nil || m == nil {
		return nil, cmp.Or(err, fmt.Errorf("message %d is referenced by a session but is missing", number))
	}
	if len(l.messages) == maxCachedShared {
		clear(l.messages)
	}
	l.messages[number] = weak.Make(m)
	return m, nil
}

func (l *loader) loadSessionPart(key, value []byte) error {
	r := recordDecoder{wire.Decoder{Rest: key}}
	sid, part := r.uint64(), r.Byte()
	if r.Bad {
		return errMalformed
	}
	if l.current == nil || sid != l.sid {
		if err := l.finish(); err != nil {
			return err
		}
		if part != partHead {
			return fmt.Errorf("session %d has no header record: %w", sid, errMalformed)
		}
		l.sid = sid
	}
	switch part {
	case partHead:
		n, err := decodeHead(value)
		l.current = n
		return err
	case partFilter:
		sub := &session.Subscription{Filter: string(r.Rest)}
		group, err := decodeOptions(value, &sub.SubOptions)
		if err != nil {
			return err
		}
		if group != "" {
			sub.More = &session.RareSubOptions{Source: group}
		}
		l.current.Subscriptions = append(l.current.Subscriptions, sub)
		return nil
	case partReceived:
		id := r.uint16()
		l.current.Received = append(l.current.Received, id)
		return r.end()
	}
	number := r.uint64()
	if err := r.end(); err != nil {
		return err
	}
	switch part {
	case partAssigned:
		return l.loadPacketID(number, value)
	case partItem:
		return l.loadItem(number, value)
	}
	return errMalformed
}

// loadPacketID loads the packet identifier and state of an outbound QoS 2 message. If the client
// has not received the message yet, the message itself follows in a later key.
func (l *loader) loadPacketID(number uint64, value []byte) error {
	r := recordDecoder{wire.Decoder{Rest: value}}
	o := session.SnapshotMessage{QoS: 2, Number: number, PacketID: r.uint16(), Released: r.Byte() == 1}
	l.items = append(l.items, loadedMessage{SnapshotMessage: o})
	return r.end()
}

// decodeItem decodes a session's message into o. The caller must release o.Message.
func (l *loader) decodeItem(number uint64, value []byte, o *session.SnapshotMessage) error {
	record, shared, err := decodeItem(value, o)
	if err != nil {
		return err
	}
	o.Number = number
	if !shared {
		o.Message, err = decodeOwnedMessage(record)
		return err
	}
	m, err := l.findSharedMessage(number)
	if err == nil {
		o.Message = m.Keep()
	}
	return err
}

func (l *loader) loadItem(number uint64, value []byte) error {
	if l.leavesRestOnDisk(number) {
		return l.markUnloaded(number)
	}
	if isPacked, err := l.packIfQueued(number, value); isPacked || err != nil {
		return err
	}
	var o session.SnapshotMessage
	if err := l.decodeItem(number, value, &o); err != nil {
		return err
	}
	// Beyond maxLoadedBytes, keep only a description of the message. There are two exceptions: the
	// visitor needs the properties of a retained message, and the payload of a claimed message.
	if m := o.Message; l.bytes >= maxLoadedBytes && !o.Retain && (o.More == nil || o.More.Claim == nil) {
		stub, residue := m.Stub(nil)
		o.Message = residue.Describe(stub)
		m.Release()
	}
	l.bytes += o.Message.FullSize()
	i, ok := l.findItem(number)
	if ok { // a packet ID was assigned after the message was queued
		o.PacketID = l.items[i].PacketID
		l.items[i].SnapshotMessage = o
		return nil
	}
	if o.PacketID == 0 {
		l.queued++
	}
	l.items = slices.Insert(l.items, i, loadedMessage{o, o.QoS == 1 && o.PacketID != 0})
	return nil
}

// findItem is like slices.BinarySearch for a message number in l.items.
func (l *loader) findItem(number uint64) (i int, ok bool) {
	return slices.BinarySearchFunc(l.items, number, func(e loadedMessage, n uint64) int { return cmp.Compare(e.Number, n) })
}

// finish passes the current session, if there is one, to the visitor.
func (l *loader) finish() error {
	n := l.current
	if n == nil {
		return nil
	}
	l.splitMessages(n)
	clear(l.items)
	l.current, l.items, l.bytes = nil, l.items[:0], 0
	l.queued, l.maxMessages, l.maxBytes = 0, 0, 0
	if err := l.v.Session(l.sid, n); err != nil {
		return fmt.Errorf("session %d: %w", l.sid, err)
	}
	for _, list := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		for i := range list {
			if m := list[i].Message; m != nil {
				m.Release() // the visitor has its own reference if it needs one
			}
		}
	}
	return nil
}

// splitMessages divides the session's messages between n.Inflight and n.Waiting. A message is in
// flight if it has a packet identifier.
//
// The stored identifier of a QoS 2 message is always kept. A QoS 1 message has a stored identifier
// only if it was sent without being queued first. If an earlier QoS 1 message is still queued, or
// if another message uses the same identifier, splitMessages discards the QoS 1 message's
// identifier and queues the message.
func (l *loader) splitMessages(n *session.Snapshot) {
	if len(l.items) == 0 {
		return
	}
	var used [1 << 10]uint64
	taken := func(id uint16) bool { return used[id>>6]&(1<<(id&63)) != 0 }
	take := func(id uint16) { used[id>>6] |= 1 << (id & 63) }
	for i := range l.items {
		if o := &l.items[i]; o.QoS == 2 && o.PacketID != 0 {
			take(o.PacketID)
		}
	}
	waits := false
	for i := range l.items {
		o := &l.items[i]
		switch {
		case o.Message == nil && !o.Released:
			continue // the proposal that contained the message was rejected
		case o.hint && (waits || taken(o.PacketID)):
			o.PacketID = 0
		case o.hint:
			take(o.PacketID)
		}
		if o.PacketID != 0 {
			n.Inflight = append(n.Inflight, o.SnapshotMessage)
			continue
		}
		waits = waits || o.QoS == 1
		n.Waiting = append(n.Waiting, o.SnapshotMessage)
	}
}

func (l *loader) loadRetained(key, value []byte) error {
	var m message.Message
	version, err := decodeRetained(key, value, &m)
	if err != nil {
		return err
	}
	return l.v.Retained(&m, version)
}

func (l *loader) loadDedupState(key, value []byte) error {
	r, q := recordDecoder{wire.Decoder{Rest: key}}, recordDecoder{wire.Decoder{Rest: value}}
	from := outboxLaneID{int(r.Byte()), r.uint16()}
	r.Check(from.shard < Shards)
	l.shard.mu.Lock()
	defer l.shard.mu.Unlock()
	was := l.shard.mu.arrived.getOrCreate(from)
	if len(r.Rest) > 0 {
		was.seqs = append(was.seqs, r.uint64())
	} else {
		was.upTo = q.uint64()
	}
	r.Check(len(q.Rest) == 0 && !q.Bad)
	return r.end()
}

func (l *loader) loadSeenWill(_, value []byte) error {
	r := recordDecoder{wire.Decoder{Rest: value}}
	l.shard.mu.Lock()
	defer l.shard.mu.Unlock()
	l.shard.mu.arrived.getOrCreate(outboxLaneID{lane: willLane}).wills.put(r.uint64(), r.uint64())
	return r.end()
}

func (l *loader) loadLane(key, value []byte) error {
	r, q := recordDecoder{wire.Decoder{Rest: key}}, recordDecoder{wire.Decoder{Rest: value}}
	number, last := r.uint16(), q.uint64()
	l.shard.mu.Lock()
	l.shard.lane(number).last = last
	l.shard.mu.posted = max(l.shard.mu.posted, last)
	l.shard.mu.Unlock()
	r.Check(len(q.Rest) == 0 && !q.Bad)
	return r.end()
}

func (l *StoredSessions) loadOutboxMessage(key, value []byte) error {
	r := recordDecoder{wire.Decoder{Rest: key}}
	p := l.shard.Origin(r.uint16(), r.uint64())
	if err := r.end(); err != nil {
		return err
	}
	if len(value) < outboxHead {
		return errMalformed
	}
	if err := l.loadSessions([]uint64{binary.BigEndian.Uint64(value)}); err != nil {
		return err
	}
	var rank OutboxRank
	r.Rest = value[outboxHead:]
	if len(r.Rest) > 0 && r.Rest[0] == retainedWill {
		r.Byte()
		rank.Disconnect = r.disconnect()
	} else if len(r.Rest) > 0 && r.Rest[0] == rankedMessage {
		r.Byte()
		rank.Version = r.Uvarint()
	}
	if r.Bad {
		return errMalformed
	}
	m, err := decodeOutboxRecord(r.Rest)
	if err != nil {
		return err
	}
	l.shard.mu.Lock()
	lane := l.shard.lane(p.Lane)
	lane.open = append(lane.open, p.Seq)
	l.shard.mu.Unlock()
	l.v.Posted(p, binary.BigEndian.Uint64(value), binary.BigEndian.Uint16(value[8:]), m, rank)
	return nil
}

// outboxHead is the size in bytes of the session number and packet identifier that precede a
// message in the outbox.
const outboxHead = 8 + 2

func putOutboxHead(dst *[outboxHead]byte, c *command) {
	binary.BigEndian.PutUint64(dst[:8], c.session)
	binary.BigEndian.PutUint16(dst[8:], c.id)
}
