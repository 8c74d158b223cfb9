package tickets

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
)

const (
	exchangeMethod  = "ExchangeTicketSecrets"
	exchangeTimeout = 2 * time.Second
	refreshInterval = time.Second
)

// NewRPCMethod returns the RPC method that peers call to exchange secrets with this node. Each call
// loads the node's current Ring from p. If there is none yet, the request is ignored; the node
// starts an exchange itself if it opens a Ring later.
func NewRPCMethod(p *atomic.Pointer[Ring]) mesh.RPCMethod {
	return mesh.NewRPCMethod(exchangeMethod, func(_ context.Context, theirs *secretSet) (*secretSet, error) {
		var ours secretSet
		if r := p.Load(); r != nil {
			ours, _ = r.mergeSecrets(*theirs)
		}
		return &ours, nil
	})
}

// Refresh rotates the secrets, exchanges them with each connected peer that may be missing a
// secret, and saves them. It waits at most two seconds for the peers. The argument peers is nil on
// a standalone node.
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
		if r.sharedVersions[node] == version || !peers.Up(node) {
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
