package admin

import (
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/node/membership"
)

// PeerRPCHandlers serves the RPCs that the admin API of other nodes sends to this node, even if
// this node has no admin listener. The handlers are registered before the node's components exist,
// because the cluster port opens early during startup.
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
		mesh.NewLateBoundRPCMethod(&h.components, membership.ErrStarting, "Retained", (*NodeComponents).handleRetainedRPC),
		mesh.NewRPCMethod("Login", h.handleLoginRPC),
		mesh.NewRPCMethod("Connectors", h.handleConnectorsRPC),
	}
}
