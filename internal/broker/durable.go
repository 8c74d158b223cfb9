package broker

import (
	"cmp"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Durable sessions are stored by package sessionstore and survive a restart. The code is in these
// files:
//
//	durable.go            the session journal, and actions that wait for a commit
//	durable_lifecycle.go  creating, updating and ending durable sessions
//	durable_header.go     storing the session header
//	durable_paging.go     reading queued messages back from disk
//	durable_long.go       loading and deleting long queues
//	publish_ack.go        acknowledgements that wait for the disk or for queues
//	outbox.go             exactly-once routing of QoS 2 messages through the outbox
//	shards_restore.go    restoring sessions
//	shards_load.go       loading the sessions of a shard that is already served
//
// Each change to a session is appended as a command to the session's shard while the client's lock
// is still held. The session itself appends changes to its messages, through session.Journal. The
// shard's lock is taken after the client's. At the end of a turn, the commands appended to all
// shards are proposed to their Raft logs.
//
// Event loops never wait for the disk. Actions that depend on a commit, such as sending PUBACK,
// PUBREL or a QoS 2 PUBLISH, run later as a posted task, in their original order.

// durableSession writes a client's session to its shard. It implements session.Journal. It is also
// the sessionstore.CommitWaiter for the commands that it appends. Its fields are guarded by the
// client's mutex unless they are immutable or atomic.
type durableSession struct {
	// These fields are immutable.
	*shardRef
	c          *Client
	sid        uint64
	loadNumber uint64 // value of sessionLoader.loaded after loading; 0 for a new session

	last uint64 // session store's sequence number of the last stored message
	gen  uint64 // newest shard generation (batch of commands) that must be committed
	// token identifies the connection that is attached to the session or may be reattached to it
	// (see newToken). It is 0 if there is no such connection.
	token uint64
	// restored is the sequence number of the newest stored message, as recorded when the session
	// was restored or last lost its connection.
	restored uint64
	lastSeen session.LastSeen

	pending  *pendingChanges  // nil while the session is idle
	delivery *deliveryContext // nil except while a message is being delivered to the session

	ending         bool // the session's deletion was appended; no more changes are stored
	deleted        bool // ending, and the deletion no longer waits for a deferredSessionCleanup
	headerChanged  bool // see Client.markHeader
	awaitsReattach bool // offline with a token, and requestReattach has not been called
	reattached     bool // the last connection was reattached; see Client.connectedSince
	inputPaused    bool // the connection has stopped its input; see Shards.Pause

	// lane is the index of the event loop that routes the client's messages from the outbox, where
	// they are stored for exactly-once routing. The routing field counts the messages that this
	// loop has not finished routing.
	lane    uint16
	routing atomic.Int32
	// unroutedWills counts the session's wills that are in the outbox and not yet published.
	unroutedWills atomic.Int32
	posted        atomic.Bool // a task to run the due actions has been posted

	// expiryWithoutWill is the expiry interval of the stored session, or 0 if that has a will.
	expiryWithoutWill uint32

	// firstSubscription saves an allocation. It is free while its Owner is nil. It is never reused,
	// because a publisher can still hold a subscription that was removed from the router.
	firstSubscription subscription
}

// shardRef holds the pointers that all sessions of an open shard have in common.
type shardRef struct {
	b     *Broker
	shard *sessionstore.Shard
}

// refTo returns a shardRef that is normally shared with the shard's other sessions.
func (sh *Shards) refTo(shard *sessionstore.Shard) *shardRef {
	slot := &sh.refs[shard.Index()]
	ref := slot.Load()
	if ref == nil || ref.shard != shard {
		ref = &shardRef{sh.b, shard}
		slot.Store(ref)
	}
	return ref
}

// pendingChanges is the part of a durableSession that exists only while work is unfinished.
type pendingChanges struct {
	actions []afterCommitAction
	first   [1]afterCommitAction // the initial storage of actions
	refused uint64               // last generation that the store rejected, for the error in reason
	reason  error
	// isAbandoned is set if the session is about to end because the disk is short.
	isAbandoned bool
}

// ensurePending returns d.pending, and allocates it if necessary.
func (d *durableSession) ensurePending() *pendingChanges {
	if d.pending == nil {
		d.pending = new(pendingChanges)
		d.pending.actions = d.pending.first[:0]
	}
	return d.pending
}

// releasePending frees d.pending unless it is still needed.
func (d *durableSession) releasePending() {
	p := d.pending
	if p != nil && len(p.actions) == 0 && !p.isAbandoned && (p.reason == nil || p.refused < d.gen) {
		d.pending = nil
	}
}

// actions returns the actions that wait for a commit, oldest first.
func (d *durableSession) actions() []afterCommitAction {
	if d.pending == nil {
		return nil
	}
	return d.pending.actions
}

// deliveryContext describes the message that is being delivered to a durable session. The Keep
// method passes it to the shard. A worker delivers to one client at a time, and so needs only one.
type deliveryContext struct {
	waiter sessionstore.CommitWaiter
	origin *sessionstore.OutboxOrigin
	blob   *sessionstore.MessageBlob
	// inBroadcast is set for a broadcast. The writes of all steps of a broadcast are batched into
	// shared log entries, which are flushed after the last step.
	inBroadcast bool
}

var noDeliveryContext deliveryContext

// beginDelivery returns the context of the current delivery for writing. The caller must call
// endDelivery before it releases the client's mutex.
func (d *durableSession) beginDelivery(w *Worker) *deliveryContext {
	d.delivery = &w.delivery
	return d.delivery
}

// endDelivery clears the context of the current delivery, if there is one, and returns its value.
func (d *durableSession) endDelivery() (ended deliveryContext) {
	if d.delivery != nil {
		ended = *d.delivery
		*d.delivery = deliveryContext{}
		d.delivery = nil
	}
	return ended
}

// afterCommitAction is an action to run once a certain generation is committed. A generation is a
// numbered batch of the shard's commands.
type afterCommitAction struct {
	kind      afterCommitKind
	packet    mqtt.Type // packet type, for actAck
	code      mqtt.ReasonCode
	wasQueued bool // for actRelease; see session.Delivery
	id        uint16
	gen       uint64      // generation that must be committed first
	number    uint64      // message number for actRelease; token for actConnack
	conn      *Connection // target connection; may have closed in the meantime
	err       error       // set if the store rejected the generation
	reply     *deferredSuback
}

type afterCommitKind uint8

const (
	actRelease afterCommitKind = iota // send a QoS 2 PUBLISH
	actAck                            // send an acknowledgement
	actReply                          // send SUBACK or UNSUBACK
	actConnack                        // send the buffered CONNACK and the packets after it
	actConnect                        // let a waiting connection attach to the client
)

// canFail reports whether the action is canceled if the store rejects its generation. While the
// shard is open, only the delivery of a new message can fail. The store retries the commands that
// send a queued message, remove data or accept a connection.
func (a *afterCommitAction) canFail(d *durableSession) bool {
	return a.kind == actRelease && (!a.wasQueued || d.shard.Closed())
}

// runAfterCommit schedules the action to run once all of the session's changes so far are
// committed. Actions run in the order in which they were scheduled. The caller must hold the
// client's mutex.
func (d *durableSession) runAfterCommit(a afterCommitAction) {
	a.gen, a.conn = d.gen, d.c.activeConn
	p := d.ensurePending()
	if a.gen == p.refused && a.canFail(d) {
		a.err = p.reason
	}
	p.actions = append(p.actions, a)
	if a.err != nil || d.shard.Passed(a.gen) {
		d.post()
	}
}

// post posts the session as a task to the client's event loop. The task runs the actions whose
// generation is committed. post does nothing if the task is already posted.
func (d *durableSession) post() {
	if !d.posted.Swap(true) {
		d.b.loops[d.c.loopIndex()].Post(d)
	}
}

// isCommitted reports whether all changes that the session waits for are committed and no action is
// pending. The caller must hold the client's mutex.
func (d *durableSession) isCommitted() bool { return len(d.actions()) == 0 && d.shard.Passed(d.gen) }

// Keep implements session.Journal. Like the other journal methods, it is called with the client's
// mutex held.
func (d *durableSession) Keep(o *session.SnapshotMessage) uint64 {
	if d.ending {
		return 0
	}
	delivery := cmp.Or(d.delivery, &noDeliveryContext)
	w := sessionstore.CommitWaiters{First: delivery.waiter, MayDelay: delivery.inBroadcast, Interleaved: delivery.inBroadcast}
	w.IsLeased = o.Token != 0
	held := o.QoS == 2 && o.PacketID != 0
	if held {
		w.Second, w.MayDelay = d, false
	}
	number, gen := d.shard.Keep(w, d.sid, d.last, o, delivery.origin, delivery.blob)
	if held {
		d.gen = gen
	}
	d.last = max(d.last, number)
	return number
}

// Assign implements session.Journal.
func (d *durableSession) Assign(number uint64, id uint16) {
	if !d.ending {
		d.gen = d.shard.Assign(sessionstore.CommitWaiters{First: d}, d.sid, number, id)
	}
}

// Received implements session.Journal.
func (d *durableSession) Received(number uint64, id uint16) {
	if !d.ending {
		d.gen = d.shard.Received(sessionstore.CommitWaiters{First: d}, d.sid, number, id)
	}
}

// Drop implements session.Journal.
func (d *durableSession) Drop(number uint64, id uint16, received bool) {
	if !d.ending {
		d.shard.Drop(sessionstore.CommitWaiters{MayDelay: id == 0 || received}, d.sid, number, id != 0, received)
	}
}

// Expect implements sessionstore.CommitWaiter.
func (d *durableSession) Expect() {}

// Done implements sessionstore.CommitWaiter. It is called when a generation has been committed or
// rejected, and schedules the actions that wait for it.
func (d *durableSession) Done(gen uint64, err error) (again bool) {
	if err != nil {
		d.c.mu.Lock()
		p := d.ensurePending()
		p.refused, p.reason = gen, err
		again = true
		for i := range p.actions {
			if a := &p.actions[i]; a.gen == gen && a.canFail(d) {
				a.err = err
			}
		}
		d.c.mu.Unlock()
	}
	d.post()
	return again
}

// RunTask runs the actions whose generation is committed. It is called on the event loop of the
// client's connection.
func (d *durableSession) RunTask(t *netpoll.Turn) {
	w := d.b.worker(t)
	d.posted.Store(false)
	c := d.c
	c.mu.Lock()
	for len(d.actions()) > 0 {
		p := d.pending
		a := p.actions[0]
		if a.err == nil && !d.shard.Passed(a.gen) {
			break
		}
		p.actions[0] = afterCommitAction{}
		p.actions = p.actions[1:]
		if d.applyLocked(w, &a) {
			continue
		}
		c.mu.Unlock()
		w.applyAction(d, &a)
		c.mu.Lock()
	}
	d.releasePending()
	c.mu.Unlock()
	w.afterAcks()
}

// applyLocked runs an action that needs the client's mutex, which the caller must hold. It returns
// false for other kinds of action, which applyAction handles.
func (d *durableSession) applyLocked(w *Worker, a *afterCommitAction) bool {
	c := d.c
	isConnected := a.conn != nil && a.conn == c.activeConn && a.conn.state == connLive
	switch a.kind {
	case actRelease:
		if a.err != nil && d.shard.Closed() {
			break // not a drop: the message is stored, or is routed to the shard's next owner
		}
		claim, lease := c.sess.UnresolvedClaim(a.id, a.number)
		if a.err != nil {
			lease.IsUnstored = true
			w.endLease(c, lease)
			c.sess.DropHeld(a.id, a.number) // the publisher has been notified of the failure
			c.pumpSoon(d.b)                 // the in-flight window has space again
		} else if claim != nil {
			claim.SetUnderWay(true)
			d.beginClaim(claim, a.id, a.number, false)
		} else if del, m, ok := c.sess.Release(w.turn.Now(), a.id, a.number); ok && c.activeConn != nil {
			w.Send(c, m, &del)
		}
	case actAck:
		if isConnected {
			a.conn.sendAck(w, a.packet, a.id, a.code)
		}
	case actConnack:
		a.conn.releaseConnack(a.number)
	default:
		return false
	}
	return true
}

// applyAction runs an action that must be called without the client's mutex.
func (w *Worker) applyAction(d *durableSession, a *afterCommitAction) {
	switch a.kind {
	case actConnect:
		a.conn.resumeHandshake(nil)
	case actReply:
		if a.conn != nil && a.conn.client == d.c && a.conn.state == connLive {
			a.reply.send(w, a.conn, a.reply.packet)
		}
	}
}

// storePubrel records that the client has released a QoS 2 packet identifier with PUBREL. The
// caller must hold the client's mutex.
func (d *durableSession) storePubrel(id uint16) {
	if !d.ending {
		d.gen = d.shard.ReleasePacketID(sessionstore.CommitWaiters{First: d}, d.sid, id)
	}
}

// sendAckAfterCommit sends an acknowledgement. For a durable session it is delayed until the
// session's earlier changes are committed. The caller must hold the client's mutex.
func (c *Connection) sendAckAfterCommit(w *Worker, kind mqtt.Type, id uint16, code mqtt.ReasonCode) {
	if d := c.client.durable; d != nil {
		d.ackLater(w, c, kind, id, code)
		return
	}
	c.sendAck(w, kind, id, code)
}

// ackLater sends an acknowledgement once all of the session's changes so far are committed. The
// caller must hold the client's mutex.
func (d *durableSession) ackLater(w *Worker, connection *Connection, kind mqtt.Type, id uint16, code mqtt.ReasonCode) {
	if d.isCommitted() {
		connection.sendAck(w, kind, id, code)
		return
	}
	d.runAfterCommit(afterCommitAction{kind: actAck, packet: kind, id: id, code: code})
}

// errLowDisk refuses a new durable session or subscription when the disk is nearly full. The
// remaining space is reserved for operations that free space.
var errLowDisk = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: "the disk is nearly full: cannot store new sessions or subscriptions"}

