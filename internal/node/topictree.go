package node

import (
	"context"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/history"
)

// topicTree asks whichever node leads the log of the history what topics had said at a moment.
func (n *Node) topicTree(ctx context.Context, q *history.TreeQuery) (*history.Tree, error) {
	if n.past == nil {
		return nil, admin.Conflict(errNoHistory)
	}
	return askLeader(ctx, n.past, "Tree", q, n.past.m.answerTree)
}

// answerTree is for the node that leads it.
func (m *membership) answerTree(ctx context.Context, q *history.TreeQuery) (tree *history.Tree, err error) {
	p := m.history.Load()
	if p == nil {
		return nil, errNoHistory
	}
	if q.Forgotten, err = p.forgotten(m.queues.Load().Document(catalog.Forgotten)); err != nil {
		return nil, err
	}
	p.refresh(ctx)
	return p.topics.Tree(ctx, q)
}
