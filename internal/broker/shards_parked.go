package broker

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// This file decides the order in which connections are reattached. See docs/design/reattach.md.

// An event loop starts to reattach a parked connection only while fewer reattachments than this are
// in progress for the connection's shard.
const (
	directReattachWindow = 4 // for connections that need not be parked at all
	idleReattachWindow   = 16
	urgentReattachWindow = 64
)

// reattachCost is the nominal CPU time of a reattachment.
const reattachCost = 150 * time.Microsecond

// reattachmentState is the part of the reattachment order that the event loops share.
type reattachmentState struct {
	// openedAt holds, for each shard that this node owns, the awake time at which it opened.
	openedAt [sessionstore.Shards]atomic.Int64
	// unattached is positive for each shard in Shards.ParkedShards.
	unattached [sessionstore.Shards]atomic.Int64
	waiting    atomic.Int64 // see Shards.HasWaitingConnections

	mu sync.Mutex
	// wanted holds the tokens passed to HastenReattach, which may precede the parking.
	wanted sessionstore.RecentNumbers
}

// HasWaitingConnections reports whether any connection is parked on this node, or has yet to leave
// a closed shard.
func (sh *Shards) HasWaitingConnections() bool { return sh.reattachments.waiting.Load() > 0 }

// addWaiting counts connections for both HasWaitingConnections and ParkedShards.
func (sh *Shards) addWaiting(shard, delta int) {
	sh.reattachments.waiting.Add(int64(delta))
	sh.addUnattached(shard, delta)
}

func (sh *Shards) addUnattached(shard, delta int) {
	count := sh.reattachments.unattached[shard].Add(int64(delta))
	if sh.b.peers != nil && (count == 0 || count == int64(delta)) {
		sh.b.peers.ReportParked()
	}
}

// ParkedShards returns a bit mask of the shards for which this node has established connections
// that no owner has accepted yet.
func (sh *Shards) ParkedShards() (mask uint64) {
	for i := range sh.reattachments.unattached {
		if sh.reattachments.unattached[i].Load() > 0 {
			mask |= 1 << i
		}
	}
	return mask
}

func (sh *Shards) noteOpened(shard int) { sh.reattachments.openedAt[shard].Store(sh.b.awake()) }

// reportDeadline returns the awake time by which all nodes have reported the connections that they
// parked when the shard moved here.
func (sh *Shards) reportDeadline(shard int) int64 {
	return sh.reattachments.openedAt[shard].Load() + reattachGrace.Milliseconds()
}

// mayReattach reports whether the offline session's connection may still be open. d may be nil. The
// caller must hold the client's mutex.
func (d *durableSession) mayReattach() bool {
	return d != nil && d.token != 0 && (d.b.awake() < d.b.Shards.reportDeadline(d.shard.Index()) || d.mayBeParked())
}

// mayBeParked is like mayReattach, but only if the socket's node has reported parked connections.
func (d *durableSession) mayBeParked() bool {
	if d == nil || d.token == 0 || d.b.peers == nil {
		return false
	}
	return d.b.peers.MayBeParked(d.shard.Index(), d.token) && !d.b.peers.WasConnectionLost(d.token)
}

// hasExpired reports whether the session cannot be resumed. The caller must hold c.mu.
func (c *Client) hasExpired(now int64) bool {
	return c.sess.Ended(now) && (c.durable == nil || !c.hasFlag(deadlinesSuspended) && !c.durable.mayBeParked())
}

// requestReattach has the session's connection reattached ahead of the idle ones, if it is waiting
// on any node. The caller must hold the client's mutex.
func (d *durableSession) requestReattach() {
	if !d.awaitsReattach {
		return
	}
	if d.token != 0 && d.b.peers != nil {
		if d.mayReattach() {
			d.expectReattach(d.b.clock.Now())
		}
		d.b.peers.RequestReattach(d.shard.Index(), d.token)
	}
	d.awaitsReattach = false
}

// cancelReattach closes the connection that may be waiting for an offline session, and reports
// whether there may be one.
func (sh *Shards) cancelReattach(c *Client) bool {
	defer sh.b.flushState()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.restartDeadlines()
	d := c.durable
	if c.activeConn != nil || !d.mayReattach() || d.ending {
		return false
	}
	d.requestReattach()
	sh.ResumeDeadlines(d.token)
	d.setToken(nil, 0)
	return true
}

