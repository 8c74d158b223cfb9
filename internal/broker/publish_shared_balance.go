package broker

import (
	"math"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// A message that no backlog stores waits in a member's session if all members are busy. This file
// moves such messages to the members that get room first, on any node.

const (
	// The balancer reviews a group after minBalancePause. It doubles the pause while nothing moves.
	minBalancePause, maxBalancePause = 10 * time.Millisecond, 160 * time.Millisecond
	// maxMovesPerMember limits the messages that one review moves for each member that has room.
	maxMovesPerMember = 1024
	// assumedRemoteRoom is the number of messages that one review moves for each member with room
	// on another node. The real window of such a member is unknown.
	assumedRemoteRoom = 64
)

// groupBalancer holds the groups that have a member without room.
type groupBalancer struct {
	mu        sync.Mutex
	groups    []*SharedGroup
	isRunning bool

	announcing sync.Mutex // orders the calls of FilterExchange.SetGroupBusy
}

// watchGroup has the balancer review g until all its members have room. It takes only a leaf lock.
func (b *Broker) watchGroup(g *SharedGroup) {
	if g.IsWatched.Load() || b.SharedStrategy().IsHash() || g.IsWatched.Swap(true) {
		return
	}
	x := &b.balancer
	x.mu.Lock()
	defer x.mu.Unlock()
	x.groups = append(x.groups, g)
	if !x.isRunning {
		x.isRunning = true
		go b.balanceGroups() // exits when no group is watched, or the broker stops
	}
}

func (b *Broker) balanceGroups() {
	x := &b.balancer
	for pause := minBalancePause; ; {
		select {
		case <-b.stop:
			return
		case <-time.After(pause):
		}
		x.mu.Lock()
		groups := x.groups
		x.groups, x.isRunning = nil, len(groups) > 0
		x.mu.Unlock()
		if len(groups) == 0 {
			return
		}
		pause = min(2*pause, maxBalancePause)
		for _, g := range groups {
			b.poller.Turn(func(t *netpoll.Turn) {
				if b.worker(t).balance(g) > 0 {
					pause = minBalancePause
				}
			})
		}
	}
}

// balance moves the queued messages of a group to members with room, and returns their number.
func (w *Worker) balance(g *SharedGroup) (moved int) {
	b := w.b
	g.IsWatched.Store(false)
	var waiting []*subscription
	room := 0
	for s := range g.Members.Each {
		c := owner(s)
		c.mu.Lock()
		free, hasQueued := b.measureRoom(s)
		c.mu.Unlock()
		room += min(free, maxMovesPerMember)
		if hasQueued {
			waiting = append(waiting, s)
		}
	}
	isHash := b.SharedStrategy().IsHash() // the strategy may have changed since watchGroup
	b.setBusy(g, room == 0 && g.Members.Len() > 0 && !isHash)
	if isHash {
		return 0
	}
	if g.IsBusy.Load() {
		b.watchGroup(g)
	}
	toPeers := room == 0 && w.peers != nil
	if toPeers && len(waiting) > 0 {
		room = assumedRemoteRoom * w.peers.CountMembersWithRoom(exampleTopic(g.Filter), KeyOf(g))
	}
	for i, s := range waiting {
		from, _ := sharedSource(s)
		c := owner(s)
		c.mu.Lock()
		taken := c.sess.TakeQueued(from, (room-moved+len(waiting)-i-1)/(len(waiting)-i))
		c.mu.Unlock()
		for _, m := range taken {
			p := w.Begin(m)
			p.sender = senderGone
			switch {
			case p.storeInBacklog(KeyOf(g)): // a persistent member has joined meanwhile
			case toPeers:
				w.peers.ForwardToMember(p, KeyOf(g))
			default:
				p.reassignToGroup(from)
			}
			m.Release()
		}
		moved += len(taken)
	}
	return moved
}

// exampleTopic returns a topic name that matches a filter.
func exampleTopic(filter string) []byte {
	return []byte(strings.ReplaceAll(strings.ReplaceAll(filter, "+", "x"), "#", "x"))
}

// measureRoom returns how many messages the member s can receive at once, and whether its session
// has messages that are not in flight. It records the member's window for Publication.hasRoom. If
// the member has no room, it calls watchGroup. The caller must hold the client's mutex.
func (b *Broker) measureRoom(s *subscription) (free int, hasQueued bool) {
	c := owner(s)
	from, _ := sharedSource(s)
	if from.left {
		return 0, false
	}
	window := math.MaxInt32
	switch {
	// Half of the buffer is left for the deliveries that happen until the next measurement.
	case !c.ready(b.limits.Load().MaxOutboundBuffer / 2):
		window = 0
	case s.QoS > 0:
		window = c.sess.Window()
	}
	if from.window.Load() != int32(window) {
		from.window.Store(int32(window))
	}
	free, hasQueued = max(0, window-c.load()), c.sess.HasQueued()
	if hasQueued || window == 0 && c.activeConn != nil {
		b.watchGroup(from.members)
	}
	return free, hasQueued
}

// setBusy records whether all members of g on this node lack room, and tells the peers.
func (b *Broker) setBusy(g *SharedGroup, isBusy bool) {
	x := &b.balancer
	x.announcing.Lock()
	defer x.announcing.Unlock()
	if g.IsBusy.Swap(isBusy) != isBusy && b.peers != nil {
		b.peers.SetGroupBusy(KeyOf(g).Name(), isBusy)
	}
}
