package admin

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/membership"
)

// In a cluster, clients and subscriptions are those of all nodes.

// clientsRPCRequest asks another node for a page of its clients or subscriptions, or about one
// client.
type clientsRPCRequest struct {
	Clients       *ClientQuery       `json:",omitempty"`
	Subscriptions *subscriptionQuery `json:",omitempty"`
	After         string
	Limit         int

	Client     string
	Disconnect bool
	Ends       bool // with the session
}

type subscriptionQuery struct{ Client, Filter, Topic string }

type clientsRPCResponse struct {
	Clients       Page[Client]
	Subscriptions Page[Subscription]
	Client        *ClientDetail
	Found         bool
}

// answerClients answers for this node.
func (p *NodeComponents) answerClients(ctx context.Context, q *clientsRPCRequest) (a *clientsRPCResponse, err error) {
	a = new(clientsRPCResponse)
	switch s := q.Subscriptions; {
	case q.Clients != nil:
		a.Clients, err = p.clientsHere(q.Clients, q.After, q.Limit)
	case s != nil:
		a.Subscriptions, err = p.subscriptionsHere(s.Client, s.Filter, s.Topic, q.After, q.Limit)
	case q.Disconnect:
		a.Found, err = p.Broker.Disconnect(ctx, q.Client, q.Ends)
	default:
		a.Client = p.clientHere(q.Client)
	}
	return a, err
}

func (p *NodeComponents) askClients(ctx context.Context, n *catalog.Node, q *clientsRPCRequest) (*clientsRPCResponse, error) {
	limited, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	return membership.Ask(limited, p.Member, n, "Clients", q, func() (*clientsRPCResponse, error) { return p.answerClients(ctx, q) })
}

// pageOfAll gathers a page from one node after the other. Its places are NODE:PLACE.
func pageOfAll[T any](p *NodeComponents, after string, limit int, get func(n *catalog.Node, after string, limit int) (Page[T], error)) (page Page[T], err error) {
	first, place, _ := strings.Cut(after, ":")
	from := uint64(0)
	if after != "" {
		if from, err = strconv.ParseUint(first, 10, 64); err == nil {
			_, err = parseCursor(place)
		}
		if err != nil {
			return page, Invalid("parameter after: %q is not what a page had as next", after)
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

func (p *NodeComponents) findClients(ctx context.Context, q *ClientQuery, after string, limit int) (Page[Client], error) {
	if p.Member == nil {
		return p.clientsHere(q, after, limit)
	}
	return pageOfAll(p, after, limit, func(n *catalog.Node, after string, limit int) (page Page[Client], err error) {
		a, err := p.askClients(ctx, n, &clientsRPCRequest{Clients: q, After: after, Limit: limit})
		if err == nil {
			page = a.Clients
		}
		return page, err
	})
}

func (p *NodeComponents) findSubscriptions(ctx context.Context, q *subscriptionQuery, after string, limit int) (Page[Subscription], error) {
	if p.Member == nil {
		return p.subscriptionsHere(q.Client, q.Filter, q.Topic, after, limit)
	}
	return pageOfAll(p, after, limit, func(n *catalog.Node, after string, limit int) (page Page[Subscription], err error) {
		a, err := p.askClients(ctx, n, &clientsRPCRequest{Subscriptions: q, After: after, Limit: limit})
		if err == nil {
			page = a.Subscriptions
		}
		return page, err
	})
}

func (p *NodeComponents) findClient(ctx context.Context, id string) (found *ClientDetail) {
	if p.Member == nil {
		return p.clientHere(id)
	}
	for _, n := range p.Member.Nodes() {
		a, err := p.askClients(ctx, &n, &clientsRPCRequest{Client: id})
		// a session from before may be about to end elsewhere
		if err == nil && a.Client != nil && (found == nil || a.Client.Connected) {
			found = a.Client
		}
	}
	return found
}

// disconnectClient ends the connection of a client, and its session if ends is set. It tells
// whether there was one.
func (p *NodeComponents) disconnectClient(ctx context.Context, id string, ends bool) (found bool, err error) {
	if p.Member == nil {
		return p.Broker.Disconnect(ctx, id, ends)
	}
	for _, n := range p.Member.Nodes() {
		a, failed := p.askClients(ctx, &n, &clientsRPCRequest{Client: id, Disconnect: true, Ends: ends})
		if failed != nil {
			err = fmt.Errorf("%w: %s", errAway, n.Name)
			continue
		}
		found = found || a.Found
	}
	if found {
		err = nil // those that did not answer had nothing of it
	}
	return found, err
}
