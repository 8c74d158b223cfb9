package explain

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// maxEvents limits the number of events that fetchEvents reads.
const maxEvents = 50_000

// fetchEvents returns the recorded client events that may have affected the delivery of m, in time
// order. If the clients slice is empty, it returns the subscription events of all clients, and the
// drop events for destinations other than clients, such as shared subscription groups. The bool
// result is false if the list was truncated at maxEvents.
func (e *Explainer) fetchEvents(m *adminapi.PastMessage, clients []string) (list []adminapi.PastEvent, whole bool, err error) {
	v := url.Values{"topic": {m.Topic}, "published": {m.Time}, "client": clients, "limit": {"1000"}}
	err = eachPage(e, "/api/v1/history/events", v, func(page []adminapi.PastEvent) (bool, error) {
		list = append(list, page...)
		return len(list) < maxEvents, nil
	})
	return list, len(list) < maxEvents, err
}

// happenedAfter reports whether event e happened after message m was published. If both have the
// same timestamp, a disconnect or unsubscribe counts as later and any other event as earlier.
func happenedAfter(e *adminapi.PastEvent, m *adminapi.PastMessage) bool {
	c := parseAPITime(e.Time).Compare(parseAPITime(m.Time))
	return c > 0 || c == 0 && (e.Kind == "unsubscribed" || e.Kind == "disconnected")
}

// isWithin reports whether event e is at most margin away from the publishing of m.
func isWithin(margin time.Duration, e *adminapi.PastEvent, m *adminapi.PastMessage) bool {
	return parseAPITime(e.Time).Sub(parseAPITime(m.Time)).Abs() <= margin
}

// matchingSubscription is a subscription that matches a message's topic, either now or when the
// message was published.
type matchingSubscription struct {
	adminapi.Subscription
	// began and ended are the times at which the client subscribed and unsubscribed. They describe
	// only the first of these events after the message was published, so at most one of them is
	// set.
	began, ended string
	isRacing     bool // it began or ended too close to the message; see evidence.margin
}

