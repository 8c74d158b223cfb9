package broker

import (
	"iter"

	"github.com/millrace-mq/millrace/internal/session"
)

// overlapMerger makes one delivery of several subscriptions of one client that match the same
// message, at the highest quality of service ([MQTT-3.3.4-2] and, for 3.1.1, [MQTT-3.3.5-1]). Where
// they have different subscription identifiers it is a copy for each subscription ([MQTT-3.3.4-5]):
// clients look up the handler by the identifier, and some, Node-RED for one, find none when there
// are several in a packet, and drop the message. Beyond mostCopies it is one with all identifiers
// ([MQTT-3.3.4-4]): nobody makes a message of others weigh a hundred times as much.
type overlapMerger struct {
	index map[*Client]int // where in list
	list  []matchedClient
	all   []matchedSubscription // those of clients that have several
	// sender is the publisher, whose no-local subscriptions do not take part.
	sender uint64

	// The client of the subscriptions before, whose mutex is held, as their options may change, and
	// its place in list, -1 for none. The filters of one client mostly follow each other.
	client *Client
	at     int
}

// matchedClient is a client with the subscriptions of it that match.
type matchedClient struct {
	one         *subscription // stands for all, if there is to be one copy
	count       int
	first, last int  // in overlapMerger.all, if count is more than one
	several     bool // there are different identifiers
}

// mostCopies is how many copies of a message a client gets that has several identifiers for it.
const mostCopies = 8

// matchedSubscription is one of a client's subscriptions that match the message.
type matchedSubscription struct {
	*subscription
	next int // in overlapMerger.all, 0 for none
}

func (g *overlapMerger) add(s *subscription) bool {
	if c := owner(s); c != g.client {
		g.turnTo(c)
	}
	switch {
	case s.NoLocal && g.client.sess.Sender() == g.sender:
		return true
	case rewindOf(s) != nil: // it has messages of its own, at times of its own
		g.list = append(g.list, matchedClient{one: s, count: 1})
		return true
	case g.at < 0:
		g.at = len(g.list)
		g.index[g.client] = g.at
		g.list = append(g.list, matchedClient{one: s, count: 1})
		return true
	}
	o := &g.list[g.at]
	if o.count++; o.count == 2 {
		o.first, o.last = len(g.all), len(g.all)
		g.all = append(g.all, matchedSubscription{subscription: o.one})
	}
	g.all[o.last].next = len(g.all)
	o.last = len(g.all)
	g.all = append(g.all, matchedSubscription{subscription: s})
	if o.several = o.several || s.ID != 0 && o.one.ID != 0 && s.ID != o.one.ID; !o.several {
		o.one = combined(o.one, s)
	}
	return true
}

// turnTo lets go of the client before, and takes the next one, nil for none.
func (g *overlapMerger) turnTo(c *Client) {
	if g.client != nil {
		g.client.mu.Unlock()
	}
	if g.client = c; c == nil {
		return
	}
	c.mu.Lock()
	if i, again := g.index[c]; again {
		g.at = i
	} else {
		g.at = -1
	}
}

// forget is called when all have their copies.
func (g *overlapMerger) forget() {
	clear(g.index)
	clear(g.list)
	clear(g.all)
	g.list, g.all = g.list[:0], g.all[:0]
}

// combined is a subscription that stands for both, which have one identifier at most; neither is
// changed, as both belong to the router. Mostly the first one asks for all that the other does.
func combined(a, b *subscription) *subscription {
	if a.QoS >= b.QoS && a.ID >= b.ID && a.Reach <= b.Reach && !a.NoLocal && (a.RetainAsPublished || !b.RetainAsPublished) {
		return a
	}
	c := &subscription{Filter: a.Filter, Owner: a.Owner, SubOptions: a.SubOptions}
	widen(&c.SubOptions, &b.SubOptions)
	return c
}

// widen has options ask for all that others do, too.
func widen(a, b *session.SubOptions) {
	a.QoS, a.ID = max(a.QoS, b.QoS), max(a.ID, b.ID)
	a.Reach = min(a.Reach, b.Reach)
	a.NoLocal = false // a no-local subscription to an own message did not come here
	a.RetainAsPublished = a.RetainAsPublished || b.RetainAsPublished
}

// gather finds the clients that are to have the message, each once.
func (p *Publication) gather() *overlapMerger {
	g := &p.merged
	g.sender = p.m.Sender
	for _, set := range p.matches.Sets {
		set.Each(p.merge)
	}
	g.turnTo(nil)
	return g
}

// each gives the subscriptions that stand for a copy each.
func (g *overlapMerger) each(give func(*subscription) bool) (copies int) {
	for i := range g.list {
		switch o := &g.list[i]; {
		case !o.several:
			give(o.one)
			copies++
		case o.count > mostCopies:
			give(g.together(o))
			copies++
		default:
			for s := range g.of(o) {
				give(s)
			}
			copies += o.count
		}
	}
	return copies
}

// of gives the subscriptions of a client that has several.
func (g *overlapMerger) of(o *matchedClient) iter.Seq[*subscription] {
	return func(yield func(*subscription) bool) {
		for at := o.first; yield(g.all[at].subscription) && at != o.last; {
			at = g.all[at].next
		}
	}
}

// together is a subscription that stands for all of a client, with all their identifiers.
func (g *overlapMerger) together(o *matchedClient) *subscription {
	c := owner(o.one)
	c.mu.Lock()
	defer c.mu.Unlock()
	one, more := &subscription{Filter: o.one.Filter, Owner: c, SubOptions: o.one.SubOptions}, new(session.RareSubOptions)
	for s := range g.of(o) {
		widen(&one.SubOptions, &s.SubOptions)
		if s.ID != 0 {
			more.IDs = append(more.IDs, s.ID)
		}
	}
	one.More = more
	return one
}

// routeMerged delivers the message to the subscribers of several filters, and gives the number of
// copies.
func (p *Publication) routeMerged() (n int) {
	g := p.gather()
	if p.spreads(len(g.list)) {
		n = g.each(p.bucket)
		p.spread()
	} else {
		n = g.each(p.deliver)
	}
	g.forget()
	return n
}
