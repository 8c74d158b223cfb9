package broker

import (
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// Publication holds the state of one message while it is being published. The caller obtains it
// from Worker.Begin and sets any options. Each stage (retain, route, deliver, capture) then reads
// the fields it needs.
//
// A worker publishes one message at a time and reuses a single Publication. The method values that
// serve as callbacks, such as the deliver field, are created only once, to avoid allocating
// closures per message.
type Publication struct {
	w *Worker
	m *message.Message // its bytes may be borrowed from a read buffer

	acknowledged bool // the publisher receives the outcome and can resend the message
	// lastAttempt is set if no publisher would resend the message after a failure. That is the case
	// for a will message. It is also the case for a shared subscription message that is reassigned
	// because the member it was meant for has left the group.
	lastAttempt bool
	ticket      session.AckTicket // 0 unless the publisher waits for an acknowledgement
	waits       bool              // the acknowledgement waits until the message is on disk
	pending     *pendingAck       // tracks outstanding writes; nil until there is one
	inOutbox    bool              // the message was written to the outbox and is routed later
	captured    bool              // at least one queue captures the message
	forwarded   bool              // the message was forwarded to other nodes
	// version orders a topic's retained messages across the cluster. It is 0 if the message is not
	// retained or the node is standalone.
	version  uint64
	fromPeer bool // sent by a peer; that peer retries a failed shared subscription delivery

	// Position in the publisher's outbox; nil if the message is not from one.
	origin   *sessionstore.OutboxOrigin
	reserved *reservedSpace // space reserved for an outbox message; may be nil
	// maybeDuplicate is set if the message may have been routed before. Shards detect a duplicate
	// by its outbox position.
	maybeDuplicate bool
	// inherited is set if the message may already have been routed by a previous owner of the
	// publisher's shard. In that case, members of shared subscription groups may already have
	// received the message.
	inherited bool
	// shards is a bit mask of the shards whose durable sessions receive the message. It is usually
	// allShards.
	shards uint64
	// durableOnly skips non-durable sessions, which have already received the message.
	durableOnly bool
	blob        *sessionstore.MessageBlob // stored copy shared by all sessions; usually nil
	// The avoid field is a client that has left a shared subscription group. That client must not
	// be picked to receive the message.
	avoid     *Client
	delivered localDeliveryState   // cached result of wasDelivered
	retries   *willShardDeliveries // per-shard waiters created by waiterIn

	matched     bool   // whether matches is valid for this message
	premerged   bool   // matches holds a set from the match cache, not sets of the router
	localShards uint64 // bit mask of the shards that this node served at match time
	matches     topic.Matches[subscription]
	missing     int // durable subscriptions that matchesDurable still has to find
	cache       *matchCache
	cacheFill   *matchCacheEntry // cache entry to fill with the match result; usually nil
	merged      overlapMerger
	plain       encodedPublishCache
	burst       burstState
	filters     []string // scratch buffer for listMatchedFilters

	// Method values, bound once to avoid allocations.
	deliver, merge, isOnline, isEligible, isDurable func(*subscription) bool
}

func newPublication(w *Worker) *Publication {
	p := &Publication{w: w}
	p.merged.index = make(map[*Client]int)
	p.deliver, p.merge = p.deliverTo, p.merged.add
	p.isOnline, p.isEligible, p.isDurable = p.isOnlineMember, p.isEligibleMember, p.countDurable
	return p
}

// Begin resets the worker's Publication for message m and returns it. The previous publication
// becomes invalid.
func (w *Worker) Begin(m *message.Message) *Publication {
	p := w.current
	p.m = m
	p.acknowledged, p.waits, p.pending, p.inOutbox, p.captured, p.version, p.fromPeer = false, false, nil, false, false, 0, false
	p.origin, p.maybeDuplicate, p.inherited, p.shards, p.durableOnly, p.avoid, p.delivered, p.matched = nil, false, false, allShards, false, nil, deliveryUnchecked, false
	p.cacheFill, p.lastAttempt, p.retries, p.forwarded, p.reserved, p.ticket = nil, false, nil, false, nil, 0
	p.plain.reset()
	return p
}

// Inherited reports whether the message may already have been routed by a previous owner of the
// publisher's shard. If so, members of shared subscription groups may already have received the
// message.
func (p *Publication) Inherited() bool { return p.inherited }

// LastAttempt reports whether the message has no publisher that would resend it after a failure.
func (p *Publication) LastAttempt() bool { return p.lastAttempt }

// Message returns the message being published.
func (p *Publication) Message() *message.Message { return p.m }

// Waiter returns the waiter to notify when a destination has stored the message, or nil if no
// confirmation is needed.
func (p *Publication) Waiter() sessionstore.CommitWaiter {
	if p.m.QoS == 0 {
		return nil
	}
	return p.waiter()
}
