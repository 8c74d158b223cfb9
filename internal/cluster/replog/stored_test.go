package replog

import (
	"io"
	"math"
	"testing"
)

// stored is a DurableMachine whose state counts as persisted up to the index durable. The state is
// in fact kept in its snapshots, and may be newer than their index.
type stored struct {
	list
	durable uint64
	asked   int // number of Persist calls
	// If true, Persist completes immediately; otherwise the next call to store completes it.
	prompt bool
	waits  func()
}

func (s *stored) Durable() uint64   { return s.durable }
func (s *stored) StateBytes() int64 { return 0 }

func (s *stored) Persist(done func()) {
	s.asked++
	if s.waits = done; s.prompt {
		s.store()
	}
}

// store completes a pending Persist call.
func (s *stored) store() {
	if s.waits != nil {
		s.durable = s.applied
		s.waits()
		s.waits = nil
	}
}
func (s *stored) Apply(es []Entry) error {
	for len(es) > 0 && es[0].Index <= s.applied {
		es = es[1:]
	}
	return s.list.Apply(es)
}
func (s *stored) Restore(index uint64, data []byte) error {
	err := s.list.Restore(math.MaxUint64*min(1, index), data)
	s.durable = s.applied
	return err
}
func (s *stored) Export() (io.ReadCloser, error) { return nil, io.EOF }
func (s *stored) Import(io.Reader) error         { return nil }

// A snapshot includes the membership, so its index must not precede the last membership change, and
// must be newer than the previous snapshot. If the durable state is too old for that, Persist is
// called once.
func TestSnapshotWaitsForDurableState(t *testing.T) {
	for _, c := range []struct {
		name string
		// Indexes of the last snapshot, membership change, entry passed to Apply, and durable
		// entry.
		snap, conf, given, at uint64
		want                  uint64 // expected snapshot index; 0 if no snapshot is possible yet
	}{
		{"everything is on disk", 5, 8, 10, 10, 12},
		{"more than the members need", 5, 8, 10, 9, 9},
		{"just what the members need", 5, 8, 10, 8, 8},
		{"the members are newer", 5, 8, 10, 7, 0},
		{"the last snapshot is as new", 8, 3, 10, 8, 0},
		{"the members are the newest entry", 5, 12, 10, 9, 0},
		{"the members are newer than all that the machine was given", 5, 12, 10, 10, 12},
	} {
		m := &stored{durable: c.at}
		g := &Group{machine: m, handedIndex: c.given, appliedIndex: 12, store: &raftStorage{conf: memberConfig{index: c.conf}}, snap: snapshotter{index: c.snap}}
		for range 2 {
			if index, ok := g.snapshotIndex(); index != c.want || ok != (c.want > 0) {
				t.Errorf("%s: %d, %t, want %d", c.name, index, ok, c.want)
			}
		}
		if asked := m.asked == 1; asked != (c.want == 0) {
			t.Errorf("%s: the machine was asked %d times", c.name, m.asked)
		}
	}
}

// Entries that a DurableMachine persisted on its own are not replayed at startup. The log still
// retains them for lagging followers until it reaches SnapshotBytes.
func TestReplaySkipsDurableEntries(t *testing.T) {
	c := newCluster(t, 1, 3)
	c.stored = true
	c.found(3)
	g := c.leader(1).host.Group(1)
	g.host.opt.SnapshotBytes = 16 << 10
	m := g.machine.(*stored)
	applyAndStore := func(entries int) {
		for range entries {
			c.propose(1, dropAll)
		}
		m.durable = m.applied
		c.propose(1, dropAll)
		c.idle()
	}
	base, asked := g.store.base.Index, m.asked
	applyAndStore(150) // each entry counts as its size plus 64 bytes
	if g.snap.index < m.durable || g.store.base.Index != base {
		t.Errorf("stored up to %d: the snapshot is of %d, the log begins after %d", m.durable, g.snap.index, g.store.base.Index)
	}
	applyAndStore(150)
	if g.snap.index < m.durable || g.store.base.Index == base {
		t.Errorf("stored up to %d: the snapshot is of %d, and the log still begins after %d", m.durable, g.snap.index, g.store.base.Index)
	}
	if m.asked != asked {
		t.Errorf("the machine was asked %d times", m.asked-asked)
	}
}
