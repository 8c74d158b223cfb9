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

// pastSearch says which message of the past is to be explained.
type pastSearch struct {
	filter, part string
	at           moment
}

func (s *pastSearch) wanted() bool { return s.filter != "" || s.part != "" || !s.at.IsZero() }

// fate is what has become of a message for one subscriber.
type fate struct {
	Client string `json:"client"`
	Filter string `json:"filter"`
	// Outcome is in_flight or waiting, which is seen, or inferred: acknowledged, sent, dropped,
	// denied, own, later, away, shared, unknown.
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
func (q *queueCall) explainPast(x *explanation, s *pastSearch, client string) error {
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
func (q *queueCall) nearest(s *pastSearch, within url.Values) (found *admin.PastMessage, err error) {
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
func (x *explanation) missing(s *pastSearch, gaps []admin.Gap) {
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
func (x *explanation) published(m *admin.PastMessage) {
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

// explainReceivers says what has become of the message for those who subscribe to its topic now.
func (q *queueCall) explainReceivers(x *explanation, client string) error {
	var list []admin.Subscription
	v := url.Values{"topic": {x.Message.Topic}}
	if client != "" {
		v.Set("client", client)
	}
	err := eachPage(q.ctx, &q.adminFlags, "/api/v1/subscriptions", "after", v, func(page []admin.Subscription) (bool, error) {
		list = append(list, page...)
		return len(list) <= mostFates, nil
	})
	if err != nil {
		return err
	}
	if len(list) == 0 {
		x.find("Now there is no subscription%s that matches. Those that have ended are not recorded.", strings.TrimSuffix(" of "+visible(client), " of "))
		return nil
	}
	x.find("By the sessions of now; when a subscription was made is not recorded, nor are those that have ended:")
	slices.SortStableFunc(list, func(a, b admin.Subscription) int { return strings.Compare(a.Client, b.Client) })
	for _, s := range list[:min(len(list), mostFates)] {
		f := fate{Client: s.Client, Filter: s.Filter}
		var c admin.ClientDetail
		if err := q.call(q.ctx, http.MethodGet, admin.PathOf("/api/v1/clients", s.Client), nil, &c); err != nil {
			f.Outcome, f.Detail = "unknown", "unknown: "+err.Error()
		} else if f.Outcome, f.Detail = inSession(x.Message, &c); f.Outcome == "" {
			f.Outcome, f.Detail = infer(x.Message, &s, &c, q.mayReceive(&c.Client, x.Message.Topic))
		}
		x.Receivers = append(x.Receivers, f)
		x.find("  %s (%s): %s.", visible(f.Client), visible(f.Filter), f.Detail)
	}
	if len(list) > mostFates {
		x.find("There are more. To see one of them, write its identifier.")
	}
	return nil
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

// infer says what has probably become of a message that is not in a session. rights is what the
// rules say now.
func infer(m *admin.PastMessage, s *admin.Subscription, c *admin.ClientDetail, rights error) (outcome, detail string) {
	at, qos := dateOf(m.Time), min(m.QoS, s.QoS)
	late := c.Connected && dateOf(c.Since).After(at)
	no, denied := errors.AsType[denial](rights)
	// room is made for newer messages by dropping older ones, so any drop since may be this one
	dropped := slices.IndexFunc(c.Refusals, func(r admin.Refusal) bool { return r.What == "messages dropped" && !dateOf(r.Last).Before(at) })
	switch {
	case m.Receivers != nil && *m.Receivers == 0:
		return "later", "inferred: it subscribed later"
	case late && c.SessionExpiry == 0:
		return "later", "inferred: it connected later, at " + clockOf(c.Since)
	case denied:
		return "denied", "inferred: it was not given it, as it may not have it now: " + string(no)
	case s.NoLocal && s.Client == m.Client:
		return "own", "inferred: it does not want its own messages"
	case s.Group != "":
		return "shared", "inferred: it went to one member of the group " + visible(s.Group) + ", which one is not recorded"
	case dropped >= 0:
		r := &c.Refusals[dropped]
		return "dropped", fmt.Sprintf("inferred: it may be one of %d that were dropped from %s to %s: %s", r.Times, clockOf(r.First), clockOf(r.Last), r.Detail)
	case qos == 0 && (late || !c.Connected):
		return "away", "inferred: it may have been away, and at QoS 0 nothing is kept"
	case qos == 0:
		return "sent", "inferred: it was sent it at QoS 0, which nobody acknowledges, if it had subscribed by then"
	}
	return "acknowledged", "inferred: it has acknowledged it, if it had subscribed by then and the message did not expire"
}
