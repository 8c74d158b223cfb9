package node

import (
	"context"
	"log/slog"
	"net"
)

// These names are for the external tests, which use nodetest and so cannot be in this package.

const AdminListenerName = adminListenerName

var (
	BrokerLimits          = brokerLimits
	ListenerLimits        = listenerLimits
	FlappingPolicy        = flappingPolicy
	CheckChange           = checkChange
	ConnectorListenerName = connectorListenerName
)

func (n *Node) ConnectInProcess(listener string) (net.Conn, error) {
	return n.connectInProcess(listener)
}

// NewUnstarted returns a node before the first step of its start.
func NewUnstarted(ctx context.Context) *Node {
	return &Node{starting: newStartProgress(ctx, slog.New(slog.DiscardHandler))}
}
