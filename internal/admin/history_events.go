package admin

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/history/replicated"
	"github.com/millrace-mq/millrace/topic"
)

// PastEvent is something that has happened to a client, and bears on whether it got a message.
type PastEvent struct {
	Time     string `json:"time" format:"date-time"`
	Client   string `json:"client,omitempty" doc:"Missing: anybody."`
	Kind     string `json:"kind" enum:"subscribed,unsubscribed,disconnected,resumed,dropped,unrecorded" doc:"unrecorded: for ten seconds its events are left out, as there are too many."`
	Filter   string `json:"filter,omitempty" doc:"Of the subscription, as the client sent it."`
	QoS      int    `json:"qos,omitempty" doc:"Of the subscription."`
	NoLocal  bool   `json:"no_local,omitempty"`
	Checksum uint32 `json:"checksum,omitempty" doc:"CRC-32C of the payload that was dropped: others may have the same topic and time."`
	Why      string `json:"why,omitempty" doc:"It was dropped: slow consumer, queue full, expired, too large, no room, denied, refused, rejected, or as the session ended unacknowledged or unsent."`
}

func (a *api) pastEvents(ctx context.Context, in *struct {
	Topic     string    `query:"topic" required:"true" doc:"Of the message."`
	Published time.Time `query:"published" required:"true" doc:"Its time."`
	Clients   []string  `query:"client,explode" doc:"Whose events are wanted. Without any: the subscriptions of all."`
	Paging
}) (page Page[PastEvent], err error) {
	if err := topic.ValidateName([]byte(in.Topic), 0); err != nil {
		return page, Invalid("parameter topic: %v", err)
	}
	if a.Past == nil {
		return page, replicated.ErrOff
	}
	q := a.pastQuery(history.EventTopic, in.Published.Add(-history.UnrecordedTime*time.Millisecond), time.Time{})
	q.Events, q.Limit = &history.ClientEventQuery{Topic: in.Topic, Published: a.Clock.FromDate(in.Published), Clients: in.Clients}, in.Limit
	if q.After, err = parsePlace(in.After); err != nil {
		return page, err
	}
	found, err := a.Past.Find(ctx, q)
	if err != nil {
		return page, err
	}
	page.Items, page.Next = []PastEvent{}, nextPlace(found)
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
