package admin

import (
	"bytes"
	"context"
	"strings"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/retained"
	"github.com/millrace-mq/millrace/topic"
)

// Level is one level of the tree of topics that have retained messages.
type Level struct {
	Level    string `json:"level"`
	Topic    string `json:"topic" doc:"Up to it."`
	Retained bool   `json:"retained" doc:"The topic has a message."`
	Below    bool   `json:"below" doc:"There are messages with more levels."`
}

// RetainedTopic is a retained message in a list.
type RetainedTopic struct {
	Topic   string `json:"topic"`
	QoS     int    `json:"qos"`
	Bytes   int    `json:"bytes" doc:"Of topic, properties and payload."`
	Expires string `json:"expires,omitempty" format:"date-time"`
}

// RetainedMessage is a retained message with its payload and properties.
type RetainedMessage struct {
	RetainedTopic
	Payload       *string     `json:"payload,omitempty" doc:"Or in base64, when it is no UTF-8."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// Cleared is the result of clearing retained messages.
type Cleared struct {
	Cleared int  `json:"cleared"`
	Left    bool `json:"left" doc:"There are more: ask again."`
}

// mostCleared is how many messages one request clears.
const mostCleared = 10_000

// mostWalked is how many messages one request looks at, some 10 ms.
const mostWalked = 50_000

func (a *api) ofRetained() {
	const r = prefix + "retained"
	serve(a, endpoint{request: "GET " + r, role: Viewer, about: "One level of the tree of topics that have retained messages"}, a.levels)
	serve(a, endpoint{request: "GET " + r + "/messages", role: Viewer, about: "Retained messages whose topics match a filter"}, a.retained)
	serve(a, endpoint{request: "GET " + r + "/message", role: Viewer, about: "The retained message of a topic"}, a.retainedMessage)
	serve(a, endpoint{request: "DELETE " + r, role: Operator, about: "Clear the retained messages whose topics match a filter, 10,000 at a time"}, a.clear)
}

func (a *api) levels(_ context.Context, in *struct {
	Under string `query:"under" doc:"Beginning of the topics, with the slash behind it: home/ or, below a first level without a name, /. Missing: the first level."`
	Paging
}) (page Page[Level], err error) {
	if in.Under != "" && !strings.HasSuffix(in.Under, "/") {
		return page, Invalid("parameter under: %q does not end with /", in.Under)
	}
	var after *string
	if in.After != "" {
		name, ok := strings.CutPrefix(in.After, "/") // a level may have no name
		if !ok {
			return page, Invalid("parameter after: %q is not what a page had as next", in.After)
		}
		after = &name
	}
	list := []Level{}
	for _, l := range a.Broker.RetainedStore().Levels(in.Under, after, in.Limit+1) {
		list = append(list, Level{Level: l.Name, Topic: in.Under + l.Name, Retained: l.Retained, Below: l.Below})
	}
	if page.Items = list[:min(in.Limit, len(list))]; len(list) > in.Limit {
		page.Next = "/" + list[in.Limit-1].Level
	}
	return page, nil
}

// FilterParams is a request about topics that match.
type FilterParams struct {
	Filter string `query:"filter" required:"true" doc:"Topic filter."`
}

func (f *FilterParams) check() error {
	if err := topic.ValidateFilter([]byte(f.Filter), 0); err != nil {
		return Invalid("parameter filter: %v", err)
	}
	return nil
}

func (a *api) retained(_ context.Context, in *struct {
	FilterParams
	Paging
}) (page Page[RetainedTopic], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	c := a.Broker.RetainedStore().Walk(in.Filter)
	if in.After != "" {
		var ok bool
		if c, ok = a.Broker.RetainedStore().Resume(in.Filter, in.After); !ok {
			return page, Invalid("parameter after: %q is not what a page had as next", in.After)
		}
	}
	found := make([]retained.WalkResult, in.Limit)
	n, done := c.Find(mostWalked, found)
	page.Items = []RetainedTopic{}
	for i := range n {
		var m message.Message
		if found[i].Lend(a.Clock.Now(), &m) {
			page.Items = append(page.Items, a.describeRetained(&m))
		}
	}
	if !done {
		page.Next = c.Place()
	}
	return page, nil
}

func (a *api) describeRetained(m *message.Message) RetainedTopic {
	return RetainedTopic{Topic: string(m.Topic), QoS: int(m.QoS), Bytes: m.Size(), Expires: a.dateOf(m.Expires)}
}

func (a *api) retainedMessage(_ context.Context, in *struct {
	Topic string `query:"topic" required:"true"`
}) (out RetainedMessage, err error) {
	m := a.Broker.RetainedStore().Get([]byte(in.Topic), a.Clock.Now())
	if m == nil {
		return out, NotFound("%q has no retained message", in.Topic)
	}
	defer m.Release()
	out = RetainedMessage{RetainedTopic: a.describeRetained(m), Properties: PropertiesIn(m.Props)}
	text, binary := PayloadOf(m.Payload)
	out.Payload, out.PayloadBase64 = text, bytes.Clone(binary)
	return out, nil
}

func (a *api) clear(ctx context.Context, in *FilterParams) (out Cleared, err error) {
	if err := in.check(); err != nil {
		return out, err
	}
	cleared, done, err := a.Broker.ClearRetained(ctx, in.Filter, mostCleared)
	out = Cleared{Cleared: cleared, Left: !done}
	callerOf(ctx).note("filter", in.Filter)
	callerOf(ctx).note("messages", out.Cleared)
	return out, err
}
