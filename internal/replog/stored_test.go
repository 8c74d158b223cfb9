package replog

import (
	"io"
	"math"
	"testing"
)

// stored is a machine that keeps its state on disk by itself, up to durable. (Here it is in its
// snapshots all the same, and may be newer than they say.)
type stored struct {
	list
	durable uint64
	asked   int  // calls of Persist
	prompt  bool // Persist does it at once, else store does
	waits   func()
}

func (s *stored) Durable() uint64 { return s.durable }
func (s *stored) Persist(done func()) {
	s.asked++
	if s.waits = done; s.prompt {
		s.store()
	}
}

// store ends a Persist.
func (s *stored) store() {
	if s.waits != nil {
		s.durable = s.applied
		s.waits()
		s.waits = nil
	}
}
func (s *stored) Apply(es []Entry) {
	for len(es) > 0 && es[0].Index <= s.applied {
		es = es[1:]
	}
	s.list.Apply(es)
}
func (s *stored) Restore(index uint64, data []byte) error {
	err := s.list.Restore(math.MaxUint64*min(1, index), data)
	s.durable = s.applied
	return err
}
func (s *stored) Export() (io.ReadCloser, error) { return nil, io.EOF }
func (s *stored) Import(io.Reader) error         { return nil }

// A snapshot says which members there are, so that none is taken of an entry before the one that
// changed them, nor of the entry of the last snapshot. Where the machine has no newer one on disk
// it is asked, once.
func TestSnapshotOfWhatIsStored(t *testing.T) {
	for _, c := range []struct {
		name                  string
		snap, conf, given, at uint64 // at: the machine is durable up to there
		want                  uint64 // 0: none is there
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

// What a machine has stored unasked a start does not read again. The log keeps it all the same, for
// followers that are behind, until there is as much as between two snapshots of others.
func TestStartSkipsWhatIsStored(t *testing.T) {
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
	applyAndStore(150) // 64 bytes are counted beside each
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
