package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
)

// describeHistoryMessage converts a history message to its API form.
func (a *api) describeHistoryMessage(m *history.PastMessage) adminapi.PastMessage {
	out := adminapi.PastMessage{
		Time: a.optionalDate(m.Time), Topic: m.Topic, Client: m.Client, QoS: int(m.QoS), Retain: m.Retain,
		Properties: PropertiesIn(m.Props), Expires: a.optionalDate(m.Expires), Position: m.MessagePosition,
	}
	out.Payload, out.PayloadBase64 = adminapi.PayloadOf(m.Payload)
	return out
}

func (a *api) registerHistoryEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "history/messages", role: adminauth.Viewer, summary: "Query the message history by topic filter"}, a.listHistoryMessages)
	registerJSON(a, endpoint{request: "GET " + prefix + "history/gaps", role: adminauth.Viewer, summary: "List gaps in the message history with their causes. Before the response is sent, all nodes flush their buffered history"}, a.listHistoryGaps)
	registerJSON(a, endpoint{request: "GET " + prefix + "history/events", role: adminauth.Viewer, summary: "List events that may have affected the delivery of a message: subscriptions, disconnects, reconnects and drops. The list starts ten seconds before the message was published"}, a.listHistoryEvents)
	registerAction(a, endpoint{request: "DELETE " + prefix + "history/messages", role: adminauth.Operator, summary: "Delete the existing messages that match a topic filter from the message history"}, a.deleteHistory)
	registerJSON(a, endpoint{request: "GET " + prefix + "history/retained", role: adminauth.Viewer, summary: "List the retained messages at a point in time, sorted by topic. A message has no timestamp if the history did not record when it was published"}, a.retainedAt)
}

func (a *api) listHistoryGaps(ctx context.Context, in *struct {
	FilterParams
	Since time.Time `query:"since" doc:"Start of the time range (inclusive)."`
	Until time.Time `query:"until" doc:"End of the time range (exclusive)."`
}) (page adminapi.Page[adminapi.Gap], err error) {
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
func (nc *NodeComponents) describeGaps(gaps []history.Gap) []adminapi.Gap {
	list := make([]adminapi.Gap, len(gaps))
	for i, g := range gaps {
		list[i] = adminapi.Gap{Since: nc.date(g.Since), Until: nc.date(g.Until), Cause: g.Why, Detail: g.Why.Explain()}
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
}) (page adminapi.Page[adminapi.PastMessage], err error) {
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
	page.Items, page.Next = make([]adminapi.PastMessage, len(found.List)), nextHistoryCursor(found)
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
