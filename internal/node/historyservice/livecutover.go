package historyservice

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/membership"
)

// cutTimeout is how long Cut waits for each node's response. It allows for a leader election in the
// history queue.
const cutTimeout = 15 * time.Second

// cutTimesTimeout is how long CutTimes, and therefore a SUBACK, waits for an unresponsive node.
const cutTimesTimeout = 5 * time.Second

// cutResponseTime is the time that a node reserves for sending its response to a cutRequest. If the
// history log is slow, the node gives up this long before the requester's deadline. The requester
// then receives the cause of the failure instead of timing out.
const cutResponseTime = 250 * time.Millisecond

// errDiskFull is returned by localCutover if messages cannot be stored because disk space is low.
// Peers recognize the error by its text, because an RPC does not preserve the identity of an error.
var errDiskFull = errors.New("no disk space for the message history")

// nodeCutover is one node's part of a history.LiveCutover, the point at which a subscriber switches
// from replayed to live messages.
type nodeCutover struct {
	Time int64
	End  uint64
}

var errSubscriptionsUnacknowledged = errors.New("peer has not acknowledged this node's subscriptions")

// cutRequest is the RPC request for a node's part of a history.LiveCutover.
type cutRequest struct {
	// TimeOnly requests only the cutover time, without waiting until earlier messages are stored in
	// the history.
	TimeOnly bool `json:",omitempty"`
}

// localCutover returns the time, on this node's clock, at which a subscriber can switch from
// replayed to live messages. Unless q.TimeOnly is set, it waits until the history contains every
// message that was published on this node before that time.
func (h *History) localCutover(ctx context.Context, q *cutRequest) (*nodeCutover, error) {
	moment, err := h.broker.TimeBarrier(ctx)
	if err != nil || q.TimeOnly {
		return &nodeCutover{Time: moment}, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-cutResponseTime))
		defer cancel()
	}
	end, err := h.Flush(ctx)
	if err != nil && h.diskFull.Load() {
		err = errDiskFull
	}
	return &nodeCutover{moment, end}, err
}

// Cut implements history.Source.
func (h *History) Cut(ctx context.Context) *history.LiveCutover {
	return h.collectCut(ctx, cutTimeout, &cutRequest{})
}

// CutForQuery is like Cut, but gives up sooner on an unresponsive node, because a user is waiting.
func (h *History) CutForQuery(ctx context.Context) *history.LiveCutover {
	return h.collectCut(ctx, cutTimesTimeout, &cutRequest{})
}

// CutTimes implements replay.HistorySource.
func (h *History) CutTimes(ctx context.Context) *history.LiveCutover {
	return h.collectCut(ctx, cutTimesTimeout, &cutRequest{TimeOnly: true})
}

// collectCut requests a cutover time from all nodes in parallel. Nodes that fail or time out are
// listed in the Silent field of the result.
func (h *History) collectCut(ctx context.Context, timeout time.Duration, q *cutRequest) *history.LiveCutover {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cut := &history.LiveCutover{Times: history.NodeTimes{}, Asked: h.queues.Clock().Now() + 1}
	nodes := h.listNodes()
	parts, errs := make([]*nodeCutover, len(nodes)), make([]error, len(nodes))
	var asking sync.WaitGroup
	for i := range nodes {
		asking.Go(func() { parts[i], errs[i] = h.requestCutover(ctx, &nodes[i], q) })
	}
	asking.Wait()
	for i, part := range parts {
		if node := uint16(nodes[i].Number); errs[i] != nil {
			cut.Silent = append(cut.Silent, node)
			if strings.Contains(errs[i].Error(), errDiskFull.Error()) {
				cut.DiskFull = append(cut.DiskFull, node)
			}
		} else {
			cut.Times[node], cut.End = part.Time, max(cut.End, part.End)
		}
	}
	return cut
}

func (h *History) requestCutover(ctx context.Context, n *catalog.Node, q *cutRequest) (*nodeCutover, error) {
	if n.Number != h.member.ID().Node && !h.routing.WaitFiltersKnown(ctx, n.Number) {
		return nil, errSubscriptionsUnacknowledged
	}
	return membership.Call(ctx, h.member, n, "HistoryCut", q, func() (*nodeCutover, error) { return h.localCutover(ctx, q) })
}
