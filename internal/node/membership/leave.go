package membership

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

const removedReason = "this node was removed from the cluster; stop it, or start it with an empty data directory to join as a new node"

// leaveTimeout is how long a removal waits for the node to disconnect its clients.
const leaveTimeout = 10 * time.Second

// errRemoveSelf is returned when a node is told to remove itself. This is not allowed, because the
// departing node cannot verify that the remaining nodes have all data.
var errRemoveSelf = fmt.Errorf("%w: a node cannot remove itself; send the request to another node", replicas.ErrNodeInUse)

// Remove removes a node from the cluster. The removed node's replicas move to the given successor
// node, or are spread over all remaining nodes if successor is 0.
//
// A reachable node disconnects its clients first. Once its links are closed, it would acknowledge
// retained messages that no member gets, until it found out about its removal.
func (m *LocalMember) Remove(ctx context.Context, number, successor uint64) error {
	if number == m.id.Node {
		return errRemoveSelf
	}
	all := m.replicas.Load()
	if err := all.Evacuate(ctx, number, successor); err != nil {
		return err
	}
	for _, n := range all.Nodes() {
		if n.Number == number {
			limited, cancel := context.WithTimeout(ctx, leaveTimeout)
			// An unreachable node learns of its removal when it next contacts a member.
			_, err := Call[struct{}](limited, m, &n, "Leave", &leaveRequest{m.id.Cluster, number}, nil)
			cancel()
			if err != nil {
				clock.Sleep(ctx, leaseTime) // if the node is paused, its lease expires first
			}
		}
	}
	return all.RemoveNode(ctx, number, successor)
}

// leaveRequest names the node that is about to be removed.
type leaveRequest struct {
	Cluster string
	Node    uint64
}

func (m *LocalMember) newLeaveMethod(o *Options) mesh.RPCMethod {
	return mesh.NewRPCMethod("Leave", func(ctx context.Context, q *leaveRequest) (*struct{}, error) {
		if id := m.sharedID.Load(); q.Cluster != id.Cluster || q.Node != id.Node {
			return nil, fmt.Errorf("the request is for node %d of cluster %s, which is not this node", q.Node, q.Cluster)
		}
		o.Halt(removedReason)
		o.AwaitDisconnected(ctx)
		return &struct{}{}, nil
	})
}
