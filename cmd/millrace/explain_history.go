package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/history"
)

// pastMessageQuery says which message of the past is to be explained.
type pastMessageQuery struct {
	filter, part string
	at           pastTimeFlag
}

func (s *pastMessageQuery) wanted() bool { return s.filter != "" || s.part != "" || !s.at.IsZero() }

// deliveryOutcome is what has become of a message for one subscriber.
type deliveryOutcome struct {
	Client string `json:"client"`
	Filter string `json:"filter"`
	// Outcome is recorded: later, dropped, unacknowledged, rejected; or seen: in_flight, waiting;
	// or inferred: acknowledged, sent, denied, own, away, shared, unknown. Detail says which.
	Outcome string `json:"outcome"`
	Detail  string `json:"detail"`
}

const (
	// nearby is how far from --at a message is looked for.
	nearby = 5 * time.Minute
	// mostFates is the number of subscribers that are looked at.
	mostFates = 50
)

// explainPast says where a message is, for all who subscribe to its topic or for one client.
func (q *queueOptions) explainPast(x *deliveryExplanation, s *pastMessageQuery, client string) error {
	x.Refusals = []admin.Refusal{}
	v := url.Values{"filter": {cmp.Or(s.filter, "#")}}
	if !s.at.IsZero() {
		v.Set("since", s.at.Add(-nearby).Format(time.RFC3339Nano))
		v.Set("until", s.at.Add(nearby).Format(time.RFC3339Nano))
	}
	var gaps admin.Page[admin.Gap] // first, as all nodes store what they have for it
	err := q.call(q.ctx, http.MethodGet, "/api/v1/history/gaps?"+v.Encode(), nil, &gaps)
	if err == nil {
		x.Message, err = q.nearest(s, v)
	}
	switch {
	case err != nil:
		return err
	case x.Message == nil:
		x.missing(s, gaps.Items)
		return nil
	}
	x.published(x.Message)
	return q.explainReceivers(x, client)
}

// nearest finds the message: the last one, or that which is nearest to the time.
func (q *queueOptions) nearest(s *pastMessageQuery, within url.Values) (found *admin.PastMessage, err error) {
	sides := []url.Values{{"order": {"newest"}}}
	if !s.at.IsZero() {
		sides = []url.Values{{"order": {"newest"}, "until": {s.at.String()}}, {"since": {s.at.String()}}}
	}
	distance := func(m *admin.PastMessage) time.Duration { return dateOf(m.Time).Sub(s.at.Time).Abs() }
	for _, side := range sides {
		v := url.Values{"limit": {"1"}}
		if s.part != "" {
			v.Set("contains", s.part)
		}
		maps.Copy(v, within)
		maps.Copy(v, side)
		var page admin.Page[admin.PastMessage]
		if err := q.call(q.ctx, http.MethodGet, "/api/v1/history/messages?"+v.Encode(), nil, &page); err != nil {
			return nil, err
		}
		if len(page.Items) > 0 && (found == nil || distance(&page.Items[0]) < distance(found)) {
			found = &page.Items[0]
		}
	}
	return found, nil
}

// dateOf reads one of the admin API; zero: there is none.
func dateOf(text string) time.Time {
	date, _ := time.Parse(time.RFC3339, text)
	return date
}

// missing says why there may be no such message.
func (x *deliveryExplanation) missing(s *pastMessageQuery, gaps []admin.Gap) {
	if s.at.IsZero() {
		x.find("The history has no such message.")
	} else {
		x.find("The history has no such message within %.0f minutes of %s.", nearby.Minutes(), s.at.Format(time.DateTime))
	}
	for _, g := range gaps {
		x.find("Messages from %s to %s may be missing in it: %s.", dateOf(g.Since).Local().Format(time.DateTime), dateOf(g.Until).Local().Format(time.DateTime), g.Detail)
	}
	x.find("It has none that was refused or forgotten, and none to a queue. What its publisher was refused: millrace explain CLIENT")
}

