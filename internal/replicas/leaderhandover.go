package replicas

import (
	"time"

	"github.com/millrace-mq/millrace/internal/replog"
)

// Handing over.
//
// A leader gives a log to another node without anybody noticing but by a pause of milliseconds:
// consumers settle what they have and get nothing new, what is proposed is held back until all that
// was has its outcome and the other replica has it, and then goes to the new leader, in the same
// order.

const (
	// steadyTime is how long there must have been a link to a node before it gets a leadership.
	steadyTime = 2 * time.Second
	// holdTime bounds how long proposals wait for the other replica to have everything, and then
	// for it to lead. Else this one goes on.
	holdTime = 200 * time.Millisecond
	// handPause is the time between two looks at how far it is.
	handPause = time.Millisecond
	// againTime is how long a handover that failed is not tried again.
	againTime = 5 * time.Second
)

// successor gives the replica that is to lead in place of this node's; 0: none. wait says that
// there will be one soon.
func (l *ClusterLog) successor(have []replog.ReplicaProgress) (replica uint64, wait bool) {
	l.mu.Lock()
	to := l.place.Lead
	l.mu.Unlock()
	if to == 0 || to == l.x.node {
		return 0, false
	}
	if since, up := l.x.linkedSince(to); !up || time.Since(since) < steadyTime {
		return 0, false // Peers.Linked sees to it
	}
	for _, r := range have {
		if r.Node == to && !r.Learner {
			if !r.InSync || r.Lag > caughtUp {
				return 0, true
			}
			return r.Replica, false
		}
	}
	return 0, false
}

// handoverPreparer is a state machine that can prepare for handing the leadership to another
// replica.
type handoverPreparer interface {
	// Yield begins nothing new, as another node is to lead, and returns when nothing is under way,
	// or after a second or two.
	Yield()
	// Resume goes on, if the machine still leads.
	Resume()
}

// handOver has another replica lead. It gives false if that failed: then this one goes on.
func (l *ClusterLog) handOver(to uint64) bool {
	if y, ok := l.machine.(handoverPreparer); ok {
		y.Yield()
		defer y.Resume()
	}
	l.mu.Lock()
	local := l.local
	if l.leader != l.x.node || l.held {
		l.mu.Unlock()
		return false
	}
	l.held = true
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		l.held = false
		l.mu.Unlock()
		l.flush()
	}()
	wait := func(done func() bool) bool {
		for limit := time.Now().Add(holdTime); !done(); time.Sleep(handPause) {
			if time.Now().After(limit) {
				return false
			}
		}
		return true
	}
	if !wait(func() bool { return local.Ready(to) }) {
		return false
	}
	local.Transfer(to)
	return wait(func() bool { return !local.Leadership().Mine })
}
