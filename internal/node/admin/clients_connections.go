package admin

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func (nc *NodeComponents) localConnections(_ context.Context, in *ClientParams) (*[]adminapi.EndedConnection, error) {
	all := []adminapi.EndedConnection{}
	for _, c := range nc.Broker.Directory.RecentConnections(in.Client) {
		one := adminapi.EndedConnection{Since: nc.date(c.Since), Until: nc.date(c.At), Reason: c.Cause.String(), Node: nc.clusterNodeName()}
		if at := c.Address(); at.IsValid() {
			one.Address = at.String()
		}
		all = append(all, one)
	}
	return &all, nil
}

func (a *api) connections(ctx context.Context, in *ClientParams) (adminapi.Page[adminapi.EndedConnection], error) {
	responses, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Connections"}, in, a.localConnections)
	page := adminapi.Page[adminapi.EndedConnection]{Items: []adminapi.EndedConnection{}, Missing: missing}
	for _, r := range responses {
		page.Items = append(page.Items, *r.value...)
	}
	slices.SortStableFunc(page.Items, func(x, y adminapi.EndedConnection) int { return cmp.Compare(y.Until, x.Until) })
	return page, err
}