// published says what is recorded of a message.
func (x *deliveryExplanation) published(m *admin.PastMessage) {
	payload := fmt.Sprint(len(m.PayloadBase64), " bytes")
	if m.Payload != nil {
		payload = visible(fmt.Sprintf("%.200s", *m.Payload))
	}
	x.find("Recorded: at %s %s published to %s with QoS %d: %s", dateOf(m.Time).Local().Format("2006-01-02 15:04:05.000"),
		cmp.Or(visible(m.Client), "an operator"), visible(m.Topic), m.QoS, payload)
	switch n := m.Receivers; {
	case n == nil:
		x.find("How many it was for is not recorded, as for all wills and some messages of QoS 2.")
	case *n == 0:
		x.find("Recorded: no subscription matched it then, and it went to nobody.")
	case *n == history.ManyReceivers:
		x.find("Recorded: it was for %d or more: subscribers and groups on its node, and other nodes.", *n)
	default:
		x.find("Recorded: it was for %d: subscribers and groups on its node, and other nodes.", *n)
	}
	if m.Retain {
		x.find("Recorded: it was to be retained, so that who subscribed later may have got it too.")
	}
}

// explainReceivers says what has become of the message for those who subscribed to its topic then,
// or do so now.
func (q *queueOptions) explainReceivers(x *deliveryExplanation, client string) error {
	list, whole, err := q.subscribers(x.Message, client)
	if err != nil {
		return err
	}
	if len(list) == 0 {
		x.find("No subscription%s is known that matched then, or does now.", strings.TrimSuffix(" of "+visible(client), " of "))
		return nil
	}
	shown, clients := list[:min(len(list), mostFates)], []string(nil)
	for _, s := range shown {
		clients = append(clients, s.Client)
	}
	events, all, err := q.eventsOf(x.Message, clients)
	if err != nil {
		return err
	}
	var gaps admin.Page[admin.Gap]
	v := url.Values{"filter": {history.EventTopic}, "since": {x.Message.Time}}
	if err := q.call(q.ctx, http.MethodGet, "/api/v1/history/gaps?"+v.Encode(), nil, &gaps); err != nil {
		return err
	}
	for _, g := range gaps.Items {
		if g.Cause == history.NotStored || g.Cause == history.NodeLost {
			whole = false
			x.find("What happened to subscribers from %s to %s may not be recorded: %s.", clockOf(g.Since), clockOf(g.Until), g.Detail)
		}
	}
	x.find("For those who subscribed then, or do now:")
	for _, s := range shown {
		f := deliveryOutcome{Client: s.Client, Filter: s.Filter}
		f.Outcome, f.Detail = q.fateOf(x.Message, &s, clientEventsOf(x.Message, s.Client, events, whole && all))
		x.Receivers = append(x.Receivers, f)
		x.find("  %s (%s): %s.", visible(f.Client), visible(f.Filter), f.Detail)
	}
	if len(list) > mostFates {
		x.find("There are more. To see one of them, write its identifier.")
	}
	return nil
}

// subscribers gives those of a message, of one client unless that is "". whole is false if there
// were too many events to read.
func (q *queueOptions) subscribers(m *admin.PastMessage, client string) (list []matchingSubscription, whole bool, err error) {
	var now []admin.Subscription
	v := url.Values{"topic": {m.Topic}}
	if client != "" {
		v.Set("client", client)
	}
	err = eachPage(q.ctx, &q.adminFlags, "/api/v1/subscriptions", "after", v, func(page []admin.Subscription) (bool, error) {
		now = append(now, page...)
		return len(now) <= mostFates, nil
	})
	if err != nil {
		return nil, false, err
	}
	events, whole, err := q.eventsOf(m, v["client"])
	return subscribersOf(m, now, events), whole, err
}

