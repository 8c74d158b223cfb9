package routing

import (
	"errors"
	"math/bits"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// qos2RecipientSearch determines whether a member of a shared subscription group has already
// received a QoS 2 message, for example after the node that chose the member has failed. The
// message goes to another member only if no member has received it ([MQTT-4.8.2-4],
// [MQTT-4.8.2-5]).
//
// A delivery query is sent to each shard that has durable members, as soon as the shard has an
// owner. Shards recognize a message by its outbox position. A node also remembers the outbox
// positions of the messages that its non-durable members have received. A query can only be
// addressed to a shard, so such a node is queried through any one of the shards that it serves.
//
// A query is routed like any other message for the shard. It therefore waits for the shard's next
// owner, and is ordered after the messages that were sent to the previous owner.
type qos2RecipientSearch struct {
	n     *PeerNodes
	m     *unassignedShareMessage
	left  atomic.Int32 // number of outstanding responses
	found atomic.Bool
}

// queryTopic is the topic of delivery queries.
var queryTopic = []byte("$had")

// FindMember implements broker.Peers.
func (n *PeerNodes) FindMember(m *message.Message, with broker.SharedGroupKey, place sessionstore.OutboxOrigin, to sessionstore.CommitWaiter) {
	n.groups.add(&unassignedShareMessage{outgoingMessage: outgoingMessage{m: m, origin: place, to: to, lastAttempt: true}, group: with, search: place.Seq != 0})
}

// findMember starts a search for a group member that has already received m. The filters of all
// shards must be known.
func (n *PeerNodes) findMember(m *unassignedShareMessage) {
	s, shards := &qos2RecipientSearch{n: n, m: m}, n.memberShards(m.m.Topic, m.group)
	s.left.Store(1)
	of := m.origin.OfGroup(message.SharePrefix + m.group.Group + "/" + m.group.Filter)
	s.found.Store(n.b.DeliveredHere(&of))
	for _, o := range *n.all.Load() {
		if serves := o.out.serves.Load(); serves&shards == 0 {
			shards |= serves & -serves
		}
	}
	question := message.Message{Topic: queryTopic, QoS: 2}
	for ; shards != 0; shards &= shards - 1 {
		s.left.Add(1)
		n.shards[bits.TrailingZeros64(shards)].requeue(outgoingMessage{m: question.Keep(), origin: of, isQuery: true, to: &qos2ShardQuery{s: s}})
	}
	question.Return()
	s.recordResponse()
}

// recordResponse counts one response to a delivery query. After the last response, it queues the
// message for delivery, unless a group member has already received the message.
func (s *qos2RecipientSearch) recordResponse() {
	if s.left.Add(-1) > 0 {
		return
	}
	if s.found.Load() {
		s.m.end(nil)
		return
	}
	s.m.search = false
	s.n.groups.add(s.m)
}

// qos2ShardQuery is the sessionstore.CommitWaiter for a delivery query to one shard. Expect is
// called again each time the query is retried on another owner.
type qos2ShardQuery struct {
	s    *qos2RecipientSearch
	more atomic.Int32
}

// Expect implements sessionstore.CommitWaiter.
func (q *qos2ShardQuery) Expect() { q.more.Add(1) }

// Done implements sessionstore.CommitWaiter.
func (q *qos2ShardQuery) Done(_ uint64, err error) (again bool) {
	if errors.Is(err, broker.ErrDelivered) {
		q.s.found.Store(true)
	}
	if q.more.Add(-1) < 0 {
		q.s.recordResponse()
	}
	return false
}

// findMembers delivers the message to each matching shared subscription group that has not already
// received it.
func (w *forwardingWorker) findMembers(p *broker.Publication, groups []*broker.SharedGroup) {
	for _, with := range w.knownGroups(groups) {
		l := newOutgoingMessage(p)
		w.n.FindMember(l.m, with, l.origin, l.to)
	}
	clear(w.choice.candidates)
	w.choice.candidates = w.choice.candidates[:0]
}

// knownGroups returns all shared subscription groups, local or remote, that are known to match the
// current message.
func (w *forwardingWorker) knownGroups(groups []*broker.SharedGroup) (all []broker.SharedGroupKey) {
	add := func(with broker.SharedGroupKey) {
		if !slices.Contains(all, with) {
			all = append(all, with)
		}
	}
	for _, b := range w.choice.candidates {
		add(b.group)
	}
	for _, with := range w.choice.unreachable {
		add(with)
	}
	for _, g := range groups {
		add(broker.KeyOf(g))
	}
	for _, g := range w.shardMatches.Groups {
		add(broker.KeyOf(g))
	}
	return all
}
