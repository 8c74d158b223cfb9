package broker

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// Every PUBLISH has exactly one outcome:
//
//   - Rejected: no subscriber, retained store, queue or history has seen the message.
//   - Accepted: every destination has it.
//   - Unknown: some destinations may have it. The connection closes without an acknowledgement.
//
// Publication.admit decides whether to reject a message, before the message reaches any
// destination. Destinations must store an admitted message even if they have reached a limit in the
// meantime. If a destination fails anyway, AckTarget.outcome converts the error to the unknown
// outcome.

// admit returns the reason to reject a client's message to an ordinary (non-queue) topic, or nil.
// capture is nil if no queue captures the topic. admit has no side effects.
//
// A QoS 0 message is always admitted, because it has no acknowledgement that could report a
// rejection. A destination that cannot store the message reports a drop.
func (p *Publication) admit(publisher *Client, capture QueueCapture) error {
	if p.m.QoS == 0 {
		return nil
	}
	if p.w.b.MemoryRefusal().Includes(p.m.Topic) && p.matchesPersistent() {
		return ErrMemoryFull
	}
	if err := p.checkSessionStore(publisher); err != nil {
		return err
	}
	if peers := p.w.peers; peers != nil {
		if err := peers.CheckPeers(p.m); err != nil {
			return err
		}
	}
	if capture != nil {
		return capture.Admit()
	}
	return nil
}

// HasSubscribers reports whether a subscription on any node matches a topic name. A shared
// subscription counts only if counts returns true for its group. The QoS 0 subscription of an
// offline session receives nothing, but only a standalone node can rule it out.
func (w *Worker) HasSubscribers(name []byte, counts func(SharedGroupKey) bool) bool {
	matches := &w.events.to
	w.b.router.Match(name, matches)
	defer matches.Reset()
	for _, set := range matches.Sets {
		for s := range set.Each {
			if s.QoS > 0 || owner(s).hasFlag(online) {
				return true
			}
		}
	}
	return slices.ContainsFunc(matches.Groups, func(g *SharedGroup) bool { return counts(SharedGroupKey{g.Name, g.Filter}) }) ||
		w.peers != nil && w.peers.HasSubscribers(name, counts)
}

// anyGroup is an argument of HasSubscribers.
func anyGroup(SharedGroupKey) bool { return true }

// matchesPersistent reports whether a persistent session on this node may have to keep the message.
// Without a session store, it cannot identify persistent sessions, so any matching subscription
// counts.
func (p *Publication) matchesPersistent() bool {
	if p.w.b.sessions != nil {
		return p.matchesDurable(1)
	}
	p.match()
	return p.countMatches()+len(p.matches.Groups) > 0
}

// checkSessionStore returns an error if this node's session store must hold the message and cannot,
// because the disk is low or the message exceeds the size of a log entry.
func (p *Publication) checkSessionStore(publisher *Client) error {
	store, m := p.w.b.sessions, p.m
	if store == nil || m.Retain && len(m.Payload) == 0 { // clearing a retained message frees space
		return nil
	}
	// A retained message or an outbox message must fit in a log entry. In a cluster, so must a
	// message for durable subscribers. A standalone node can store such a message in pieces, so any
	// size fits there.
	if !store.Fits(m.Size()) && (m.Retain || p.needsOutbox(publisher) || store.Shared() && p.matchesDurable(1)) {
		return sessionstore.ErrTooLarge
	}
	if store.Full() && (m.Retain || m.QoS == 2 && publisher.hasFlag(isDurable) || p.matchesDurable(1)) {
		return sessionstore.ErrFull
	}
	return nil
}

// needsOutbox reports whether the message must be stored in the publisher's outbox before it is
// routed. That is the case for a QoS 2 message from a durable session if any destination may store
// it.
func (p *Publication) needsOutbox(publisher *Client) bool {
	return p.m.QoS == 2 && publisher.hasFlag(isDurable) && (p.m.Retain || p.captured || p.w.b.sessions.Shared() || p.matchesDurable(1))
}

// reservedSpace is space in the retained store and in queues that is held for an admitted message
// while it is written to the outbox. A nil *reservedSpace holds nothing.
type reservedSpace struct {
	retained retained.Reservation
	queues   func() // releases the space in queues; nil if there is none
}

// reserveSpace reserves space for a message that enters the outbox. It returns retained.ErrFull if
// the retained store is full.
func (p *Publication) reserveSpace(capture QueueCapture) (r *reservedSpace, err error) {
	if !p.m.Retain && capture == nil {
		return nil, nil
	}
	r = new(reservedSpace)
	if p.m.Retain {
		err = p.w.b.Tenants.admitRetained(p.m)
		if err == nil {
			r.retained, err = p.w.b.Retained.store.Reserve(p.m)
		}
		if err != nil {
			p.w.Count(RetainedRefused, 1)
			return nil, err
		}
	}
	if capture != nil {
		r.queues = capture.Reserve()
	}
	return r, nil
}

// release frees the remaining reserved space. It must be called exactly once.
func (r *reservedSpace) release() {
	if r == nil {
		return
	}
	r.retained.Release()
	if r.queues != nil {
		r.queues()
	}
}

// outcome converts a destination's result into the result for the publisher. An error for an
// admitted message becomes an unknown outcome rather than a rejection, because other destinations
// may have the message.
func (t AckTarget) outcome(r PublishResult) PublishResult {
	if t.admitted && r.Answer.Code.IsError() || t.repeated && isTemporary(r.Answer.Code) {
		r.Unknown = true
	}
	return r
}
