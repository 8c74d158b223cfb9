package admin

import (
	"context"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/storage"
)

func (a *api) diskUsage(ctx context.Context, in *struct {
	adminapi.NodeParam
	LimitParam
}) (out adminapi.DiskUsage, err error) {
	all, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "DiskUsage", node: in.Node}, &in.Limit, a.localDiskUsage)
	for _, r := range all {
		out.Nodes = append(out.Nodes, *r.value)
	}
	out.Missing = missing
	return out, err
}

// localDiskUsage returns this node's disk usage, with up to limit items.
func (nc *NodeComponents) localDiskUsage(_ context.Context, limit *int) (*adminapi.NodeDiskUsage, error) {
	u := nc.Monitor.DiskUsage()
	listed := u.Items[:min(len(u.Items), max(0, *limit))]
	out := &adminapi.NodeDiskUsage{
		Node: nc.Name, Disk: adminapi.Disk{Free: uint64(u.Free), MinFree: uint64(u.MinFree), Full: u.IsFull}, Used: u.Files,
		Kinds: map[string]int64{}, Items: []adminapi.DiskUsageItem{}, Omitted: len(u.Items) - len(listed),
	}
	for kind := range storage.DataKinds {
		out.Kinds[kind.String()] = u.ByKind[kind]
	}
	for _, item := range listed {
		out.Items = append(out.Items, adminapi.DiskUsageItem{Kind: item.Kind.String(), Name: item.Name, Bytes: item.Bytes, Command: item.PurgeCommand()})
	}
	return out, nil
}
