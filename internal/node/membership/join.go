package membership

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// The requests and responses of the RPCs for joining a cluster.
type (
	identityRequest  struct{}
	identityResponse struct {
		Cluster     string             `json:"cluster,omitempty"` // empty if not in a cluster yet
		Folder      string             `json:"folder"`
		Protocols   mesh.ProtocolRange `json:"protocols"`
		HasSettings bool               `json:"has_settings,omitempty"` // see Options.HasSettings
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
	if all == nil || !all.Table().IsFormed() {
		return nil, ErrStarting
	}
	number, err := all.AddNode(ctx, &q.Node, q.Supports, q.Settings, q.Replaces...)
	if err != nil {
		return nil, err
	}
	return &joinResponse{Cluster: m.sharedID.Load().Cluster, Number: number, Nodes: all.Nodes(), Now: m.clock.Now()}, nil
}

// handleReadSettings returns the current cluster settings to a node that wants to join.
func (m *LocalMember) handleReadSettings(context.Context, *struct{}) (*config.Document, error) {
	all := m.replicas.Load()
	if all == nil || !all.Table().IsFormed() {
		return nil, ErrStarting
	}
	return &all.Table().Configuration.Current().Settings, nil
}

// errUnusableSettings ends the attempts to join. A node that became a voter and then exited would
// cost the cluster its quorum.
var errUnusableSettings = errors.New("this node has not joined the cluster, because it cannot use the cluster's settings")

// requestJoin asks the node at an address to add this one to its cluster.
func (m *LocalMember) requestJoin(ctx context.Context, address string) (*joinResponse, error) {
	// Check that this node can use the cluster's settings. A node that is being rebuilt skips the
	// check, because the cluster already depends on it.
	if m.rebuild.Cluster == "" {
		settings, err := callWithTimeout[config.Document](ctx, &m.caller, address, "ReadSettings", &struct{}{})
		if err != nil {
			return nil, err
		} else if err := m.checkSettings(*settings); err != nil {
			return nil, fmt.Errorf("%w: %w", errUnusableSettings, err)
		}
	}
	sent := m.clock.Now()
	a, err := callWithTimeout[joinResponse](ctx, &m.caller, address, "Join", &joinRequest{m.self, mesh.SupportedProtocols(), feature.Supported(), m.settings, m.rebuild.Predecessors})
	if err == nil {
		m.clock.Adopt(a.Now, sent) // timestamps in queues are shared by all nodes
	}
	return a, err
}

// joinPause is the delay between attempts to contact the nodes in cluster.join.
const joinPause = 200 * time.Millisecond

// join retries until this new node has joined the cluster of the nodes in cluster.join, or ctx is
// done. If all of those nodes are new, one of them bootstraps the cluster: among those with
// cluster settings, if any, the node whose random data directory ID is the lowest.
func (m *LocalMember) join(ctx context.Context) error {
	lastLogged := ""
	for {
		joined, err := m.tryJoin(ctx)
		if joined || ctx.Err() != nil || errors.Is(err, errUnusableSettings) {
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
			a, err := m.requestJoin(ctx, address)
			if err == nil {
				return true, m.completeJoin(a)
			} else if errors.Is(err, errUnusableSettings) {
				return false, err
			}
			missing = append(missing, err)
		case who.HasSettings == m.hasSettings && who.Folder < m.id.Folder, who.HasSettings && !m.hasSettings:
			first = false
		}
	}
	if first && len(missing) == 0 {
		return true, m.bootstrap()
	}
	return false, errors.Join(missing...)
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
