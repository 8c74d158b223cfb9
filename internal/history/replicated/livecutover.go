package replicated

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/membership"
)

// cutTime is how long a node may take for its part of a cut: its log may be between two leaders.
const cutTime = 15 * time.Second

// nodeCutover is one node's part of a history.LiveCutover.
type nodeCutover struct {
	Time int64
	End  uint64
}

var errUninformed = errors.New("the node does not know who subscribes here")

// answerCut names a time, and returns when the log has all that was published here before.
func (p *History) answerCut(ctx context.Context, _ *struct{}) (*nodeCutover, error) {
	moment, err := p.broker.NextMoment(ctx)
	if err != nil {
		return nil, err
	}
	end, err := p.Flush(ctx)
	return &nodeCutover{moment, end}, err
}

// Cut implements history.Source.
func (p *History) Cut(ctx context.Context) *history.LiveCutover {
	ctx, cancel := context.WithTimeout(ctx, cutTime)
	defer cancel()
	cut := &history.LiveCutover{Times: history.NodeTimes{}, Asked: p.queues.Clock().Now() + 1}
	nodes := []catalog.Node{{Number: p.member.ID().Node}}
	if p.member.Mesh() != nil {
		nodes = p.member.Nodes()
	}
	parts := make([]*nodeCutover, len(nodes))
	var asking sync.WaitGroup
	for i := range nodes {
		asking.Go(func() {
			if part, err := p.askCut(ctx, &nodes[i]); err == nil {
				parts[i] = part
			}
		})
	}
	asking.Wait()
	for i, part := range parts {
		if node := uint16(nodes[i].Number); part == nil {
			cut.Silent = append(cut.Silent, node)
		} else {
			cut.Times[node], cut.End = part.Time, max(cut.End, part.End)
		}
	}
	return cut
}

func (p *History) askCut(ctx context.Context, n *catalog.Node) (*nodeCutover, error) {
	if n.Number != p.member.ID().Node && !p.routing.Informed(ctx, n.Number) {
		return nil, errUninformed
	}
	return membership.Ask(ctx, p.member, n, "HistoryCut", &struct{}{}, func() (*nodeCutover, error) { return p.answerCut(ctx, nil) })
}
