package membership

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/cluster"
)

// Questions of nodes to each other.
type (
	identityRequest  struct{}
	identityResponse struct {
		Cluster string `json:"cluster,omitempty"` // none: the node is new
		Folder  string `json:"folder"`
	}
	joinRequest struct {
		Node catalog.Node `json:"node"`
	}
	joinResponse struct {
		Cluster string         `json:"cluster"`
		Number  uint64         `json:"number"`
		Nodes   []catalog.Node `json:"nodes"`
		Now     int64          `json:"now"` // node time
	}
)

// add answers a node that wants to join.
func (m *LocalMember) add(ctx context.Context, q *joinRequest) (*joinResponse, error) {
	all := m.replicas.Load()
	if all == nil {
		return nil, ErrStarting
	}
	number, err := all.AddNode(ctx, &q.Node)
	if err != nil {
		return nil, err
	}
	return &joinResponse{Cluster: m.shown.Load().Cluster, Number: number, Nodes: all.Nodes(), Now: m.clock.Now()}, nil
}

// joinPause is the time between two rounds in which a new node asks those of cluster.join.
const joinPause = 200 * time.Millisecond

// join has a new node join the cluster of the nodes that it was told, or begin one with them if
// they are all new and it is the first of them in the order of their folders' names, which are
// random.
func (m *LocalMember) join(ctx context.Context) error {
	said := ""
	for {
		joined, err := m.ask(ctx)
		if joined || ctx.Err() != nil {
			return errors.Join(err, context.Cause(ctx))
		}
		if err != nil && err.Error() != said {
			said = err.Error()
			m.log.Info("no cluster yet", "waiting for", said)
		}
		select {
		case <-ctx.Done():
		case <-time.After(joinPause):
		}
	}
}

// ask does a round. The error says what is missing.
func (m *LocalMember) ask(ctx context.Context) (joined bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	first := true
	var missing []error
	for _, address := range m.cfg.Join {
		who, err := cluster.Ask[identityResponse](ctx, &m.caller, address, "Who", &identityRequest{})
		switch {
		case err != nil:
			missing = append(missing, err)
		case who.Cluster != "":
			a, err := cluster.Ask[joinResponse](ctx, &m.caller, address, "Join", &joinRequest{m.self})
			if err == nil {
				return true, m.joined(a)
			}
			missing = append(missing, err)
		case who.Folder < m.id.Folder:
			first = false
		}
	}
	if first && len(missing) == 0 {
		return true, m.found()
	}
	return false, errors.Join(missing...)
}

// joined takes over what a cluster says to a new node.
func (m *LocalMember) joined(a *joinResponse) error {
	// times in queues are of all nodes
	m.clock.Continue(clock.SavedTime{Node: a.Now, Date: m.clock.Date(m.clock.Now()).UnixMilli()})
	m.id.Cluster, m.id.Node, m.nodes, m.joins = a.Cluster, a.Number, a.Nodes, true
	if err := m.writeNodes(a.Nodes); err != nil {
		return err
	}
	m.log.Info("joined a cluster", "cluster", a.Cluster, "node", a.Number, "nodes", len(a.Nodes))
	return m.identify()
}
