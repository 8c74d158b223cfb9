package membership

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

const (
	// leaseTime is the longest pause of the process after which the node acknowledges messages
	// without confirming its membership.
	leaseTime     = 500 * time.Millisecond
	renewInterval = 100 * time.Millisecond
	// confirmTimeout is how long a node tries to confirm its membership. After that, it continues
	// as in a network partition.
	confirmTimeout      = 2 * time.Second
	confirmPollInterval = 5 * time.Millisecond
)

// KeepLease calls renew periodically with the node time, in milliseconds, until which this cluster
// node may acknowledge messages. After a pause of the process, it first checks with the peers that
// the node is still a member, and waits until knowsTakeovers returns true. If it is no member,
// KeepLease halts the node and returns. Otherwise it runs until ctx is done, and finally calls
// renew with 0.
func (m *LocalMember) KeepLease(ctx context.Context, renew func(until int64), knowsTakeovers func() bool) {
	for checked := m.clock.Now(); ctx.Err() == nil; {
		now := m.clock.Now()
		if now-checked <= leaseTime.Milliseconds() {
			checked = now
			renew(now + leaseTime.Milliseconds())
			clock.Sleep(ctx, renewInterval)
			continue
		}
		var removed bool
		checked, removed = m.confirm(ctx, knowsTakeovers)
		if removed {
			m.halt(removedReason)
			return
		}
	}
	renew(0)
}

// confirm asks the peers whether this node was removed, and waits until the catalog changes that
// they report are in effect here. Half of the peers suffice, because they overlap every majority of
// the peers. It gives up after confirmTimeout, or at another pause.
//
// checked is the node time up to which there was no further pause.
func (m *LocalMember) confirm(ctx context.Context, knowsTakeovers func() bool) (checked int64, removed bool) {
	checked = m.clock.Now()
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	responses, pending := m.askPeers(ctx)
	needed, index := (pending+1)/2, uint64(0)
	for running := true; running; {
		running = clock.Sleep(ctx, confirmPollInterval)
		for ; len(responses) > 0; pending-- {
			r := <-responses
			if r == nil {
				continue
			}
			if r.Removed {
				return checked, true
			}
			needed--
			index = max(index, r.CatalogIndex)
		}
		now := m.clock.Now()
		if now-checked > leaseTime.Milliseconds() {
			break
		}
		checked = now
		if (needed <= 0 || pending == 0) && m.replicas.Load().IsInEffect(index) && knowsTakeovers() {
			break
		}
	}
	return checked, false
}

// askPeers sends a membership request to each peer, and returns the number of peers. The channel
// receives one value for each, which is nil if the request failed.
func (m *LocalMember) askPeers(ctx context.Context) (_ <-chan *membershipResponse, peers int) {
	nodes := m.Nodes()
	responses := make(chan *membershipResponse, len(nodes))
	for _, n := range nodes {
		if n.Number == m.id.Node {
			continue
		}
		peers++
		go func() { // exits when the RPC returns or ctx is done
			// Call would need a link, which a removed node does not get.
			r, _ := mesh.Call[membershipResponse](ctx, m.mesh.RPCClientFor(n.Number), n.Address, "CheckMember", &membershipRequest{m.id.Cluster, m.id.Node})
			responses <- r
		}()
	}
	return responses, peers
}

// membershipRequest names the node that asks whether it is still a member.
type membershipRequest struct {
	Cluster string
	Node    uint64
}

type membershipResponse struct {
	Removed      bool
	CatalogIndex uint64 // see replicas.Controller.CommittedIndex
}

func (m *LocalMember) handleCheckMember(_ context.Context, q *membershipRequest) (*membershipResponse, error) {
	all := m.replicas.Load()
	if all == nil {
		return nil, ErrStarting
	}
	if id := m.sharedID.Load(); q.Cluster != id.Cluster {
		return nil, fmt.Errorf("the request is for cluster %s, but this node belongs to cluster %s", q.Cluster, id.Cluster)
	}
	return &membershipResponse{Removed: all.IsRemoved(q.Node), CatalogIndex: all.CommittedIndex()}, nil
}
