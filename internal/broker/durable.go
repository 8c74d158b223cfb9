package broker

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file and its neighbours make sessions outlive the process (package sessionstore):
//
//	durable.go            what a client with a durable session has, and does once that is on disk
//	durable_lifecycle.go  when sessions begin to be durable, change and end
//	publish_ack.go        acknowledgements that wait for the disk, or for queues
//	durable_qos2.go       QoS 2 from a durable session: through the outbox, exactly once
//	durable_restore.go    the start of a node
//
// What is decided under a client's lock is appended to the client's shard under the same lock, by
// the session itself where it is about messages (session.Journal). The shard's lock is taken last
// of all. A turn proposes what was appended to any shard when it ends. No loop waits for the disk:
// what depends on it (PUBACK, PUBREL, a PUBLISH of QoS 2, ...) is done by mail when it is there, in
// the order in which it was decided.

// durableSession is the part of a client that stores its durable session. It is the session's
// journal, and a sessionstore.CommitWaiter for what its own shard stores. Guarded by the client's
// mutex but for what is constant or atomic.
type durableSession struct {
	// constant
	b     *Broker
	c     *Client
	shard *sessionstore.Shard
	sid   uint64

	posted atomic.Bool // mail to carry out what is due is on its way

	last    uint64 // the number of the last message that was kept
	gen     uint64 // the last generation that this waits for
	after   []afterCommitAction
	refused uint64 // the last generation that was refused, and why
	reason  error
	ending  bool // the session's end has been stored; nothing else is
	changed bool // by a SUBSCRIBE or UNSUBSCRIBE that was not answered yet
	// will and expiry are what the state knows of the session: that it has a will, and its expiry
	// interval.
	will   bool
	expiry uint32

	// lane is the loop that routes what the client puts into the outbox, routing how many of that
	// it has still to route.
	lane    int
	routing atomic.Int32

	// waiter and place concern what is being delivered to the session.
	waiter sessionstore.CommitWaiter
	place  *sessionstore.OutboxOrigin
	blob   *sessionstore.MessageBlob
	// departure takes what is dropped while others are to have it; nil as a rule.
	departure *deferredSessionCleanup
}

// afterCommitAction is something to do once a generation of the shard's commands is on disk.
type afterCommitAction struct {
	kind   afterCommitKind
	packet mqtt.Type // of actAck
	code   mqtt.ReasonCode
	id     uint16
	gen    uint64      // that it waits for
	number uint64      // of the message of actRelease
	link   *Connection // that it is for; it may be gone by then
	err    error       // it was refused
	reply  *deferredSuback
}

type afterCommitKind uint8

const (
	actRelease afterCommitKind = iota // send a PUBLISH of QoS 2
	actAck                            // send an acknowledgement
	actReply                          // send SUBACK or UNSUBACK
	actConnack                        // let CONNACK go, and what is behind it
	actConnect                        // let a connection have the client
)

// refusable tells whether an action is off when the disk refuses what it waits for. What takes
// away, and what lets a client come, is not refused.
func (k afterCommitKind) refusable() bool { return k == actRelease }

// later has an action done when what has been stored so far is on disk, after those before it. The
// caller holds c.mu.
func (d *durableSession) later(a afterCommitAction) {
	a.gen, a.link = d.gen, d.c.link
	if a.gen == d.refused && a.kind.refusable() {
		a.err = d.reason
	}
	d.after = append(d.after, a)
	if a.err != nil || d.shard.Passed(a.gen) {
		d.post()
	}
}

// post has Mail called.
func (d *durableSession) post() {
	if !d.posted.Swap(true) {
		d.b.loops[d.c.loop.Load()].Post(d)
	}
}

// settled tells whether everything that something of this client waits for is on disk. The caller
// holds c.mu.
func (d *durableSession) settled() bool { return len(d.after) == 0 && d.shard.Passed(d.gen) }

// Keep implements session.Journal, and is called under the client's lock, as its other methods are.
func (d *durableSession) Keep(o *session.SnapshotMessage) uint64 {
	if d.ending {
		return 0
	}
	source := ""
	if o.More != nil {
		if from, ok := o.More.Source.(*sharedSubscriptionSource); ok {
			source = from.whole
		}
	}
	w := sessionstore.CommitWaiters{First: d.waiter}
	held := o.QoS == 2 && o.PacketID != 0
	if held {
		w.Second = d
	}
	number, gen := d.shard.Keep(w, d.sid, d.last, o, source, d.place, d.blob)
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
	if d.departure != nil {
		d.departure.dropped = append(d.departure.dropped, droppedMessage{number, id, received})
	} else if !d.ending {
		d.shard.Drop(sessionstore.CommitWaiters{Rests: id == 0 || received}, d.sid, number, id != 0, received)
	}
}

// Expect implements sessionstore.CommitWaiter.
func (d *durableSession) Expect() {}

// Done implements sessionstore.CommitWaiter: some of what the actions wait for is on disk, or was
// refused.
func (d *durableSession) Done(gen uint64, err error) (again bool) {
	if err != nil {
		d.c.mu.Lock()
		d.refused, d.reason = gen, err
		again = true
		for i := range d.after {
			if a := &d.after[i]; a.gen == gen && a.kind.refusable() {
				a.err = err
			}
		}
		d.c.mu.Unlock()
	}
	d.post()
	return again
}

