package admin

import (
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/membership"
)

// PeerRPCHandlers answer what the admin API of another node asks this one, whether this one has an
// admin listener or not. The port for other nodes is open before there are parts to ask.
type PeerRPCHandlers struct {
	server *Server                        // nil: there is no admin listener
	parts  atomic.Pointer[NodeComponents] // nil while the node starts
}

// answerTime is how long a node is waited for, before the answer is given without it.
const answerTime = 3 * time.Second

// NewPeerRPCHandlers makes those of a node with an admin listener, or with nil for none.
func NewPeerRPCHandlers(s *Server) *PeerRPCHandlers { return &PeerRPCHandlers{server: s} }

// Serve has the parts answer from now on. They must not be changed any more.
func (a *PeerRPCHandlers) Serve(p *NodeComponents) { a.parts.Store(p) }

// Methods gives the questions with what answers them.
func (a *PeerRPCHandlers) Methods() []cluster.RPCMethod {
	return []cluster.RPCMethod{
		cluster.AnswerBy(&a.parts, membership.ErrStarting, "Clients", (*NodeComponents).answerClients),
		cluster.AnswerBy(&a.parts, membership.ErrStarting, "Retained", (*NodeComponents).answerRetained),
		cluster.Answer("Login", a.answerLogin),
		cluster.Answer("Connectors", a.answerConnectors),
	}
}
