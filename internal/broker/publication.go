package broker

import (
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// Publication is one message on its way to everybody who is to have it. Whoever publishes begins
// one with Worker.Begin and says what is special about it; each step (retain, route, deliver,
// capture) takes from it what it needs.
//
// A worker has one message on its way at a time, and so one publication, which it uses again. Its
// functions are bound once, since a closure made for each message would be garbage.
type Publication struct {
	w *Worker
	m *message.Message // may be borrowed

	answered  bool        // the publisher is told how it ended, and may send it again
	last      bool        // nobody will: it is a will, or a member has left it behind
	waits     bool        // the publisher waits for the disk
	pending   *pendingAck // who waits; nil until something has to be waited for
	posted    bool        // it is in the outbox, and is routed later
	captured  bool        // queues store it as well
	forwarded bool        // it is for other nodes too
	// of a retained message, among those of its topic on all nodes; 0: it is not retained, or the
	// node is alone
	version uint64
	seeks   bool // see LocalRecipients

	origin *sessionstore.OutboxOrigin // in the outbox that it comes from; nil for most
	// it may have been routed before: shards know by its place what they have had
	again bool
	// it may have been, by the owner before: members of groups may have it
	old bool
	// the durable sessions that it is for, by their shards, a bit each; allShards for most
	shards      uint64
	durableOnly bool                      // it is for these alone: all others have had it
	blob        *sessionstore.MessageBlob // it is stored for all sessions together; nil for most
	avoid       *Client                   // the member of a group that just went
	delivered   localDeliveryState        // see wasDelivered
	retries     []*willShardDelivery      // see waiterIn

	matched bool   // matches are of its topic
	here    uint64 // the shards that this node served then
	matches topic.Matches[subscription]
	missing int // see mayReach
	memory  *matchCache
	learns  *matchCacheEntry // to be filled in; nil for most
	merged  overlapMerger
	plain   encodedPublishCache
	burst   burstState
	buckets [][]*subscription // receivers that get it by mail, by loop

	// functions bound once
	deliver, bucket, merge, isOnline, isOther, isDurable func(*subscription) bool
}

func newPublication(w *Worker) *Publication {
	p := &Publication{w: w, buckets: make([][]*subscription, len(w.b.loops))}
	p.merged.index = make(map[*Client]int)
	p.deliver, p.bucket, p.merge = p.deliverTo, p.bucketOf, p.merged.add
	p.isOnline, p.isOther, p.isDurable = p.acceptsOnline, p.acceptsOther, p.countDurable
	return p
}

// Begin puts a message on its way. What was there of the one before is forgotten.
func (w *Worker) Begin(m *message.Message) *Publication {
	p := w.current
	p.m = m
	p.answered, p.waits, p.pending, p.posted, p.captured, p.version, p.seeks = false, false, nil, false, false, 0, false
	p.origin, p.again, p.old, p.shards, p.durableOnly, p.avoid, p.delivered, p.matched = nil, false, false, allShards, false, nil, unclear, false
	p.learns, p.last, p.retries, p.forwarded = nil, false, nil, false
	p.plain.reset()
	return p
}

// Old tells that it may have been routed before, by the owner before: members of groups may have
// it.
func (p *Publication) Old() bool { return p.old }

// Last tells that nobody will send it again, whatever becomes of it.
func (p *Publication) Last() bool { return p.last }

// Message is the message itself.
func (p *Publication) Message() *message.Message { return p.m }

// Waiter is who has to be told when somebody else has the message too, nil for nobody.
func (p *Publication) Waiter() sessionstore.CommitWaiter {
	if p.m.QoS == 0 {
		return nil
	}
	return p.waiter()
}
