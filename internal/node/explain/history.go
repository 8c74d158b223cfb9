package explain

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// ReceiverOutcome is the result of delivering a message to one subscriber.
type ReceiverOutcome struct {
	Client string `json:"client"`
	Filter string `json:"filter"`
	// Outcome is a machine-readable value that comes from one of three sources. Detail says which
	// source was used:
	//   - a recorded event: "later", "dropped", "unacknowledged" or "rejected"
	//   - the client's session: "in_flight" or "waiting"
	//   - inference: "acknowledged", "sent", "denied", "own", "away", "shared" or "unknown"
	Outcome string `json:"outcome"`
	Detail  string `json:"detail"`
}

const (
	// searchWindow is how far before and after --at to search for a message.
	searchWindow = 5 * time.Minute
	// maxExplainedSubscribers limits the number of subscribers whose outcome is reported.
	maxExplainedSubscribers = 50
)

// explainPast finds a message in the history and adds its delivery outcome for client, or for all
// subscribers if client is empty.
func (e *Explainer) explainPast(s *adminapi.ExplainQuery, client string) error {
	e.Refusals = []adminapi.Refusal{}
	v := url.Values{"filter": {cmp.Or(s.Filter, "#")}}
	if !s.At.IsZero() {
		v.Set("since", s.At.Add(-searchWindow).Format(time.RFC3339Nano))
		v.Set("until", s.At.Add(searchWindow).Format(time.RFC3339Nano))
	}
	// The query for history gaps makes all nodes flush their buffered history. Run it first, so
	// that the search below can also find a message that was still buffered.
	var gaps adminapi.Page[adminapi.Gap]
	err := e.Get("/api/v1/history/gaps?"+v.Encode(), &gaps)
	if err == nil {
		e.Message, err = e.findMessage(s, v)
	}
	switch {
	case err != nil:
		return err
	case e.Message == nil:
		e.describeNotFound(s, gaps.Items)
		return nil
	}
	e.describePublish(e.Message)
	if err := e.explainNonClientDrops(); err != nil {
		return err
	}
	return e.explainReceivers(client)
}

// findMessage returns the matching message closest to --at, or the latest one if --at is not set.
// It returns nil if no message matches.
func (e *Explainer) findMessage(s *adminapi.ExplainQuery, within url.Values) (found *adminapi.PastMessage, err error) {
	sides := []url.Values{{"order": {"newest"}}}
	if !s.At.IsZero() {
		sides = []url.Values{{"order": {"newest"}, "until": {s.At.Format(time.RFC3339Nano)}}, {"since": {s.At.Format(time.RFC3339Nano)}}}
	}
	distance := func(m *adminapi.PastMessage) time.Duration { return parseAPITime(m.Time).Sub(s.At).Abs() }
	for _, side := range sides {
		v := url.Values{"limit": {"1"}}
		if s.Payload != "" {
			v.Set("contains", s.Payload)
		}
		maps.Copy(v, within)
		maps.Copy(v, side)
		var page adminapi.Page[adminapi.PastMessage]
		if err := e.Get("/api/v1/history/messages?"+v.Encode(), &page); err != nil {
			return nil, err
		}
		if len(page.Items) > 0 && (found == nil || distance(&page.Items[0]) < distance(found)) {
			found = &page.Items[0]
		}
	}
	return found, nil
}

// parseAPITime parses a timestamp from the admin API. It returns the zero time if text is empty or
// invalid.
func parseAPITime(text string) time.Time {
	date, _ := time.Parse(time.RFC3339, text)
	return date
}

// describeNotFound adds findings on why the history may have no matching message.
func (e *Explainer) describeNotFound(s *adminapi.ExplainQuery, gaps []adminapi.Gap) {
	if s.At.IsZero() {
		e.addFinding("No matching message was found in the history.")
	} else {
		e.addFinding("No matching message was found in the history within %.0f minutes of %s.", searchWindow.Minutes(), s.At.In(e.Zone).Format(time.DateTime))
	}
	for _, g := range gaps {
		e.addFinding("The history may be incomplete from %s to %s: %s.", parseAPITime(g.Since).In(e.Zone).Format(time.DateTime), parseAPITime(g.Until).In(e.Zone).Format(time.DateTime), g.Detail)
	}
	e.addFinding("The history does not include rejected messages, removed messages or messages published to queues. To see which of a publisher's messages were rejected, run: millrace explain CLIENT")
}

// describePublish adds findings on when m was published, by which client, and to how many
// destinations.
func (e *Explainer) describePublish(m *adminapi.PastMessage) {
	payload := fmt.Sprint(len(m.PayloadBase64), " bytes")
	if m.Payload != nil {
		payload = printable(fmt.Sprintf("%.200s", *m.Payload))
	}
	e.addFinding("Recorded: at %s, %s published to %s with QoS %d: %s", parseAPITime(m.Time).In(e.Zone).Format("2006-01-02 15:04:05.000"),
		cmp.Or(printable(m.Client), "an operator"), printable(m.Topic), m.QoS, payload)
	switch n := m.Receivers; {
	case n == nil:
		e.addFinding("The number of recipients was not recorded. This is normal for will messages and some QoS 2 messages.")
	case *n == 0:
		e.addFinding("Recorded: no subscription matched, so the message was not delivered.")
	case *n == history.ManyReceivers:
		e.addFinding("Recorded: the message was routed to %d or more destinations. A destination is a local subscriber, a shared subscription group or another node.", *n)
	default:
		e.addFinding("Recorded: the message was routed to %s. A destination is a local subscriber, a shared subscription group or another node.", describeDestinations(*n))
	}
	if m.Retain {
		e.addFinding("Recorded: the retain flag was set, so later subscribers may also have received the message.")
	}
}

