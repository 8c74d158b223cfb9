package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
)

// PastMessage is a message from the message history.
type PastMessage struct {
	Time          string      `json:"time,omitempty" format:"date-time"`
	Topic         string      `json:"topic"`
	Client        string      `json:"client,omitempty" doc:"Client ID of the publisher."`
	QoS           int         `json:"qos"`
	Retain        bool        `json:"retain,omitempty"`
	Receivers     *int        `json:"receivers,omitempty" doc:"Number of destinations that the message was routed to. On the publisher's node, each subscriber and each shared subscription group counts as one destination. Each remote node that the message was routed to counts as one destination, regardless of its number of subscribers. The count is capped at 14. Omitted if unknown."`
	Payload       *string     `json:"payload,omitempty" doc:"Payload as text. If it is not valid UTF-8, payload_base64 is set instead."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`

	Expires string           `json:"expires,omitempty" format:"date-time" doc:"Time at which the message expires. Omitted if it has no Message Expiry Interval."`
	Unknown history.GapCause `json:"unknown,omitempty" doc:"Reason why the topic's retained message at the requested time is unknown; see docs/messaging/history.md for the values. Only used in lists of retained messages. If this field is set, the item has no payload."`

	Sparkplug *sparkplug.Payload `json:"sparkplug,omitempty" doc:"Decoded payload, for Sparkplug B messages."`

	position history.MessagePosition
}

// describeHistoryMessage converts a history message to its API form.
func (a *api) describeHistoryMessage(m *history.PastMessage) PastMessage {
	out := PastMessage{
		Time: a.optionalDate(m.Time), Topic: m.Topic, Client: m.Client, QoS: int(m.QoS), Retain: m.Retain,
		Properties: PropertiesIn(m.Props), Expires: a.optionalDate(m.Expires), position: m.MessagePosition,
	}
	out.Payload, out.PayloadBase64 = PayloadOf(m.Payload)
	return out
}

func (a *api) registerHistoryEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "history/messages", role: Viewer, summary: "Query the message history by topic filter"}, a.listHistoryMessages)
	registerJSON(a, endpoint{request: "GET " + prefix + "history/gaps", role: Viewer, summary: "List gaps in the message history with their causes. Before the response is sent, all nodes flush their buffered history"}, a.listHistoryGaps)
	registerJSON(a, endpoint{request: "GET " + prefix + "history/events", role: Viewer, summary: "List events that may have affected the delivery of a message: subscriptions, disconnects, reconnects and drops. The list starts ten seconds before the message was published"}, a.listHistoryEvents)
	registerAction(a, endpoint{request: "DELETE " + prefix + "history/messages", role: Operator, summary: "Delete the existing messages that match a topic filter from the message history"}, a.deleteHistory)
	registerJSON(a, endpoint{request: "GET " + prefix + "history/retained", role: Viewer, summary: "List the retained messages at a point in time, sorted by topic. A message has no timestamp if the history did not record when it was published"}, a.retainedAt)
}

// Gap is a time range in which messages may be missing from the history.
type Gap struct {
	Since  string           `json:"since" format:"date-time"`
	Until  string           `json:"until" format:"date-time"`
	Cause  history.GapCause `json:"cause" doc:"Cause of the gap. See docs/messaging/history.md for the values."`
	Detail string           `json:"detail" doc:"Human-readable description of the cause."`
}

func (a *api) listHistoryGaps(ctx context.Context, in *struct {
	FilterParams
	Since time.Time `query:"since" doc:"Start of the time range (inclusive)."`
	Until time.Time `query:"until" doc:"End of the time range (exclusive)."`
}) (page Page[Gap], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	if a.Past == nil {
		return page, historyservice.ErrOff
	}
	q := a.historyQuery(in.Filter, in.Since, in.Until)
	q.Cut = a.Past.CutForQuery(ctx)
	found, err := a.Past.Find(ctx, q)
	if err != nil {
		return page, err
	}
	page.Items = a.describeGaps(found.Gaps)
	return page, nil
}

// describeGaps converts gaps to their API form.
func (nc *NodeComponents) describeGaps(gaps []history.Gap) []Gap {
	list := make([]Gap, len(gaps))
	for i, g := range gaps {
		list[i] = Gap{Since: nc.date(g.Since), Until: nc.date(g.Until), Cause: g.Why, Detail: g.Why.Explain()}
	}
	return list
}

func (a *api) deleteHistory(ctx context.Context, in *FilterParams) error {
	if err := in.check(); err != nil {
		return err
	}
	callerFromContext(ctx).addAuditField("filter", in.Filter)
	if a.Past == nil {
		return historyservice.ErrOff
	}
	return a.Past.Forget(ctx, in.Filter)
}

func (a *api) listHistoryMessages(ctx context.Context, in *struct {
	FilterParams
	Since    time.Time `query:"since" doc:"Start of the time range (inclusive)."`
	Until    time.Time `query:"until" doc:"End of the time range (exclusive)."`
	Client   string    `query:"client" doc:"Only messages that the client with this ID published."`
	Contains string    `query:"contains" maxLength:"1024" doc:"Only messages whose payload contains this text."`
	Order    string    `query:"order" enum:"oldest,newest" default:"oldest" doc:"Sort order: oldest first or newest first."`
	Paging
}) (page Page[PastMessage], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	if !in.Since.IsZero() && !in.Until.IsZero() && in.Until.Before(in.Since) {
		return page, Invalid(`parameter "until" must not be earlier than parameter "since"`)
	}
	if a.Past == nil {
		return page, historyservice.ErrOff
	}
	q := a.historyQuery(in.Filter, in.Since, in.Until)
	q.Client, q.Contains, q.Newest, q.Limit = in.Client, []byte(in.Contains), in.Order == "newest", in.Limit
	if q.After, err = parseHistoryCursor(in.After); err != nil {
		return page, err
	}
	found, err := a.Past.Find(ctx, q)
	if err != nil {
		return page, err
	}
	page.Items, page.Next = make([]PastMessage, len(found.List)), nextHistoryCursor(found)
	for i := range found.List {
		m := &found.List[i]
		page.Items[i] = a.describeHistoryMessage(m)
		if m.Receivers >= 0 {
			page.Items[i].Receivers = &m.Receivers
		}
	}
	a.decodeSparkplug(ctx, pointersTo(page.Items))
	return page, nil
}

// historyQuery builds a query for the given time range. A zero time leaves that end of the range
// open.
func (a *api) historyQuery(filter string, since, until time.Time) *history.Query {
	q := &history.Query{Filter: filter, Until: a.Clock.Now() + 1}
	if !until.IsZero() {
		q.Until = min(q.Until, a.Clock.FromDate(until))
	}
	if !since.IsZero() {
		q.Since = a.Clock.FromDate(since)
	}
	return q
}

// nextHistoryCursor returns the cursor for the page after p, or "" if p is the last page.
func nextHistoryCursor(p *history.Page) string {
	if !p.More || len(p.List) == 0 {
		return ""
	}
	m := &p.List[len(p.List)-1]
	return fmt.Sprintf("%d.%d.%d", m.Time, m.Block, m.Index)
}

// parseHistoryCursor parses a cursor from nextHistoryCursor. An empty cursor selects the first
// page.
func parseHistoryCursor(text string) (at history.MessagePosition, err error) {
	if text == "" {
		return at, nil
	}
	var rest string
	if n, _ := fmt.Sscanf(text+" ", "%d.%d.%d%s", &at.Time, &at.Block, &at.Index, &rest); n != 3 {
		err = Invalid(`invalid cursor %q in parameter "after"; use the value of "next" from the previous page`, text)
	}
	return at, err
}
