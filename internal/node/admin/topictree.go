package admin

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
)

// TopicTree is a page of the topics in the message history.
type TopicTree struct {
	Page[PastTopic]
	Since string `json:"since,omitempty" format:"date-time" doc:"Timestamp of the oldest message in the history. Omitted if the history is empty."`
	Now   string `json:"now" format:"date-time" doc:"Current time on the node's clock."`
}

// PastTopic is a node of the history's topic tree: a topic, a prefix of other topics, or both.
type PastTopic struct {
	Topic   string       `json:"topic"`
	Known   bool         `json:"known" doc:"Whether the history has any message with exactly this topic, at any time."`
	Below   int          `json:"below,omitempty" doc:"Number of subtopics that are not listed because they are deeper than the requested depth."`
	Message *PastMessage `json:"message,omitempty" doc:"Last message on the topic at the requested time. Omitted if there was none yet."`
	Omitted int          `json:"omitted,omitempty" doc:"Size of the omitted payload, in bytes. Payloads are omitted once a page holds 1 MiB of them."`
}

func (a *api) registerTopicEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "history/topics", role: Viewer, summary: "Browse the topic tree of the message history, with each topic's last message at a point in time"}, a.topicTree)
	registerAction(a, endpoint{request: "POST " + prefix + "messages", role: Operator, summary: "Publish a message to a topic", maxBodyBytes: maxLargeBody}, a.publishToTopic)
}

func (a *api) topicTree(ctx context.Context, in *struct {
	Under    string    `query:"under" doc:"Topic prefix with a trailing slash. If omitted, lists all topics."`
	Contains string    `query:"contains" doc:"Only topics that contain this text after the prefix. Case-insensitive."`
	Depth    int       `query:"depth" minimum:"0" default:"0" doc:"Number of topic levels to list below the prefix. 0 lists all levels."`
	At       time.Time `query:"at" doc:"Point in time to query. Defaults to now."`
	Paging
}) (out TopicTree, err error) {
	if in.Under != "" && !strings.HasSuffix(in.Under, "/") {
		return out, Invalid("parameter under: %q does not end with /", in.Under)
	}
	clock := a.Queues.Clock()
	now := clock.Now()
	q := &history.TopicTreeQuery{Under: in.Under, Contains: in.Contains, Depth: in.Depth, Until: now + 1, Limit: in.Limit}
	if !in.At.IsZero() {
		q.Until = min(now, clock.FromDate(in.At)) + 1
	}
	if in.After != "" {
		// Cursors begin with "/" to distinguish an empty topic level from no cursor.
		name, ok := strings.CutPrefix(in.After, "/")
		if !ok {
			return out, Invalid(`invalid cursor %q in parameter "after"; use the value of "next" from the previous page`, in.After)
		}
		q.After = &name
	}
	tree, err := a.findTree(ctx, q)
	if err != nil {
		return out, err
	}
	if tree.Unread > 0 {
		text := fmt.Sprintf("indexing the topics in the message history, %.0f %% done", 100*(1-tree.Unread))
		return out, &Failure{Message: text, Code: "indexing", status: http.StatusServiceUnavailable}
	}
	out = TopicTree{Since: a.optionalDate(tree.Since), Now: Date(clock.Date(now))}
	if out.Items = a.describeHistoryTopics(ctx, tree.Branches); tree.More {
		out.Next = "/" + out.Items[len(out.Items)-1].Topic
	}
	return out, nil
}

func (a *api) describeHistoryTopics(ctx context.Context, branches []history.TopicTreeNode) []PastTopic {
	list := make([]PastTopic, len(branches))
	var messages []*PastMessage
	for i, b := range branches {
		list[i] = PastTopic{Topic: b.Topic, Known: b.Known, Below: b.Below, Omitted: b.Omitted}
		if b.Last == nil {
			continue
		}
		m := describeHistoryMessage(b.Last, a.Queues.Clock().Date(b.Last.Time))
		if list[i].Message = &m; b.Omitted > 0 {
			m.Payload = nil
		}
		messages = append(messages, &m)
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
