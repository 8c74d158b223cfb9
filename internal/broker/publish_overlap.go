package broker

import (
	"cmp"
	"iter"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// overlapMerger merges a client's overlapping subscriptions into one delivery at their highest QoS
// ([MQTT-3.3.4-2] and, for 3.1.1, [MQTT-3.3.5-1]).
//
// If the subscriptions have different subscription identifiers, the client gets one copy per
// identifier instead ([MQTT-3.3.4-5]). Clients look up their handler by identifier, and some, such
// as Node-RED, drop a message that carries several identifiers. If more than maxOverlapCopies
// identifiers match, the client gets a single copy with all identifiers ([MQTT-3.3.4-4]).
// This limit keeps a subscriber from making the broker send any number of copies of another
// client's message.
type overlapMerger struct {
	index map[*Client]int // maps a client to its index in list
	list  []matchedClient
	all   []matchedSubscription // subscriptions of clients with more than one match
	// copies is the scratch space of splitByIdentifier.
	copies []*subscription
	// prefixed counts the matching $history/ subscriptions of each client.
	prefixed map[*Client]int
	// sender is the publisher. Its own No Local subscriptions are skipped.
	sender uint64

	// client is the owner of the most recently added subscription. The field at is the index of
	// that client in the "list" field, or -1 if it is not listed yet.
	//
	// The merger holds this client's mutex, because the client's subscription options could
	// otherwise change while they are read. A client's subscriptions are usually added one after
	// another, so the mutex stays locked between calls to add.
	client *Client
	at     int
}

// matchedClient holds the subscriptions of one client that match the message.
type matchedClient struct {
	one         *subscription // merged subscription, used if the client gets a single copy
	count       int
	first, last int  // indexes into overlapMerger.all; valid if count > 1
	several     bool // whether the subscriptions have different identifiers
}

// maxOverlapCopies is the maximum number of copies of a message sent to a client whose matching
// subscriptions have different identifiers.
const maxOverlapCopies = 8

// matchedSubscription is one of a client's subscriptions that match the message.
type matchedSubscription struct {
	*subscription
	next int // index of the client's next match in overlapMerger.all; 0 if last
}

func (m *overlapMerger) add(s *subscription) bool {
	if c := owner(s); c != m.client {
		m.switchClient(c)
	}
	switch {
	case s.NoLocal && m.client.sess.Sender() == m.sender:
		return true
	// The subscription replays message history under a prefixed topic, so it cannot be merged with
	// the client's other subscriptions. Give it its own entry.
	case rewindOf(s) != nil && rewindOf(s).prefix != "":
		if m.prefixed == nil {
			m.prefixed = map[*Client]int{}
		}
		m.prefixed[m.client]++
		if m.prefixed[m.client] <= maxOverlapCopies {
			m.list = append(m.list, matchedClient{one: s, count: 1})
		}
		return true
	case m.at < 0:
		m.at = len(m.list)
		m.index[m.client] = m.at
		m.list = append(m.list, matchedClient{one: s, count: 1})
		return true
	}
	o := &m.list[m.at]
	o.count++
	if o.count == 2 {
		o.first, o.last = len(m.all), len(m.all)
		m.all = append(m.all, matchedSubscription{subscription: o.one})
	}
	m.all[o.last].next = len(m.all)
	o.last = len(m.all)
	m.all = append(m.all, matchedSubscription{subscription: s})
	o.several = o.several || s.ID != 0 && o.one.ID != 0 && s.ID != o.one.ID
	if !o.several {
		o.one = mergeSubscriptions(o.one, s)
	}
	return true
}

// switchClient unlocks the current client, then locks c and makes it current. c may be nil.
func (m *overlapMerger) switchClient(c *Client) {
	if m.client != nil {
		m.client.mu.Unlock()
	}
	m.client = c
	if c == nil {
		return
	}
	c.mu.Lock()
	if i, again := m.index[c]; again {
		m.at = i
	} else {
		m.at = -1
	}
}

// reset clears the merger for reuse after all copies have been delivered.
func (m *overlapMerger) reset() {
	clear(m.index)
	clear(m.prefixed)
	clear(m.list)
	clear(m.all)
	m.list, m.all = m.list[:0], m.all[:0]
}

// mergeSubscriptions returns a subscription that covers both a and b, which must not have different
// identifiers. It does not modify its arguments, because they belong to the router. The result
// never has a history replay attached, even if a or b has one. That is how deliverWithReplay can
// tell that more than one subscription matched.
func mergeSubscriptions(a, b *subscription) *subscription {
	if a.QoS >= b.QoS && a.ID >= b.ID && a.Reach <= b.Reach && !a.NoLocal && (a.RetainAsPublished || !b.RetainAsPublished) && rewindOf(a) == nil {
		return a
	}
	c := &subscription{Filter: a.Filter, Owner: a.Owner, SubOptions: a.SubOptions}
	c.More = nil
	mergeOptions(&c.SubOptions, &b.SubOptions)
	return c
}

// mergeOptions widens the options in a so that they also cover b.
func mergeOptions(a, b *session.SubOptions) {
	a.QoS, a.ID = max(a.QoS, b.QoS), max(a.ID, b.ID)
	a.Reach = min(a.Reach, b.Reach)
	a.NoLocal = false // subscriptions excluded by No Local were already skipped
	a.RetainAsPublished = a.RetainAsPublished || b.RetainAsPublished
}

// mergeMatches groups the matching subscriptions by client.
func (p *Publication) mergeMatches() *overlapMerger {
	g := &p.merged
	g.sender = p.m.Sender
	for _, set := range p.matches.Sets {
		set.Each(p.merge)
	}
	g.switchClient(nil)
	return g
}

// mergeClient merges the matching subscriptions of one client, and calls the callback once for each
// copy of the message to deliver. sender identifies the publisher. The caller must hold the
// client's mutex.
func (m *overlapMerger) mergeClient(subs []*subscription, sender uint64, give func(*subscription) bool) {
	m.client, m.at, m.sender = owner(subs[0]), -1, sender
	for _, s := range subs {
		m.add(s)
	}
	m.each(give)
	m.client = nil
	m.reset()
}

// each calls the callback with one subscription per copy to deliver, and returns the number of
// copies.
func (m *overlapMerger) each(give func(*subscription) bool) (copies int) {
	for i := range m.list {
		o := &m.list[i]
		if !o.several {
			give(o.one)
			copies++
			continue
		}
		m.splitByIdentifier(o)
		for _, s := range m.copies {
			give(s)
		}
		copies += len(m.copies)
		clear(m.copies)
	}
	return copies
}

// splitByIdentifier sets m.copies to one merged subscription for each identifier of a client's
// matches. A subscription without an identifier is merged into all of them.
func (m *overlapMerger) splitByIdentifier(o *matchedClient) {
	if c := owner(o.one); c != m.client {
		c.mu.Lock()
		defer c.mu.Unlock()
	}
	m.copies = m.copies[:0]
	var unnumbered *subscription
	for s := range m.subscriptionsOf(o) {
		switch i := slices.IndexFunc(m.copies, func(other *subscription) bool { return other.ID == s.ID }); {
		case s.ID == 0:
			unnumbered = mergeSubscriptions(cmp.Or(unnumbered, s), s)
		case i >= 0:
			m.copies[i] = mergeSubscriptions(m.copies[i], s)
		case len(m.copies) < maxOverlapCopies:
			m.copies = append(m.copies, s)
		default:
			clear(m.copies)
			m.copies = append(m.copies[:0], m.mergeAll(o))
			return
		}
	}
	if unnumbered != nil {
		for i, s := range m.copies {
			m.copies[i] = mergeSubscriptions(s, unnumbered)
		}
	}
}

// subscriptionsOf iterates over the matching subscriptions of a client that has more than one.
func (m *overlapMerger) subscriptionsOf(o *matchedClient) iter.Seq[*subscription] {
	return func(yield func(*subscription) bool) {
		for at := o.first; yield(m.all[at].subscription) && at != o.last; {
			at = m.all[at].next
		}
	}
}

// mergeAll returns one subscription that covers all of a client's matches and carries all their
// identifiers. The caller must hold the client's mutex.
func (m *overlapMerger) mergeAll(o *matchedClient) *subscription {
	one, more := &subscription{Filter: o.one.Filter, Owner: o.one.Owner, SubOptions: o.one.SubOptions}, new(session.RareSubOptions)
	for s := range m.subscriptionsOf(o) {
		mergeOptions(&one.SubOptions, &s.SubOptions)
		if s.ID != 0 {
			more.IDs = append(more.IDs, s.ID)
		}
	}
	one.More = more
	return one
}

// routeMerged delivers a message that matches several filters and returns the number of copies.
func (p *Publication) routeMerged() (n int) {
	g := p.mergeMatches()
	n = g.each(p.deliver)
	g.reset()
	return n
}
