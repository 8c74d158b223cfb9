package admin

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/topic"
)

// maxClearedPerRequest is the maximum number of retained messages that one request clears.
const maxClearedPerRequest = 10_000

// maxScannedPerRequest is the maximum number of retained messages that one request scans. Scanning
// that many takes about 10 ms.
const maxScannedPerRequest = 50_000

func (a *api) registerRetainedEndpoints() {
	const r = prefix + "retained"
	registerJSON(a, endpoint{request: "GET " + r, role: adminauth.Viewer, summary: "List one level of the topic tree of retained messages"}, a.listRetainedLevels)
	registerJSON(a, endpoint{request: "GET " + r + "/messages", role: adminauth.Viewer, summary: "List the retained messages that match a topic filter, with their payloads, in no particular order"}, a.listRetained)
	registerJSON(a, endpoint{request: "GET " + r + "/message", role: adminauth.Viewer, summary: "Get the retained message of a topic"}, a.retainedMessage)
	registerJSON(a, endpoint{request: "DELETE " + r, role: adminauth.Operator, summary: "Clear retained messages that match a topic filter, up to 10,000 per request"}, a.clearRetained)
}

func (a *api) listRetainedLevels(_ context.Context, in *struct {
	Under string `query:"under" doc:"Topic prefix with a trailing slash, such as home/. Use / for topics whose first level is empty. If omitted, lists the first level."`
	Paging
}) (page adminapi.Page[adminapi.Level], err error) {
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
	list := []adminapi.Level{}
	for _, l := range a.Broker.Retained.Store().Levels(in.Under, after, in.Limit+1) {
		list = append(list, adminapi.Level{Level: l.Name, Topic: in.Under + l.Name, Retained: l.Retained, Below: l.Below})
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

// authorizeRetainedRead returns the global form of the caller's filter, and a function that selects
// the messages that the caller may read.
func (a *api) authorizeRetainedRead(who *caller, filter string) (global string, mayRead func(*message.Message) bool, err error) {
	if who.user == nil {
		return filter, func(*message.Message) bool { return true }, nil
	}
	mayRead, err = a.Broker.Access.AuthorizeRetainedRead(who.user.ClientIdentity, who.user.rights, filter)
	if err != nil {
		return "", nil, forbidden("the user may not subscribe to %s", filter)
	}
	return who.user.Tenant.Filter(filter), mayRead, nil
}

func (a *api) listRetained(ctx context.Context, in *struct {
	FilterParams
	Paging
	Payloads bool `query:"payloads" default:"true" doc:"Whether to return payloads and properties. A page then ends early once it holds 1 MiB of messages."`
}) (page adminapi.Page[adminapi.RetainedMessage], err error) {
	if err := in.check(); err != nil {
		return page, err
	}
	who, store := callerFromContext(ctx), a.Broker.Retained.Store()
	filter, mayRead, err := a.authorizeRetainedRead(who, in.Filter)
	if err != nil {
		return page, err
	}
	c, isValid := store.Walk(filter), true
	if in.After != "" {
		c, isValid = store.Resume(filter, in.After)
	}
	if !isValid {
		return page, Invalid(`invalid cursor %q in parameter "after"; use the value of "next" from the previous page`, in.After)
	}
	page.Items = []adminapi.RetainedMessage{}
	found, size := make([]retained.WalkResult, in.Limit+1), 0
	for ctx.Err() == nil {
		n, done := c.Find(maxScannedPerRequest, found)
		page.Items = slices.Grow(page.Items, min(n, in.Limit-len(page.Items)))
		for i := range n {
			var m message.Message // its slices alias an immutable record
			if !found[i].Lend(a.Clock.Now(), &m) || !mayRead(&m) {
				continue
			}
			if len(page.Items) == in.Limit || in.Payloads && size >= pageBytes {
				page.Next = retained.PositionOf(m.Topic)
				return page, nil
			}
			page.Items, size = append(page.Items, a.describeRetained(who, &m, in.Payloads)), size+m.Size()
		}
		switch {
		case done:
			return page, nil
		case who.user == nil: // the position could show a user a topic that it may not read
			page.Next = c.Position()
			return page, nil
		}
	}
	return page, ctx.Err()
}

// describeRetained converts m to the names that who uses. The result may alias the bytes of m.
func (a *api) describeRetained(who *caller, m *message.Message, withPayload bool) (out adminapi.RetainedMessage) {
	t := who.userTenant()
	inTopic, inProps := t.Overhead(m)
	out.RetainedTopic = adminapi.RetainedTopic{
		Topic: string(t.LocalTopic(m.Topic)), QoS: int(m.QoS), Bytes: m.Size() - inTopic - inProps, Time: a.optionalDate(m.Stamp.Time()), Expires: a.optionalDate(m.Expires),
	}
	if withPayload {
		out.Properties = PropertiesIn(message.AppendWithoutPath(nil, t.AppendLocalProps(nil, m.Props)))
		out.Payload, out.PayloadBase64 = adminapi.PayloadOf(m.Payload)
	}
	return out
}

func (a *api) retainedMessage(ctx context.Context, in *struct {
	Topic string `query:"topic" required:"true"`
}) (out adminapi.RetainedMessage, err error) {
	who, notFound := callerFromContext(ctx), NotFound("%q has no retained message", in.Topic)
	if topic.ValidateName([]byte(in.Topic), 0) != nil {
		return out, notFound
	}
	name, mayRead, err := a.authorizeRetainedRead(who, in.Topic)
	if err != nil {
		return out, err
	}
	m := a.Broker.Retained.Get([]byte(name))
	if m == nil {
		return out, notFound
	}
	defer m.Release()
	if !mayRead(m) {
		return out, notFound
	}
	out = a.describeRetained(who, m, true)
	out.PayloadBase64 = bytes.Clone(out.PayloadBase64)
	return out, nil
}

func (a *api) clearRetained(ctx context.Context, in *FilterParams) (out adminapi.Cleared, err error) {
	if err := in.check(); err != nil {
		return out, err
	}
	cleared, done, err := a.Broker.Retained.Clear(ctx, in.Filter, maxClearedPerRequest)
	if err == nil && a.Member != nil {
		a.awaitForwarded(ctx)
	}
	out = adminapi.Cleared{Cleared: cleared, Left: !done}
	callerFromContext(ctx).addAuditField("filter", in.Filter)
	callerFromContext(ctx).addAuditField("messages", out.Cleared)
	return out, err
}
