package explain

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

const unknown = "unknown"

// evidence describes how far the recorded events about a message can be trusted.
type evidence struct {
	// margin is the time that the message may have needed to reach its subscribers. The order of
	// the message and of an event within that time is not known.
	margin time.Duration
	doubt  string // why the absence of an event proves nothing, or ""
	// failure describes a failure of a node that may have held the message, or is "".
	failure string
}

const (
	localMargin   = time.Millisecond // the resolution of timestamps
	clusterMargin = 250 * time.Millisecond
	// failoverTime is how long before or after a change of a node a message can be affected by it.
	failoverTime = 30 * time.Second
)

// weighEvidence looks for failures since the message was published, and adds findings on them.
func (e *Explainer) weighEvidence() (v evidence, err error) {
	var gaps adminapi.Page[adminapi.Gap]
	query := url.Values{"filter": {history.EventTopic}, "since": {e.Message.Time}}
	if err := e.Get("/api/v1/history/gaps?"+query.Encode(), &gaps); err != nil {
		return v, err
	}
	for _, g := range gaps.Items {
		if g.Cause == history.NotStored || g.Cause == history.NodeLost {
			v.doubt = g.Detail
			if g.Cause == history.NodeLost {
				v.failure = g.Detail
			}
			e.addFinding("Subscriber events from %s to %s may be missing: %s.", e.formatTime(g.Since), e.formatTime(g.Until), g.Detail)
		}
	}
	var timeline adminapi.Page[adminapi.TimelineEvent]
	if v.margin = clusterMargin; e.Get("/api/v1/timeline?kind=node&limit=1000", &timeline) != nil {
		return v, nil // for example, a tenant's key cannot read the timeline
	}
	if !slices.ContainsFunc(timeline.Items, func(x adminapi.TimelineEvent) bool { return x.Nodes != nil }) {
		v.margin = localMargin
	}
	for _, x := range timeline.Items {
		if x.Severity != "" && parseAPITime(x.Time).Sub(parseAPITime(e.Message.Time)).Abs() < failoverTime {
			v.failure = cmp.Or(v.failure, fmt.Sprintf("at %s, %s %s", e.formatTime(x.Time), x.Subject, x.Text))
			v.doubt = cmp.Or(v.doubt, v.failure)
		}
	}
	return v, nil
}

// explainReceivers adds the delivery outcome for each client that was subscribed to the message's
// topic at publish time, or is subscribed now.
func (e *Explainer) explainReceivers(client string) error {
	v, err := e.weighEvidence()
	if err != nil {
		return err
	}
	list, whole, err := e.fetchSubscribers(e.Message, client, v.margin)
	if err != nil {
		return err
	}
	if len(list) == 0 {
		e.describeNoSubscriber(client, v.doubt)
		return nil
	}
	shown, clients := list[:min(len(list), maxExplainedSubscribers)], []string(nil)
	for _, s := range shown {
		clients = append(clients, s.Client)
	}
	events, all, err := e.fetchEvents(e.Message, clients)
	if err != nil {
		return err
	} else if !whole || !all {
		v.doubt = "there are too many events to read"
	}
	e.addFinding("Outcome for each current or former subscriber:")
	for _, s := range shown {
		// Overlapping subscriptions share one copy with the highest QoS.
		for _, other := range list {
			if other.Client == s.Client && other.Group == "" && other.began == "" && !(other.NoLocal && s.Client == e.Message.Client) {
				s.QoS, s.isRacing = max(s.QoS, other.QoS), s.isRacing || other.isRacing
			}
		}
		f := adminapi.ReceiverOutcome{Client: s.Client, Filter: s.Filter}
		f.Outcome, f.Detail = e.determineOutcome(e.Message, &s, summarizeClientEvents(e.Message, s.Client, events, v))
		if f.Outcome == unknown {
			f.Detail = "unknown: " + f.Detail
		}
		e.Receivers = append(e.Receivers, f)
		e.addFinding("  %s (%s): %s.", printable(f.Client), printable(f.Filter), f.Detail)
	}
	if len(list) > maxExplainedSubscribers {
		e.addFinding("More subscribers match than are shown. To check a specific one, pass its client ID.")
	}
	return nil
}

// describeNoSubscriber adds the finding that no subscription of a client, or of any client if
// client is empty, is known to match.
func (e *Explainer) describeNoSubscriber(client, doubt string) {
	whose := strings.TrimSuffix(" for "+printable(client), " for ")
	if n := e.Message.Receivers; doubt == "" || n != nil && *n == 0 {
		e.addFinding("Found no matching subscription%s, either now or at publish time.", whose)
		return
	}
	f := adminapi.ReceiverOutcome{Client: client, Outcome: unknown, Detail: "unknown: a subscription of a clean session is lost with its node, together with its messages, and " + doubt}
	e.Receivers = append(e.Receivers, f)
	e.addFinding("Found no matching subscription%s now. Whether there was one at publish time is %s.", whose, f.Detail)
}

