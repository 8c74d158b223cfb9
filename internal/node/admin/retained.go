package admin

import (
	"bytes"
	"context"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/topic"
)

// Level is one level of the tree of topics that have retained messages.
type Level struct {
	Level    string `json:"level"`
	Topic    string `json:"topic" doc:"Topic path up to and including this level."`
	Retained bool   `json:"retained" doc:"Whether this exact topic has a retained message."`
	Below    bool   `json:"below" doc:"Whether there are retained messages at deeper levels."`
}

// RetainedTopic is a retained message in a list.
type RetainedTopic struct {
	Topic   string `json:"topic"`
	QoS     int    `json:"qos"`
	Bytes   int    `json:"bytes" doc:"Size of the topic, properties and payload, in bytes."`
	Expires string `json:"expires,omitempty" format:"date-time"`
}

// RetainedMessage is a retained message with its payload and properties.
type RetainedMessage struct {
	RetainedTopic
	Payload       *string     `json:"payload,omitempty" doc:"Payload as text. If it is not valid UTF-8, payload_base64 is set instead."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// Cleared is the result of clearing retained messages.
type Cleared struct {
	Cleared int  `json:"cleared"`
	Left    bool `json:"left" doc:"Whether more matching messages may remain. If so, repeat the request."`
}

// maxClearedPerRequest is the maximum number of retained messages that one request clears.
const maxClearedPerRequest = 10_000

// maxScannedPerRequest is the maximum number of retained messages that one request scans. Scanning
// that many takes about 10 ms.
const maxScannedPerRequest = 50_000

func (a *api) registerRetainedEndpoints() {
	const r = prefix + "retained"
	registerJSON(a, endpoint{request: "GET " + r, role: Viewer, summary: "List one level of the topic tree of retained messages"}, a.listRetainedLevels)
	registerJSON(a, endpoint{request: "GET " + r + "/messages", role: Viewer, summary: "List retained messages that match a topic filter"}, a.listRetained)
	registerJSON(a, endpoint{request: "GET " + r + "/message", role: Viewer, summary: "Get the retained message of a topic"}, a.retainedMessage)
	registerJSON(a, endpoint{request: "DELETE " + r, role: Operator, summary: "Clear retained messages that match a topic filter, up to 10,000 per request"}, a.clearRetained)
}

func (a *api) listRetainedLevels(_ context.Context, in *struct {
	Under string `query:"under" doc:"Topic prefix with a trailing slash, such as home/. Use / for topics whose first level is empty. If omitted, lists the first level."`
	Paging
}) (page Page[Level], err error) {
	if in.Under != "" && !strings.HasSuffix(in.Under, "/") {
		return page, Invalid("parameter 'under': %q does not end with /", in.Under)
	}
	var after *string
	if in.After != "" {
		// A cursor is "/" followed by a topic level. The prefix is needed because a topic level can
		// be empty, and an empty parameter means that there is no cursor.
		name, ok := strings.CutPrefix(in.After, "/")
		if !ok {
			return page, Invalid(`invalid cursor %q in parameter "after"; use the value of "next" from the previous page`, in.After)
		}
		after = &name
	}
	list := []Level{}
	for _, l := range a.Broker.Retained.Store().Levels(in.Under, after, in.Limit+1) {
		list = append(list, Level{Level: l.Name, Topic: in.Under + l.Name, Retained: l.Retained, Below: l.Below})
	}
	page.Items = list[:min(in.Limit, len(list))]
	if len(list) > in.Limit {
		page.Next = "/" + list[in.Limit-1].Level
	}
	return page, nil
}

// FilterParams holds the topic filter parameter of a request.
type FilterParams struct {
	Filter string `query:"filter" required:"true" doc:"Topic filter."`
}

func (f *FilterParams) check() error {
	if err := topic.ValidateFilter([]byte(f.Filter), 0); err != nil {
		return Invalid("parameter filter: %v", err)
	}
	return nil
}

func (a *api) listRetained(_ context.Context, in *struct {
	FilterParams
	Paging
}) (page Page[RetainedTopic], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	c := a.Broker.Retained.Store().Walk(in.Filter)
	if in.After != "" {
		var ok bool
		c, ok = a.Broker.Retained.Store().Resume(in.Filter, in.After)
		if !ok {
			return page, Invalid(`invalid cursor %q in parameter "after"; use the value of "next" from the previous page`, in.After)
		}
	}
	found := make([]retained.WalkResult, in.Limit)
	n, done := c.Find(maxScannedPerRequest, found)
	page.Items = []RetainedTopic{}
	for i := range n {
		var m message.Message
		if found[i].Lend(a.Clock.Now(), &m) {
			page.Items = append(page.Items, a.describeRetained(&m))
		}
	}
	if !done {
		page.Next = c.Position()
	}
	return page, nil
}

func (a *api) describeRetained(m *message.Message) RetainedTopic {
	return RetainedTopic{Topic: string(m.Topic), QoS: int(m.QoS), Bytes: m.Size(), Expires: a.optionalDate(m.Expires)}
}

func (a *api) retainedMessage(_ context.Context, in *struct {
	Topic string `query:"topic" required:"true"`
}) (out RetainedMessage, err error) {
	m := a.Broker.Retained.Store().Get([]byte(in.Topic), a.Clock.Now())
	if m == nil {
		return out, NotFound("%q has no retained message", in.Topic)
	}
	defer m.Release()
	out = RetainedMessage{RetainedTopic: a.describeRetained(m), Properties: PropertiesIn(m.Props)}
	text, binary := PayloadOf(m.Payload)
	out.Payload, out.PayloadBase64 = text, bytes.Clone(binary)
	return out, nil
}

func (a *api) clearRetained(ctx context.Context, in *FilterParams) (out Cleared, err error) {
	if err := in.check(); err != nil {
		return out, err
	}
	cleared, done, err := a.Broker.Retained.Clear(ctx, in.Filter, maxClearedPerRequest)
	if err == nil && a.Member != nil {
		a.awaitForwarded(ctx)
	}
	out = Cleared{Cleared: cleared, Left: !done}
	callerFromContext(ctx).addAuditField("filter", in.Filter)
	callerFromContext(ctx).addAuditField("messages", out.Cleared)
	return out, err
}
