package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// readinessCheck decides when a started node is ready. In a rolling restart, readiness is the
// signal to stop the next node. A started node serves clients immediately, but it is not ready
// until these conditions hold:
//
//   - It has a link to every live peer. If it were linked to only one of two peers, stopping that
//     peer would isolate it.
//   - Its replicas have caught up. Writes depend on these replicas once the next node stops.
//
// A node that joined with an empty data directory also waits until all Raft logs are fully
// replicated. Otherwise each restart without a persistent volume would lose a replica, and the
// second restart would lose the quorum.
//
// A node that lost its data rejoins as a new member. Its old entry remains in the cluster as an
// unreachable member with the same name and address, called the predecessor. The node replaces its
// predecessor, and also waits for full replication in that case.
type readinessCheck struct {
	m          *LocalMember
	fresh      bool // the node must also wait for full replication
	began      time.Time
	lastReason string
}

// AwaitReady blocks until the node is ready or ctx is done. After each check, it calls the function
// waits with the reason why the node is not ready, or with "" once the node is ready. The node must
// have a Mesh.
func (m *LocalMember) AwaitReady(ctx context.Context, waits func(why string)) {
	s := &readinessCheck{m: m, fresh: m.justJoined || slices.ContainsFunc(m.replicas.Load().Nodes(), m.isPredecessor), began: time.Now()}
	s.run(ctx, waits)
}

const (
	// readinessInterval is the delay between readiness checks.
	readinessInterval = 100 * time.Millisecond
	// readinessTimeout limits the duration of one readiness check.
	readinessTimeout = 5 * time.Second
	// linkTimeout is how long the readiness check waits for a link to a live peer. After that, the
	// node reports ready anyway. Otherwise one unreachable peer could keep this node out of
	// service.
	linkTimeout = 30 * time.Second
)

// run repeats the check until the node is ready or ctx is done.
func (c *readinessCheck) run(ctx context.Context, waits func(why string)) {
	for {
		limit, cancel := context.WithTimeout(ctx, readinessTimeout)
		why := c.notReadyReason(limit)
		if why == "" {
			waits(catchingUp) // the next check blocks for as long as replicas are behind
			if c.isBehind(limit) {
				why = catchingUp
			}
		}
		cancel()
		if ctx.Err() != nil {
			return
		}
		waits(why)
		if why == "" {
			c.m.log.Info("the node is ready", "took", time.Since(c.began).Round(time.Millisecond).String())
			return
		}
		if why != c.lastReason {
			c.lastReason = why
			c.m.log.Info("the node is serving clients but is not ready yet", "reason", why)
		}
		clock.Sleep(ctx, readinessInterval)
	}
}

const catchingUp = "its replicas are catching up with their leaders"

// isBehind waits for this node's replicas to catch up, at most until ctx is done. It reports
// whether any of them still lacks committed entries.
func (c *readinessCheck) isBehind(ctx context.Context) bool {
	all := c.m.replicas.Load()
	if all.CountStaleReplicas(ctx) > 0 {
		return true
	}
	_, lagging := all.NodeHealth(c.m.id.Node)
	return lagging
}

// CheckLag returns an error if this node has fallen behind while running and must report that it is
// not ready. If several nodes lag, only the one with the lowest node number returns an error. This
// keeps a load balancer from taking all nodes out of service when overload makes them all lag at
// once.
func (m *LocalMember) CheckLag() error {
	all := m.replicas.Load()
	for _, n := range all.Nodes() {
		if _, lagging := all.NodeHealth(n.Number); lagging && n.Number == m.id.Node {
			return errors.New("the node is running but not ready: " + catchingUp)
		} else if lagging {
			break
		}
	}
	return nil
}

// notReadyReason returns a message that names the link or replica that the node is waiting for, or
// "" if there is none. As a side effect, it removes an earlier instance of this node from the
// cluster; see isPredecessor.
func (c *readinessCheck) notReadyReason(ctx context.Context) string {
	m := c.m
	all := m.replicas.Load()
	if !c.fresh {
		alone := missingLink(all.Nodes(), m.mesh.Up, all.IsAlive)
		if alone != "" && time.Since(c.began) > linkTimeout {
			c.m.log.Warn("timed out waiting for a connection to another node; this node reports that it is ready anyway", "reason", alone)
			return ""
		}
		return alone
	}
	for _, o := range all.Nodes() {
		if m.isPredecessor(o) && !m.mesh.Up(o.Number) {
			if err := all.RemoveNode(ctx, o.Number, m.id.Node); err != nil {
				return fmt.Sprintf("this node has not yet replaced its predecessor, node %d, which had the same name and address: %v", o.Number, err)
			}
		}
	}
	for _, o := range all.Nodes() {
		if !m.isPredecessor(o) && !m.mesh.Up(o.Number) {
			return fmt.Sprintf("node %s is down, so its data is under-replicated: start that node, or run 'millrace cluster replace %d %d' to let the local node take its place", o.Name, o.Number, m.id.Node)
		}
	}
	switch left, err := all.Moves(); {
	case err != nil:
		return err.Error()
	case left.Replicas > 0:
		return "replication is in progress"
	}
	return ""
}

// missingLink returns a message that names a live node without a link to this node. It returns ""
// if all live nodes are linked.
func missingLink(nodes []catalog.Node, up, lives func(node uint64) bool) string {
	for _, o := range nodes {
		if !up(o.Number) && lives(o.Number) {
			return fmt.Sprintf("not yet connected to node %s, which is running", o.Name)
		}
	}
	return ""
}

// isPredecessor reports whether o is an earlier instance of this node. That is the case if o has
// the same name and address but a different node number. It is also the case if this node had o's
// number before it was rebuilt from its peers.
func (m *LocalMember) isPredecessor(o catalog.Node) bool {
	return o.Number != m.id.Node && o.Name == m.self.Name && o.Address == m.self.Address || slices.Contains(m.rebuild.Predecessors, o.Number)
}