// LacksSpaceForLease reports whether a QoS 2 message from a queue or a backlog must wait, because
// the session would have to store it first. The caller must hold the client's mutex.
func (w *Worker) LacksSpaceForLease(c *Client) bool {
	return c.durable != nil && !w.b.sessions.HasRoomForLeased()
}

// lacksSpaceForFilter reports whether there is too little free disk space to add a subscription to
// the client's durable session. The caller must hold c.mu.
func (w *Worker) lacksSpaceForFilter(c *Client, filter string) bool {
	return c.durable != nil && c.sess.Subscription(filter) == nil && !w.b.sessions.Grow(len(filter))
}

// RecordSubscribe traces a new or replaced subscription, and stores it if the session is durable.
// group is the consumer group of a queue subscription. The caller must hold the client's mutex.
func (c *Client) RecordSubscribe(w *Worker, s *session.Subscription, group string) {
	if w.traced() {
		w.traceEvent(c.activeConn, insight.TraceEvent{What: "subscribed", Client: c.id(), Topic: s.Filter, QoS: s.QoS})
	}
	d := c.durable
	if d == nil || d.ending {
		return
	}
	d.flushHeader() // so that the SUBACK waits for the rights that allowed the subscription
	o := s.SubOptions
	o.Retained = c.hasPendingRetained(s.Filter)
	d.gen = d.shard.Subscribe(sessionstore.CommitWaiters{First: d}, d.sid, s.Filter, &o, group)
	w.MarkDirty()
}

