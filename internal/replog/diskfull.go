package replog

import (
	"math/bits"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// roomPause is the time until entries that make room ask for some again.
const roomPause = 50 * time.Millisecond

// admit refuses what the disk has no room for, before it has an index. What is essential waits, by
// itself: the worker must not, since there are other groups, and some of them make room.
func (g *Group) admit(frames []commandFrame) (rest []commandFrame, room int64) {
	others := func(f commandFrame) bool { return bits.OnesCount64(f.essential) < len(f.who) }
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
			if f := g.refuseOthers(&frames[i]); len(f.who) > 0 {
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
		g.awaitRoom(frames)
		return nil, 0
	}
	return frames, room
}

// awaitRoom has frames proposed again after roomPause, before those that come meanwhile.
func (g *Group) awaitRoom(frames []commandFrame) {
	g.deferred = frames
	time.AfterFunc(roomPause, func() { g.control(func() {}) }) // ends by itself
}

// refuseOthers refuses the commands of a frame that are not essential, and gives a frame of those
// that are.
func (g *Group) refuseOthers(f *commandFrame) (rest commandFrame) {
	commands, err := appendCommands(nil, f.data)
	rest.data = takeBuffer()
	for i, w := range f.who {
		if err == nil && i < 64 && f.essential>>i&1 != 0 {
			rest.essential |= 1 << len(rest.who)
			rest.who = append(rest.who, w)
			rest.data = appendCommand(rest.data, commands[i].Data)
		} else if w != nil {
			w.Proposed(Outcome{Command: i, Err: ErrFull})
		}
	}
	g.returnRoom(len(f.data) - len(rest.data))
	giveBuffer(f.data)
	return rest
}

// withinQuota gives the messages of a turn without the entries that the group's quota has no room
// for yet. They are sent again. A replica that catches up would else store faster than it frees.
func (g *Group) withinQuota(messages []receivedMessage) []receivedMessage {
	if !g.host.opt.Log.HasQuota(g.id) {
		return messages
	}
	room := g.host.opt.Log.QuotaRoom(g.id)
	return slices.DeleteFunc(slices.Clone(messages), func(r receivedMessage) bool {
		if r.m.GetType() != raftpb.MsgApp || len(r.m.GetEntries()) == 0 {
			return false
		}
		had := room
		room -= r.size
		return had <= 0
	})
}
