package sessionstore

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// retainProposal returns a proposal that stores a retained message.
func retainProposal(topic, payload string) []byte {
	m := &message.Message{Topic: []byte(topic), Payload: []byte(payload), Retain: true}
	return appendSizedRecord([]byte{commandVersion, opRetain}, m, m.Sender)
}

// Tables are written when the flush threshold is reached. Commit blocks while the buffer is full,
// and resumes after a flush.
func TestTablesAreFlushedAtThreshold(t *testing.T) {
	const gather, appliers, entries = 4 << 10, 4, 400
	fs := vfs.NewCrashableMem()
	s, err := OpenStore(StoreOptions{FS: fs, Dir: "db", Log: slog.New(slog.DiscardHandler), FlushThreshold: gather})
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
				s.buffer.Lock()
				size := s.buffer.size
				s.buffer.Unlock()
				if size > maxBufferFactor*gather+appliers*200 {
					t.Errorf("%d bytes gathered", size)
				}
			}
		})
	}
	wg.Wait()
	s.writers.Wait()
	s.buffer.Lock()
	if s.buffer.size >= gather {
		t.Errorf("%d bytes are left", s.buffer.size)
	}
	s.buffer.Unlock()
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

// A malformed command makes the store fail and unblocks waiting goroutines.
func TestMalformedCommandStopsTheStore(t *testing.T) {
	s, err := OpenStore(StoreOptions{FS: vfs.NewMem(), Dir: "db", Log: slog.New(slog.DiscardHandler), FlushThreshold: 100})
	if err != nil {
		t.Fatal(err)
	}
	m := s.Machine(3)
	for i := uint64(1); s.Err() == nil; i++ {
		m.Add(i, []byte{commandVersion, opCount})
		_ = m.Commit(i) // the loop ends when the store fails
	}
	if s.Sync() == nil {
		t.Error("no error")
	}
	if s.Close() == nil {
		t.Error("no error")
	}
}

// A stopping node closes its logs while it may still store retained messages from its peers.
func TestLostProposalFailsOnlyARunningStore(t *testing.T) {
	for _, isStopping := range []bool{false, true} {
		s, err := OpenStore(StoreOptions{FS: vfs.NewMem(), Dir: "db", Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		log := new(entryLog)
		shard := NewLocal(s, s.log, func(int) ShardLog { return log }).Shard(0)
		shard.ReleasePacketID(CommitWaiters{}, 1, 1)
		shard.flush()
		if isStopping {
			s.Quit()
		}
		log.waits[0].Proposed(ErrLost)
		if err := s.Close(); (err == nil) != isStopping {
			t.Errorf("stopping %t: %v", isStopping, err)
		}
	}
}
