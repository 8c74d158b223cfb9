package tickets

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

const (
	exchangeMethod  = "ExchangeTicketSecrets"
	exchangeTimeout = 2 * time.Second
	refreshInterval = time.Second
)

// NewRPCMethod returns the method with which peers exchange secrets with the Ring that p holds. A
// node without a Ring ignores the request. If it opens one later, it starts its own exchange.
func NewRPCMethod(p *atomic.Pointer[Ring]) mesh.RPCMethod {
	return mesh.NewRPCMethod(exchangeMethod, func(_ context.Context, theirs *secretSet) (*secretSet, error) {
		var ours secretSet
		if r := p.Load(); r != nil {
			ours, _ = r.mergeSecrets(*theirs)
		}
		return &ours, nil
	})
}

// Refresh rotates the secrets, exchanges them with the connected peers that may lack one, and saves
// them. It waits at most two seconds for peers. peers is nil on a standalone node.
func (r *Ring) Refresh(ctx context.Context, peers *mesh.Mesh) {
	if peers != nil {
		r.exchangeSecrets(ctx, peers)
	}
	r.saveSecrets()
}

// Run calls Refresh every second until ctx is done.
func (r *Ring) Run(ctx context.Context, peers *mesh.Mesh) {
	ticker := time.NewTicker(refreshInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			r.Refresh(ctx, peers)
		case <-ctx.Done():
			r.saveSecrets()
			return
		}
	}
}

func (r *Ring) exchangeSecrets(ctx context.Context, peers *mesh.Mesh) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	ours, version := r.mergeSecrets(secretSet{})
	nodes := peers.PeerNumbers()
	shared := make([]bool, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		if r.sharedVersions[node] == version || !peers.Up(node) || peers.PeerLevel(node) < feature.TicketSecrets {
			continue
		}
		calls.Go(func() { // exits when the call returns or ctx is done
			theirs, err := mesh.Call[secretSet](ctx, peers.RPCClientFor(node), fmt.Sprint("node-", node), exchangeMethod, &ours)
			if err != nil {
				r.log.Debug("failed to exchange TLS session ticket secrets, retrying", "node", node, "error", err)
				return
			}
			r.mergeSecrets(*theirs)
			shared[i] = true
		})
	}
	calls.Wait()
	for i, node := range nodes {
		if shared[i] {
			r.sharedVersions[node] = version
		}
	}
}
