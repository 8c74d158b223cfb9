package admin

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/monitor"
	"github.com/millrace-mq/millrace/internal/replicas"
)

// Cluster describes the cluster of a node, as that node sees it.
type Cluster struct {
	ID string `json:"id"`
	// Node is the number of the one that answers.
	Node uint64 `json:"node"`
	// Leaderless is how many partitions have no leader that it knows: publishes to them wait.
	Leaderless int           `json:"leaderless"`
	Nodes      []ClusterNode `json:"nodes"`
}

// ClusterNode is a node of a cluster.
type ClusterNode struct {
	Number  uint64 `json:"number"`
	Name    string `json:"name"`
	Address string `json:"address"`
	// Up: there is a link to it.
	Up bool `json:"up"`
	// Replicas is how many partitions it keeps, Leads how many of them it leads.
	Replicas int `json:"replicas"`
	Leads    int `json:"leads"`
	// Drained: it is to lead nothing.
	Drained bool `json:"drained,omitempty"`
	// OutOfSync is how many of its replicas do not keep up, and Lag for how many milliseconds the
	// slowest has lacked something: of the partitions that the node leads which answers.
	OutOfSync int   `json:"out_of_sync"`
	Lag       int64 `json:"lag_ms"`
	// RoundTrip is how many milliseconds a question to it and the answer took; 0 for the node
	// itself.
	RoundTrip float64 `json:"round_trip_ms"`
}

func (a *api) ofCluster() {
	const c = prefix + "cluster"
	serve(a, endpoint{request: "GET " + c, role: Viewer, about: "The nodes of the cluster as this one sees them, with the partitions that each keeps and leads"}, a.cluster)
	serve(a, endpoint{request: "GET " + c + "/moves", role: Viewer, about: "How many leaderships and replicas are not yet on the nodes where they are to be"}, a.moves)
	serve(a, endpoint{
		request: "GET " + c + "/check", role: Operator, about: "Compare what the replicas of queues and sessions hold, byte by byte; it reads their logs", lasting: lengthy,
	}, a.compare)
	serve(a, endpoint{
		request: "GET " + c + "/check/retained", role: Operator, about: "Compare the retained messages of all nodes, and name the topics that are not the same", lasting: lengthy,
	}, a.compareRetained)
	act(a, endpoint{request: "POST " + c + "/rebalance", role: Admin, about: "Spread replicas and leaderships evenly; `moves` tells how far that is"}, a.rebalance)
	act(a, endpoint{request: "POST " + c + "/transfer", role: Admin, about: "Have a node lead a partition, or what another node leads, until the next rebalance"}, a.transfer)
	act(a, endpoint{request: "PUT " + c + "/nodes/{node}/drain", role: Admin, about: "Have a node lead nothing, and get no new replicas"}, a.drain)
	act(a, endpoint{request: "DELETE " + c + "/nodes/{node}/drain", role: Admin, about: "Have it do so again"}, a.undrain)
	act(a, endpoint{
		request: "DELETE " + c + "/nodes/{node}", role: Admin, about: "Take a node out of the cluster; answers when others have what it kept, `heir=NODE` before others", lasting: lengthy,
	}, a.removeNode)
}

var errAlone = NotFound("the node is in no cluster: it has no cluster.address")

func (a *api) cluster(context.Context, *struct{}) (out Cluster, err error) {
	if a.Member == nil {
		return out, errAlone
	}
	out = Cluster{ID: a.Member.ID().Cluster, Node: a.Member.ID().Node}
	loads, drained, distances := a.Replicas.NodeLoads(), a.Replicas.Drained(), a.Replicas.Distances()
	following, leaderless := a.Replicas.Following()
	out.Leaderless = leaderless
	for _, n := range a.Replicas.Nodes() {
		l, f := loads[n.Number], following[n.Number]
		out.Nodes = append(out.Nodes, ClusterNode{
			Number: n.Number, Name: n.Name, Address: n.Address, Up: a.Member.Mesh().Up(n.Number), Replicas: l.Replicas, Leads: l.Leads,
			Drained: slices.Contains(drained, n.Number), OutOfSync: f.OutOfSync, Lag: f.LagTime.Milliseconds(), RoundTrip: monitor.Milliseconds(distances[n.Number].RoundTrip),
		})
	}
	return out, nil
}

func (a *api) moves(context.Context, *struct{}) (out replicas.PendingMoves, err error) {
	if a.Member == nil {
		return out, errAlone
	}
	return a.Replicas.Moves()
}

func (a *api) compare(ctx context.Context, in *struct {
	After string   `query:"after" doc:"Where to go on: next of the page before."`
	Since []string `query:"since" doc:"Places where earlier comparisons stopped, one for each log: compare what came later alone."`
}) (page Page[replicas.ReplicaComparison], err error) {
	if a.Member == nil {
		return page, errAlone
	}
	page.Items, page.Next, err = a.Replicas.Compare(ctx, in.After, in.Since)
	return page, err
}

func (a *api) rebalance(ctx context.Context, _ *struct{}) error { return a.Replicas.Rebalance(ctx) }

// transfer is the body of a request to move leaderships.
type transfer struct {
	Queue     string `json:"queue,omitempty" doc:"With partition: what the node is to lead."`
	Partition int    `json:"partition,omitempty"`
	From      uint64 `json:"from,omitempty" doc:"Instead of a queue: the number of the node whose leaderships go."`
	Node      uint64 `json:"node,omitempty" doc:"The number of the node that gets them. With from it may be missing: then all others do, in turn."`
}

func (a *api) transfer(ctx context.Context, in *struct{ Body transfer }) error {
	t := &in.Body
	switch {
	case (t.Queue == "") == (t.From == 0):
		return Invalid("either queue or from is wanted")
	case t.From != 0:
		return a.Replicas.TransferAll(ctx, t.From, t.Node)
	case t.Node == 0:
		return Invalid("node: the number of the node that is to lead is missing")
	}
	return a.Replicas.Transfer(ctx, t.Queue, t.Partition, t.Node)
}

// NodeParams names a node.
type NodeParams struct {
	Node uint64 `path:"node" doc:"Its number."`
}

func (a *api) drain(ctx context.Context, in *NodeParams) error { return a.Replicas.Drain(ctx, in.Node) }

func (a *api) undrain(ctx context.Context, in *NodeParams) error {
	return a.Replicas.Undrain(ctx, in.Node)
}

func (a *api) removeNode(ctx context.Context, in *struct {
	NodeParams
	Heir uint64 `query:"heir" doc:"The number of a node that gets what it keeps, before others."`
}) error {
	if a.Member == nil {
		return errAlone
	}
	return a.Member.Remove(ctx, in.Node, in.Heir)
}
