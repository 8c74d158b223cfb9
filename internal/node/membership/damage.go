package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// The requests and responses of the RPCs with which a node recovers from damaged data.
type (
	entryRequest struct {
		Cluster string `json:"cluster"`
		Group   uint64 `json:"group"`
		Index   uint64 `json:"index"`
		Term    uint64 `json:"term"`
		Offset  uint64 `json:"offset"` // first byte of the entry's data to return
	}
	entryResponse struct {
		Tag  byte   `json:"tag"`
		Data []byte `json:"data"` // shorter than entryChunkSize only at the end of the entry
	}
	rebuildRequest struct {
		Cluster string `json:"cluster"`
		Node    uint64 `json:"node"`
	}
)

const (
	// entryChunkSize is the limit in bytes for the data in one entryResponse.
	entryChunkSize = 1 << 20
	// callTimeout limits one request to a peer about joining or about damaged data.
	callTimeout = 10 * time.Second
)

var errOtherCluster = errors.New("the node belongs to a different cluster")

// RepairEntry replaces a damaged log entry with an intact copy from any connected peer. The peer
// need not be the leader: by Raft's log matching property, entries with the same index and term are
// identical. If the repair fails, the error lists the reason for each peer. RepairEntry must not be
// called before Connect has returned.
func (m *LocalMember) RepairEntry(ctx context.Context, damaged wal.DamagedRecord) error {
	errs := []error{errors.New("no connected node has an intact copy of the damaged log entry")}
	// Some Raft groups are local to each node, so no peer has a copy of their entries. Their group
	// numbers come after those of the session shards and before those of the queues.
	if g := damaged.Group; m.mesh == nil || catalog.FirstShard+catalog.SessionShards <= g && g < catalog.FirstGroup {
		return errs[0]
	}
	for _, node := range m.mesh.PeerNumbers() {
		if !m.mesh.Up(node) {
			continue
		}
		e, err := m.fetchEntry(ctx, node, damaged)
		if err == nil {
			err = m.wal.RepairEntry(damaged.Group, e)
		}
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (m *LocalMember) fetchEntry(ctx context.Context, node uint64, damaged wal.DamagedRecord) (*wal.Entry, error) {
	e := &wal.Entry{Index: damaged.Index, Term: damaged.Term}
	for len(e.Data) <= m.wal.MaxEntry() {
		q := entryRequest{m.id.Cluster, damaged.Group, e.Index, e.Term, uint64(len(e.Data))}
		a, err := callWithTimeout[entryResponse](ctx, m.mesh.RPCClientFor(node), fmt.Sprint("node-", node), "ReadEntry", &q)
		if err != nil {
			return nil, err
		}
		e.Tag, e.Data = a.Tag, append(e.Data, a.Data...)
		if len(a.Data) < entryChunkSize {
			return e, nil
		}
	}
	return nil, wal.ErrTooLarge
}

// handleReadEntry returns part of a log entry, after verifying the entry's checksum.
func (m *LocalMember) handleReadEntry(_ context.Context, q *entryRequest) (*entryResponse, error) {
	if q.Cluster != m.sharedID.Load().Cluster {
		return nil, errOtherCluster
	}
	entries, err := m.wal.Read(new(wal.Reader), q.Group, q.Index, q.Index+1, 1)
	if err != nil {
		return nil, err
	}
	if len(entries) == 0 || entries[0].Term != q.Term || q.Offset > uint64(len(entries[0].Data)) {
		return nil, errors.New("the node has a different log entry at the requested index")
	}
	rest := entries[0].Data[q.Offset:]
	return &entryResponse{entries[0].Tag, rest[:min(len(rest), entryChunkSize)]}, nil
}

// CheckRebuild returns nil if a peer confirms that the cluster does not need this node's data.
// Otherwise the error lists the response of each peer. This node must not be running.
func CheckRebuild(ctx context.Context, o *Options, dir *datadir.Dir, id datadir.Identity) error {
	var nodes []catalog.Node
	client, err := NewRPCClient(&o.Config.Cluster, o.Network)
	if err = errors.Join(err, dir.ReadJSON(datadir.NodesFile, &nodes)); err != nil {
		return err
	}
	nodes = slices.DeleteFunc(nodes, func(n catalog.Node) bool { return n.Number == id.Node })
	errs := []error{errors.New("no peer has confirmed that the cluster does not need this node's data")}
	for _, address := range listContacts(nodes, o.Config.Cluster.Join) {
		_, err := callWithTimeout[struct{}](ctx, &client, address, "CheckRebuild", &rebuildRequest{id.Cluster, id.Node})
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (m *LocalMember) handleCheckRebuild(ctx context.Context, q *rebuildRequest) (*struct{}, error) {
	all := m.replicas.Load()
	switch {
	case all == nil:
		return nil, ErrStarting
	case q.Cluster != m.sharedID.Load().Cluster:
		return nil, errOtherCluster
	}
	return &struct{}{}, all.CheckDispensable(ctx, q.Node)
}

// listContacts returns the addresses of the given nodes and of cluster.join, without duplicates.
func listContacts(nodes []catalog.Node, join []string) []string {
	list := slices.Clone(join)
	for _, n := range nodes {
		if !slices.Contains(list, n.Address) {
			list = append(list, n.Address)
		}
	}
	return list
}

// callWithTimeout is like mesh.Call, but gives up after callTimeout.
func callWithTimeout[A, Q any](ctx context.Context, c *mesh.RPCClient, address, method string, q *Q) (*A, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return mesh.Call[A](ctx, c, address, method, q)
}
