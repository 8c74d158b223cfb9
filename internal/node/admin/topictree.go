package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

func (a *api) registerTopicEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "history/topics", role: adminauth.Viewer, summary: "Browse the topic tree of the message history, with each topic's last message at a point in time"}, a.topicTree)
}

func (a *api) topicTree(ctx context.Context, in *struct {
	Under    string    `query:"under" doc:"Topic prefix with a trailing slash. If omitted, lists all topics."`
	Contains string    `query:"contains" doc:"Only topics that contain this text after the prefix given in 'under'. Case-insensitive."`
	Topic    string    `query:"topic" doc:"Only the topic with this name."`
	Depth    int       `query:"depth" minimum:"0" default:"0" doc:"Number of topic levels to list below the prefix given in 'under'. 0 lists all levels."`
	At       time.Time `query:"at" doc:"Point in time to query. Defaults to now."`
	Paging
}) (out adminapi.TopicTree, err error) {
	if in.Under != "" && !strings.HasSuffix(in.Under, "/") {
		return out, Invalid("parameter 'under': %q does not end with /", in.Under)
	}
	clock := a.Queues.Clock()
	now := clock.Now()
	q := &history.TopicTreeQuery{Under: in.Under, Contains: in.Contains, Depth: in.Depth, Until: now + 1, Limit: in.Limit}
	if in.Topic != "" {
		q.Names = []string{in.Topic}
	}
	if !in.At.IsZero() {
		q.Until = a.pastTime(in.At) + 1
	}
	if in.After != "" {
		// A cursor is "/" followed by a name. The prefix is needed because a topic level can be
		// empty, and an empty parameter means that there is no cursor.
		name, ok := strings.CutPrefix(in.After, "/")
		if !ok {
			return out, Invalid(`invalid cursor %q in parameter "after"; use the value of "next" from the previous page`, in.After)
		}
		q.After = &name
	}
	var retained map[string]*history.PastMessage
	var cut *history.LiveCutover
	if !in.At.IsZero() && a.Past != nil {
		retained = a.addRetainedTopics(q)
		cut = a.Past.CutForQuery(ctx)
	}
	tree, err := a.findTree(ctx, q)
	if err != nil {
		return out, err
	}
	if tree.Unread > 0 {
		text := fmt.Sprintf("indexing the topics in the message history, %.0f %% done", 100*(1-tree.Unread))
		return out, &adminapi.Failure{Message: text, Code: "indexing", Status: http.StatusServiceUnavailable}
	}
	values, gaps, err := history.LastValues(ctx, a.Past, q, tree, retained, cut)
	if err != nil {
		return out, err
	}
	out = adminapi.TopicTree{Since: a.optionalDate(tree.Since), Now: adminapi.Date(clock.Date(now)), Gaps: a.describeGaps(gaps)}
	out.Items = a.describeHistoryTopics(ctx, tree.Branches, values)
	if tree.More {
		out.Next = "/" + out.Items[len(out.Items)-1].Topic
	}
	return out, nil
}

// maxRetainedNames limits the total size, in bytes, of the topic names that addRetainedTopics adds
// to a query. maxRetainedPayloads limits the total size of the retained payloads in one page of the
// topic tree.
const maxRetainedNames, maxRetainedPayloads = 512 << 10, 1 << 20

// addRetainedTopics adds the topics that have a retained message to q, and returns those messages.
// The topic tree then includes these topics even if their last message is older than the history.
//
// If the topic names exceed maxRetainedNames, addRetainedTopics adds none of them. The API client
// can still tell that topics may be missing, because the time before the start of the history is
// reported as a gap.
func (nc *NodeComponents) addRetainedTopics(q *history.TopicTreeQuery) map[string]*history.PastMessage {
	all, size, filter := map[string]*history.PastMessage{}, 0, q.Under+"#"
	if len(q.Names) == 1 {
		filter = q.Names[0]
	}
	if topic.ValidateFilter([]byte(filter), 0) != nil || message.Reserved([]byte(filter)) {
		return nil
	}
	err := nc.eachRetained(filter, func(m *history.PastMessage) error {
		all[m.Topic] = m
		size += len(m.Topic)
		if size > maxRetainedNames {
			return history.ErrTooManyRetained
		}
		return nil
	})
	if err != nil {
		return nil
	}
	q.Retained = slices.Collect(maps.Keys(all))
	return all
}

func (a *api) describeHistoryTopics(ctx context.Context, branches []history.TopicTreeNode, values []history.TopicValue) []adminapi.PastTopic {
	list, room := make([]adminapi.PastTopic, len(branches)), maxRetainedPayloads
	var messages []*adminapi.PastMessage
	for i, b := range branches {
		v := values[i]
		list[i] = adminapi.PastTopic{Topic: b.Topic, Known: b.Known, Below: b.Below, Omitted: b.Omitted, Unknown: v.Unknown, Expired: v.Expired}
		last := cmp.Or(v.Message, b.Last)
		if last == nil {
			continue
		}
		if b.OnlyRetained && len(last.Payload) > room {
			list[i].Omitted, last = len(last.Payload), &history.PastMessage{Topic: last.Topic, QoS: last.QoS, Retain: true}
		} else if b.OnlyRetained {
			room -= len(last.Payload)
		}
		m := a.describeHistoryMessage(last)
		if list[i].Omitted > 0 {
			m.Payload = nil
		}
		if v.Message != nil {
			list[i].Message = &m
		} else {
			list[i].LastRecorded = &m
		}
		if m.Time != "" { // Sparkplug aliases are resolved by the position in the history
			messages = append(messages, &m)
		}
	}
	a.decodeSparkplug(ctx, messages)
	return list
}

// findTree queries the topic tree of the message history. It returns historyservice.ErrOff if the
// history is disabled.
func (nc *NodeComponents) findTree(ctx context.Context, q *history.TopicTreeQuery) (*history.TopicTreePage, error) {
	if nc.Past == nil {
		return nil, historyservice.ErrOff
	}
	return nc.Past.Tree(ctx, q)
}
