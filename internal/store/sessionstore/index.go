package sessionstore

import (
	"bytes"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// This file maintains the indexes that StoredSessions searches. Each replica derives them from the
// commands. An index entry is a key without a value.

// IsIndexed reports whether subscriptions with this filter can be found by topic. A session with
// any other subscription is loaded by StoredSessions.LoadEager.
func IsIndexed[T string | []byte](filter T) bool {
	for _, prefix := range [...]string{message.SharePrefix, message.QueuePrefix, message.StreamPrefix, message.HistoryPrefix} {
		if len(filter) >= len(prefix) && string(filter[:len(prefix)]) == prefix {
			return false
		}
	}
	return true
}

// indexKey returns an index entry for the current command's session, in the machine's scratch
// buffer. MQTT forbids the separator in names ([MQTT-1.5.4-2]).
func (m *Machine) indexKey(kind byte, name []byte) []byte {
	key := append(append(m.key[:0], byte(m.shard), kind), name...)
	return appendNumber(append(key, 0), m.cmd.session)
}

func (m *Machine) filterKey(filter []byte) []byte {
	if bytes.ContainsAny(filter, "+#") {
		return m.indexKey(kindWildcard, filter)
	}
	return m.indexKey(kindFilter, filter)
}

func (m *Machine) clientKey(head []byte) []byte {
	r := wire.Decoder{Rest: head}
	r.Byte()    // protocol level
	r.Uvarint() // expiry interval
	r.Uvarint() // end of the session
	return m.indexKey(kindClient, r.Bytes())
}

// indexSubscription adds the index entries for an opSubscribe.
func (m *Machine) indexSubscription(c *command) {
	if m.ahead.ending[c.session] {
		return
	}
	r := wire.Decoder{Rest: c.body}
	r.Byte()    // flags
	r.Uvarint() // subscription identifier; a consumer group or a replay's bookmark may follow
	if IsIndexed(c.name) {
		m.set(m.filterKey(c.name))
	}
	if !IsIndexed(c.name) || len(r.Rest) > 0 {
		m.set(m.indexKey(kindEager, nil))
	}
}

// unindexDeleted deletes the index entries of the sessions that the batch has deleted. It reads in
// the order of the keys, so that each block of a table is decompressed only once.
func (m *Machine) unindexDeleted() error {
	if len(m.deleted) == 0 {
		return nil
	}
	reader, err := m.store.db.NewIter(nil) // shows the state before the batch
	if err != nil {
		return err
	}
	slices.Sort(m.deleted)
	for _, unindex := range []func(*pebble.Iterator) error{m.unindexEager, m.unindexNames} {
		for i := 0; i < len(m.deleted) && err == nil; i++ {
			m.cmd.session = m.deleted[i]
			err = unindex(reader)
		}
	}
	return errors.Join(err, reader.Close())
}

// unindexNames deletes the entries for the client and the filters of the current command's session.
func (m *Machine) unindexNames(reader *pebble.Iterator) error {
	from := m.sessionKey(nil, partHead)
	return scanRange(reader, from, m.sessionKey(nil, partFilter+1), func(key, value []byte) error {
		if len(key) == len(from) {
			m.remove(m.clientKey(value))
		} else {
			m.remove(m.filterKey(key[len(from):]))
		}
		return nil
	})
}

// unindexEager deletes the session's kindEager entry only if it exists, because opening a shard
// would have to skip needless tombstones.
func (m *Machine) unindexEager(reader *pebble.Iterator) error {
	eager := bytes.Clone(m.indexKey(kindEager, nil))
	return scanRange(reader, eager, append(eager, 0), func(key, _ []byte) error {
		m.remove(key)
		return nil
	})
}

// errStopScan ends scanRange without an error.
var errStopScan = errors.New("session store: scan stopped")

// scanRange calls visit for each key in [from, to). visit must not move the iterator.
func scanRange(it *pebble.Iterator, from, to []byte, visit func(key, value []byte) error) error {
	it.SetBounds(from, to)
	for ok := it.SeekGE(from); ok; ok = it.Next() {
		value, err := it.ValueAndErr()
		if err == nil {
			err = visit(it.Key(), value)
		}
		if err == errStopScan {
			return nil
		} else if err != nil {
			return err
		}
	}
	return it.Error()
}
