package admin

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/history/replicated"
)

// TopicTree is a page of the topics that the history knows.
type TopicTree struct {
	Page[PastTopic]
	Since string `json:"since,omitempty" format:"date-time" doc:"The oldest that is known. Missing: nothing is."`
	Now   string `json:"now" format:"date-time" doc:"By the clock of the node."`
}

// PastTopic is a topic, or the levels that topics begin with, or both.
type PastTopic struct {
	Topic   string       `json:"topic"`
	Known   bool         `json:"known" doc:"The history has messages of it, of whatever time."`
	Below   int          `json:"below,omitempty" doc:"Topics that begin with it, and have more levels than depth."`
	Message *PastMessage `json:"message,omitempty" doc:"Its last one at the time. Missing: it had none yet."`
	Omitted int          `json:"omitted,omitempty" doc:"Bytes of a payload that is left out, as the page has a MiB of others."`
}

func (a *api) ofTopics() {
	serve(a, endpoint{request: "GET " + prefix + "history/topics", role: Viewer, about: "The tree of topics that the history knows, with what each had said last at a time"}, a.topicTree)
	act(a, endpoint{request: "POST " + prefix + "messages", role: Operator, about: "Publish to a topic, as a client would", most: maxLarge}, a.publishToTopic)
}

func (a *api) topicTree(ctx context.Context, in *struct {
	Under    string    `query:"under" doc:"Beginning of the topics, with the slash behind it. Missing: all."`
	Contains string    `query:"contains" doc:"What they have behind that, in whichever case."`
	Depth    int       `query:"depth" minimum:"0" default:"0" doc:"Levels behind under that are told apart. 0: all."`
	At       time.Time `query:"at" doc:"Missing: now."`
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
		name, ok := strings.CutPrefix(in.After, "/") // a level may have no name
		if !ok {
			return out, Invalid("parameter after: %q is not what a page had as next", in.After)
		}
		q.After = &name
	}
	tree, err := a.findTree(ctx, q)
	if err != nil {
		return out, err
	}
	if tree.Unread > 0 {
		text := fmt.Sprintf("the history is being read for its topics, %.0f %% of it so far", 100*(1-tree.Unread))
		return out, &Failure{Message: text, Code: "indexing", status: http.StatusServiceUnavailable}
	}
	out = TopicTree{Since: a.dateOf(tree.Since), Now: Date(clock.Date(now))}
	if out.Items = a.pastTopics(ctx, tree.Branches); tree.More {
		out.Next = "/" + out.Items[len(out.Items)-1].Topic
	}
	return out, nil
}

func (a *api) pastTopics(ctx context.Context, branches []history.TopicTreeNode) []PastTopic {
	list := make([]PastTopic, len(branches))
	var messages []*PastMessage
	for i, b := range branches {
		list[i] = PastTopic{Topic: b.Topic, Known: b.Known, Below: b.Below, Omitted: b.Omitted}
		if b.Last == nil {
			continue
		}
		m := describePast(b.Last, a.Queues.Clock().Date(b.Last.Time))
		if list[i].Message = &m; b.Omitted > 0 {
			m.Payload = nil
		}
		messages = append(messages, &m)
	}
	a.decodeSparkplug(ctx, messages)
	return list
}

// findTree gives the topics that the history knows, with what each had said last at a moment.
func (p *NodeComponents) findTree(ctx context.Context, q *history.TopicTreeQuery) (*history.TopicTreePage, error) {
	if p.Past == nil {
		return nil, replicated.ErrOff
	}
	return p.Past.Tree(ctx, q)
}