// HastenReattach reports that the session of the connection with the given token has a message. If
// this node has parked that connection, it reattaches it ahead of the idle ones.
func (sh *Shards) HastenReattach(shard int, token uint64) {
	sh.reattachments.mu.Lock()
	sh.reattachments.wanted.Add(token)
	sh.reattachments.mu.Unlock()
	for _, l := range sh.b.loops {
		l.Do(func(t *netpoll.Turn) {
			if p := sh.b.worker(t).parked[token]; p != nil {
				p.hasten()
			} else {
				sh.b.forwarder.Hasten(t, shard, token)
			}
		})
	}
}

func (sh *Shards) isWanted(token uint64) bool {
	sh.reattachments.mu.Lock()
	defer sh.reattachments.mu.Unlock()
	return sh.reattachments.wanted.Contains(token)
}

// reattachQueue holds the parked connections of one event loop and shard.
type reattachQueue struct {
	w            *Worker
	shard        int
	urgent, idle []*parkedConnection // may include connections that are no longer parked
	active       int                 // reattachments in progress
	activeSince  int64               // awake time at which active rose from 0
	progressAt   int64               // awake time of the last successful one
	idleFrom     int64               // see Options.SlowFailover
	posted       bool
	paced        bool // it waits for the pacer
}

func (q *reattachQueue) addActive(delta int) {
	if q.active == 0 {
		q.activeSince = q.w.turn.Awake()
	}
	q.active += delta
	q.w.b.Shards.addUnattached(q.shard, delta)
}

func (w *Worker) reattachQueueOf(k *connectionTracker) *reattachQueue {
	shard := sessionstore.ShardOf(k.clientID)
	q := &w.reattachQueues[shard]
	if *q == nil {
		*q = &reattachQueue{w: w, shard: shard}
	}
	return *q
}

// park makes an idle connection wait for its turn. It returns false if it need not wait.
func (w *Worker) park(socket *netpoll.Conn, k *connectionTracker) bool {
	q, delay := w.reattachQueueOf(k), w.b.o.SlowFailover
	if q.active < directReattachWindow && len(q.idle) == 0 && delay == 0 || !k.IsIdle(w.turn.Awake()) {
		return false
	}
	p := &parkedConnection{queue: q, socket: socket, tracker: k}
	if w.parked == nil {
		w.parked = map[uint64]*parkedConnection{}
	}
	w.parked[k.Attachment.Token], q.idle = p, append(q.idle, p)
	w.b.Shards.addWaiting(q.shard, 1)
	socket.SetHandler(p)
	p.restartKeepAlive()
	socket.Resume()
	socket.LookAhead() // only an owner can process a close
	q.schedule()
	if k.Urgent || w.b.Shards.isWanted(k.Attachment.Token) {
		p.hasten()
	}
	if delay > 0 {
		q.idleFrom = w.turn.Awake() + delay.Milliseconds()
		time.AfterFunc(delay+time.Millisecond, func() { socket.Loop().Post(q) })
	}
	return true
}

func (q *reattachQueue) schedule() {
	if !q.posted && len(q.urgent)+len(q.idle) > 0 {
		q.posted = true
		q.w.turn.Loop().Post(q)
	}
}

// RunTask starts the reattachments that fit in the windows.
func (q *reattachQueue) RunTask(t *netpoll.Turn) {
	q.posted = false
	q.urgent = q.begin(q.urgent, urgentReattachWindow-q.active)
	count := min(idleReattachWindow-q.active, len(q.idle))
	if count <= 0 || q.paced || t.Awake() < q.idleFrom {
		return
	}
	q.paced = true
	loop := t.Loop()
	q.w.b.Overload.pacer.Submit(fairshare.Reattaching, time.Duration(count)*reattachCost, func() {
		loop.Do(func(*netpoll.Turn) {
			q.paced = false
			q.idle = q.begin(q.idle, count)
			q.schedule()
		})
	})
}

// begin starts up to count reattachments from the front of list.
func (q *reattachQueue) begin(list []*parkedConnection, count int) (rest []*parkedConnection) {
	window := q.active + count
	for i, p := range list {
		if q.active >= window {
			return list[i:]
		}
		p.reattach(nil)
	}
	return nil
}

var errNoOwner = errors.New("no node is currently serving the client's session")

// ownerPatience is how long reattachments wait for an owner that is reachable but accepts none, or
// for a shard that gets no owner while other shards accept connections.
const ownerPatience = time.Minute

