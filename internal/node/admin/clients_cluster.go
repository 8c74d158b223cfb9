package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/membership"
)

// This file merges the clients and subscriptions of all nodes of a cluster.

// clientsRPCRequest requests a page of a node's clients or subscriptions, or looks up or
// disconnects one client.
type clientsRPCRequest struct {
	Clients       *ClientQuery       `json:",omitempty"`
	Subscriptions *subscriptionQuery `json:",omitempty"`
	After         string             // a client ID for Clients, or a cursor for Subscriptions
	Limit         int

	Client     string
	Disconnect bool
	Ends       bool // if Disconnect is set, also delete the client's session
}

type subscriptionQuery struct{ Client, Filter, Topic string }

type clientsRPCResponse struct {
	Clients       Page[Client]
	Subscriptions Page[Subscription]
	Client        *ClientDetail
	Found         bool
}

// handleClientsRPC executes a clientsRPCRequest on this node.
func (nc *NodeComponents) handleClientsRPC(ctx context.Context, q *clientsRPCRequest) (a *clientsRPCResponse, err error) {
	a = new(clientsRPCResponse)
	switch s := q.Subscriptions; {
	case q.Clients != nil:
		a.Clients, err = nc.localSortedClients(ctx, q.Clients, q.After, q.Limit)
	case s != nil:
		a.Subscriptions, err = nc.localSubscriptions(s.Client, s.Filter, s.Topic, q.After, q.Limit)
	case q.Disconnect:
		a.Found, err = nc.Broker.Disconnect(ctx, q.Client, q.Ends)
	default:
		a.Client = nc.localClient(q.Client)
	}
	return a, err
}

func (nc *NodeComponents) callClientsRPC(ctx context.Context, n *catalog.Node, q *clientsRPCRequest) (*clientsRPCResponse, error) {
	limited, cancel := context.WithTimeout(ctx, peerRPCTimeout)
	defer cancel()
	return membership.Call(limited, nc.Member, n, "Clients", q, func() (*clientsRPCResponse, error) { return nc.handleClientsRPC(ctx, q) })
}

// paginateCluster builds one page of a cluster-wide list by calling get for each node in turn. The
// page cursors have the form NODE:CURSOR, where NODE is a node number and CURSOR is a position in
// that node's list. Nodes that fail are listed in Page.Missing.
func paginateCluster[T any](p *NodeComponents, after string, limit int, get func(n *catalog.Node, after string, limit int) (Page[T], error)) (page Page[T], err error) {
	first, place, _ := strings.Cut(after, ":")
	from := uint64(0)
	if after != "" {
		if from, err = strconv.ParseUint(first, 10, 64); err == nil {
			_, err = parseCursor(place)
		}
		if err != nil {
			return page, Invalid(`invalid cursor %q in parameter "after"; use the value of "next" from the previous page`, after)
		}
	}
	page.Items = []T{}
	for _, n := range p.Member.Nodes() {
		if n.Number < from {
			continue
		}
		if n.Number > from {
			place = ""
		}
		if len(page.Items) == limit {
			page.Next = strconv.FormatUint(n.Number, 10) + ":"
			break
		}
		piece, err := get(&n, place, limit-len(page.Items))
		if err != nil {
			page.Missing = append(page.Missing, n.Name)
			continue
		}
		page.Items = append(page.Items, piece.Items...)
		if piece.Next != "" {
			page.Next = strconv.FormatUint(n.Number, 10) + ":" + piece.Next
			break
		}
	}
	return page, nil
}

// findClients returns a page of the clients of all nodes, sorted by ID.
func (nc *NodeComponents) findClients(ctx context.Context, q *ClientQuery, after string, limit int) (page Page[Client], err error) {
	request := &clientsRPCRequest{Clients: q, After: after, Limit: limit + 1}
	responses, missing, err := callNodes(ctx, nc, peerCall{method: "Clients", node: q.Node}, request, nc.handleClientsRPC)
	all := []Client{}
	for _, r := range responses {
		all = append(all, r.value.Clients.Items...)
	}
	// During a session takeover, two nodes can list the same client ID. Sort the newer connection
	// first.
	slices.SortFunc(all, func(a, b Client) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(b.Since, a.Since)) })
	if all = slices.CompactFunc(all, func(a, b Client) bool { return a.ID == b.ID }); len(all) > limit {
		all, page.Next = all[:limit], all[limit-1].ID
	}
	page.Items, page.Missing = all, missing
	return page, err
}

// refusalQuery selects the refusals of a client or an address.
type refusalQuery struct {
	Client  string
	Address netip.Addr
	Limit   int
}

func (nc *NodeComponents) handleRefusalsRPC(_ context.Context, q *refusalQuery) (*[]Refusal, error) {
	return new(nc.localRefusals(q.Client, q.Address, q.Limit)), nil
}

// findRefusals returns the newest refusals of the named node, or of all nodes if node is empty.
func (nc *NodeComponents) findRefusals(ctx context.Context, node string, q *refusalQuery) (page Page[Refusal], err error) {
	responses, missing, err := callNodes(ctx, nc, peerCall{method: "Refusals", node: node}, q, nc.handleRefusalsRPC)
	all := []Refusal{}
	for _, r := range responses {
		all = append(all, *r.value...)
	}
	slices.SortStableFunc(all, func(a, b Refusal) int { return cmp.Compare(b.Last, a.Last) })
	return Page[Refusal]{Items: all[:min(len(all), q.Limit)], Missing: missing}, err
}

func (nc *NodeComponents) findSubscriptions(ctx context.Context, q *subscriptionQuery, after string, limit int) (Page[Subscription], error) {
	if nc.Member == nil {
		return nc.localSubscriptions(q.Client, q.Filter, q.Topic, after, limit)
	}
	return paginateCluster(nc, after, limit, func(n *catalog.Node, after string, limit int) (page Page[Subscription], err error) {
		a, err := nc.callClientsRPC(ctx, n, &clientsRPCRequest{Subscriptions: q, After: after, Limit: limit})
		if err == nil {
			page = a.Subscriptions
		}
		return page, err
	})
}

// disconnectClient disconnects a client on any node. If the argument ends is true, it also deletes
// the client's session. It reports whether the client was found.
func (nc *NodeComponents) disconnectClient(ctx context.Context, id string, ends bool) (found bool, err error) {
	if nc.Member == nil {
		return nc.Broker.Disconnect(ctx, id, ends)
	}
	for _, n := range nc.Member.Nodes() {
		a, failed := nc.callClientsRPC(ctx, &n, &clientsRPCRequest{Client: id, Disconnect: true, Ends: ends})
		if failed != nil {
			err = fmt.Errorf("%w: %s", errNodeUnreachable, n.Name)
			continue
		}
		found = found || a.Found
	}
	if found {
		err = nil // the client was found, so unreachable nodes do not matter
	}
	return found, err
}
