package sessionstore

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"unique"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/wire"
)

// LoadVisitor receives the contents of a shard when it is loaded.
type LoadVisitor interface {
	// Session gives a session, whose messages the visitor keeps if it wants them longer.
	// session.RareSubOptions.Source of a message that came by a shared subscription is its filter,
	// a string.
	Session(sid uint64, n *session.Snapshot) error
	// Retained gives a retained message, which is valid during the call, or one without payload:
	// its topic was cleared. version is that of Shard.Retain.
	Retained(m *message.Message, version uint64) error
	// Posted gives a message of the outbox, kept for the visitor, with the session that it is from
	// and its packet identifier: those of a lane in their order.
	Posted(p OutboxOrigin, sid uint64, id uint16, m *message.Message)
}

// Load visits everything in a shard, once, before anything is appended to it by anybody but the
// visitor. ShardSet.Loaded follows the last shard.
func (s *Shard) Load(v LoadVisitor) error {
	l := &loader{shard: s, store: s.set.store, v: v}
	steps := []struct {
		kind  byte
		visit func(key, value []byte) error
	}{
		{kindMessage, l.message}, {kindSession, l.session}, {kindRetained, l.retained},
		{kindOrigin, l.laneID}, {kindLane, l.lane}, {kindOutbox, l.outbox},
	}
	for _, step := range steps {
		if err := l.store.scan(s.machine, step.kind, step.visit); err != nil {
			return fmt.Errorf("state: shard %d, kind %c: %w", s.index, step.kind, err)
		}
		if step.kind == kindSession {
			if err := l.finish(); err != nil {
				return fmt.Errorf("state: shard %d: %w", s.index, err)
			}
		}
	}
	for _, m := range l.messages {
		m.Release()
	}
	return nil
}

// loader puts sessions together from their keys.
type loader struct {
	shard    *Shard
	store    *Store
	v        LoadVisitor
	messages map[uint64]*message.Message // that several sessions refer to

	sid   uint64
	now   *session.Snapshot // nil before the first
	items []loadedMessage   // of the session, by number
}

// loadedMessage is a message of a session.
type loadedMessage struct {
	session.SnapshotMessage
	hint bool // of QoS 1: the identifier may be used otherwise by now
}

func keep(record []byte) (*message.Message, error) {
	var m message.Message
	if err := decodeRecord(record, &m); err != nil {
		return nil, err
	}
	m.Author = unique.Make(m.Author).Value() // many are by the same
	kept := m.Keep()
	m.Return()
	return kept, nil
}

func (l *loader) message(key, value []byte) (err error) {
	r := recordDecoder{wire.Decoder{Rest: key}}
	n := r.uint64()
	if err := r.end(); err != nil {
		return err
	}
	var m *message.Message
	if blob, ok := blobOf(value); ok {
		m, err = l.shard.set.blob(blob)
	} else {
		m, err = keep(value)
	}
	if err != nil {
		return err
	}
	if l.messages == nil {
		l.messages = map[uint64]*message.Message{}
	}
	l.messages[n] = m
	return nil
}

func (l *loader) session(key, value []byte) error {
	r := recordDecoder{wire.Decoder{Rest: key}}
	sid, part := r.uint64(), r.Byte()
	if r.Bad {
		return errMalformed
	}
	if l.now == nil || sid != l.sid {
		if err := l.finish(); err != nil {
			return err
		}
		if part != partHead {
			return fmt.Errorf("session %d has no head: %w", sid, errMalformed)
		}
		l.sid = sid
	}
	switch part {
	case partHead:
		n, err := decodeHead(value)
		l.now = n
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
		l.now.Subscriptions = append(l.now.Subscriptions, sub)
		return nil
	case partReceived:
		id := r.uint16()
		l.now.Received = append(l.now.Received, id)
		return r.end()
	}
	number := r.uint64()
	if err := r.end(); err != nil {
		return err
	}
	switch part {
	case partAssigned:
		return l.assigned(number, value)
	case partItem:
		return l.item(number, value)
	}
	return errMalformed
}

// assigned takes the identifier of a message of QoS 2. The message, if the client has not got it,
// comes later.
func (l *loader) assigned(number uint64, value []byte) error {
	r := recordDecoder{wire.Decoder{Rest: value}}
	o := session.SnapshotMessage{QoS: 2, Number: number, PacketID: r.uint16(), Released: r.Byte() == 1}
	l.items = append(l.items, loadedMessage{SnapshotMessage: o})
	return r.end()
}