// explainReceivers adds the delivery outcome for each client that was subscribed to the message's
// topic at publish time, or is subscribed now.
func (e *Explainer) explainReceivers(client string) error {
	list, whole, err := e.fetchSubscribers(e.Message, client)
	if err != nil {
		return err
	}
	if len(list) == 0 {
		e.addFinding("Found no matching subscription%s, either now or at publish time.", strings.TrimSuffix(" for "+printable(client), " for "))
		return nil
	}
	shown, clients := list[:min(len(list), maxExplainedSubscribers)], []string(nil)
	for _, s := range shown {
		clients = append(clients, s.Client)
	}
	events, all, err := e.fetchEvents(e.Message, clients)
	if err != nil {
		return err
	}
	var gaps adminapi.Page[adminapi.Gap]
	v := url.Values{"filter": {history.EventTopic}, "since": {e.Message.Time}}
	if err := e.Get("/api/v1/history/gaps?"+v.Encode(), &gaps); err != nil {
		return err
	}
	for _, g := range gaps.Items {
		if g.Cause == history.NotStored || g.Cause == history.NodeLost {
			whole = false
			e.addFinding("Subscriber events from %s to %s may be missing: %s.", e.formatTime(g.Since), e.formatTime(g.Until), g.Detail)
		}
	}
	e.addFinding("Outcome for each current or former subscriber:")
	for _, s := range shown {
		f := ReceiverOutcome{Client: s.Client, Filter: s.Filter}
		f.Outcome, f.Detail = e.determineOutcome(e.Message, &s, summarizeClientEvents(e.Message, s.Client, events, whole && all))
		e.Receivers = append(e.Receivers, f)
		e.addFinding("  %s (%s): %s.", printable(f.Client), printable(f.Filter), f.Detail)
	}
	if len(list) > maxExplainedSubscribers {
		e.addFinding("More subscribers match than are shown. To check a specific one, pass its client ID.")
	}
	return nil
}

// fetchSubscribers returns the current and former subscriptions that match m, limited to one client
// unless client is empty. The bool result is false if there were too many events to read them all.
func (e *Explainer) fetchSubscribers(m *adminapi.PastMessage, client string) (list []matchingSubscription, whole bool, err error) {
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
	return mergeSubscriptions(m, now, events), whole, err
}

// determineOutcome returns the delivery outcome of m for one subscription. It prefers a recorded
// event, then the contents of the client's session, and otherwise infers the outcome.
func (e *Explainer) determineOutcome(m *adminapi.PastMessage, s *matchingSubscription, r clientEventSummary) (outcome, detail string) {
	outcome, detail = e.recordedOutcome(&r, s)
	if outcome != "" {
		return outcome, detail
	}
	var c adminapi.ClientDetail
	var rights error
	if err := e.Get(adminapi.PathOf("/api/v1/clients", s.Client), &c); err == nil {
		rights = e.checkReceiveACL(&c.Client, m.Topic)
	} else if s.ended == "" { // If the subscription has ended, a missing session is not an error.
		return "unknown", "unknown: " + err.Error()
	}
	outcome, detail = findInSession(m, &c)
	if outcome == "" {
		outcome, detail = e.inferOutcome(m, s, &c, &r, rights)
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
			outcome, detail = "unknown", "unknown: the session holds a message on this topic, but that message has no timestamp, so it may not be the one you asked about"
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
		return "unknown", fmt.Sprintf("unknown: the message may be among the client's %d queued messages; only the oldest of them were checked", c.Waiting)
	}
	return outcome, detail
}

// inferOutcome infers the outcome of a message that is not in the session and has no recorded drop.
// rights is the result of checkReceiveACL.
func (e *Explainer) inferOutcome(m *adminapi.PastMessage, s *matchingSubscription, c *adminapi.ClientDetail, r *clientEventSummary, rights error) (outcome, detail string) {
	at, qos := parseAPITime(m.Time), min(m.QoS, s.QoS)
	no, denied := errors.AsType[deniedError](rights)
	// A full session queue drops older messages in favor of newer ones, so any drop after the
	// publish time could have been this message.
	dropped := slices.IndexFunc(c.Refusals, func(r adminapi.Refusal) bool { return r.What == "messages dropped" && !parseAPITime(r.Last).Before(at) })
	switch {
	case m.Receivers != nil && *m.Receivers == 0:
		return "later", "inferred: the client was not subscribed at publish time"
	case denied:
		return "denied", "inferred: not delivered, because the current ACL rules deny it: " + string(no)
	case s.NoLocal && s.Client == m.Client:
		return "own", "inferred: not delivered, because the client published it and subscribed with No Local"
	case s.Group != "":
		return "shared", "inferred: delivered to one member of the shared subscription group " + printable(s.Group) + "; the member was not recorded"
	case !r.complete && dropped >= 0:
		r := &c.Refusals[dropped]
		return "dropped", fmt.Sprintf("inferred: possibly one of %d messages dropped between %s and %s: %s", r.Times, e.formatTime(r.First), e.formatTime(r.Last), r.Detail)
	case !r.complete:
		return "unknown", "unknown: the message is not in the client's session. No drop was recorded, but some events are missing from the history"
	case qos == 0 && r.wasOffline(c):
		return "away", "inferred: the client was offline, and QoS 0 messages are not queued"
	case qos == 0:
		return "sent", "inferred: sent at QoS 0, which has no acknowledgement"
	}
	return "acknowledged", "inferred: acknowledged, because the message has left the session and was not dropped"
}

func describeDestinations(n int) string {
	if n == 1 {
		return "1 destination"
	}
	return fmt.Sprint(n, " destinations")
}
