package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// This file merges the clients and subscriptions of all nodes of a cluster.

// clientsRPCRequest requests a page of a node's clients or subscriptions, or looks up,
// disconnects or purges one client.
type clientsRPCRequest struct {
	Clients       *ClientQuery       `json:",omitempty"`
	Subscriptions *subscriptionQuery `json:",omitempty"`
	After         string             // a client ID for Clients, or a cursor for Subscriptions
	Limit         int
	Batch         bool // the caller accepts the clients as a batch

	Client     string
	Suggests   bool // list the tenants that have a client with this ID
	Disconnect bool
	Ends       bool   // if Disconnect is set, also delete the client's session
	Purge      bool   `json:",omitempty"` // delete the session's queued messages
	Messages   bool   `json:",omitempty"` // list a page of the session's messages
	Cancel     string `json:",omitempty"` // delete the queued message with this name
	WillTopic  string `json:",omitempty"` // return the payload of the client's will on this topic
}

type subscriptionQuery struct{ Client, Filter, Topic string }

type clientsRPCResponse struct {
	Clients       adminapi.Page[adminapi.Client]
	Batch         []byte `json:",omitempty"` // replaces Clients; see EncodeClientBatch
	Subscriptions adminapi.Page[adminapi.Subscription]
	Client        *adminapi.ClientDetail
	Messages      *adminapi.Page[adminapi.SessionMessage] `json:",omitempty"`
	InTenants     []string                                `json:",omitempty"`
	Will          []byte                                  `json:",omitempty"` // if Found
	Found         bool
	Dropped       uint64 `json:",omitempty"` // number of messages that Purge or Cancel has deleted
	// Uncommitted means that the node could not confirm that a session's change was committed.
	Uncommitted bool `json:",omitempty"`
	// Shards is the bit mask of the session shards that the node served throughout the request.
	Shards uint64
	// Loading means that a list is missing because the node is loading or sorting sessions. The
	// caller repeats the request, so that it can wait longer for such a node than for an
	// unresponsive one.
	Loading bool `json:",omitempty"`
}

// listQuery returns the clients that q searches, or nil if it concerns only one client.
func (q *clientsRPCRequest) listQuery() *broker.ClientQuery {
	switch s := q.Subscriptions; {
	case q.Clients != nil:
		return q.Clients.forBroker()
	case s != nil && s.Client == "":
		return &broker.ClientQuery{Filter: s.Filter, Topic: s.Topic}
	}
	return nil
}

// handleClientsRPC executes a clientsRPCRequest on this node.
func (nc *NodeComponents) handleClientsRPC(ctx context.Context, q *clientsRPCRequest) (a *clientsRPCResponse, err error) {
	a = &clientsRPCResponse{Shards: nc.Broker.Shards.VisibleShards()}
	if list := q.listQuery(); list != nil {
		limited, cancel := context.WithTimeout(ctx, peerRPCTimeout/3)
		defer cancel()
		a.Loading = nc.Broker.Directory.PrepareList(limited, list) != nil
		if a.Loading {
			return a, context.Cause(ctx)
		}
	}
	switch s := q.Subscriptions; {
	case q.Clients != nil:
		a.Clients, err = nc.localSortedClients(ctx, q.Clients, q.After, q.Limit)
		if q.Batch {
			a.Batch, a.Clients = adminapi.EncodeClientBatch(&a.Clients), adminapi.Page[adminapi.Client]{}
		}
	case s != nil:
		a.Subscriptions, err = nc.localSubscriptions(s.Client, s.Filter, s.Topic, q.After, q.Limit)
	case q.Disconnect:
		limited, cancel := context.WithTimeout(ctx, peerRPCTimeout-time.Second/2)
		defer cancel()
		found, err := nc.Broker.Disconnect(limited, q.Client, q.Ends)
		a.Found, a.Uncommitted = found, err != nil
		if !q.Ends && errors.Is(err, sessionstore.ErrLost) { // the caller asks the next owner
			a.Found, a.Uncommitted, a.Shards = false, false, 0
		}
	case q.Purge:
		limited, cancel := context.WithTimeout(ctx, peerRPCTimeout-time.Second/2)
		defer cancel()
		dropped, found, err := nc.Broker.PurgeSession(limited, q.Client)
		a.Dropped, a.Found, a.Uncommitted = uint64(dropped), found, err != nil
	case q.Cancel != "":
		limited, cancel := context.WithTimeout(ctx, peerRPCTimeout-time.Second/2)
		defer cancel()
		dropped, found, err := nc.Broker.CancelMessage(limited, q.Client, q.Cancel)
		a.Dropped, a.Found, a.Uncommitted = uint64(dropped), found, err != nil
	case q.Messages:
		a.Messages = new(adminapi.Page[adminapi.SessionMessage])
		*a.Messages, a.Found, err = nc.localSessionMessages(q.Client, q.After, q.Limit)
	case q.WillTopic != "":
		if d := nc.Broker.Directory.Client(q.Client, 0); d != nil && d.Will != nil && string(d.Will.Topic) == q.WillTopic {
			a.Found, a.Will = true, d.Will.Payload
		}
	default:
		a.Client = nc.localClient(q.Client)
		if q.Suggests && a.Client == nil {
			a.InTenants = nc.Broker.Tenants.FindClientID(q.Client, maxSuggestedTenants+1)
		}
	}
	a.Shards &= nc.Broker.Shards.VisibleShards()
	return a, err
}

