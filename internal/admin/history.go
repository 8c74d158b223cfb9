package admin

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/sparkplug"
)

// PastMessage is a message that was published before.
type PastMessage struct {
	Time          string      `json:"time,omitempty" format:"date-time"`
	Topic         string      `json:"topic"`
	Client        string      `json:"client,omitempty" doc:"Who published it."`
	QoS           int         `json:"qos"`
	Retain        bool        `json:"retain,omitempty"`
	Payload       *string     `json:"payload,omitempty" doc:"Or in base64, when it is no UTF-8."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`

	Sparkplug *sparkplug.Payload `json:"sparkplug,omitempty" doc:"What the payload says, if it is one of Sparkplug B."`
}

// DescribePast gives a message of the history with its date, unless that is zero.
func DescribePast(m *history.PastMessage, at time.Time) PastMessage {
	a := PastMessage{Topic: m.Topic, Client: m.Client, QoS: int(m.QoS), Retain: m.Retain, Properties: PropertiesIn(m.Props)}
	if !at.IsZero() {
		a.Time = Date(at)
	}
	a.Payload, a.PayloadBase64 = PayloadOf(m.Payload)
	return a
}

// HistoryQuery says which of them are wanted, of all nodes. A time that is zero is no bound.
type HistoryQuery struct {
	Filter       string
	Since, Until time.Time
	Newest       bool // these first
	After        string
	Limit        int
}

func (a *api) ofHistory() {
	serve(a, endpoint{request: "GET " + prefix + "history/messages", role: Viewer, about: "Messages that were published before, of topics that match a filter"}, a.past)
	act(a, endpoint{request: "DELETE " + prefix + "history/messages", role: Operator, about: "Have nobody see any more what was published until now to topics that match a filter"}, a.forget)
	serve(a, endpoint{request: "GET " + prefix + "history/retained", role: Viewer, about: "What was retained at a time, by topic; what is older than the history has no time"}, a.retainedAt)
}

func (a *api) forget(ctx context.Context, in *OfFilter) error {
	if err := in.check(); err != nil {
		return err
	}
	callerOf(ctx).note("filter", in.Filter)
	return a.Forget(ctx, in.Filter)
}

func (a *api) retainedAt(ctx context.Context, in *struct {
	OfFilter
	At time.Time `query:"at" doc:"Missing: now."`
}) (page Page[PastMessage], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	page.Items, err = a.RetainedAt(ctx, in.Filter, in.At)
	return page, err
}

func (a *api) past(ctx context.Context, in *struct {
	OfFilter
	Since time.Time `query:"since" doc:"The oldest that is wanted."`
	Until time.Time `query:"until" doc:"Only what came before."`
	Order string    `query:"order" enum:"oldest,newest" default:"oldest" doc:"Which of them come first."`
	Paging
}) (page Page[PastMessage], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	if !in.Since.IsZero() && !in.Until.IsZero() && in.Until.Before(in.Since) {
		return page, Invalid("parameter until: it is before since")
	}
	page, err = a.History(ctx, &HistoryQuery{Filter: in.Filter, Since: in.Since, Until: in.Until, Newest: in.Order == "newest", After: in.After, Limit: in.Limit})
	a.decodeSparkplug(ctx, pointersTo(page.Items))
	return page, err
}