// fateOf goes by what is recorded, then by what is seen in the session, and infers the rest.
func (q *queueOptions) fateOf(m *admin.PastMessage, s *matchingSubscription, r clientEventSummary) (outcome, detail string) {
	if outcome, detail = r.recorded(s); outcome != "" {
		return outcome, detail
	}
	var c admin.ClientDetail
	var rights error
	if err := q.call(q.ctx, http.MethodGet, admin.PathOf("/api/v1/clients", s.Client), nil, &c); err == nil {
		rights = q.mayReceive(&c.Client, m.Topic)
	} else if s.ended == "" { // else it may have gone with its subscription
		return "unknown", "unknown: " + err.Error()
	}
	if outcome, detail = inSession(m, &c); outcome == "" {
		outcome, detail = infer(m, s, &c, &r, rights)
	}
	if s.ended != "" {
		detail += "; its subscription ended at " + clockOf(s.ended)
	}
	return outcome, detail
}

// inSession looks for a message among those that a client is still to have; "": it is not there.
func inSession(m *admin.PastMessage, c *admin.ClientDetail) (outcome, detail string) {
	for _, o := range c.Messages {
		switch same := o.Topic == m.Topic || strings.HasPrefix(o.Topic, "$history/") && strings.HasSuffix(o.Topic, "/"+m.Topic); {
		case !same:
		case o.Published == "":
			outcome, detail = "unknown", "unknown: a message of that topic is still in its session, and has no time"
		case dateOf(o.Published).Sub(dateOf(m.Time)).Abs() > time.Millisecond:
		case o.State == "in_flight":
			return o.State, "seen: it was sent it, and has not acknowledged it"
		case c.Connected:
			return o.State, fmt.Sprintf("seen: it waits, behind %d that the client has not acknowledged", c.InFlight)
		default:
			return o.State, "seen: it waits for the client, which is away"
		}
	}
	if n := len(c.Messages); outcome == "" && n > 0 && n < c.InFlight+c.Waiting && !dateOf(c.Messages[n-1].Published).After(dateOf(m.Time)) {
		return "unknown", fmt.Sprintf("unknown: it may be among the %d that wait, of which only the first are looked at", c.Waiting)
	}
	return outcome, detail
}

// infer says what has become of a message that is not in a session, and of which no drop is
// recorded. rights is what the rules say now.
func infer(m *admin.PastMessage, s *matchingSubscription, c *admin.ClientDetail, r *clientEventSummary, rights error) (outcome, detail string) {
	at, qos := dateOf(m.Time), min(m.QoS, s.QoS)
	no, denied := errors.AsType[deniedError](rights)
	// room is made for newer messages by dropping older ones, so any drop since may be this one
	dropped := slices.IndexFunc(c.Refusals, func(r admin.Refusal) bool { return r.What == "messages dropped" && !dateOf(r.Last).Before(at) })
	switch {
	case m.Receivers != nil && *m.Receivers == 0:
		return "later", "inferred: it did not subscribe at that moment"
	case denied:
		return "denied", "inferred: it was not given it, as it may not have it now: " + string(no)
	case s.NoLocal && s.Client == m.Client:
		return "own", "inferred: it does not want its own messages"
	case s.Group != "":
		return "shared", "inferred: it went to one member of the group " + visible(s.Group) + ", which one is not recorded"
	case !r.whole && dropped >= 0:
		r := &c.Refusals[dropped]
		return "dropped", fmt.Sprintf("inferred: it may be one of %d that were dropped from %s to %s: %s", r.Times, clockOf(r.First), clockOf(r.Last), r.Detail)
	case !r.whole:
		return "unknown", "unknown: it is not in its session and no drop is recorded, but not all that happened to it since is"
	case qos == 0 && r.wasAway(c):
		return "away", "inferred: it was away, and at QoS 0 nothing is kept"
	case qos == 0:
		return "sent", "inferred: it was sent it at QoS 0, which nobody acknowledges"
	}
	return "acknowledged", "inferred: it has acknowledged it, as it is not in its session and was not dropped"
}
