package replog

import (
	"errors"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Follower catch-up.
//
// Recent entries are sent to followers from memory. Older entries are only on the leader's disk,
// and a worker that blocked on reading them would delay every group on the node. So when Raft
// requests such entries in order to send them, the storage returns none and starts a background
// read. Each read fetches one range of entries, called a window, and the windows of all groups
// together are limited to readAhead bytes. When the read completes, Raft is prompted to send again.
//
// Snapshots are read in the same way. The few entries that Raft needs for its own use, to apply
// them or before an election, are read synchronously.

const (
	windowBytes        = 1 << 20
	maxWindows         = 4        // limit per Raft group, enough for one window per follower
	windowTicks        = 25       // ticks until an unused window is discarded
	readAhead          = 64 << 20 // limit in bytes for the windows of all groups
	maxConcurrentReads = 2        // maximum number of concurrent background reads
)

// catchUpWindow holds a range of entries, or a snapshot, read from disk for a lagging follower.
type catchUpWindow struct {
	first   uint64 // index of the first entry; 0 for a snapshot
	entries []*raftpb.Entry
	snap    *wal.Snapshot
	size    int64 // bytes charged against readAhead
	ticks   int
}

// entriesToSend returns entries that Raft wants to send and that are no longer in memory. It
// returns nil until a background read has fetched them.
func (s *raftStorage) entriesToSend(lo, hi, maxSize uint64) []*raftpb.Entry {
	w := s.window(lo, func(w *catchUpWindow) (err error) {
		w.entries, err = readEntries(s.log, s.group, lo, hi, windowBytes)
		return err
	})
	if w == nil {
		return nil
	}
	es := limitSize(w.entries, maxSize)
	w.first += uint64(len(es))
	w.entries = w.entries[len(es):]
	if len(w.entries) == 0 {
		s.dropWindows(func(o *catchUpWindow) bool { return o == w })
	}
	return es
}

// window returns the catchUpWindow that starts at the given index, if it has been read from disk.
// Otherwise it returns nil and calls read() in the background to fill the window. No read is
// started if one is already in progress or the read-ahead limits are reached.
func (s *raftStorage) window(first uint64, read func(*catchUpWindow) error) *catchUpWindow {
	for _, w := range s.windows {
		if w.first != first {
			continue
		}
		if w.entries == nil && w.snap == nil {
			return nil // the read is still in progress
		}
		return w
	}
	h := s.g.host
	if len(s.windows) >= maxWindows || h.readAheadBytes.Load() > readAhead {
		return nil // retried on the follower's next response
	}
	w := &catchUpWindow{first: first, size: windowBytes}
	h.readAheadBytes.Add(w.size)
	s.windows = append(s.windows, w)
	h.runInBackground(func() {
		got := catchUpWindow{}
		err := read(&got)
		s.g.control(func() { s.finishWindowRead(w, &got, err) })
	})
	return nil
}

// finishWindowRead stores the result of a background read in w and prompts Raft to send it.
func (s *raftStorage) finishWindowRead(w, got *catchUpWindow, err error) {
	if !slices.Contains(s.windows, w) || s.g.err != nil {
		return
	}
	if s.log.IsRepairable(err) {
		return // the read is repeated when the empty window expires
	}
	w.entries, w.snap = got.entries, got.snap
	if err != nil {
		s.dropWindows(func(o *catchUpWindow) bool { return o == w })
		_ = s.translateError(err)
		if s.readErr != nil {
			s.g.failUnreadable(s.readErr)
		}
		return
	}
	s.g.sendFrom(w.first)
}

// sendFrom prompts Raft to retry sending to the followers whose next entry has the given index. If
// the index is 0, it retries for the followers that need a snapshot.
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
	for _, id := range behind { // a simulated heartbeat response makes Raft send again
		_ = g.raft.Step(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: new(id), To: new(g.replica), Term: new(g.term)})
	}
}

// dropWindows discards the windows that match the predicate, and subtracts their size from the
// host's read-ahead byte count.
func (s *raftStorage) dropWindows(which func(*catchUpWindow) bool) {
	s.windows = slices.DeleteFunc(s.windows, func(w *catchUpWindow) bool {
		if !which(w) {
			return false
		}
		s.g.host.readAheadBytes.Add(-w.size)
		return true
	})
}

// ageWindows is called on each tick. It discards windows older than windowTicks.
func (s *raftStorage) ageWindows() {
	s.dropWindows(func(w *catchUpWindow) bool {
		w.ticks++
		return w.ticks > windowTicks
	})
}

func allWindows(*catchUpWindow) bool { return true }

// readSnapshot returns the newest snapshot on disk, or nil until a background read has fetched it.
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

// runInBackground runs the disk read f on a goroutine that exits when f returns. If Options.Manual
// is set, it instead queues f to be executed by Host.Run.
func (h *Host) runInBackground(f func()) {
	if h.opt.Manual {
		h.jobs = append(h.jobs, f)
		return
	}
	h.done.Go(func() {
		h.readSlots <- struct{}{}
		defer func() { <-h.readSlots }()
		f()
	})
}
