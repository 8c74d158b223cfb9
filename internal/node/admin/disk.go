package admin

import (
	"context"

	"github.com/millrace-mq/millrace/internal/node/storage"
)

// DiskUsage describes what uses the disks of the nodes.
type DiskUsage struct {
	Nodes   []NodeDiskUsage `json:"nodes" doc:"The nodes, sorted by name."`
	Missing []string        `json:"missing,omitempty" doc:"Cluster nodes that did not respond."`
}

// NodeDiskUsage describes what uses the disk of one node. All sizes are in bytes.
type NodeDiskUsage struct {
	Node string `json:"node"`
	Disk
	Used    int64            `json:"used" doc:"Size of the node's write-ahead log and session store, in bytes."`
	Kinds   map[string]int64 `json:"kinds" doc:"The parts of 'used' by kind of data, in bytes. The keys are the values of an item's 'kind'."`
	Items   []DiskUsageItem  `json:"items" doc:"The parts of 'used', largest first. Empty ones are not listed."`
	Omitted int              `json:"omitted,omitempty" doc:"Number of smaller items that the parameter 'limit' has excluded."`
}

// DiskUsageItem is the disk space of one queue, backlog or connector, or of a whole other kind.
type DiskUsageItem struct {
	Kind    string `json:"kind" enum:"queue,backlog,connector,sessions,retained,history,reclaimable" doc:"Kind of data. 'backlog': the backlog of a shared subscription group. 'reclaimable': deleted data that waits to be freed, and log space that is allocated for reuse."`
	Name    string `json:"name,omitempty" doc:"Name of the queue, the shared subscription or the connector."`
	Bytes   int64  `json:"bytes" doc:"Estimated disk space on this node, in bytes."`
	Command string `json:"command,omitempty" example:"millrace queue purge orders" doc:"Command that permanently deletes the messages. A word in capitals is a placeholder."`
}

func (a *api) diskUsage(ctx context.Context, in *struct {
	NodeParam
	LimitParam
}) (out DiskUsage, err error) {
	all, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "DiskUsage", node: in.Node}, &in.Limit, a.localDiskUsage)
	for _, r := range all {
		out.Nodes = append(out.Nodes, *r.value)
	}
	out.Missing = missing
	return out, err
}

// localDiskUsage returns this node's disk usage, with up to limit items.
func (nc *NodeComponents) localDiskUsage(_ context.Context, limit *int) (*NodeDiskUsage, error) {
	u := nc.Monitor.DiskUsage()
	listed := u.Items[:min(len(u.Items), max(0, *limit))]
	out := &NodeDiskUsage{
		Node: nc.Name, Disk: Disk{Free: uint64(u.Free), MinFree: uint64(u.MinFree), Full: u.IsFull}, Used: u.Files,
		Kinds: map[string]int64{}, Items: []DiskUsageItem{}, Omitted: len(u.Items) - len(listed),
	}
	for kind := range storage.DataKinds {
		out.Kinds[kind.String()] = u.ByKind[kind]
	}
	for _, item := range listed {
		out.Items = append(out.Items, DiskUsageItem{item.Kind.String(), item.Name, item.Bytes, item.PurgeCommand()})
	}
	return out, nil
}