// recordUnsubscribe stores the removal of a subscription if the session is durable. The caller must
// hold c.mu.
func (c *Client) recordUnsubscribe(w *Worker, filter string) {
	if d := c.durable; d != nil && !d.ending {
		d.gen = d.shard.Unsubscribe(sessionstore.CommitWaiters{First: d}, d.sid, filter)
		w.MarkDirty()
	}
}

// deferredSuback is a SUBACK or UNSUBACK that waits for a commit.
type deferredSuback struct {
	packet encodedPacket
	done   func(*Connection, *Worker) // called after the packet is sent; may be nil
}

// encodedPacket is a packet that is already encoded.
type encodedPacket []byte

func (e encodedPacket) Append(dst []byte, _ mqtt.Version) []byte { return append(dst, e...) }

// replyAfterCommit sends a SUBACK or UNSUBACK once all of the session's changes so far are
// committed. After that it calls the done callback, which may be nil.
func (c *Connection) replyAfterCommit(w *Worker, p encodablePacket, done func(*Connection, *Worker)) {
	client := c.client
	if client.hasFlag(isDurable) {
		client.mu.Lock()
		d := client.durable
		waits := d != nil && !d.isCommitted()
		if waits {
			d.runAfterCommit(afterCommitAction{kind: actReply, reply: &deferredSuback{p.Append(nil, c.version), done}})
		}
		client.mu.Unlock()
		if waits {
			return
		}
	}
	(&deferredSuback{done: done}).send(w, c, p)
}

func (s *deferredSuback) send(w *Worker, connection *Connection, p encodablePacket) {
	connection.sendPacket(w, p)
	if s.done != nil {
		s.done(connection, w)
	}
}
