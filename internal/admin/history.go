package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/history/replicated"
	"github.com/millrace-mq/millrace/internal/sparkplug"
)

// PastMessage is a message that was published before.
type PastMessage struct {
	Time          string      `json:"time,omitempty" format:"date-time"`
	Topic         string      `json:"topic"`
	Client        string      `json:"client,omitempty" doc:"Who published it."`
	QoS           int         `json:"qos"`
	Retain        bool        `json:"retain,omitempty"`
	Receivers     *int        `json:"receivers,omitempty" doc:"How many it was for: subscribers and shared groups on its node, and other nodes; 14 stands for more too. Missing: that is not known."`
	Payload       *string     `json:"payload,omitempty" doc:"Or in base64, when it is no UTF-8."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`

	Sparkplug *sparkplug.Payload `json:"sparkplug,omitempty" doc:"What the payload says, if it is one of Sparkplug B."`
}

// describePast gives a message of the history with its date, unless that is zero.
func describePast(m *history.PastMessage, at time.Time) PastMessage {
	a := PastMessage{Topic: m.Topic, Client: m.Client, QoS: int(m.QoS), Retain: m.Retain, Properties: PropertiesIn(m.Props)}
	if !at.IsZero() {
		a.Time = Date(at)
	}
	a.Payload, a.PayloadBase64 = PayloadOf(m.Payload)
	return a
}

func (a *api) ofHistory() {
	serve(a, endpoint{request: "GET " + prefix + "history/messages", role: Viewer, about: "Messages that were published before, of topics that match a filter"}, a.past)
	serve(a, endpoint{request: "GET " + prefix + "history/gaps", role: Viewer, about: "Times of which messages may be missing in the history, and why; all nodes store what they have first"}, a.gaps)
	serve(a, endpoint{request: "GET " + prefix + "history/events", role: Viewer, about: "What bears on who got a message, from ten seconds before it: subscriptions that began and ended, clients that went and came, drops"}, a.pastEvents)
	act(a, endpoint{request: "DELETE " + prefix + "history/messages", role: Operator, about: "Have nobody see any more what was published until now to topics that match a filter"}, a.forget)
	serve(a, endpoint{request: "GET " + prefix + "history/retained", role: Viewer, about: "What was retained at a time, by topic; what is older than the history has no time"}, a.retainedAt)
}

// Gap is a time of which messages may be missing in the history.
type Gap struct {
	Since  string           `json:"since" format:"date-time"`
	Until  string           `json:"until" format:"date-time"`
	Cause  history.GapCause `json:"cause" doc:"As in docs/history.md."`
	Detail string           `json:"detail" doc:"The cause in words."`
}

func (a *api) gaps(ctx context.Context, in *struct {
	FilterParams
	Since time.Time `query:"since" doc:"The oldest that is wanted."`
	Until time.Time `query:"until" doc:"Only what came before."`
}) (page Page[Gap], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	if a.Past == nil {
		return page, replicated.ErrOff
	}
	q := a.pastQuery(in.Filter, in.Since, in.Until)
	q.Cut = a.Past.Cut(ctx)
	found, err := a.Past.Find(ctx, q)
	if err != nil {
		return page, err
	}
	page.Items = make([]Gap, len(found.Gaps))
	for i, g := range found.Gaps {
		page.Items[i] = Gap{Since: Date(a.Clock.Date(g.Since)), Until: Date(a.Clock.Date(g.Until)), Cause: g.Why, Detail: g.Why.Explain()}
	}
	return page, nil
}

func (a *api) forget(ctx context.Context, in *FilterParams) error {
	if err := in.check(); err != nil {
		return err
	}
	callerOf(ctx).note("filter", in.Filter)
	if a.Past == nil {
		return replicated.ErrOff
	}
	return a.Past.Forget(ctx, in.Filter)
}

func (a *api) retainedAt(ctx context.Context, in *struct {
	FilterParams
	At time.Time `query:"at" doc:"Missing: now."`
}) (page Page[PastMessage], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	page.Items, err = a.treeAt(ctx, in.Filter, in.At)
	return page, err
}

func (a *api) past(ctx context.Context, in *struct {
	FilterParams
	Since    time.Time `query:"since" doc:"The oldest that is wanted."`
	Until    time.Time `query:"until" doc:"Only what came before."`
	Contains string    `query:"contains" maxLength:"1024" doc:"A part of the payload."`
	Order    string    `query:"order" enum:"oldest,newest" default:"oldest" doc:"Which of them come first."`
	Paging
}) (page Page[PastMessage], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	if !in.Since.IsZero() && !in.Until.IsZero() && in.Until.Before(in.Since) {
		return page, Invalid("parameter until: it is before since")
	}
	if a.Past == nil {
		return page, replicated.ErrOff
	}
	q := a.pastQuery(in.Filter, in.Since, in.Until)
	q.Contains, q.Newest, q.Limit = []byte(in.Contains), in.Order == "newest", in.Limit
	if q.After, err = parsePlace(in.After); err != nil {
		return page, err
	}
	found, err := a.Past.Find(ctx, q)
	if err != nil {
		return page, err
	}
	page.Items, page.Next = make([]PastMessage, len(found.List)), nextPlace(found)
	for i := range found.List {
		m := &found.List[i]
		page.Items[i] = describePast(m, a.Clock.Date(m.Time))
		if m.Receivers >= 0 {
			page.Items[i].Receivers = &m.Receivers
		}
	}
	a.decodeSparkplug(ctx, pointersTo(page.Items))
	return page, nil
}

// pastQuery asks for the time between two dates; one that is zero is no bound.
func (a *api) pastQuery(filter string, since, until time.Time) *history.Query {
	q := &history.Query{Filter: filter, Until: a.Clock.Now() + 1}
	if !until.IsZero() {
		q.Until = min(q.Until, a.Clock.FromDate(until))
	}
	if !since.IsZero() {
		q.Since = a.Clock.FromDate(since)
	}
	return q
}

// nextPlace says where the page behind one begins; "": there is none.
func nextPlace(p *history.Page) string {
	if !p.More || len(p.List) == 0 {
		return ""
	}
	m := &p.List[len(p.List)-1]
	return fmt.Sprintf("%d.%d.%d", m.Time, m.Block, m.Index)
}

// parsePlace reads what nextPlace gave; "" is the beginning.
func parsePlace(text string) (at history.MessagePosition, err error) {
	if text == "" {
		return at, nil
	}
	var rest string
	if n, _ := fmt.Sscanf(text+" ", "%d.%d.%d%s", &at.Time, &at.Block, &at.Index, &rest); n != 3 {
		err = Invalid("parameter after: %q is not what a page had as next", text)
	}
	return at, err
}
