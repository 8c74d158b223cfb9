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

// memberSearch finds out whether a member of a group has a message of QoS 2 that it may have been
// given, as when the node has died that chose the member. Only if none has it another one gets it
// ([MQTT-4.8.2-4], [MQTT-4.8.2-5]). The shards of all members whose sessions are durable are asked,
// each at its owner, as soon as it has one: they know by its place what they have had. So do nodes
// of other members, each of which is asked by way of some shard that it serves.
//
// A question travels as a message for the shard does, so that it waits for the next owner, and
// comes after what the one before was given. It has a topic that nobody subscribes to, for nodes
// that do not know questions: their answer is that the message was not there.
type memberSearch struct {
	n     *Nodes
	m     *unassigned
	left  atomic.Int32 // shards that have not answered
	found atomic.Bool
}

// askTopic is the topic of questions.
var askTopic = []byte("$had")

// FindMember implements broker.Peers.
func (n *Nodes) FindMember(m *message.Message, with broker.GroupKey, place sessionstore.Origin, to sessionstore.Waiter) {
	n.groups.add(&unassigned{outgoing: outgoing{m: m, place: place, to: to}, with: with, search: true})
}

// findMember begins to look for the member that has a message. All shards were heard.
func (n *Nodes) findMember(m *unassigned) {
	s, shards := &memberSearch{n: n, m: m}, n.membersOf(m.m.Topic, m.with)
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
		n.shards[bits.TrailingZeros64(shards)].refuse(outgoing{m: question.Keep(), place: of, asks: true, to: &shardQuery{s: s}})
	}
	question.Return()
	s.answered()
}

// answered takes an answer. After the last one the message goes to a member, if none has it.
func (s *memberSearch) answered() {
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

// shardQuery is a shard that was asked. It is a sessionstore.Waiter: while the question goes from
// one owner to the next it is expected more than once.
type shardQuery struct {
	s    *memberSearch
	more atomic.Int32
}

// Expect implements sessionstore.Waiter.
func (a *shardQuery) Expect() { a.more.Add(1) }

// Done implements sessionstore.Waiter.
func (a *shardQuery) Done(_ uint64, err error) (again bool) {
	if errors.Is(err, broker.ErrDelivered) {
		a.s.found.Store(true)
	}
	if a.more.Add(-1) < 0 {
		a.s.answered()
	}
	return false
}

// findMembers has each group that the message is for get it, unless it has.
func (w *worker) findMembers(p *broker.Publication, groups []*broker.SharedGroup) {
	for _, with := range w.known(groups) {
		l := newOutgoing(p)
		w.n.FindMember(l.m, with, l.place, l.to)
	}
	clear(w.choice.candidates)
	w.choice.candidates = w.choice.candidates[:0]
}

// known gives all groups that this node knows of for the message on its way.
func (w *worker) known(groups []*broker.SharedGroup) (all []broker.GroupKey) {
	add := func(with broker.GroupKey) {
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
