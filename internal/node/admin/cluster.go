package admin

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/monitor"
)

func (a *api) registerClusterEndpoints() {
	const c = prefix + "cluster"
	registerJSON(a, endpoint{request: "GET " + c, role: adminauth.Viewer, summary: "Get the cluster's nodes with their replica and leader counts, as seen by this node"}, a.cluster)
	registerJSON(a, endpoint{request: "GET " + c + "/moves", role: adminauth.Viewer, summary: "Get the number of pending leader transfers and replica moves"}, a.moves)
	registerJSON(a, endpoint{
		request: "GET " + c + "/check", role: adminauth.Operator, summary: "Check that the replicas of queues and sessions are identical by comparing their logs byte by byte", timeout: longTimeout,
	}, a.compareReplicas)
	registerJSON(a, endpoint{
		request: "GET " + c + "/check/retained", role: adminauth.Operator, summary: "Compare retained messages across all nodes and list the topics that differ", timeout: longTimeout,
	}, a.compareRetained)
	registerAction(a, endpoint{request: "POST " + c + "/rebalance", role: adminauth.Admin, summary: "Rebalance replicas and leaders across nodes; poll `/api/v1/cluster/moves` for progress"}, a.rebalance)
	registerAction(a, endpoint{request: "POST " + c + "/transfer", role: adminauth.Admin, summary: "Transfer leadership of one partition, or of all partitions that a node leads. The transfer lasts until the next rebalance"}, a.transfer)
	registerAction(a, endpoint{request: "PUT " + c + "/nodes/{node}/drain", role: adminauth.Admin, summary: "Drain a node: move its leaderships away and assign it no new replicas"}, a.drain)
	registerAction(a, endpoint{request: "DELETE " + c + "/nodes/{node}/drain", role: adminauth.Admin, summary: "Undrain a node"}, a.undrain)
	registerAction(a, endpoint{
		request: "DELETE " + c + "/nodes/{node}", role: adminauth.Admin, summary: "Remove a node from the cluster and wait until its replicas have moved. Use the `heir` parameter to name the preferred node to take over these replicas", timeout: longTimeout,
	}, a.removeNode)
	registerAction(a, endpoint{request: "DELETE " + c + "/standbys/{standby}", role: adminauth.Admin, summary: "Remove a standby, which then gets no more data"}, a.removeStandby)
	registerJSON(a, endpoint{
		request: "POST " + c + "/repair", role: adminauth.Admin, summary: "List the Raft groups that have no quorum because the given nodes are lost. If `apply` is set, also remove those nodes and rebuild these groups, which can lose data", timeout: longTimeout,
	}, a.repairCluster)
}

var errNotClustered = NotFound("the node is not in a cluster: cluster.address is not set")

func (a *api) cluster(_ context.Context, in *struct {
	Tolerance bool `query:"fault_tolerance" doc:"Also compute the fault tolerance. This queries all nodes and takes up to two seconds."`
}) (out adminapi.Cluster, err error) {
	if a.Member == nil {
		return out, errNotClustered
	}
	out = adminapi.Cluster{ID: a.Member.ID().Cluster, Node: a.Member.ID().Node, FeatureLevel: int(a.Replicas.Level()), Standbys: describeStandbys(a.Standbys)}
	loads, drained, distances := a.Replicas.NodeLoads(), a.Replicas.Drained(), a.Replicas.RoundTrips()
	following, leaderless := a.Replicas.FollowerLags()
	table := a.Replicas.Table()
	out.Leaderless, out.WithoutQuorum, out.ReplicationFactor = leaderless, len(a.Replicas.UnavailableLogs()), table.ReplicationFactor()
	if in.Tolerance {
		var moves sync.WaitGroup
		moves.Go(func() { out.Moves, _ = a.Replicas.Moves() }) // fails only without a quorum
		if t, err := a.Replicas.FaultTolerance(); err != nil {
			out.ToleranceError = err.Error()
		} else {
			out.Tolerance = &t
		}
		moves.Wait()
	}
	for _, n := range table.Nodes {
		diskLow, lagging := a.Replicas.NodeHealth(n.Number)
		l, f := loads[n.Number], following[n.Number]
		out.Nodes = append(out.Nodes, adminapi.ClusterNode{
			Number: n.Number, Name: n.Name, Address: n.Address, Up: a.Member.Mesh().Up(n.Number), Replicas: l.Replicas, Leads: l.Leads,
			Drained: slices.Contains(drained, n.Number), OutOfSync: f.OutOfSync, Lag: f.LagTime.Milliseconds(), RoundTrip: monitor.Milliseconds(distances[n.Number].RoundTrip),
			SupportedLevel: max(out.FeatureLevel, int(a.Replicas.SupportedLevel(n.Number))),
			Zone:           table.NodeSettings[n.Number].Zone, DiskLow: diskLow, Lagging: lagging, DiskSlow: a.Replicas.HasSlowDisk(n.Number),
			NotServing: !a.Replicas.IsServing(n.Number), LinkSlow: a.Member.Mesh().IsSlow(n.Number),
		})
	}
	return out, nil
}

