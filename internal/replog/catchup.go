package replog

import (
	"errors"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/millrace-mq/millrace/internal/wal"
)

// Catching up.
//
// What a follower lacks is in memory if it is new. If not, it is on the leader's
// disk, and a worker that waited for that would hold up all groups of the node. So
// raft, when it wants to send such entries, is told that there are none, and they are
// read by a goroutine of their own: a window at a time, and for all groups together as
// much as readAhead. When they are there raft is asked to send again.
//
// Snapshots are read in the same way. Entries that raft needs for itself, to apply them or
// before an election, are read at once; there are few.

const (
	windowBytes = 1 << 20
	maxWindows  = 4        // of a group: one for each follower
	windowTicks = 25       // after which nobody wants it any more
	readAhead   = 64 << 20 // bytes, of all groups
	readsAtOnce = 2        // goroutines
)

// catchUpWindow is a part of the log that a follower lacks, or a snapshot.
type catchUpWindow struct {
	first   uint64 // 0: a snapshot
	entries []*raftpb.Entry
	snap    *wal.Snapshot
	size    int64 // what it counts for
	ticks   int
}

// toSend gives entries that raft wants to send and that are not in memory, or none if they
// are to be read first.
func (s *raftStorage) toSend(lo, hi, maxSize uint64) []*raftpb.Entry {
	w := s.window(lo, func(w *catchUpWindow) (err error) {
		w.entries, err = readEntries(s.log, s.group, lo, hi, windowBytes)
		return err
	})
	if w == nil {
		return nil
	}
	es := limitSize(w.entries, maxSize)
	w.first += uint64(len(es))
	if w.entries = w.entries[len(es):]; len(w.entries) == 0 {
		s.dropWindows(func(o *catchUpWindow) bool { return o == w })
	}
	return es
}

// window gives what was read from an index on. If it was not, it is.
func (s *raftStorage) window(first uint64, read func(*catchUpWindow) error) *catchUpWindow {
	for _, w := range s.windows {
		if w.first != first {
			continue
		}
		if w.entries == nil && w.snap == nil {
			return nil // it is being read
		}
		return w
	}
	h := s.g.host
	if len(s.windows) >= maxWindows || h.ahead.Load() > readAhead {
		return nil // the next answer of the follower asks again
	}
	w := &catchUpWindow{first: first, size: windowBytes}
	h.ahead.Add(w.size)
	s.windows = append(s.windows, w)
	h.background(func() {
		got := catchUpWindow{}
		err := read(&got)
		s.g.control(func() { s.arrived(w, &got, err) })
	})
	return nil
}

// arrived takes what was read, and has raft send it.
func (s *raftStorage) arrived(w, got *catchUpWindow, err error) {
	if !slices.Contains(s.windows, w) || s.g.err != nil {
		return
	}
	w.entries, w.snap = got.entries, got.snap
	if err != nil {
		s.dropWindows(func(o *catchUpWindow) bool { return o == w })
		if _ = s.translate(err); s.unread != nil {
			s.g.unreadable(s.unread)
		}
		return
	}
	s.g.sendFrom(w.first)
}

// sendFrom has raft try again to send followers the entries from an index on, or with 0 a snapshot.
func (g *Group) sendFrom(first uint64) {
	if !g.leads() {
		return
	}
	var behind []uint64
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if id != g.replica && p.RecentActive && !p.IsPaused() && (p.Next == first || first == 0 && p.Next <= g.store.base.Index) {
			behind = append(behind, id)
		}
	})
	for _, id := range behind { // as if it had answered just now
		_ = g.raft.Step(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: new(id), To: new(g.replica), Term: new(g.term)})
	}
}

// dropWindows forgets what was read and is not wanted.
func (s *raftStorage) dropWindows(which func(*catchUpWindow) bool) {
	s.windows = slices.DeleteFunc(s.windows, func(w *catchUpWindow) bool {
		if !which(w) {
			return false
		}
		s.g.host.ahead.Add(-w.size)
		return true
	})
}

// ageWindows lets a tick pass.
func (s *raftStorage) ageWindows() {
	s.dropWindows(func(w *catchUpWindow) bool {
		w.ticks++
		return w.ticks > windowTicks
	})
}

func allWindows(*catchUpWindow) bool { return true }

// readSnapshot gives the newest snapshot on disk, or nil if it is to be read first.
func (s *raftStorage) readSnapshot() *wal.Snapshot {
	w := s.window(0, func(w *catchUpWindow) error {
		snap, err := s.log.Snapshot(s.group)
		if errors.Is(err, wal.ErrNoSnapshot) {
			err = nil
		}
		w.snap = &snap
		return err
	})
	if w == nil {
		return nil
	}
	s.dropWindows(func(o *catchUpWindow) bool { return o == w })
	return w.snap
}

// background runs what waits for the disk.
func (h *Host) background(f func()) {
	if h.opt.Manual {
		h.jobs = append(h.jobs, f)
		return
	}
	h.done.Go(func() {
		h.reading <- struct{}{}
		defer func() { <-h.reading }()
		f()
	})
}
