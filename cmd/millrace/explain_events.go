package main

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/topic"
)

// mostEvents is the number of events that are read for one question.
const mostEvents = 50_000

// eventsOf gives those that bear on a message, by time: of some clients, or without any the
// subscriptions of all. whole is false if there are more.
func (q *queueOptions) eventsOf(m *admin.PastMessage, clients []string) (list []admin.PastEvent, whole bool, err error) {
	v := url.Values{"topic": {m.Topic}, "published": {m.Time}, "client": clients, "limit": {"1000"}}
	err = eachPage(q.ctx, &q.adminFlags, "/api/v1/history/events", "after", v, func(page []admin.PastEvent) (bool, error) {
		list = append(list, page...)
		return len(list) < mostEvents, nil
	})
	return list, len(list) < mostEvents, err
}

// follows tells whether an event came after a message. Within one millisecond the client is taken
// to have been there.
func follows(e *admin.PastEvent, m *admin.PastMessage) bool {
	c := dateOf(e.Time).Compare(dateOf(m.Time))
	return c > 0 || c == 0 && (e.Kind == "unsubscribed" || e.Kind == "disconnected")
}

// matchingSubscription is a subscription that matches a message now, or did then.
type matchingSubscription struct {
	admin.Subscription
	began, ended string // when, if that is the first that happened to it after the message
}

// subscribersOf joins the subscriptions of now with what has happened since a message. Those that
// there were then come first.
func subscribersOf(m *admin.PastMessage, now []admin.Subscription, events []admin.PastEvent) (list []matchingSubscription) {
	first := map[[2]string]*admin.PastEvent{}
	for i := range events {
		e := &events[i]
		if key := [2]string{e.Client, e.Filter}; e.Filter != "" && first[key] == nil && follows(e, m) {
			if first[key] = e; e.Kind == "unsubscribed" {
				group, _, _, _ := topic.ParseShared(e.Filter) // the node has taken it
				s := admin.Subscription{Client: e.Client, Filter: e.Filter, Group: group, QoS: e.QoS, NoLocal: e.NoLocal}
				list = append(list, matchingSubscription{Subscription: s, ended: e.Time})
			}
		}
	}
	for _, s := range now {
		if e := first[[2]string{s.Client, s.Filter}]; e == nil {
			list = append(list, matchingSubscription{Subscription: s})
		} else if e.Kind == "subscribed" {
			list = append(list, matchingSubscription{Subscription: s, began: e.Time})
		}
	}
	slices.SortStableFunc(list, func(a, b matchingSubscription) int {
		return cmp.Or(cmp.Compare(a.began, b.began), cmp.Compare(a.Client, b.Client))
	})
	return list
}

// clientEventSummary is what the events say of a client and a message.
type clientEventSummary struct {
	drop       *admin.PastEvent // of the message
	connection *admin.PastEvent // the first time after it that the client went or came back
	whole      bool             // no event is missing
}

func clientEventsOf(m *admin.PastMessage, client string, events []admin.PastEvent, whole bool) clientEventSummary {
	payload := m.PayloadBase64
	if m.Payload != nil {
		payload = []byte(*m.Payload)
	}
	r, sum := clientEventSummary{whole: whole}, history.Checksum(payload)
	for i := range events {
		switch e := &events[i]; {
		case e.Client != client && e.Client != "":
		case e.Kind == "unrecorded":
			r.whole = false
		case e.Kind == "dropped" && e.Checksum == sum && dateOf(m.Time).Sub(dateOf(e.Time)) <= time.Second:
			r.drop = cmp.Or(r.drop, e)
		case (e.Kind == "disconnected" || e.Kind == "resumed") && follows(e, m):
			r.connection = cmp.Or(r.connection, e)
		}
	}
	return r
}

// dropWords say why a message was dropped, by the word of its event.
var dropWords = map[string]string{
	"slow consumer":  "it was dropped, as the client did not read what it was sent (limits.max_outbound_buffer)",
	"queue full":     "it was dropped, as too much waited for the client (max_queued_messages, max_queued_bytes)",
	"no room":        "it was dropped, as memory was short (node.memory_limit)",
	"expired":        "it was dropped, as its expiry interval was over",
	"too large":      "it was dropped, as it is longer than the client's Maximum Packet Size",
	"denied":         "it was dropped while it waited, as the client or its publisher had lost the right",
	"refused":        "it was dropped, as it could not be stored; its publisher was told",
	"rejected":       "it was sent it, and answered with an error code",
	"unacknowledged": "it was sent it, and its session ended before it had acknowledged it",
	"unsent":         "its session ended while the message waited",
}

// recorded says what has become of a message if an event does; "": none does.
func (r *clientEventSummary) recorded(s *matchingSubscription) (outcome, detail string) {
	switch {
	case s.began != "":
		return "later", "recorded: it subscribed later, at " + clockOf(s.began)
	case r.drop == nil:
		return "", ""
	case r.drop.Why == "unacknowledged" || r.drop.Why == "rejected":
		outcome = r.drop.Why
	default:
		outcome = "dropped"
	}
	return outcome, fmt.Sprintf("recorded: %s, at %s", cmp.Or(dropWords[r.drop.Why], "it was dropped: "+r.drop.Why), clockOf(r.drop.Time))
}

// wasAway tells whether a client had no connection when the message came.
func (r *clientEventSummary) wasAway(c *admin.ClientDetail) bool {
	if r.connection != nil {
		return r.connection.Kind == "resumed"
	}
	return !c.Connected
}
