package replicas

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

const (
	// raiseInterval is the time between two checks of whether the feature level can be raised.
	raiseInterval = 500 * time.Millisecond
	// raiseTimeout is the time limit for one attempt to raise the feature level.
	raiseTimeout = 5 * time.Second
)

// Level returns the feature level of the cluster as this node knows it. It never decreases.
func (con *Controller) Level() feature.Level { return feature.Level(con.catalog.level.Load()) }

// Allows reports whether the cluster's feature level is at least level, so that commands of that
// level may be proposed to any replicated log. Once true, the result stays true. The call costs one
// atomic load.
func (con *Controller) Allows(level feature.Level) bool { return con.Level() >= level }

// SupportedLevel returns the highest feature level that a node is known to support. It returns
// feature.Base for a node that has not connected since this node started.
//
// The result cannot be too high, because a node cannot be downgraded below a level that it has
// reported. A node records its level in its data directory before it connects to any other node,
// and a binary with a lower level refuses to open that directory.
func (con *Controller) SupportedLevel(node uint64) feature.Level {
	switch {
	case con.o.Peers == nil || node == con.o.Peers.node: // a node without peers is the only member
		return feature.Supported()
	case con.o.PeerLevel == nil:
		return feature.Base
	}
	return con.o.PeerLevel(node)
}

// nodesBelow returns the names of the nodes that are not known to support a level.
func (con *Controller) nodesBelow(level feature.Level) (names []string) {
	for _, n := range con.Nodes() {
		if con.SupportedLevel(n.Number) < level {
			names = append(names, n.Name)
		}
	}
	for _, s := range con.Table().Standbys {
		if s.Supports < level {
			names = append(names, s.Name)
		}
	}
	return names
}

// requireLevel returns feature.ErrNotEnabled if the cluster's feature level is below needed. The
// string argument names the feature in the error message.
func (con *Controller) requireLevel(needed feature.Level, what string) error {
	if con.Allows(needed) {
		return nil
	}
	behind := con.nodesBelow(needed)
	fix := "all nodes are upgraded, so the cluster will raise its feature level automatically; retry in a few seconds"
	if len(behind) > 0 {
		fix = "these nodes must first be upgraded, started or removed: " + strings.Join(behind, ", ")
	}
	return fmt.Errorf("%w: %s needs feature level %d, and the cluster is at level %d; %s", feature.ErrNotEnabled, what, needed, con.Level(), fix)
}

// raiseLevel raises the cluster's feature level to the highest level that all nodes support, and
// waits until this node has applied the change. It does nothing if the cluster is already at that
// level. A failure is only logged, because keepRaisingLevel retries.
func (con *Controller) raiseLevel(ctx context.Context) {
	raise := catalog.RaiseLevel{Level: feature.Supported()}
	for _, n := range con.Nodes() {
		raise.Level, raise.Nodes = min(raise.Level, con.SupportedLevel(n.Number)), append(raise.Nodes, n.Number)
	}
	for _, s := range con.Table().Standbys {
		raise.Level = min(raise.Level, s.Supports)
	}
	if con.Allows(raise.Level) {
		return
	}
	level := slog.LevelInfo
	if con.Table().NextID == catalog.Empty().NextID { // a new catalog is not an upgrade
		level = slog.LevelDebug
	}
	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()
	switch err := con.ChangeAndAwait(ctx, &catalog.Change{Raise: &raise}); {
	case err == nil:
		con.log.Log(ctx, level, "feature level raised", "feature_level", int(raise.Level))
	case !errors.Is(err, context.Canceled):
		con.log.Warn("failed to raise the feature level, retrying", "feature_level", int(raise.Level), "error", err)
	}
}

// keepRaisingLevel calls raiseLevel until the cluster is at this binary's level, or until Stop.
func (con *Controller) keepRaisingLevel() {
	for !con.Allows(feature.Supported()) {
		select {
		case <-con.stopping.Done():
			return
		case <-time.After(raiseInterval):
			con.raiseLevel(con.stopping)
		}
	}
}