// isClusterProgressing reports whether any shard has recently accepted a connection of this loop.
func (q *reattachQueue) isClusterProgressing(now int64) bool {
	return q.w.reattachedAt != 0 && now-q.w.reattachedAt < proxy.Timeout.Milliseconds()
}

// mayWait reports whether a reattachment that has waited for proxy.Timeout should go on.
func (q *reattachQueue) mayWait(now int64, hasOwner bool) bool {
	if now-q.progressAt < proxy.Timeout.Milliseconds() {
		return true
	}
	return now-max(q.progressAt, q.activeSince) < ownerPatience.Milliseconds() && (hasOwner || q.isClusterProgressing(now))
}

// takeStranded removes the parked connections that must close after a reattachment has timed out.
// The idle ones need no owner yet, so they stay while the cluster makes progress.
func (q *reattachQueue) takeStranded(now int64) (stranded []*parkedConnection) {
	stranded, q.urgent = q.urgent, nil
	if !q.isClusterProgressing(now) {
		stranded, q.idle = append(stranded, q.idle...), nil
	}
	return stranded
}

// closeStranded closes the parked connections of a shard that has stopped accepting reattachments.
func (q *reattachQueue) closeStranded() {
	for _, p := range q.takeStranded(q.w.turn.Awake()) {
		p.socket.Loop().DoBulk(func(*netpoll.Turn) { p.reattach(errNoOwner) })
	}
}

// parkedConnection is the netpoll.HangupHandler of a socket that waits for its turn to be
// reattached. Input that needs the session makes the reattachment urgent.
type parkedConnection struct {
	queue    *reattachQueue
	socket   *netpoll.Conn
	tracker  *connectionTracker
	urgent   bool
	hungUp   bool
	hasInput bool // which may be a DISCONNECT
}

func (p *parkedConnection) hasten() {
	if q := p.queue; !p.urgent {
		p.urgent, q.urgent = true, append(q.urgent, p)
		q.schedule()
	}
}

// unpark reports whether the connection was still parked.
func (p *parkedConnection) unpark() bool {
	w, token := p.queue.w, p.tracker.Attachment.Token
	if w.parked[token] != p {
		return false
	}
	delete(w.parked, token)
	if len(w.parked) == 0 {
		w.parked = nil
	}
	return true
}

// reattach calls Worker.beginReattach if the connection is still parked.
func (p *parkedConnection) reattach(err error) {
	if !p.unpark() {
		return
	}
	defer p.queue.w.b.Shards.addWaiting(p.queue.shard, -1)
	p.socket.Pause()
	if p.hungUp {
		p.socket.HoldClose()
	}
	p.queue.w.beginReattach(p.socket, p.tracker, err)
}

func (p *parkedConnection) Data(t *netpoll.Turn, b []byte) (int, error) {
	if len(b) > 0 {
		p.restartKeepAlive()
	}
	used, forOwner, err := p.tracker.readPublishes(p.queue.w, b, false)
	p.hasInput = used < len(b)
	if forOwner > 0 {
		p.socket.Pause()
		p.hasten()
	}
	return used, err
}

func (p *parkedConnection) HungUp(*netpoll.Turn) {
	p.hungUp = true
	if !p.hasInput {
		p.tracker.reportSocketClosed(io.EOF)
	}
	p.hasten()
}

func (p *parkedConnection) Drained(*netpoll.Turn) {}

// restartKeepAlive allows 1.5 times the keep alive for the next packet ([MQTT-3.1.2-22]).
func (p *parkedConnection) restartKeepAlive() {
	p.tracker.timedOut = false
	p.socket.SetAlarm(time.Duration(p.tracker.KeepAlive) * 1500 * time.Millisecond)
}

func (p *parkedConnection) Alarm(*netpoll.Turn) {
	p.tracker.timedOut = !p.hasInput
	p.socket.ReadNow() // the event loop may have stalled
	p.hasten()
}

func (p *parkedConnection) Closed(t *netpoll.Turn, err error) {
	p.tracker.announceUnattachedClose(t, p.socket, err)
	if p.unpark() {
		p.queue.w.b.Shards.addWaiting(p.queue.shard, -1)
	}
	if !p.hasInput {
		p.tracker.reportSocketClosed(err)
	}
	p.tracker.noteClosed(p.queue.w)
	p.queue.w.b.connections.Add(-1)
	p.queue.w.Count(ReattachFailures, 1)
}
