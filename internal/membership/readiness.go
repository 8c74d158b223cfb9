package membership

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
)

// readinessCheck decides when a node that has started is ready, so that another one may be stopped.
// Whoever restarts node after node waits until it is ready, and then stops the next one: so it
// serves at once, and is not ready before it has links with all nodes that live. With one of two it
// would be alone when the other one stops.
//
// A node that has joined with an empty folder, or has not taken the place of the one before it yet,
// also waits until everything has all of its copies. Else each restart without a volume would lose
// a copy, and the second one a majority. A node with its name and its address that is away can only
// be itself, before it lost its folder. It takes that one's place.
type readinessCheck struct {
	m     *LocalMember
	fresh bool // it waits for copies
	began time.Time
	said  string
}

// Settle returns when nothing is missing any more for this node to be ready, or ctx has ended.
// waits hears after each look what is missing, "" at last. The node has a Mesh.
func (m *LocalMember) Settle(ctx context.Context, waits func(why string)) {
	s := &readinessCheck{m: m, fresh: m.joins || slices.ContainsFunc(m.replicas.Load().Nodes(), m.succeeds), began: time.Now()}
	s.settle(ctx, waits)
}

const (
	// settlePause is the time between two looks at what is missing.
	settlePause = 100 * time.Millisecond
	// settleTime bounds one look.
	settleTime = 5 * time.Second
	// linkPatience is how long a node waits for a link with one that lives. A node that cannot be
	// reached, not even over a third one, is no reason to go without this one as well.
	linkPatience = 30 * time.Second
)

// settle returns when nothing is missing, or the node stops.
func (s *readinessCheck) settle(ctx context.Context, waits func(why string)) {
	for {
		limit, cancel := context.WithTimeout(ctx, settleTime)
		why := s.lacks(limit)
		cancel()
		if ctx.Err() != nil {
			return
		}
		waits(why)
		if why == "" {
			s.m.log.Info("the node is ready", "took", time.Since(s.began).Round(time.Millisecond).String())
			return
		}
		if why != s.said {
			s.said = why
			s.m.log.Info("the node serves, and is not ready yet", "reason", why)
		}
		select {
		case <-ctx.Done():
		case <-time.After(settlePause):
		}
	}
}

// lacks does what it can, and says what is missing then.
func (s *readinessCheck) lacks(ctx context.Context) string {
	m := s.m
	all := m.replicas.Load()
	if !s.fresh {
		alone := unlinked(all.Nodes(), m.mesh.Up, all.Lives)
		if alone != "" && time.Since(s.began) > linkPatience {
			s.m.log.Warn("the node is ready all the same", "reason", alone)
			return ""
		}
		return alone
	}
	for _, o := range all.Nodes() {
		switch {
		case m.mesh.Up(o.Number):
		case m.succeeds(o):
			if err := all.RemoveNode(ctx, o.Number, m.id.Node); err != nil {
				return fmt.Sprintf("it takes the place of node %d, which had its name and address: %v", o.Number, err)
			}
		default:
			return fmt.Sprintf("node %s is away, and what it keeps has a copy less: start it, or give its place to this one (millrace cluster replace %d %d)", o.Name, o.Number, m.id.Node)
		}
	}
	switch left, err := all.Moves(); {
	case err != nil:
		return err.Error()
	case left.Replicas > 0:
		return "copies are being made"
	}
	return ""
}

// unlinked names a node that lives and has no link with this one.
func unlinked(nodes []catalog.Node, up, lives func(node uint64) bool) string {
	for _, o := range nodes {
		if !up(o.Number) && lives(o.Number) {
			return fmt.Sprintf("it has no link with node %s yet, which lives", o.Name)
		}
	}
	return ""
}

// succeeds tells whether a node was this one, with another folder.
func (m *LocalMember) succeeds(o catalog.Node) bool {
	return o.Number != m.id.Node && o.Name == m.self.Name && o.Address == m.self.Address
}