const (
	// ownerWait is how long a request is repeated while a session shard is between two owners.
	ownerWait       = time.Second
	ownerRetryDelay = 50 * time.Millisecond
)

// uncoveredShards returns the bit mask of the shards that q concerns and no response covers.
func (q *clientsRPCRequest) uncoveredShards(responses []nodeResponse[clientsRPCResponse]) uint64 {
	shards := uint64(math.MaxUint64)
	if q.Client != "" {
		shards = 1 << sessionstore.ShardOf(q.Client)
	}
	for _, r := range responses {
		shards &^= r.value.Shards
	}
	return shards
}

// describeOwners returns the entry of Page.Missing for a bit mask of shards without an owner.
func describeOwners(shards uint64) string {
	return fmt.Sprintf("owners of %d session shards", bits.OnesCount64(shards))
}

// callOwners sends q to the named node, or to all nodes if node is empty. In the latter case,
// missing is empty only if the responses cover every session shard that q concerns.
func (nc *NodeComponents) callOwners(ctx context.Context, node string, q *clientsRPCRequest) (responses []nodeResponse[clientsRPCResponse], missing []string, err error) {
	for deadline := time.Now().Add(ownerWait); ; {
		responses, missing, err = callNodes(ctx, nc, peerCall{method: "Clients", node: node}, q, nc.handleClientsRPC)
		uncovered := q.uncoveredShards(responses)
		if err != nil || node != "" || len(missing) > 0 || uncovered == 0 {
			return responses, missing, err
		}
		acted := slices.ContainsFunc(responses, func(r nodeResponse[clientsRPCResponse]) bool { return r.value.Found })
		if acted || time.Now().After(deadline) || !clock.Sleep(ctx, ownerRetryDelay) {
			return responses, []string{describeOwners(uncovered)}, nil
		}
	}
}

func (nc *NodeComponents) callClientsRPC(ctx context.Context, n *catalog.Node, q *clientsRPCRequest) (*clientsRPCResponse, error) {
	for {
		limited, cancel := context.WithTimeout(ctx, peerRPCTimeout)
		a, err := membership.Call(limited, nc.Member, n, "Clients", q, func() (*clientsRPCResponse, error) { return nc.handleClientsRPC(ctx, q) })
		cancel()
		if err != nil || !a.Loading {
			return a, err
		}
	}
}

