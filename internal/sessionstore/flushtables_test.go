package sessionstore

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/message"
)

// retainProposal is a proposal that retains a message.
func retainProposal(topic, payload string) []byte {
	m := &message.Message{Topic: []byte(topic), Payload: []byte(payload), Retain: true}
	return appendSizedRecord([]byte{commandVersion, opRetain}, m, m.Sender)
}

// Tables are written when enough is gathered, and those who apply faster than that wait, but not
// for ever.
func TestTablesAreWrittenByThemselves(t *testing.T) {
	const gather, appliers, entries = 4 << 10, 4, 400
	fs := vfs.NewCrashableMem()
	s, err := OpenStore(StoreOptions{FS: fs, Dir: "db", Log: slog.New(slog.DiscardHandler), Gather: gather})
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for shard := range appliers {
		wg.Go(func() {
			m := s.Machine(shard)
			for i := range uint64(entries) {
				m.Add(i+1, retainProposal(fmt.Sprint("t/", i), "x"))
				if err := m.Commit(i + 1); err != nil {
					t.Error(err)
				}
				s.gathering.Lock()
				size := s.gathering.size
				s.gathering.Unlock()
				if size > slack*gather+appliers*200 {
					t.Errorf("%d bytes gathered", size)
				}
			}
		})
	}
	wg.Wait()
	s.writers.Wait()
	s.gathering.Lock()
	if s.gathering.size >= gather {
		t.Errorf("%d bytes are left", s.gathering.size)
	}
	s.gathering.Unlock()
	durable := [appliers]uint64{}
	for shard := range appliers {
		if durable[shard] = s.Durable(shard); durable[shard] < entries/2 {
			t.Errorf("shard %d: only entry %d is on disk", shard, durable[shard])
		}
	}
	after := fs.CrashClone(vfs.CrashCloneCfg{})
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if s, err = OpenStore(StoreOptions{FS: after, Dir: "db", Log: slog.New(slog.DiscardHandler)}); err != nil {
		t.Fatal(err)
	}
	for shard := range appliers {
		if got := s.Machine(shard).Index(); got != durable[shard] {
			t.Errorf("shard %d: after the power failed it has entry %d, and said %d", shard, got, durable[shard])
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// What no encoder has made stops the store, and those who wait.
func TestMalformedCommandStopsTheStore(t *testing.T) {
	s, err := OpenStore(StoreOptions{FS: vfs.NewMem(), Dir: "db", Log: slog.New(slog.DiscardHandler), Gather: 100})
	if err != nil {
		t.Fatal(err)
	}
	m := s.Machine(3)
	for i := uint64(1); s.Err() == nil; i++ {
		m.Add(i, []byte{commandVersion, opCount})
		_ = m.Commit(i) // ends, since the store fails
	}
	if s.Sync() == nil {
		t.Error("no error")
	}
	if s.Close() == nil {
		t.Error("no error")
	}
}
