package routing

import (
	"errors"
	"math/bits"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// qos2RecipientSearch finds out whether some member of a shared group already has a message of QoS
// 2, for example after the node that chose the member has died. Only if none has it another one
// gets it ([MQTT-4.8.2-4], [MQTT-4.8.2-5]). The shards of all members whose sessions are durable
// are asked, each at its owner, as soon as it has one: they know by its place what they have had.
// So do nodes of other members, each of which is asked by way of some shard that it serves.
//
// A question travels as a message for the shard does, so that it waits for the next owner, and
// comes after what the one before was given. It has a topic that nobody subscribes to, for nodes
// that do not know questions: their answer is that the message was not there.
type qos2RecipientSearch struct {
	n     *PeerNodes
	m     *unassignedShareMessage
	left  atomic.Int32 // shards that have not answered
	found atomic.Bool
}

// askTopic is the topic of questions.
var askTopic = []byte("$had")

// FindMember implements broker.Peers.
func (n *PeerNodes) FindMember(m *message.Message, with broker.SharedGroupKey, place sessionstore.OutboxOrigin, to sessionstore.CommitWaiter) {
	n.groups.add(&unassignedShareMessage{outgoingMessage: outgoingMessage{m: m, place: place, to: to, last: true}, with: with, search: place.Seq != 0})
}

// findMember begins to look for the member that has a message. All shards were heard.
func (n *PeerNodes) findMember(m *unassignedShareMessage) {
	s, shards := &qos2RecipientSearch{n: n, m: m}, n.membersOf(m.m.Topic, m.with)
	s.left.Store(1)
	of := m.place.OfGroup("$share/" + m.with.Group + "/" + m.with.Filter)
	s.found.Store(n.b.DeliveredHere(&of))
	for _, o := range *n.all.Load() {
		if serves := o.out.serves.Load(); serves&shards == 0 {
			shards |= serves & -serves
		}
	}
	question := message.Message{Topic: askTopic, QoS: 2}
	for ; shards != 0; shards &= shards - 1 {
		s.left.Add(1)
		n.shards[bits.TrailingZeros64(shards)].refuse(outgoingMessage{m: question.Keep(), place: of, asks: true, to: &qos2ShardQuery{s: s}})
	}
	question.Return()
	s.answered()
}

// answered takes an answer. After the last one the message goes to a member, if none has it.
func (s *qos2RecipientSearch) answered() {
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

// qos2ShardQuery is a shard that was asked. It is a sessionstore.CommitWaiter: while the
// question goes from one owner to the next it is expected more than once.
type qos2ShardQuery struct {
	s    *qos2RecipientSearch
	more atomic.Int32
}

// Expect implements sessionstore.CommitWaiter.
func (a *qos2ShardQuery) Expect() { a.more.Add(1) }

// Done implements sessionstore.CommitWaiter.
func (a *qos2ShardQuery) Done(_ uint64, err error) (again bool) {
	if errors.Is(err, broker.ErrDelivered) {
		a.s.found.Store(true)
	}
	if a.more.Add(-1) < 0 {
		a.s.answered()
	}
	return false
}

// findMembers has each group that the message is for get it, unless it has.
func (w *forwardingWorker) findMembers(p *broker.Publication, groups []*broker.SharedGroup) {
	for _, with := range w.known(groups) {
		l := newOutgoingMessage(p)
		w.n.FindMember(l.m, with, l.place, l.to)
	}
	clear(w.choice.candidates)
	w.choice.candidates = w.choice.candidates[:0]
}

// known gives all groups that this node knows of for the message on its way.
func (w *forwardingWorker) known(groups []*broker.SharedGroup) (all []broker.SharedGroupKey) {
	add := func(with broker.SharedGroupKey) {
		if !slices.Contains(all, with) {
			all = append(all, with)
		}
	}
	for _, b := range w.choice.candidates {
		add(b.with)
	}
	for _, with := range w.choice.away {
		add(with)
	}
	for _, g := range groups {
		add(broker.KeyOf(g))
	}
	for _, g := range w.kept.Groups {
		add(broker.KeyOf(g))
	}
	return all
}
