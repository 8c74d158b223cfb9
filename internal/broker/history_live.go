package broker

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/replay"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/topic"
)

// This file handles live messages for clients that have a replay from history. See historyRewind
// for the overall design.

// maxOverlapSearch is the maximum number of a client's replays that are matched against one
// message.
const maxOverlapSearch = 32

// deliverWithReplay delivers the message to c in place of deliverLocked. It is used if s requested
// a replay, or if c has an unfinished replay. The caller must hold c.mu.
func (p *Publication) deliverWithReplay(c *Client, s *subscription) {
	w, h := p.w, replay.Held{Message: p.m, Options: s.SubOptions}
	r := rewindOf(s)
	h.Own = r != nil
	if h.Own {
		// Detach the replay from the options. Otherwise the session would try to return undelivered
		// messages to the replay, as if the replay were a queue.
		h.Options.More = nil
	} else if _, shared := sharedSource(s); !shared {
		r = c.findOverlappingReplay(p.m.Topic)
	}
	// The delivery context describes the current message, but the calls below may store older,
	// buffered messages. Clear it for those calls, and restore it for the current message.
	var current deliveryContext
	d := c.durable
	if d != nil {
		current = d.endDelivery()
	}
	if r != nil && r.intercept(w, h) {
		return
	}
	if min(h.Message.QoS, h.Options.QoS) > 0 {
		c.limitDeferred(w, r)
	}
	if d != nil {
		if r != nil && r.prefix != "" {
			current.blob = nil // the topic differs, so deliverLive finds another blob
		}
		*d.beginDelivery(w) = current
		defer d.endDelivery()
	}
	c.deliverLive(w, r, &h)
}

// findOverlappingReplay returns an unfinished replay whose filter matches the given topic name, or
// nil if there is none. It considers only replays that have no topic prefix. To bound the
// publisher's work, it tests at most maxOverlapSearch replays, and assumes that any further replay
// matches. The caller must hold c.mu.
func (c *Client) findOverlappingReplay(name []byte) (found *historyRewind) {
	for i, r := range c.readRare().rewinding {
		if r.prefix == "" && (i >= maxOverlapSearch || topic.Match([]byte(r.s.Filter), name)) {
			found = r
			if r.defersLive() || i >= maxOverlapSearch {
				break
			}
		}
	}
	return found
}

// intercept returns true if a live message must not enter the session now. The message is then
// buffered, left for the replay to deliver, or dropped (QoS 0 only).
func (r *historyRewind) intercept(w *Worker, h replay.Held) bool {
	c, qos0 := owner(r.s), min(h.Message.QoS, h.Options.QoS) == 0
	if h.Options.NoLocal && h.Message.Sender == c.sess.Sender() {
		return false // the session skips it because of No Local
	}
	if r.phase == awaitingBoundary && r.held.IsFull() {
		r.forceBoundary(w)
	}
	if r.phase == awaitingBoundary {
		h.Own = h.Own && !r.replaced
		if h.Own || qos0 {
			r.held.Add(h)
		}
		return h.Own || qos0
	}
	if h.Own && r.precedesBoundary(w, h.Message.Stamp) {
		if !r.replaced {
			return true
		}
		h.Own = false
	}
	switch {
	case !qos0:
		return false
	case h.Own && w.turn.Awake() <= r.roundEndUntil && r.roundEnd.Covers(h.Message.Stamp):
		return true
	case r.phase == isLive || r.phase == isOver:
		return false
	case r.holding && c.activeConn != nil && !r.held.IsFull():
		r.held.Add(h)
		return true
	// The buffered messages are being sent, but the client cannot keep up and this message cannot
	// be buffered. End the replay, so that the session's normal limits apply.
	case r.phase == draining:
		r.goLive(w)
		return false
	}
	r.stopHolding(w)
	if h.Own {
		w.reportClientDrop(c, h.Message, drop.ReplayOverflow)
	}
	return h.Own
}

// precedesBoundary reports whether a message was published before the boundary, and so before the
// SUBACK. Such a message is delivered from the history.
//
// A node that did not report its time gets Boundary.Default as its boundary, but that node's clock
// cannot be compared with this value. That node's boundary is then moved back to the time of the
// node's first live message. However, the boundary always stays after the messages from that node
// that have already been replayed.
func (r *historyRewind) precedesBoundary(w *Worker, stamp message.NodeTimestamp) bool {
	b, node := r.Boundary, stamp.Node()
	if b == nil || stamp == 0 || w.turn.Awake() > r.boundaryUntil {
		return false
	}
	if _, named := b.Times[node]; !named {
		b.Times[node] = min(b.Default, max(stamp.Time(), r.Sent[node]))
		if r.phase < draining {
			r.storeBookmark()
			w.MarkDirty()
		}
	}
	return b.Times.Covers(stamp)
}

