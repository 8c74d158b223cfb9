package admin

import (
	"cmp"
	"context"
	"slices"
)

// EndedConnection describes a past connection of a client.
type EndedConnection struct {
	Since   string `json:"since" format:"date-time" doc:"Time when the client connected."`
	Until   string `json:"until" format:"date-time" doc:"Time when the connection ended."`
	Reason  string `json:"reason" example:"keep alive timeout" doc:"Cause of the disconnect. See docs/operations/managing-clients.md for the values."`
	Address string `json:"address,omitempty" doc:"Remote address and port. Omitted if unknown."`
	Node    string `json:"node,omitempty" doc:"Node that served the connection. Only set in a cluster."`
}

func (nc *NodeComponents) localConnections(_ context.Context, in *ClientParams) (*[]EndedConnection, error) {
	all := []EndedConnection{}
	for _, c := range nc.Broker.Directory.RecentConnections(in.Client) {
		one := EndedConnection{Since: nc.date(c.Since), Until: nc.date(c.At), Reason: c.Cause.String(), Node: nc.clusterNodeName()}
		if at := c.Address(); at.IsValid() {
			one.Address = at.String()
		}
		all = append(all, one)
	}
	return &all, nil
}

func (a *api) connections(ctx context.Context, in *ClientParams) (Page[EndedConnection], error) {
	responses, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Connections"}, in, a.localConnections)
	page := Page[EndedConnection]{Items: []EndedConnection{}, Missing: missing}
	for _, r := range responses {
		page.Items = append(page.Items, *r.value...)
	}
	slices.SortStableFunc(page.Items, func(x, y EndedConnection) int { return cmp.Compare(y.Until, x.Until) })
	return page, err
}