// Mail carries out the actions that are due, on the loop of the client's connection.
func (d *durableSession) Mail(t *netpoll.Turn) {
	w := d.b.worker(t)
	d.posted.Store(false)
	c := d.c
	c.mu.Lock()
	for len(d.after) > 0 {
		a := d.after[0]
		if a.err == nil && !d.shard.Passed(a.gen) {
			break
		}
		d.after[0] = afterCommitAction{}
		if d.after = d.after[1:]; len(d.after) == 0 {
			d.after = nil
		}
		if d.short(w, &a) {
			continue
		}
		c.mu.Unlock()
		w.applyAction(d, &a)
		c.mu.Lock()
	}
	c.mu.Unlock()
	w.MarkDirty()
}

// short does an action that needs the client's lock, which the caller holds; false when it is none.
func (d *durableSession) short(w *Worker, a *afterCommitAction) bool {
	c := d.c
	there := a.link != nil && a.link == c.link && a.link.state == linkLive
	switch a.kind {
	case actRelease:
		if a.err != nil {
			c.sess.DropHeld(a.id, a.number) // its sender was told that it was refused
		} else if del, m, ok := c.sess.Release(w.turn.Now(), a.id, a.number); ok && c.link != nil {
			w.Send(c, m, &del)
		}
	case actAck:
		if there {
			a.link.sendAck(w, a.packet, a.id, a.code)
		}
	case actConnack:
		a.link.conn.Uncork()
	default:
		return false
	}
	return true
}

// applyAction does one that takes locks itself.
func (w *Worker) applyAction(d *durableSession, a *afterCommitAction) {
	switch a.kind {
	case actConnect:
		a.link.conn.Loop().Post(&sessionTakeover{c: d.c, to: a.link, back: true})
	case actReply:
		if a.link != nil && a.link.client == d.c && a.link.state == linkLive {
			a.reply.send(w, a.link, a.reply.packet)
		}
	}
}

// free stores that the client has released a packet identifier of QoS 2. The caller holds c.mu.
func (d *durableSession) free(id uint16) {
	if !d.ending {
		d.gen = d.shard.Free(sessionstore.CommitWaiters{First: d}, d.sid, id)
	}
}

// sendSettled sends an acknowledgement at once, or for a durable session when what led to it is on
// disk. The caller holds the client's mutex.
func (c *Connection) sendSettled(w *Worker, kind mqtt.Type, id uint16, code mqtt.ReasonCode) {
	if d := c.client.durable; d != nil {
		d.ackLater(w, c, kind, id, code)
		return
	}
	c.sendAck(w, kind, id, code)
}

// ackLater sends an acknowledgement when what has been stored so far is on disk. The caller holds
// c.mu.
func (d *durableSession) ackLater(w *Worker, l *Connection, kind mqtt.Type, id uint16, code mqtt.ReasonCode) {
	if d.settled() {
		l.sendAck(w, kind, id, code)
		return
	}
	d.later(afterCommitAction{kind: actAck, packet: kind, id: id, code: code})
}

// setRetained is what sessionstore.Shard.Retain calls on a node that is alone.
func (b *Broker) setRetained(m *message.Message) (version uint64, err error) {
	return 0, b.retained.Set(m)
}

// errScarce refuses who would add to what is kept while the rest of the disk is left to those who
// make room.
var errScarce = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: "the disk is nearly full: no session or subscription can be kept"}

// scarce tells whether a client must not have another subscription kept. The caller holds c.mu.
func (w *Worker) scarce(c *Client, filter string) bool {
	return c.durable != nil && c.sess.Subscription(filter) == nil && !w.b.sessions.Grow(len(filter))
}

// Subscribed notes a subscription that was made; group is that of a consumer. The caller holds
// c.mu.
func (c *Client) Subscribed(w *Worker, s *session.Subscription, group string) {
	if w.traced() {
		w.note(c.link, TraceEvent{What: "subscribed", Client: c.id(), Topic: s.Filter, QoS: s.QoS})
	}
	d := c.durable
	if d == nil || d.ending {
		return
	}
	o := s.SubOptions
	o.Retained = c.owes(s.Filter)
	d.gen, d.changed = d.shard.Subscribe(sessionstore.CommitWaiters{First: d}, d.sid, s.Filter, &o, group), true
	w.MarkDirty()
}

// unsubscribed notes that a subscription was taken back. The caller holds c.mu.
func (c *Client) unsubscribed(w *Worker, filter string) {
	if d := c.durable; d != nil && !d.ending {
		d.gen, d.changed = d.shard.Unsubscribe(sessionstore.CommitWaiters{First: d}, d.sid, filter), true
		w.MarkDirty()
	}
}

// deferredSuback is the answer to a SUBSCRIBE or UNSUBSCRIBE that waits for the disk.
type deferredSuback struct {
	packet encodedPacket
	then   func(*Connection, *Worker) // what goes on after it; nil for nothing
}

// encodedPacket is a packet that is encoded already.
type encodedPacket []byte

func (e encodedPacket) Append(dst []byte, _ mqtt.Version) []byte { return append(dst, e...) }

// answerSaved answers a SUBSCRIBE or UNSUBSCRIBE when what it changed is on disk, and calls then.
func (c *Connection) answerSaved(w *Worker, p encodablePacket, then func(*Connection, *Worker)) {
	client := c.client
	if client.is(isDurable) {
		client.mu.Lock()
		d := client.durable
		waits := d != nil && d.changed
		if waits {
			d.changed = false
			d.later(afterCommitAction{kind: actReply, reply: &deferredSuback{p.Append(nil, c.version), then}})
		}
		client.mu.Unlock()
		if waits {
			return
		}
	}
	(&deferredSuback{then: then}).send(w, c, p)
}

func (r *deferredSuback) send(w *Worker, l *Connection, p encodablePacket) {
	l.sendPacket(w, p)
	if r.then != nil {
		r.then(l, w)
	}
}