// fetchSubscribers returns the current and former subscriptions that match m, limited to one client
// unless client is empty. The bool result is false if there were too many events to read them all.
func (e *Explainer) fetchSubscribers(m *adminapi.PastMessage, client string, margin time.Duration) (list []matchingSubscription, whole bool, err error) {
	var now []adminapi.Subscription
	v := url.Values{"topic": {m.Topic}}
	if client != "" {
		v.Set("client", client)
	}
	err = eachPage(e, "/api/v1/subscriptions", v, func(page []adminapi.Subscription) (bool, error) {
		now = append(now, page...)
		return len(now) <= maxExplainedSubscribers, nil
	})
	if err != nil {
		return nil, false, err
	}
	events, whole, err := e.fetchEvents(m, v["client"])
	return mergeSubscriptions(m, now, events, margin), whole, err
}

// determineOutcome returns the delivery outcome of m for one subscription. It prefers a recorded
// event, then the contents of the client's session, and otherwise infers the outcome.
func (e *Explainer) determineOutcome(m *adminapi.PastMessage, s *matchingSubscription, r clientEventSummary) (outcome, detail string) {
	outcome, detail = e.recordedOutcome(&r, s)
	if outcome != "" {
		return outcome, detail
	}
	var c adminapi.ClientDetail
	// If the subscription has ended, a missing session is not an error.
	if err := e.Get(adminapi.PathOf("/api/v1/clients", s.Client), &c); err != nil && s.ended == "" {
		return unknown, err.Error()
	}
	outcome, detail = findInSession(m, &c)
	if outcome == "" {
		outcome, detail = e.inferOutcome(m, s, &c, &r)
	}
	if s.ended != "" {
		detail += "; the subscription ended at " + e.formatTime(s.ended)
	}
	return outcome, detail
}

// findInSession looks for m among the client's queued and in-flight messages. It returns empty
// strings if m is not there.
func findInSession(m *adminapi.PastMessage, c *adminapi.ClientDetail) (outcome, detail string) {
	for _, o := range c.Messages {
		switch same := o.Topic == m.Topic || strings.HasPrefix(o.Topic, "$history/") && strings.HasSuffix(o.Topic, "/"+m.Topic); {
		case !same:
		case o.Published == "":
			outcome, detail = unknown, "the session holds a message on this topic, but that message has no timestamp, so it may not be the one you asked about"
		case parseAPITime(o.Published).Sub(parseAPITime(m.Time)).Abs() > time.Millisecond:
		case o.State == "in_flight":
			return o.State, "observed: sent, but not yet acknowledged"
		case c.Connected:
			return o.State, fmt.Sprintf("observed: queued behind %d unacknowledged messages", c.InFlight)
		default:
			return o.State, "observed: queued because the client is offline"
		}
	}
	if n := len(c.Messages); outcome == "" && n > 0 && n < c.InFlight+c.Waiting && !parseAPITime(c.Messages[n-1].Published).After(parseAPITime(m.Time)) {
		return unknown, fmt.Sprintf("the message may be among the client's %d queued messages; only the oldest of them were checked", c.Waiting)
	}
	return outcome, detail
}

// inferOutcome infers the outcome of a message that is not in the session and has no recorded drop.
func (e *Explainer) inferOutcome(m *adminapi.PastMessage, s *matchingSubscription, c *adminapi.ClientDetail, r *clientEventSummary) (outcome, detail string) {
	at, qos := parseAPITime(m.Time), min(m.QoS, s.QoS)
	// A full session queue drops older messages in favor of newer ones, so any drop after the
	// publish time could have been this message.
	dropped := slices.IndexFunc(c.Refusals, func(r adminapi.Refusal) bool { return r.What == "messages dropped" && !parseAPITime(r.Last).Before(at) })
	switch {
	case m.Receivers != nil && *m.Receivers == 0:
		return "later", "inferred: the client was not subscribed at publish time"
	case s.isRacing:
		return unknown, "the subscription changed at almost the same time"
	case s.NoLocal && s.Client == m.Client:
		return "own", "inferred: not delivered, because the client published it and subscribed with No Local"
	case s.Group != "":
		return "shared", "inferred: meant for one member of the shared subscription group " + printable(s.Group) + "; the member was not recorded"
	case r.doubt != "" && dropped >= 0:
		r := &c.Refusals[dropped]
		return unknown, fmt.Sprintf("possibly one of %d messages dropped between %s and %s: %s", r.Times, e.formatTime(r.First), e.formatTime(r.Last), r.Detail)
	case r.doubt != "":
		return unknown, "the message is not in the client's session, and no drop was recorded, but " + r.doubt
	case qos == 0 && r.isRacing:
		return unknown, "the client connected or disconnected at almost the same time, and QoS 0 messages are not queued"
	case qos == 0 && r.wasMoving:
		return unknown, "the client's session was moving to another node, and QoS 0 messages are held only briefly"
	case qos == 0 && r.wasOffline(c):
		return "away", "inferred: the client was offline, and QoS 0 messages are not queued"
	case qos == 0:
		return "sent", "inferred: sent at QoS 0, which has no acknowledgement"
	}
	return "acknowledged", "inferred: acknowledged, because the message has left the session and was not dropped"
}
