package broker

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file decides the order in which connections are reattached. See docs/design/reattach.md.

// An event loop starts to reattach a parked connection only while fewer reattachments than this are
// in progress for the connection's shard.
const (
	idleReattachWindow   = 4
	urgentReattachWindow = 64
	// From busyReattachments on the whole loop, the window for idle connections is 1.
	busyReattachments = 8
)

// reattachmentState is the part of the reattachment order that the event loops share.
type reattachmentState struct {
	// progressAt holds, for each shard that this node owns, the awake time at which it opened or
	// last accepted a reattachment.
	progressAt [sessionstore.Shards]atomic.Int64
	waiting    atomic.Int64 // see Shards.HasWaitingConnections

	mu sync.Mutex
	// wanted holds the tokens passed to HastenReattach, which may precede the parking.
	wanted sessionstore.RecentNumbers
}

// HasWaitingConnections reports whether any connection is parked on this node, or has yet to leave
// a closed shard.
func (sh *Shards) HasWaitingConnections() bool { return sh.reattachments.waiting.Load() > 0 }

func (sh *Shards) noteReattachProgress(shard int, awake int64) {
	sh.reattachments.progressAt[shard].Store(awake)
}

// reattachDeadline returns the awake time until which the session's connection may still be waiting
// for its turn, or 0. d may be nil. The caller must hold the client's mutex.
func (d *durableSession) reattachDeadline() int64 {
	if d == nil || d.token == 0 {
		return 0
	}
	return d.b.Shards.reattachments.progressAt[d.shard.Index()].Load() + reattachGrace.Milliseconds()
}

// requestReattach has the session's connection reattached ahead of the idle ones, if it is waiting
// on any node. The caller must hold the client's mutex.
func (d *durableSession) requestReattach() {
	if !d.awaitsReattach {
		return
	}
	if d.token != 0 && d.b.peers != nil {
		if d.b.awake() < d.reattachDeadline() {
			d.expectReattach(d.b.clock.Now())
		}
		d.b.peers.RequestReattach(d.token)
	}
	d.awaitsReattach = false
}

// cancelReattach closes the connection that may be waiting for an offline session, and reports
// whether there may be one.
func (sh *Shards) cancelReattach(c *Client) bool {
	defer sh.b.flushState()
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.durable
	if c.activeConn != nil || sh.b.awake() >= d.reattachDeadline() || d.ending {
		return false
	}
	d.requestReattach()
	d.token = 0
	d.storeHead()
	return true
}

// HastenReattach reports that the session of the connection with the given token has a message. If
// this node has parked that connection, it reattaches it ahead of the idle ones.
func (sh *Shards) HastenReattach(token uint64) {
	sh.reattachments.mu.Lock()
	sh.reattachments.wanted.Add(token)
	sh.reattachments.mu.Unlock()
	for _, l := range sh.b.loops {
		l.Do(func(t *netpoll.Turn) {
			if p := sh.b.worker(t).parked[token]; p != nil {
				p.hasten()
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
	urgent, idle []*parkedConnection // may include connections that are no longer parked
	active       int                 // reattachments in progress
	progressAt   int64               // awake time of the last successful one
	idleFrom     int64               // see Options.SlowFailover
	posted       bool
}

func (w *Worker) reattachQueueOf(k *connectionTracker) *reattachQueue {
	q := &w.reattachQueues[sessionstore.ShardOf(k.clientID)]
	if *q == nil {
		*q = &reattachQueue{w: w}
	}
	return *q
}

// park makes an idle connection wait for its turn. It returns false if it need not wait.
func (w *Worker) park(socket *netpoll.Conn, k *connectionTracker) bool {
	q, delay := w.reattachQueueOf(k), w.b.o.SlowFailover
	if q.active < idleReattachWindow && delay == 0 || !k.IsIdle(w.turn.Awake()) {
		return false
	}
	p := &parkedConnection{queue: q, socket: socket, tracker: k}
	if w.parked == nil {
		w.parked = map[uint64]*parkedConnection{}
	}
	w.parked[k.Attachment.Token], q.idle = p, append(q.idle, p)
	w.b.Shards.reattachments.waiting.Add(1)
	socket.SetHandler(p)
	socket.SetAlarm(0)
	socket.Resume()
	socket.LookAhead() // only an owner can process a close
	if w.b.Shards.isWanted(k.Attachment.Token) {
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
	q.urgent = q.begin(q.urgent, urgentReattachWindow)
	if t.Awake() >= q.idleFrom {
		window := idleReattachWindow
		if len(q.w.reattaching) >= busyReattachments {
			window = 1
		}
		q.idle = q.begin(q.idle, window)
	}
}

func (q *reattachQueue) begin(list []*parkedConnection, window int) (rest []*parkedConnection) {
	for i, p := range list {
		if q.active >= window {
			return list[i:]
		}
		p.reattach(nil)
	}
	return nil
}

var errNoOwner = errors.New("no node is currently serving the client's session")

// closeAll closes the parked connections of a shard that has stopped accepting reattachments.
func (q *reattachQueue) closeAll() {
	for _, p := range slices.Concat(q.urgent, q.idle) {
		p.socket.Loop().DoBulk(func(*netpoll.Turn) { p.reattach(errNoOwner) })
	}
	q.urgent, q.idle = nil, nil
}

// parkedConnection is the netpoll.HangupHandler of a socket that waits for its turn to be
// reattached. It answers PINGREQ. Any other input makes the reattachment urgent.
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
	w.b.Shards.reattachments.waiting.Add(-1)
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
	p.socket.Pause()
	if p.hungUp {
		p.socket.HoldClose()
	}
	p.queue.w.beginReattach(p.socket, p.tracker, err)
}

func (p *parkedConnection) Data(t *netpoll.Turn, b []byte) (int, error) {
	if bytes.Equal(b, []byte{byte(mqtt.PINGREQ) << 4, 0}) && p.socket.Backlog() == 0 {
		p.socket.Send(t, t.End((*mqtt.Pingresp)(nil).Append(t.Begin(len(b)), p.tracker.Version)))
		return len(b), nil
	}
	p.hasInput = len(b) > 0
	if p.hasInput {
		p.socket.Pause()
		p.hasten()
	}
	return 0, nil
}

func (p *parkedConnection) HungUp(*netpoll.Turn) {
	p.hungUp = true
	if !p.hasInput {
		p.tracker.reportSocketClosed(io.EOF)
	}
	p.hasten()
}

func (p *parkedConnection) Drained(*netpoll.Turn) {}
func (p *parkedConnection) Alarm(*netpoll.Turn)   {}

func (p *parkedConnection) Closed(t *netpoll.Turn, err error) {
	p.tracker.announceUnattachedClose(t, p.socket, err)
	p.unpark()
	if !p.hasInput {
		p.tracker.reportSocketClosed(err)
	}
	p.queue.w.b.connections.Add(-1)
	p.queue.w.Count(ReattachFailures, 1)
}
