package broker

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// membershipLease keeps a cluster node from accepting messages after a pause of its process,
// during which it may have been removed, and its connections replaced. See
// docs/design/admin-changes.md.
type membershipLease struct {
	until atomic.Int64 // node time in milliseconds; 0 if no lease is needed; written under mu

	mu   sync.Mutex
	held []heldTask // at most one for each connection and each unacknowledged message
}

// heldTask is a task to post when the lease is renewed.
type heldTask struct {
	loop *netpoll.Loop
	task netpoll.Task
}

// errLeaseExpired means that a packet has had no effect, and must be read again after a renewal.
var errLeaseExpired = errors.New("broker: waiting for the node to confirm its cluster membership")

// RenewMembership lets the broker accept and acknowledge messages until the given node
// time, in milliseconds. After that time, publishers wait for the next call. The initial value, 0,
// means no limit. It is safe for concurrent use.
func (b *Broker) RenewMembership(until int64) {
	l := &b.membership
	l.mu.Lock()
	l.until.Store(until)
	held := l.held
	l.held = nil
	l.mu.Unlock()
	for _, h := range held {
		h.loop.Post(h.task)
	}
}

// AwaitMembership blocks after a pause of the process, until the node has caught up with the
// cluster's changes. It returns false if that takes more than 5 seconds.
func (b *Broker) AwaitMembership() bool {
	for end := time.Now().Add(5 * time.Second); b.membership.hasExpired(b.clock.Now()); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

func (l *membershipLease) hasExpired(now int64) bool {
	until := l.until.Load()
	return until != 0 && now > until
}

// holdIfExpired reports whether the lease has expired. If so, the next renewal posts the task.
func (l *membershipLease) holdIfExpired(now int64, loop *netpoll.Loop, task netpoll.Task) bool {
	if !l.hasExpired(now) {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.hasExpired(now) {
		return false
	}
	l.held = append(l.held, heldTask{loop, task})
	return true
}

// checkMembership pauses reading and returns errLeaseExpired if the lease has expired. One check
// covers all packets of a read. It does not use the turn's time, because the process may have been
// paused between the start of the turn and the read.
func (c *Connection) checkMembership(w *Worker) error {
	if c.b.membership.holdIfExpired(c.b.clock.Now(), c.conn.Loop(), (*resumeReading)(c)) {
		c.PauseReading(StopPeers)
		return errLeaseExpired
	}
	w.work.isMember = true
	return nil
}

// checkContested delays a retained PUBLISH while this node cannot tell whether it is newer than the
// topic's retained message; see RetainedVersions.IsContested. It then pauses reading and returns
// errLeaseExpired. A connection that is about to end is never delayed.
func (c *Connection) checkContested(w *Worker, p *mqtt.Publish) error {
	client := c.client
	if p.Properties.Has.Contains(mqtt.PropTopicAlias) {
		client.mu.Lock()
		err := client.sess.ResolveAlias(p)
		client.mu.Unlock()
		if err != nil {
			return err
		}
	}
	name := p.Topic
	if t := client.tenant(); t != "" {
		name = t.AppendTopic(nil, name)
	}
	if w.closing == c || !c.b.peers.IsContested(name, client.sess.Sender(), client.connNumber) {
		return nil
	}
	const recheckAfter = 20 * time.Millisecond
	c.PauseReading(StopPeers)
	time.AfterFunc(recheckAfter, c.ResumeReadingLater) // fires once
	return errLeaseExpired
}
