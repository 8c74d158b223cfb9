package admin

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/topic"
)

func (a *api) listHistoryEvents(ctx context.Context, in *struct {
	Topic     string    `query:"topic" required:"true" doc:"Topic of the message."`
	Published time.Time `query:"published" required:"true" doc:"Time when the message was published."`
	Clients   []string  `query:"client,explode" doc:"Client IDs to list events for. If omitted, the response lists the subscriptions of all clients, plus the messages dropped for non-client destinations such as $share/workers."`
	Paging
}) (page adminapi.Page[adminapi.PastEvent], err error) {
	if err := topic.ValidateName([]byte(in.Topic), 0); err != nil {
		return page, Invalid("parameter topic: %v", err)
	}
	if a.Past == nil {
		return page, historyservice.ErrOff
	}
	q := a.historyQuery(history.EventTopic, in.Published.Add(-history.UnrecordedTime*time.Millisecond), time.Time{})
	q.Events, q.Limit = &history.ClientEventQuery{Topic: in.Topic, Published: a.Clock.FromDate(in.Published), Clients: in.Clients}, in.Limit
	if q.After, err = parseHistoryCursor(in.After); err != nil {
		return page, err
	}
	found, err := a.Past.Find(ctx, q)
	if err != nil {
		return page, err
	}
	page.Items, page.Next = []adminapi.PastEvent{}, nextHistoryCursor(found)
	for _, m := range found.List {
		if e, ok := history.DecodeEvent(m.Payload); ok {
			page.Items = append(page.Items, adminapi.PastEvent{
				Time: adminapi.Date(a.Clock.Date(m.Time)), Client: m.Client, Kind: e.Kind.String(),
				Filter: e.Filter, QoS: int(e.QoS), NoLocal: e.NoLocal, Checksum: e.Checksum, Why: e.Why,
			})
		}
	}
	return page, nil
}
