package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// The requests and responses of the RPCs for joining a cluster.
type (
	identityRequest  struct{}
	identityResponse struct {
		Cluster   string             `json:"cluster,omitempty"` // empty if not in a cluster yet
		Folder    string             `json:"folder"`
		Protocols mesh.ProtocolRange `json:"protocols"`
	}
	joinRequest struct {
		Node      catalog.Node       `json:"node"`
		Protocols mesh.ProtocolRange `json:"protocols"`
		// Supports is the highest feature level that the node's version supports.
		Supports feature.Level        `json:"supports,omitempty"`
		Settings catalog.NodeSettings `json:"settings,omitzero"`
		Replaces []uint64             `json:"replaces,omitempty"` // see catalog.JoinNode
	}
	joinResponse struct {
		Cluster string         `json:"cluster"`
		Number  uint64         `json:"number"`
		Nodes   []catalog.Node `json:"nodes"`
		Now     int64          `json:"now"` // the responding node's clock, in milliseconds
	}
)

// handleJoin handles a Join RPC by adding the requesting node to the catalog.
func (m *LocalMember) handleJoin(ctx context.Context, q *joinRequest) (*joinResponse, error) {
	if err := q.Protocols.Check(); err != nil {
		return nil, err
	}
	all := m.replicas.Load()
	if all == nil {
		return nil, ErrStarting
	}
	number, err := all.AddNode(ctx, &q.Node, q.Supports, q.Settings, q.Replaces...)
	if err != nil {
		return nil, err
	}
	return &joinResponse{Cluster: m.sharedID.Load().Cluster, Number: number, Nodes: all.Nodes(), Now: m.clock.Now()}, nil
}

// joinPause is the delay between attempts to contact the nodes in cluster.join.
const joinPause = 200 * time.Millisecond

// join retries until this new node has joined the cluster of the nodes in cluster.join, or ctx is
// done. If all of those nodes are new, one of them bootstraps the cluster: the node whose random
// data directory ID is the lowest.
func (m *LocalMember) join(ctx context.Context) error {
	lastLogged := ""
	for {
		joined, err := m.tryJoin(ctx)
		if joined || ctx.Err() != nil {
			return errors.Join(err, context.Cause(ctx))
		}
		if err != nil && err.Error() != lastLogged {
			lastLogged = err.Error()
			m.log.Info("waiting to join a cluster", "waiting for", lastLogged)
		}
		clock.Sleep(ctx, joinPause)
	}
}

// tryJoin makes one attempt to join or bootstrap a cluster. The error lists the nodes that were
// unreachable or refused the request.
func (m *LocalMember) tryJoin(ctx context.Context) (joined bool, err error) {
	first, contacts := true, m.cfg.Join
	if m.rebuild.Cluster != "" { // a node that is being rebuilt may join only its former cluster
		first, contacts = false, listContacts(m.nodes, contacts)
	}
	var missing []error
	for _, address := range contacts {
		who, err := callWithTimeout[identityResponse](ctx, &m.caller, address, "Who", &identityRequest{})
		switch {
		case err != nil:
			missing = append(missing, err)
		case who.Protocols.Check() != nil:
			missing = append(missing, fmt.Errorf("%s: %w", address, who.Protocols.Check()))
		case who.Cluster != "" && m.rebuild.Cluster != "" && who.Cluster != m.rebuild.Cluster:
			missing = append(missing, fmt.Errorf("%s: %w", address, errOtherCluster))
		case who.Cluster != "":
			sent := m.clock.Now()
			a, err := callWithTimeout[joinResponse](ctx, &m.caller, address, "Join", &joinRequest{m.self, mesh.SupportedProtocols(), feature.Supported(), m.settings, m.rebuild.Predecessors})
			if err == nil {
				m.clock.Adopt(a.Now, sent) // timestamps in queues are shared by all nodes
				return true, m.completeJoin(a)
			}
			missing = append(missing, err)
		case who.Folder < m.id.Folder:
			first = false
		}
	}
	if first && len(missing) == 0 {
		return true, m.bootstrap()
	}
	return false, errors.Join(missing...)
}

// checkContacts returns an error if a node in cluster.join belongs to another cluster. It is for a
// node that has run alone, and would otherwise serve clients as a separate broker.
func (m *LocalMember) checkContacts(ctx context.Context) error {
	errs := make([]error, len(m.cfg.Join))
	var asking sync.WaitGroup
	for i, address := range m.cfg.Join {
		asking.Go(func() {
			who, err := callWithTimeout[identityResponse](ctx, &m.caller, address, "Who", &identityRequest{})
			if err == nil && who.Cluster != "" && who.Cluster != m.id.Cluster {
				errs[i] = fmt.Errorf("cluster.join: %s belongs to another cluster, and this node has already run on its own. "+
					"To join that cluster, move this node's data directory away and start again; its sessions and messages are not merged. "+
					"To keep this node separate, remove cluster.join", address)
			}
		})
	}
	asking.Wait()
	return cmp.Or(errs...)
}

// completeJoin adopts and saves the identity and node list from a join response.
func (m *LocalMember) completeJoin(a *joinResponse) error {
	m.id.Cluster = a.Cluster
	m.id.Node = a.Number
	m.nodes = a.Nodes
	m.justJoined = true
	if err := m.writeNodes(a.Nodes); err != nil {
		return err
	}
	m.log.Info("joined a cluster", "cluster", a.Cluster, "node", a.Number, "nodes", len(a.Nodes))
	return m.saveIdentity()
}