// mergeSubscriptions combines the current subscriptions with the subscription events since m was
// published. Subscriptions that existed at publish time are sorted first.
func mergeSubscriptions(m *adminapi.PastMessage, now []adminapi.Subscription, events []adminapi.PastEvent, margin time.Duration) (list []matchingSubscription) {
	first, racing := map[[2]string]*adminapi.PastEvent{}, map[[2]string]bool{}
	for i := range events {
		e := &events[i]
		key, isClose := [2]string{e.Client, e.Filter}, isWithin(margin, e, m)
		racing[key] = racing[key] || isClose
		isFirst := first[key] == nil || first[key].Kind == "subscribed" && racing[key]
		if e.Filter != "" && isFirst && (happenedAfter(e, m) || isClose && e.Kind == "unsubscribed") {
			first[key] = e
			if e.Kind == "unsubscribed" {
				group, _, _, _ := topic.ParseShared(e.Filter) // the node validated the filter
				s := adminapi.Subscription{Client: e.Client, Filter: e.Filter, Group: group, QoS: e.QoS, NoLocal: e.NoLocal}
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
	for i := range list {
		if s := &list[i]; racing[[2]string{s.Client, s.Filter}] {
			s.isRacing, s.began = true, ""
		}
	}
	slices.SortStableFunc(list, func(a, b matchingSubscription) int {
		return cmp.Or(cmp.Compare(a.began, b.began), cmp.Compare(a.Client, b.Client))
	})
	return list
}

// clientEventSummary summarizes the recorded events for one client and one message.
type clientEventSummary struct {
	drop       *adminapi.PastEvent // event that records the drop of the message, if any
	connection *adminapi.PastEvent // first disconnect or reconnect after the message
	isRacing   bool                // the client connected or disconnected too close to the message
	wasMoving  bool                // its session was waiting to be reattached to its connection
	doubt      string              // see evidence
	failure    string              // see evidence
}

func summarizeClientEvents(m *adminapi.PastMessage, client string, events []adminapi.PastEvent, v evidence) clientEventSummary {
	payload := m.PayloadBase64
	if m.Payload != nil {
		payload = []byte(*m.Payload)
	}
	r, sum := clientEventSummary{doubt: v.doubt, failure: v.failure}, message.ChecksumOf(payload)
	for i := range events {
		switch e := &events[i]; {
		case e.Client != client && e.Client != "":
		case e.Kind == "unrecorded" && e.Why == history.DeniedByACL:
			if isWithin(history.UnrecordedTime*time.Millisecond+v.margin, e, m) {
				r.doubt = "the ACL rules denied too many deliveries at that time to record them all"
			}
		case e.Kind == "unrecorded":
			r.doubt = "some events are missing from the history"
		case e.Kind == "dropped" && e.Checksum == sum && parseAPITime(m.Time).Sub(parseAPITime(e.Time)) <= time.Second:
			r.drop = cmp.Or(r.drop, e)
		case e.Kind == "disconnected" || e.Kind == "resumed":
			r.isRacing = r.isRacing || isWithin(v.margin, e, m)
			if !happenedAfter(e, m) {
				r.wasMoving = e.Kind == "disconnected" && e.Why == history.SessionMoved
			} else if r.connection == nil {
				r.connection = e
				r.wasMoving = r.wasMoving || e.Kind == "resumed" && e.Why == history.SessionMoved
			}
		}
	}
	return r
}

// dropDescriptions maps the reason in a drop event to the text shown to the user.
var dropDescriptions = map[string]string{
	"slow consumer":  "dropped because the client was reading too slowly (limits.max_outbound_buffer)",
	"queue full":     "dropped because the client's queue was full (max_queued_messages, max_queued_bytes)",
	"no room":        "dropped because the node was low on memory (node.memory_limit)",
	"expired":        "dropped because the message expired",
	"too large":      "dropped because the message exceeds the client's Maximum Packet Size",
	"denied":         "dropped from the queue because the client or the publisher was no longer authorized",
	"refused":        "dropped because the message could not be stored; the publisher was notified",
	"rejected":       "sent, but the client rejected it with an error reason code",
	"unacknowledged": "sent, but the client had not acknowledged it when the session ended or dropped it",
	"unsent":         "the session ended while the message was queued",
}

// recordedOutcome returns the delivery outcome that a recorded event proves, or empty strings if
// there is no such event.
func (e *Explainer) recordedOutcome(ces *clientEventSummary, s *matchingSubscription) (outcome, detail string) {
	switch {
	case s.began != "" && ces.doubt != "":
		return unknown, "the client subscribed later, but may also have been subscribed before: " + ces.doubt
	case s.began != "":
		return "later", "recorded: the client subscribed later, at " + e.formatTime(s.began)
	case ces.drop == nil:
		return "", ""
	case ces.drop.Why == history.DeniedByACL:
		return "denied", "recorded: not delivered, because the client was not authorized to receive it at that time"
	case ces.drop.Why == "unacknowledged" || ces.drop.Why == "rejected":
		outcome = ces.drop.Why
	default:
		outcome = "dropped"
	}
	detail = fmt.Sprintf("%s, at %s", cmp.Or(dropDescriptions[ces.drop.Why], "dropped: "+dropCause(ces.drop.Why)), e.formatTime(ces.drop.Time))
	// A node can fail after it has sent a message, and before it has stored that.
	if outcome == "dropped" && ces.failure != "" {
		return unknown, detail + "; the client may have received it before, because " + ces.failure
	}
	return outcome, "recorded: " + detail
}

// dropCause describes the reason in a drop event. An unknown reason, which a newer node may send,
// is returned unchanged.
func dropCause(why string) string {
	if reason, ok := drop.ParseReason(why); ok {
		return reason.Clause()
	}
	return why
}

// explainNonClientDrops adds a finding for each recorded drop of the message whose destination is
// not a client, such as a shared subscription group.
func (e *Explainer) explainNonClientDrops() error {
	events, _, err := e.fetchEvents(e.Message, nil)
	seen := map[string]bool{}
	for _, event := range events {
		if event.Kind != "dropped" || seen[event.Client] {
			continue
		}
		seen[event.Client] = true
		if d := summarizeClientEvents(e.Message, event.Client, events, evidence{}).drop; d != nil {
			e.addFinding("Recorded: the message was dropped for %s at %s: %s.", printable(d.Client), e.formatTime(d.Time), dropCause(d.Why))
		}
	}
	return err
}

// wasOffline reports whether the client was disconnected when the message was published.
func (ces *clientEventSummary) wasOffline(c *adminapi.ClientDetail) bool {
	if ces.connection != nil {
		return ces.connection.Kind == "resumed"
	}
	return !c.Connected
}
