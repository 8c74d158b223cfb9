package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Rebuilding a node.
//
// Damage that cannot be repaired in place may have destroyed Raft votes or acknowledged entries, so
// the node must not take part in any Raft group under its old identity. The node therefore
// quarantines its data (moves it aside), and joins the cluster as a new member that replaces the
// old one. The rebuild begins only after a peer has confirmed that every group has a quorum without
// the damaged node.

// ErrRebuildRequested is returned by Open and Close when a cluster member has failed because of
// damaged data. The next Open tries to rebuild the node from its peers.
var ErrRebuildRequested = errors.New("the node will be rebuilt from its peers when it starts again")

const (
	// rebuildPatience is how long a damaged node waits for its peers to allow a rebuild. After
	// that, the node tries to start with its damaged data. The wait is limited because the peers
	// may need the node's votes.
	rebuildPatience   = 10 * time.Second
	rebuildRetryDelay = 500 * time.Millisecond
	// maxQuarantined limits automatic rebuilds: a node with this many quarantined directories no
	// longer rebuilds itself. Each rebuild quarantines two directories. Without this limit, a
	// failing disk would cause endless rebuilds.
	maxQuarantined = 6
)

// IsDamage reports whether err was caused by damaged or missing data in the write-ahead log or the
// session store.
func IsDamage(err error) bool {
	_, tables := errors.AsType[*sessionstore.CorruptError](err)
	return tables || errors.Is(err, wal.ErrCorrupt)
}

// hasPeers reports whether the node is a member of a cluster with other nodes.
func (s *Storage) hasPeers() bool {
	var nodes []catalog.Node
	return s.clustered && s.identity.IsMember() && s.Dir.ReadJSON(datadir.NodesFile, &nodes) == nil && len(nodes) > 1
}

// requestRebuild records a rebuild for the next start and returns ErrRebuildRequested. It does
// nothing and returns nil if the given error is not caused by damaged data, or if the node has no
// peers.
func (s *Storage) requestRebuild(cause error) error {
	if !IsDamage(cause) || !s.hasPeers() {
		return nil
	}
	r, err := s.Dir.ReadRebuild(s.identity)
	if err != nil {
		return err
	}
	r.Cluster, r.Folder, r.Cause = s.identity.Cluster, s.identity.Folder, cause.Error()
	if err := s.Dir.WriteRebuild(r); err != nil {
		return fmt.Errorf("failed to request a rebuild of the node: %w", err)
	}
	return ErrRebuildRequested
}

// quarantineIfRequested moves the node's data into quarantine if a rebuild was requested, or
// resumes an interrupted quarantine. If the peers do not allow the rebuild, the request is
// withdrawn and the data stays in place. The stores must not be open.
func (s *Storage) quarantineIfRequested(ctx context.Context, o *Options, tables sessionstore.StoreOptions) error {
	r, err := s.Dir.ReadRebuild(s.identity)
	if err != nil || r.Folder != s.identity.Folder {
		return err
	}
	node := s.identity.Node
	if !slices.Contains(r.Predecessors, node) {
		o.Log.Error("node data is damaged; asking peers whether the node can be rebuilt", "error", r.Cause)
		if err := s.awaitRebuildApproval(ctx, o); ctx.Err() != nil {
			return errors.Join(context.Cause(ctx), err)
		} else if err != nil {
			o.Log.Warn("node cannot be rebuilt now; starting with its damaged data", "error", err)
			r.Folder = ""
			return s.Dir.WriteRebuild(r)
		}
		r.Predecessors = append(r.Predecessors, node)
		if err := s.Dir.WriteRebuild(r); err != nil {
			return err
		}
	}
	err = sessionstore.MoveStore(tables, filepath.Join(s.root, datadir.QuarantineName(datadir.State, node)))
	if err == nil {
		s.identity, err = s.Dir.QuarantineLog(node)
	}
	if err != nil {
		return fmt.Errorf("failed to quarantine damaged data: %w", err)
	}
	o.Log.Warn("damaged data quarantined; rebuilding the node from its peers", "directories", datadir.QuarantineName("*", node))
	return nil
}

// awaitRebuildApproval blocks until a peer confirms that the node may discard its data. If ctx is
// done first, it returns the error from the last refused request. Unless Options.MustRebuild is
// set, it also gives up with that error after rebuildPatience.
func (s *Storage) awaitRebuildApproval(ctx context.Context, o *Options) error {
	const step = "the data is damaged; waiting to rebuild it from peers"
	o.Step(step)
	for began := time.Now(); ; {
		err := s.checkQuarantineLimit()
		if err == nil {
			err = membership.CheckRebuild(ctx, &o.Options, s.Dir, s.identity)
		}
		if err == nil || !o.MustRebuild && time.Since(began) > rebuildPatience {
			return err
		}
		reason := strings.ReplaceAll(err.Error(), "\n", "; ")
		o.Step(step + ": " + reason)
		o.Log.Warn("waiting to rebuild the node", "reason", reason)
		if !clock.Sleep(ctx, max(rebuildRetryDelay, min(time.Since(began)/4, rebuildPatience))) {
			return err
		}
	}
}

// explainLowDisk checks whether quarantined data leaves no disk space for the rebuild. If so, it
// returns an explanation to append to the startup progress text. Otherwise it returns "".
func (s *Storage) explainLowDisk() string {
	if names, _ := s.Dir.ListQuarantined(); len(names) > 0 && s.WAL.Full() {
		return "; the rebuild needs disk space: move " + strings.Join(names, ", ") + " out of node.data_dir"
	}
	return ""
}

func (s *Storage) checkQuarantineLimit() error {
	names, err := s.Dir.ListQuarantined()
	if len(names) >= maxQuarantined {
		return fmt.Errorf("cannot rebuild the node again, because its data has been damaged repeatedly; replace the disk, or delete %s from node.data_dir", strings.Join(names, ", "))
	}
	return err
}

// canSpareNode reports whether this node can stop for a rebuild now without any Raft group losing
// its quorum.
func (s *Storage) canSpareNode() bool {
	if !s.hasPeers() || s.checkQuarantineLimit() != nil {
		return false
	}
	t, err := s.Replicas.FaultTolerance()
	return err == nil && t.Nodes > 0
}