func (l *loader) item(number uint64, value []byte) error {
	var o session.SnapshotMessage
	record, shared, err := decodeItem(value, &o)
	if err != nil {
		return err
	}
	o.Number = number
	if shared {
		m, ok := l.messages[number]
		if !ok {
			return fmt.Errorf("message %d is missing", number)
		}
		o.Message = m.Keep()
	} else if o.Message, err = keep(record); err != nil {
		return err
	}
	i, ok := slices.BinarySearchFunc(l.items, number, func(e loadedMessage, n uint64) int {
		return cmp.Compare(e.Number, n)
	})
	if ok { // its identifier was assigned later
		o.PacketID = l.items[i].PacketID
		l.items[i].SnapshotMessage = o
		return nil
	}
	l.items = slices.Insert(l.items, i, loadedMessage{o, o.QoS == 1 && o.PacketID != 0})
	return nil
}

// finish gives the session that is complete to the visitor.
func (l *loader) finish() error {
	n := l.now
	if n == nil {
		return nil
	}
	l.arrange(n)
	l.now, l.items = nil, l.items[:0]
	if err := l.v.Session(l.sid, n); err != nil {
		return fmt.Errorf("session %d: %w", l.sid, err)
	}
	for _, list := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		for i := range list {
			if m := list[i].Message; m != nil {
				m.Release() // the visitor has kept it
			}
		}
	}
	return nil
}

// arrange divides the messages into those in flight and those that wait. Identifiers of QoS 2 are
// certain. Those of QoS 1 are what the message was sent with at first, if it did not have to wait;
// it keeps the identifier if no message before it waits, and no other has it.
func (l *loader) arrange(n *session.Snapshot) {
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
			continue // what it belongs to was refused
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

func (l *loader) retained(key, value []byte) error {
	var m message.Message
	version, err := decodeRetained(key, value, &m)
	if err != nil {
		return err
	}
	return l.v.Retained(&m, version)
}

func (l *loader) laneID(key, value []byte) error {
	r, q := recordDecoder{wire.Decoder{Rest: key}}, recordDecoder{wire.Decoder{Rest: value}}
	from := outboxLaneID{int(r.Byte()), r.uint16()}
	r.Check(from.shard < Shards)
	l.shard.mu.Lock()
	defer l.shard.mu.Unlock()
	was := l.shard.mu.arrived.from(from)
	if len(r.Rest) > 0 {
		was.places = append(was.places, r.uint64())
	} else {
		was.upTo = q.uint64()
	}
	r.Check(len(q.Rest) == 0 && !q.Bad)
	return r.end()
}

func (l *loader) lane(key, value []byte) error {
	r, q := recordDecoder{wire.Decoder{Rest: key}}, recordDecoder{wire.Decoder{Rest: value}}
	number, last := r.uint16(), q.uint64()
	l.shard.mu.Lock()
	l.shard.lane(number).last = last
	l.shard.mu.posted = max(l.shard.mu.posted, last)
	l.shard.mu.Unlock()
	r.Check(len(q.Rest) == 0 && !q.Bad)
	return r.end()
}

func (l *loader) outbox(key, value []byte) error {
	r := recordDecoder{wire.Decoder{Rest: key}}
	p := l.shard.Origin(r.uint16(), r.uint64())
	if err := r.end(); err != nil {
		return err
	}
	if len(value) < outboxHead {
		return errMalformed
	}
	m, err := keep(value[outboxHead:])
	if err != nil {
		return err
	}
	l.shard.mu.Lock()
	lane := l.shard.lane(p.Lane)
	lane.open = append(lane.open, p.Seq)
	l.shard.mu.Unlock()
	l.v.Posted(p, binary.BigEndian.Uint64(value), binary.BigEndian.Uint16(value[8:]), m)
	return nil
}

// outboxHead is the length of what stands before the message of the outbox: session and packet
// identifier.
const outboxHead = 8 + 2

func putOutboxHead(dst *[outboxHead]byte, c *command) {
	binary.BigEndian.PutUint64(dst[:8], c.session)
	binary.BigEndian.PutUint16(dst[8:], c.id)
}