func (a *api) moves(context.Context, *struct{}) (out replicas.PendingMoves, err error) {
	if a.Member == nil {
		return out, errNotClustered
	}
	return a.Replicas.Moves()
}

func (a *api) compareReplicas(ctx context.Context, in *struct {
	After string   `query:"after" doc:"Pagination cursor: the value of 'next' in the previous page."`
	Since []string `query:"since" doc:"Positions where an earlier check stopped: pass the 'place' value that it returned for each Raft log. Only the log entries after these positions are compared."`
}) (page adminapi.Page[replicas.ReplicaComparison], err error) {
	if a.Member == nil {
		return page, errNotClustered
	}
	page.Items, page.Next, err = a.Replicas.Compare(ctx, in.After, in.Since)
	return page, err
}

func (a *api) rebalance(ctx context.Context, _ *struct{}) error {
	if a.Member != nil && len(a.Member.ListForeignContacts()) > 0 {
		return Conflict(fmt.Errorf("cluster.join: %s belongs to another cluster; correct the list, or empty the data directory of the node that should join", a.Member.ListForeignContacts()[0]))
	}
	return a.Replicas.Rebalance(ctx)
}

// transfer is the body of a leadership transfer request.
type transfer struct {
	Queue     string `json:"queue,omitempty" doc:"Name of the queue that contains the partition whose leadership is transferred. Use it together with the 'partition' field."`
	Partition int    `json:"partition,omitempty"`
	From      uint64 `json:"from,omitempty" doc:"Number of the source node. Leadership of all partitions that it leads is transferred. Set either this field or 'queue'."`
	Node      uint64 `json:"node,omitempty" doc:"Number of the target node. If 'from' is set, you can omit 'node' to spread the leaderships over all other nodes."`
}

func (a *api) transfer(ctx context.Context, in *struct{ Body transfer }) error {
	t := &in.Body
	switch {
	case (t.Queue == "") == (t.From == 0):
		return Invalid(`set exactly one of the fields "queue" and "from"`)
	case t.From != 0:
		return a.Replicas.TransferAll(ctx, t.From, t.Node)
	case t.Node == 0:
		return Invalid(`field "node" is required: set it to the number of the target node`)
	}
	return a.Replicas.Transfer(ctx, t.Queue, t.Partition, t.Node)
}

// NodeParams holds the path parameter that identifies a node.
type NodeParams struct {
	Node uint64 `path:"node" doc:"Node number."`
}

func (a *api) drain(ctx context.Context, in *NodeParams) error { return a.Replicas.Drain(ctx, in.Node) }

func (a *api) undrain(ctx context.Context, in *NodeParams) error {
	return a.Replicas.Undrain(ctx, in.Node)
}

func (a *api) removeNode(ctx context.Context, in *struct {
	NodeParams
	Heir uint64 `query:"heir" doc:"Number of the preferred node to take over the replicas of the removed node."`
}) error {
	if a.Member == nil {
		return errNotClustered
	}
	return a.Member.Remove(ctx, in.Node, in.Heir)
}

func (a *api) repairCluster(ctx context.Context, in *struct{ Body adminapi.RepairRequest }) (out adminapi.RepairResult, err error) {
	run := a.Replicas.PlanRepair
	out.Applied = in.Body.Apply
	if out.Applied {
		run = a.Replicas.Repair
	}
	out.Groups, err = run(ctx, in.Body.Nodes)
	return out, err
}
