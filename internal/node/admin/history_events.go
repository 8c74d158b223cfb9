package admin

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/topic"
)

// PastEvent is a recorded client event that may explain whether the client received a message.
type PastEvent struct {
	Time     string `json:"time" format:"date-time"`
	Client   string `json:"client,omitempty" doc:"Client ID. Omitted if the event applies to all clients. In a 'dropped' event, this field holds the message's intended destination: a client ID, or a name such as $share/workers."`
	Kind     string `json:"kind" enum:"subscribed,unsubscribed,disconnected,resumed,dropped,unrecorded" doc:"Type of event. 'resumed' means that the client resumed its session. 'unrecorded' means that the client caused too many events, so its events in the next ten seconds may be missing."`
	Filter   string `json:"filter,omitempty" doc:"Topic filter of the subscription, as sent by the client."`
	QoS      int    `json:"qos,omitempty" doc:"QoS of the subscription."`
	NoLocal  bool   `json:"no_local,omitempty"`
	Checksum uint32 `json:"checksum,omitempty" doc:"CRC-32C of the dropped payload. It distinguishes messages with the same topic and timestamp."`
	Why      string `json:"why,omitempty" doc:"Name of the drop reason, as shown in traces and logs."`
}

func (a *api) listHistoryEvents(ctx context.Context, in *struct {
	Topic     string    `query:"topic" required:"true" doc:"Topic of the message."`
	Published time.Time `query:"published" required:"true" doc:"Time when the message was published."`
	Clients   []string  `query:"client,explode" doc:"Client IDs to list events for. If omitted, the response lists the subscriptions of all clients, plus the messages dropped for non-client destinations such as $share/workers."`
	Paging
}) (page Page[PastEvent], err error) {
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
	page.Items, page.Next = []PastEvent{}, nextHistoryCursor(found)
	for _, m := range found.List {
		if e, ok := history.DecodeEvent(m.Payload); ok {
			page.Items = append(page.Items, PastEvent{
				Time: Date(a.Clock.Date(m.Time)), Client: m.Client, Kind: e.Kind.String(),
				Filter: e.Filter, QoS: int(e.QoS), NoLocal: e.NoLocal, Checksum: e.Checksum, Why: e.Why,
			})
		}
	}
	return page, nil
}
