package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/node/membership"
)

// PeerRPCHandlers serves the RPCs that other nodes send to this node for their admin API. It does
// so even if this node has no admin listener. The handlers are registered before the node's
// components exist, because the cluster port opens early during startup.
type PeerRPCHandlers struct {
	server     *Server                        // nil if the admin listener is disabled
	components atomic.Pointer[NodeComponents] // nil while the node is starting
}

// peerRPCTimeout is how long the API waits for a peer before it responds without that peer's data.
const peerRPCTimeout = 3 * time.Second

// NewPeerRPCHandlers returns the RPC handlers for a node. s is nil if the node has no admin
// listener.
func NewPeerRPCHandlers(s *Server) *PeerRPCHandlers { return &PeerRPCHandlers{server: s} }

// Serve makes the handlers serve requests from p. The caller must not modify p afterwards.
func (h *PeerRPCHandlers) Serve(p *NodeComponents) { h.components.Store(p) }

// Methods returns the RPC methods to register with the mesh.
func (h *PeerRPCHandlers) Methods() []mesh.RPCMethod {
	return []mesh.RPCMethod{
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Clients", (*NodeComponents).handleClientsRPC),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Connections", (*NodeComponents).localConnections),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Retained", (*NodeComponents).handleRetainedRPC),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Overview", (*NodeComponents).localOverview),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "TimeSeries", (*NodeComponents).localTimeSeries),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Measurement", (*NodeComponents).localMeasurement),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Refusals", (*NodeComponents).handleRefusalsRPC),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Busiest", (*NodeComponents).localBusiest),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Traces", (*NodeComponents).handleTracesRPC),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Settings", (*NodeComponents).localSettings),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "CheckConfig", (*NodeComponents).localCheckConfig),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "ConfigStatus", (*NodeComponents).localConfigStatus),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Reload", (*NodeComponents).localReload),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Invalidate", (*NodeComponents).localInvalidate),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Tenants", (*NodeComponents).handleTenantsRPC),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "TenantSessions", (*NodeComponents).localLimitedSessions),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "DeleteTenant", (*NodeComponents).handleDeletionRPC),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Import", (*NodeComponents).handleImportRPC),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "ImportFile", (*NodeComponents).handleImportFileRPC),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Timeline", (*NodeComponents).localTimeline),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Throttle", (*NodeComponents).localThrottle),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "DiskUsage", (*NodeComponents).localDiskUsage),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "EndBackoff", (*NodeComponents).localEndBackoff),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "CountLogins", (*NodeComponents).localCountLogins),
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "UserMessages", (*NodeComponents).localUserMessages),
		mesh.NewRPCMethod("ReplyTopic", h.handleReplyTopicRPC),
		mesh.NewRPCMethod("Audit", h.handleAuditRPC),
		mesh.NewRPCMethod("Login", h.handleLoginRPC),
		mesh.NewRPCMethod("Connectors", h.handleConnectorsRPC),
	}
}

// nodeResponse is one node's response to an RPC.
type nodeResponse[A any] struct {
	node  string // name of the node
	value *A
}

// peerCall describes an RPC to the nodes of a cluster.
type peerCall struct {
	method  string
	node    string        // name of the only node to call; empty means all nodes
	timeout time.Duration // in addition to peerRPCTimeout
}

// callNodes sends an RPC to the nodes concurrently. For this node, it calls the function local
// instead of sending an RPC. It returns the responses in node order, and the names of the nodes
// that did not respond. It returns an error if no node responded.
func callNodes[A, Q any](ctx context.Context, nc *NodeComponents, call peerCall, q *Q, local func(context.Context, *Q) (*A, error)) (all []nodeResponse[A], missing []string, err error) {
	nodes := []catalog.Node{{Name: nc.Name}}
	if nc.Member != nil {
		nodes = slices.SortedFunc(slices.Values(nc.Member.Nodes()), func(a, b catalog.Node) int { return cmp.Compare(a.Name, b.Name) })
	}
	if call.node != "" {
		nodes = slices.DeleteFunc(nodes, func(n catalog.Node) bool { return n.Name != call.node })
	}
	if len(nodes) == 0 {
		return nil, nil, errNoNode(call.node)
	}
	values, errs := make([]*A, len(nodes)), make([]error, len(nodes))
	limited, cancel := context.WithTimeout(ctx, peerRPCTimeout+call.timeout)
	defer cancel()
	var calling sync.WaitGroup
	for i := range nodes {
		calling.Go(func() { // exits when the RPC returns or times out
			if nc.Member == nil || nodes[i].Number == nc.Member.ID().Node {
				values[i], errs[i] = local(ctx, q)
			} else {
				values[i], errs[i] = membership.Call[A](limited, nc.Member, &nodes[i], call.method, q, nil)
				if errs[i] != nil {
					errs[i] = fmt.Errorf("%w: %s: %w", errNodeUnreachable, nodes[i].Name, errs[i])
				}
			}
		})
	}
	calling.Wait()
	for i, n := range nodes {
		if errs[i] != nil {
			missing = append(missing, n.Name)
		} else {
			all = append(all, nodeResponse[A]{n.Name, values[i]})
		}
	}
	noteUnconfirmed(ctx, missing...)
	if len(all) == 0 {
		return nil, missing, errs[0]
	}
	return all, missing, nil
}

func errNoNode(name string) error {
	return NotFound(`node %q not found; to list the nodes, run "millrace cluster status"`, name)
}

// clusterNodeName returns the node's name in a cluster, and "" on a standalone node.
func (nc *NodeComponents) clusterNodeName() string {
	if nc.Member == nil {
		return ""
	}
	return nc.Name
}
