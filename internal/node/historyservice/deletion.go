package historyservice

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// decodeDeletionMarks returns the deletion marks in d, oldest first.
func decodeDeletionMarks(d catalog.ConfigDocument) (list []history.DeletionMark, err error) {
	if d.Version > 0 {
		err = json.Unmarshal([]byte(d.Text), &list)
	}
	return list, err
}

// isObsolete reports whether the history has no messages left that m could hide.
func (h *History) isObsolete(m history.DeletionMark) bool {
	return m.IsObsolete(Blocks(h.partition), h.queues.Clock().Now())
}

// deletionMarks returns the marks that hide messages from queries: those added by Forget, and those
// derived from the age limits in history.topics.
func (h *History) deletionMarks() ([]history.DeletionMark, error) {
	list, err := decodeDeletionMarks(h.replicas.Document(catalog.HistoryDeletions))
	if h.partition.Leads() { // another node may not have the blocks
		list = slices.DeleteFunc(list, h.isObsolete)
	}
	now := h.queues.Clock().Now()
	for _, t := range h.config.Topics {
		for _, f := range t.Filters {
			if t.MaxAge > 0 {
				list = append(list, history.DeletionMark{Filter: f, Until: now - t.MaxAge.Milliseconds(), FromAgeLimit: true})
			}
		}
	}
	return list, err
}

// maxDeletionMarks limits the number of deletion marks, because every query result is compared with
// each mark.
const maxDeletionMarks = 1000

// ErrTooMany is returned by Forget when the limit on deletion marks has been reached.
var ErrTooMany = fmt.Errorf("cannot delete messages from the history: the limit of %d topic filters for deletions has been reached; use fewer, broader filters", maxDeletionMarks)

// Forget deletes all messages published so far to topics that match filter. Once Forget returns,
// those messages no longer appear in query results or new backups. Each node's Eraser then removes
// them from the node's disk. Forget returns ErrTooMany if there are already too many deletion
// filters.
func (h *History) Forget(ctx context.Context, filter string) error {
	return h.forget(ctx, history.DeletionMark{Filter: filter})
}

// ForgetTenant is like Forget for the topics of a tenant, and for the events of its clients.
func (h *History) ForgetTenant(ctx context.Context, t tenant.ID) error {
	return h.forget(ctx, history.DeletionMark{Tenant: t})
}

func (h *History) forget(ctx context.Context, mark history.DeletionMark) error {
	mark.Until = h.queues.Clock().Now() + 1
	if h.member.Mesh() != nil {
		for _, t := range h.CutTimes(ctx).Times { // a peer's clock may be ahead
			mark.Until = max(mark.Until, t)
		}
	}
	oldest := h.partition.Status()
	err := addDeletionMark(ctx, h.replicas, mark, func(m history.DeletionMark) bool {
		return oldest.End > 0 && m.Until+obsoleteAfter.Milliseconds() < oldest.Oldest
	})
	h.refresh(ctx) // so that the first erasure includes this node's latest messages
	return err
}

// addDeletionMark adds a mark to the catalog. A mark is kept even after its messages have been
// erased, because a node that was down must still erase its own copies. When the number of marks
// reaches the limit, the new mark replaces the oldest one, provided that the oldest mark is
// obsolete.
func addDeletionMark(ctx context.Context, con *replicas.Controller, mark history.DeletionMark, isObsolete func(history.DeletionMark) bool) error {
	_, err := con.UpdateDocument(ctx, catalog.HistoryDeletions, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		list, err := decodeDeletionMarks(now)
		if err != nil {
			return now, err
		}
		list = slices.DeleteFunc(list, func(m history.DeletionMark) bool {
			return m.Until <= mark.Until && (mark.All || !m.All && m.Filter == mark.Filter && m.Tenant == mark.Tenant)
		})
		if len(list) >= maxDeletionMarks {
			if !isObsolete(list[0]) {
				return now, ErrTooMany
			}
			list = list[1:]
		}
		text, err := json.Marshal(append(list, mark))
		now.Text = string(text)
		return now, err
	})
	return err
}
