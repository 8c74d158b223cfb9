package replicas

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

// Room is the disk space that stored messages may still take, on one node or on a majority of a
// log's replicas. See docs/design/disk-shares.md.
type Room struct {
	// Free is the free space above storage.min_free, in bytes. A holder of messages may grow while
	// it is smaller than Free.
	Free int64
	// Taken is the space that other programs have taken within the last hour, in bytes. They may
	// give it back, so a holder drops nothing while it is smaller than Free plus Taken.
	Taken int64
	// IsShort reports whether Millrace's own data has nearly used up the disk.
	IsShort bool
}

// MaxRoom is the largest value of Room.Free. Sums and small multiples of it do not overflow.
const MaxRoom = math.MaxInt64 / 64

// unknownRoom stands for a disk that has not been measured. Nothing is dropped or rejected for it.
var unknownRoom = Room{Free: MaxRoom}

// RoomOf returns the room that a majority of a log's voters has. A voter that is down counts as
// having none, because the log then needs the others. RoomOf does not block.
func (con *Controller) RoomOf(place *catalog.Placement) Room {
	if con.o.Peers == nil {
		return con.ownRoom()
	}
	var known []Room
	voters := 0
	for _, r := range place.Replicas() {
		if r.Learner {
			continue
		}
		voters++
		if room, ok := con.roomOfNode(r.Node); ok {
			known = append(known, room)
		}
	}
	return majorityRoom(known, voters/2+1)
}

// SessionRoom returns the RoomOf a session shard.
func (con *Controller) SessionRoom(shard int) Room {
	if r := con.Table().Sessions; r != nil {
		return con.RoomOf(r.Place(shard))
	}
	return con.ownRoom()
}

// majorityRoom returns the room that at least quorum of the given nodes have.
func majorityRoom(rooms []Room, quorum int) Room {
	if len(rooms) < quorum {
		return unknownRoom
	}
	var free, withTaken []int64
	notShort := 0
	for _, r := range rooms {
		free, withTaken = append(free, r.Free), append(withTaken, r.Free+r.Taken)
		if !r.IsShort {
			notShort++
		}
	}
	slices.Sort(free)
	slices.Sort(withTaken)
	i := len(rooms) - quorum
	return Room{Free: free[i], Taken: withTaken[i] - free[i], IsShort: notShort < quorum}
}

func (con *Controller) ownRoom() Room {
	if con.o.Room == nil {
		return unknownRoom
	}
	return con.o.Room()
}

func (con *Controller) roomOfNode(node uint64) (room Room, ok bool) {
	peers := con.o.Peers
	if node == peers.node {
		return con.ownRoom(), true
	}
	peers.mu.Lock()
	defer peers.mu.Unlock()
	room, ok = peers.mu.rooms[node]
	return room, ok
}

// setOwnRoom records this node's room for sendHealth. It reports whether the room differs enough
// from the last recorded one to tell the peers.
func (peers *Peers) setOwnRoom(room Room) (changed bool) {
	const precision = 128
	peers.mu.Lock()
	defer peers.mu.Unlock()
	old, ok := peers.mu.rooms[peers.node]
	differs := func(a, b int64) bool { return max(a-b, b-a) > min(a, b)/precision }
	if ok && !differs(room.Free, old.Free) && !differs(room.Taken, old.Taken) && room.IsShort == old.IsShort {
		return false
	}
	peers.mu.rooms[peers.node] = room
	return true
}

func appendRoom(b []byte, room Room) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(room.Free)), uint64(room.Taken))
	if room.IsShort {
		return append(b, 1)
	}
	return append(b, 0)
}

// handleRoom records the room at the end of a msgHealth. A node at feature.Base sends none.
func (peers *Peers) handleRoom(node uint64, r *peerMessageDecoder) {
	room := Room{Free: int64(r.Uvarint()), Taken: int64(r.Uvarint()), IsShort: r.Byte() == 1}
	if r.Bad {
		return
	}
	peers.mu.Lock()
	defer peers.mu.Unlock()
	peers.mu.rooms[node] = room
}
