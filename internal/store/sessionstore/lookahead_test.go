package sessionstore

import (
	"encoding/binary"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

func TestAcknowledgedMessagesReachNoTable(t *testing.T) {
	store, none := newStored(t, vfs.NewMem()), CommitWaiters{}
	s := store.set.Shard(0)
	sid, last := s.NewSession(), uint64(0)
	keep := func() uint64 {
		m := (&message.Message{Topic: []byte("t"), QoS: 1, Payload: make([]byte, 1000)}).Keep()
		last, _ = s.Keep(none, sid, last, &session.SnapshotMessage{Message: m, QoS: 1}, nil, nil)
		return last
	}
	written := keep()
	store.sync()
	for range 1000 {
		s.Drop(none, sid, keep(), false, false)
	}
	s.Drop(none, sid, written, false, false)
	s.Drop(none, sid, last+1, false, false) // of an uncommitted message whose number is reused
	keep()
	before := countWrites(store.Store)
	store.sync()
	if writes := countWrites(store.Store) - before; writes > 10 {
		t.Errorf("%d keys were written", writes)
	}
	var items []uint64
	err := store.scan(0, kindSession, func(key, _ []byte) error {
		items = append(items, binary.BigEndian.Uint64(key[9:]))
		return nil
	})
	if err != nil || len(items) != 1 || items[0] != last {
		t.Errorf("the tables have the messages %v, want %d; error: %v", items, last, err)
	}
}

// countWrites returns Pebble's sequence number.
func countWrites(s *Store) uint64 {
	snapshot := s.db.NewSnapshot()
	defer snapshot.Close()
	return uint64(s.db.Metrics().Snapshots.EarliestSeqNum)
}
