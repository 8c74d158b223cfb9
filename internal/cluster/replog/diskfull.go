package replog

import (
	"math/bits"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// spaceRetryDelay is the delay before retrying proposals that are waiting for disk space.
const spaceRetryDelay = 50 * time.Millisecond

// admit reserves disk space for frames before they are assigned an index. It returns the admitted
// frames and the bytes reserved. If space is short, non-essential commands are rejected and
// essential commands are deferred. The worker must not block until space is available, because it
// also runs the other groups that could free space.
func (g *Group) admit(frames []commandFrame) (rest []commandFrame, room int64) {
	others := func(f commandFrame) bool { return bits.OnesCount64(f.essential) < len(f.proposers) }
	ask := func(essential bool) (room int64, ok bool) {
		size := 0
		for i := range frames {
			size += len(frames[i].data)
		}
		return g.host.opt.Log.Admit(g.id, len(frames), size, essential)
	}
	if slices.ContainsFunc(frames, others) {
		if room, ok := ask(false); ok {
			return frames, room
		}
		for i := range frames {
			if f := g.rejectNonEssential(&frames[i]); len(f.proposers) > 0 {
				rest = append(rest, f)
			}
		}
		frames = rest
	}
	if len(frames) == 0 {
		return nil, 0
	}
	room, ok := ask(true)
	if !ok {
		g.deferUntilSpace(frames)
		return nil, 0
	}
	return frames, room
}

// deferUntilSpace schedules frames to be proposed again after spaceRetryDelay, ahead of any newer
// proposals.
func (g *Group) deferUntilSpace(frames []commandFrame) {
	g.deferred = slices.Clone(frames) // the inbox reuses its slice
	// Wake the group after the delay. The timer fires once, and its goroutine then exits.
	time.AfterFunc(spaceRetryDelay, func() { g.control(func() {}) })
}

// rejectNonEssential fails the non-essential commands in f with ErrFull and returns a frame of the
// essential commands.
func (g *Group) rejectNonEssential(f *commandFrame) (rest commandFrame) {
	commands, err := appendCommands(nil, f.data)
	rest.data = getBuffer()
	for i, w := range f.proposers {
		if err == nil && i < 64 && f.essential>>i&1 != 0 {
			rest.essential |= 1 << len(rest.proposers)
			rest.proposers = append(rest.proposers, w)
			rest.data = appendCommand(rest.data, commands[i].Data)
		} else if w != nil {
			w.Proposed(Outcome{Command: i, Err: ErrFull})
		}
	}
	g.releasePendingBytes(len(f.data) - len(rest.data))
	putBuffer(f.data)
	return rest
}

// withinQuota filters out the Raft append messages that would exceed the group's disk quota, and
// returns the remaining messages. The leader resends the dropped ones later. Without this limit, a
// replica that is catching up would fill the disk faster than it frees space.
func (g *Group) withinQuota(messages []receivedMessage) []receivedMessage {
	if !g.host.opt.Log.HasQuota(g.id) {
		return messages
	}
	room := g.host.opt.Log.QuotaAvailable(g.id)
	return slices.DeleteFunc(slices.Clone(messages), func(r receivedMessage) bool {
		if r.m.GetType() != raftpb.MsgApp || len(r.m.GetEntries()) == 0 {
			return false
		}
		had := room
		room -= r.size
		return had <= 0
	})
}

// ReserveShare is the part of the disk reserve that a follower may use for entries.
type ReserveShare int

// Values of ReserveShare.
const (
	NoReserve    ReserveShare = iota
	HalfReserve               // until wal.Log.SpaceCritical reports true
	WholeReserve              // as much as an essential command may use
)

// admitAppend reports whether there is disk space for an append message. While disk space is low,
// it also reserves the space, so that the worker does not block when it writes the entries to the
// WAL. The reservation lasts until the worker has finished its current run of the group; see
// releaseAdmitted.
func (g *Group) admitAppend(m *raftpb.Message, catchingUp bool) bool {
	log, share := g.host.opt.Log, NoReserve
	switch {
	case !log.Full() && int64(dataSize(m.GetEntries())) <= log.FreeBytes()/2:
		return true
	case !log.Full():
		share = WholeReserve
	case g.reserveShare != nil:
		share = g.reserveShare(g, catchingUp)
	}
	if c := g.catchUp.Load(); c != nil && min(m.GetIndex(), g.store.last) < c.index {
		share = max(share, c.share)
	}
	if share == NoReserve || share == HalfReserve && log.SpaceCritical() {
		return false
	}
	room, ok := log.Admit(g.id, len(m.GetEntries()), dataSize(m.GetEntries()), true)
	g.admitted += room
	return ok
}

// releaseAdmitted releases the disk space that admitAppend reserved.
func (g *Group) releaseAdmitted() {
	if g.admitted > 0 {
		g.host.opt.Log.ReleaseSpace(g.admitted)
		g.admitted = 0
	}
}

// catchUpAllowance holds the arguments of AllowCatchUp.
type catchUpAllowance struct {
	index uint64
	share ReserveShare
}

// AllowCatchUp lets this follower use a share of the disk reserve for the entries up to index.
func (g *Group) AllowCatchUp(index uint64, share ReserveShare) {
	g.catchUp.Store(&catchUpAllowance{index, share})
}

// LogSize is the approximate size of a replica's log on disk.
type LogSize struct {
	LastIndex  uint64 `json:"last_index"`
	Bytes      int64  `json:"bytes"`       // includes the state of a DurableMachine
	BytesAfter int64  `json:"bytes_after"` // size of the entries after MeasureLog's index
}

// MeasureLog returns the size of the local log, or the zero value if the replica was deleted. The
// argument is a log index: LogSize.BytesAfter counts only the entries that follow it.
func (g *Group) MeasureLog(after uint64) LogSize {
	log := g.host.opt.Log
	info, err := log.Info(g.id)
	if err != nil {
		return LogSize{}
	}
	size := LogSize{LastIndex: info.Last, Bytes: log.Size(g.id, info.Base.Index+1), BytesAfter: log.Size(g.id, max(after, info.Base.Index)+1)}
	if m, ok := g.machine.(DurableMachine); ok {
		size.Bytes += m.StateBytes()
	}
	return size
}