// paginateCluster builds one page of a cluster-wide list by calling get for each node in turn. The
// page cursors have the form NODE:CURSOR, where NODE is a node number and CURSOR is a position in
// that node's list. Nodes that fail are listed in Page.Missing.
func paginateCluster[T any](p *NodeComponents, after string, limit int, get func(n *catalog.Node, after string, limit int) (adminapi.Page[T], error)) (page adminapi.Page[T], err error) {
	first, place, _ := strings.Cut(after, ":")
	from := uint64(0)
	if after != "" {
		from, err = strconv.ParseUint(first, 10, 64)
		if err == nil {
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
func (nc *NodeComponents) findClients(ctx context.Context, q *ClientQuery, after string, limit int) (page adminapi.Page[adminapi.Client], err error) {
	if err = q.parse(nc.Clock); err != nil {
		return page, err
	}
	nodes := 1
	if nc.Member != nil && q.Node == "" {
		nodes = max(1, len(nc.Member.Nodes()))
	}
	return mergeClients(nodes, after, limit, func(after string, limit int) (lists [][]adminapi.Client, missing []string, err error) {
		request := &clientsRPCRequest{Clients: q, After: after, Limit: limit, Batch: nc.Member != nil}
		for loading := true; loading; {
			var responses []nodeResponse[clientsRPCResponse]
			responses, missing, err = nc.callOwners(ctx, q.Node, request)
			lists, loading = nil, false
			for _, r := range responses {
				if r.value.Batch != nil {
					if r.value.Clients, err = adminapi.DecodeClientBatch(r.value.Batch); err != nil {
						return nil, nil, fmt.Errorf("node %s: %w", r.node, err)
					}
				}
				lists, loading = append(lists, r.value.Clients.Items), loading || r.value.Loading
			}
		}
		return lists, missing, err
	})
}

// minClientShare is the number of clients up to which a page is not divided among the nodes.
const minClientShare = 256

// mergeClients builds a page from the sorted lists that fetch returns, one for each node. It first
// requests a little more than each node's share. If the clients are spread unevenly, a second
// request fills the page, unless it might have to wait for an unresponsive node again.
func mergeClients(nodes int, after string, limit int, fetch func(after string, limit int) (lists [][]adminapi.Client, missing []string, err error)) (adminapi.Page[adminapi.Client], error) {
	want := limit + 1 // the extra client shows that there is a next page
	page := adminapi.Page[adminapi.Client]{Items: make([]adminapi.Client, 0, want)}
	for share := min(want, max(minClientShare, want/nodes*7/6)); ; share = want - len(page.Items) {
		lists, missing, err := fetch(after, share)
		page.Missing = missing
		if err != nil {
			return page, err
		}
		var more bool
		page.Items, more = appendMerged(page.Items, lists, share, want)
		if !more {
			return page, nil
		}
		if len(page.Items) == want || len(missing) > 0 {
			page.Items = page.Items[:min(limit, len(page.Items))]
			page.Next = page.Items[len(page.Items)-1].ID
			return page, nil
		}
		after = page.Items[len(page.Items)-1].ID
	}
}

// appendMerged appends the clients of sorted lists in order, and reports whether more may follow.
// It stops when the result has want clients. It also stops at the end of a list with share clients,
// because that node's next client is unknown.
func appendMerged(merged []adminapi.Client, lists [][]adminapi.Client, share, want int) (_ []adminapi.Client, more bool) {
	read := make([]int, len(lists))
	for len(merged) < want && !slices.Contains(read, share) {
		var first *adminapi.Client
		for i, list := range lists {
			if read[i] == len(list) {
				continue
			}
			if c := &list[read[i]]; first == nil || c.ID < first.ID || c.ID == first.ID && supersedes(c, first) {
				first = c
			}
		}
		if first == nil {
			return merged, false
		}
		merged = append(merged, *first)
		for i, list := range lists {
			if read[i] < len(list) && list[read[i]].ID == first.ID {
				read[i]++
			}
		}
	}
	return merged, true
}

// refusalQuery selects the refusals of a client or an address.
type refusalQuery struct {
	Client  string
	Address netip.Addr
	Limit   int
}

func (nc *NodeComponents) handleRefusalsRPC(_ context.Context, q *refusalQuery) (*[]adminapi.Refusal, error) {
	return new(nc.localRefusals(q.Client, q.Address, q.Limit)), nil
}

// findRefusals returns the newest refusals of the named node, or of all nodes if node is empty.
func (nc *NodeComponents) findRefusals(ctx context.Context, node string, q *refusalQuery) (page adminapi.Page[adminapi.Refusal], err error) {
	responses, missing, err := callNodes(ctx, nc, peerCall{method: "Refusals", node: node}, q, nc.handleRefusalsRPC)
	all := []adminapi.Refusal{}
	for _, r := range responses {
		all = append(all, *r.value...)
	}
	slices.SortStableFunc(all, func(a, b adminapi.Refusal) int { return cmp.Compare(b.Last, a.Last) })
	return adminapi.Page[adminapi.Refusal]{Items: all[:min(len(all), q.Limit)], Missing: missing}, err
}

func (nc *NodeComponents) findSubscriptions(ctx context.Context, q *subscriptionQuery, after string, limit int) (adminapi.Page[adminapi.Subscription], error) {
	if nc.Member == nil {
		if err := nc.Broker.Shards.AwaitLoaded(ctx); err != nil {
			return adminapi.Page[adminapi.Subscription]{}, err
		}
		return nc.localSubscriptions(q.Client, q.Filter, q.Topic, after, limit)
	}
	// A page does not visit all nodes, so first find out which shards each of them serves.
	owners, missing, err := nc.callOwners(ctx, "", &clientsRPCRequest{Client: q.Client})
	if err != nil {
		return adminapi.Page[adminapi.Subscription]{}, err
	}
	served, moved := map[string]uint64{}, uint64(0)
	for _, r := range owners {
		served[r.node] = r.value.Shards
	}
	page, err := paginateCluster(nc, after, limit, func(n *catalog.Node, after string, limit int) (page adminapi.Page[adminapi.Subscription], err error) {
		if slices.Contains(missing, n.Name) {
			return page, errNodeUnreachable
		}
		a, err := nc.callClientsRPC(ctx, n, &clientsRPCRequest{Subscriptions: q, After: after, Limit: limit})
		if err == nil {
			page = a.Subscriptions
			moved |= served[n.Name] &^ a.Shards
		}
		return page, err
	})
	page.Missing = slices.Compact(slices.Sorted(slices.Values(append(page.Missing, missing...))))
	if len(page.Missing) == 0 && moved != 0 {
		page.Missing = []string{describeOwners(moved)}
	}
	return page, err
}

// disconnectClient disconnects a client on any node. If the argument ends is true, it also deletes
// the client's session. It reports whether the client was found.
func (nc *NodeComponents) disconnectClient(ctx context.Context, id string, ends bool) (found bool, err error) {
	if nc.Member == nil {
		return nc.Broker.Disconnect(ctx, id, ends)
	}
	q := &clientsRPCRequest{Client: id, Disconnect: true, Ends: ends}
	responses, missing, err := nc.callOwners(ctx, "", q)
	if err != nil {
		return false, err
	}
	return q.changeOutcome(responses, missing)
}

// changeOutcome combines the responses to a request with Disconnect or Purge set. A deletion or
// a purge needs the response of the session's owner, and "not found" also needs those of all other
// nodes.
func (q *clientsRPCRequest) changeOutcome(responses []nodeResponse[clientsRPCResponse], missing []string) (found bool, err error) {
	for _, r := range responses {
		if r.value.Uncommitted {
			return false, &adminapi.Failure{
				Message: fmt.Sprintf("node %s could not confirm that the change to session %q was stored; check \"millrace cluster status\" and repeat the request", r.node, q.Client),
				Code:    "unknown", Missing: missing, Status: http.StatusServiceUnavailable,
			}
		}
		found = found || r.value.Found
	}
	if len(missing) == 0 || found && (!q.Ends && !q.Purge && q.Cancel == "" || q.uncoveredShards(responses) == 0) {
		return found, nil
	}
	return false, &adminapi.Failure{
		Message: fmt.Sprintf("%v: %s; client %q may still exist there, so repeat the request", errNodeUnreachable, strings.Join(missing, ", "), q.Client),
		Code:    "unavailable", Missing: missing, Status: http.StatusServiceUnavailable,
	}
}