// limitDeferred interrupts a connected client's replays if too many live messages are queued behind
// those replays. That is the case when the session's queue exceeds both the session's limits and
// the hold limit. limitDeferred is called before a QoS 1 or 2 message is queued; r is the replay
// that this message must wait for, or nil. The caller must hold c.mu.
func (c *Client) limitDeferred(w *Worker, r *historyRewind) {
	if c.activeConn == nil || !c.sess.Deferring() && (r == nil || !r.defersLive()) {
		return
	}
	n, bytes := c.sess.Backlog()
	maxMessages, maxBytes := c.sess.QueueLimits()
	if n <= maxMessages && bytes <= maxBytes || bytes+n*replay.Overhead < w.b.history.held.Limit() {
		return
	}
	for _, r := range slices.Clone(c.readRare().rewinding) {
		switch {
		case !r.defersLive():
		case r.phase == draining: // all history has been sent, so there is no gap
			r.goLive(w)
		default:
			r.interrupt(w)
		}
	}
}

// deliverLive delivers a live message to the session. r is the replay that must finish before the
// message is sent, or nil. The caller must hold c.mu.
func (c *Client) deliverLive(w *Worker, r *historyRewind, h *replay.Held) {
	m := h.Message
	if r != nil && r.prefix != "" {
		m = &message.Message{
			Topic: append([]byte(r.prefix), m.Topic...), Props: m.Props, Payload: m.Payload, Expires: m.Expires,
			Sender: m.Sender, Stamp: m.Stamp, Author: m.Author, QoS: m.QoS, Retain: m.Retain,
		}
		defer m.Return()
		var release func()
		m, release = w.shareIfLarge(c, m, h.Options.QoS)
		defer release()
	}
	var d session.Delivery
	if r != nil && r.defersLive() && min(m.QoS, h.Options.QoS) > 0 {
		d = c.sess.Defer(w.turn.Now(), m, &h.Options)
	} else {
		d = c.sess.Deliver(w.turn.Now(), m, &h.Options, w.Ready(c))
	}
	w.Send(c, m, &d)
	if m.Retain && d.Verdict != session.Dropped {
		c.readRare().sentDuringReplay.add(w.b, m.Topic)
	}
	if d.Evicted == 0 && d.Reason != session.QueueFull {
		return
	}
	for _, r := range c.readRare().rewinding {
		if !r.Overflowed {
			r.Overflowed = true
			r.storeBookmark()
		}
	}
}

// sendHeld delivers a held message to the session, or drops it if the client is no longer
// authorized to receive it.
func (r *historyRewind) sendHeld(w *Worker, h *replay.Held) {
	c, reach := owner(r.s), session.ReachSome
	if h.Own {
		reach = r.s.Reach
	}
	if reach != session.ReachAll && !c.mayReceive(reach, h.Message.Topic) {
		w.reportClientDrop(c, h.Message, drop.NotAuthorized)
		return
	}
	c.deliverLive(w, r, h)
}

// drainHeld sends up to rewindStep buffered live messages, as long as the client can accept them.
func (r *historyRewind) drainHeld(w *Worker) {
	held, n := r.held.Messages(), 0
	for ; n < min(len(held), rewindStep) && r.writable(w); n++ {
		r.sendHeld(w, &held[n])
	}
	r.held.Release(n)
	if n == len(held) {
		r.goLive(w)
	} else if n == rewindStep {
		r.schedule()
	}
}

// flushHeld delivers all held messages to the session at once.
func (r *historyRewind) flushHeld(w *Worker) {
	r.held.Filter(func(h *replay.Held) bool {
		r.sendHeld(w, h)
		return false
	})
}

// stopHolding drops the buffered live QoS 0 messages, because the next pass over the history will
// read the same messages from the history. Buffered messages that also match another subscription
// are sent now instead of being dropped.
func (r *historyRewind) stopHolding(w *Worker) {
	r.holding = false
	r.held.Filter(func(h *replay.Held) bool {
		if h.Own {
			w.reportClientDrop(owner(r.s), h.Message, drop.ReplayOverflow)
		} else {
			r.sendHeld(w, h)
		}
		return false
	})
}

// reportHeldLost reports the held messages as dropped when the session ends or leaves this node.
func (r *historyRewind) reportHeldLost() {
	for _, h := range r.held.Messages() {
		r.b.drops.Report(clientDrop(owner(r.s), h.Message, drop.SessionEnded))
	}
}
