package broker

import (
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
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
	broadcastStart instant // broadcast.start; 0 unless this is the publication of a broadcast pass

	w *Worker
	publicationState

	blob *sessionstore.MessageBlob // stored copy shared by all sessions; nil outside of route

	// The result of matching, which is valid while publicationState.matched is true.
	matches     topic.Matches[subscription]
	premerged   bool   // matches holds a set from the match cache, not sets of the router
	localShards uint64 // bit mask of the shards that this node served at match time

	// Buffers and caches that outlast a message.
	missing int // durable subscriptions that matchesDurable still has to find
	cache   *matchCache
	merged  overlapMerger
	plain   encodedPublishCache
	burst   burstState
	filters []string // scratch buffer for listMatchedFilters

	backlogBuffer []*queues.Queue // memory for publicationState.backlogs
	writes        []*shardWrite   // the results of writeTo; empty outside of route

	// Method values, bound once to avoid allocations.
	deliver, merge, hasRoom, isOnline, isEligible, isDurable func(*subscription) bool
}

// publicationState is the part of a Publication that belongs to one message.
type publicationState struct {
	m      *message.Message // its bytes may be borrowed from a read buffer
	sender senderKind
	repeat repeatKind

	// The acknowledgement.
	ticket  session.AckTicket // 0 unless the publisher waits for an acknowledgement
	waits   bool              // the acknowledgement waits until the message is on disk
	pending *pendingAck       // tracks outstanding writes; nil until there is one
	routing *reliableRouting  // set for a will or an event that is in no outbox
	will    *reliableRouting  // set for a retained will

	// Position in the publisher's outbox; nil if the message is not from one.
	origin   *sessionstore.OutboxOrigin
	reserved *reservedSpace // space reserved for an outbox message; may be nil
	// version orders a topic's retained messages across the cluster. It is 0 if the message is not
	// retained or the node is standalone.
	version uint64
	// connection is the number of the client connection from which the message was just read, or 0.
	connection uint64
	// writesAhead is set for a status that must be on disk before it is routed.
	writesAhead bool

	// shards is a bit mask of the shards whose durable sessions receive the message. It is usually
	// allShards.
	shards uint64
	// durableOnly skips non-durable sessions, which have already received the message.
	durableOnly bool
	// The avoid field is a client that has left a shared subscription group. That client must not
	// be picked to receive the message.
	avoid *Client
	// backlogs lists the backlogs that the caller stores the message in. Routing skips their
	// groups. They are looked up only once, because one may be created at any time.
	backlogs     []*queues.Queue
	backlogIndex map[SharedGroupKey]bool // built on demand if there are many

	// What routing has found or done so far.
	matched   bool   // Publication.matches is valid for this message
	unloaded  uint64 // bit mask of the shards that have subscribers left to load
	postponed postponement
	cacheFill *matchCacheEntry   // cache entry to fill with the match result; usually nil
	delivered localDeliveryState // cached result of wasDelivered
	inOutbox  bool               // the message was written to the outbox and is routed later
	captured  bool               // at least one queue captures the message
	forwarded bool               // the message was forwarded to other nodes
}

// senderKind says which party resends a message after a failure.
type senderKind uint8

const (
	// senderBroker: the broker repeats the message if it must, as for a recovered outbox.
	senderBroker senderKind = iota
	senderClient            // the publisher receives the outcome and can resend the message
	senderPeer              // the peer retries a failed shared subscription delivery
	// senderGone: the message is not resent. That is the case for a will, an event, and a shared
	// subscription message that is reassigned because its member has left the group.
	senderGone
)

// repeatKind says whether a message may have been routed before. Each kind includes the ones before
// it.
type repeatKind uint8

const (
	firstRouting  repeatKind = iota
	maybeRepeated            // shards detect a duplicate by its outbox position
	// maybeInherited: a previous owner of the publisher's shard may have routed the message.
	maybeInherited
)

// setOrigin sets the outbox position by which shards detect that they already have the message.
func (p *publicationState) setOrigin(origin *sessionstore.OutboxOrigin) {
	p.origin, p.repeat = origin, max(p.repeat, maybeRepeated)
}

func newPublication(w *Worker) *Publication {
	p := &Publication{w: w}
	p.merged.index = make(map[*Client]int)
	p.deliver, p.merge = p.deliverTo, p.merged.add
	p.hasRoom = p.isMemberWithRoom
	p.isOnline = p.isOnlineMember
	p.isEligible = p.isEligibleMember
	p.isDurable = p.countDurable
	return p
}

// Begin resets the worker's Publication for message m and returns it. The previous publication
// becomes invalid.
func (w *Worker) Begin(m *message.Message) *Publication {
	p := w.current
	p.publicationState = publicationState{m: m, shards: allShards}
	p.plain.reset()
	return p
}

// LastAttempt reports whether the message has no publisher that would resend it after a failure.
func (p *Publication) LastAttempt() bool { return p.sender == senderGone }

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
