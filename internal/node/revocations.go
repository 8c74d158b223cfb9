package node

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/topic"
)

// At feature.Base, a revocation withdraws the publisher's queued messages, but they stay stored
// until their delivery is due. This file deletes them once, so that they do not return at
// feature.Keep. See "Revocations at feature level 0" in docs/design/access.md.

const (
	sweepInterval = 500 * time.Millisecond
	// sweepTimeout limits one attempt, which may read all backlogs.
	sweepTimeout = 30 * time.Minute
)

// startRevocationSweep must precede the start of the broker. A standalone node first tries to
// finish the sweep, so that it cannot include a revocation that follows the upgrade.
func (n *Node) startRevocationSweep() {
	var isDone atomic.Bool
	isPending := func() bool {
		if !isDone.Load() && !n.store.Replicas.Table().AwaitsRevocationSweep() {
			isDone.Store(true)
		}
		return !isDone.Load()
	}
	if !isPending() {
		return
	}
	n.broker.Access.UseSweepState(isPending)
	attempt := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(n.watchCtx, timeout)
		defer cancel()
		return n.sweepRevocations(ctx)
	}
	if n.settings.IsStandalone && attempt(commitTimeout) == nil && !isPending() {
		return
	}
	n.watchers.Go(func() { // exits when the sweep is finished or the node stops
		for pause := sweepInterval; clock.Sleep(n.watchCtx, pause) && isPending(); {
			if err := attempt(sweepTimeout); err != nil && n.watchCtx.Err() == nil {
				n.log.Warn("failed to delete the queued messages of revoked publishers, retrying", "error", err)
				pause = min(2*pause, time.Minute)
			}
		}
	})
}

// sweepRevocations does this node's part of the sweep, as far as that is possible now.
func (n *Node) sweepRevocations(ctx context.Context) error {
	if !n.hasSweepWork() {
		return nil
	}
	// An outdated catalog could show a finished sweep as pending, or lack a user or a permission.
	if err := n.syncSettings(ctx); err != nil {
		return err
	}
	n.reload.Lock()
	n.applyUsersAndRules()
	n.reload.Unlock()
	left, isPending := unsweptShards(n.store.Replicas.Document(catalog.RevocationSweep))
	if !isPending {
		return nil
	}
	swept, err := n.broker.Access.SweepRevoked(ctx, left)
	if err != nil {
		return err
	}
	isLast := left&^swept == 0 && n.sweepsBacklogs()
	if isLast {
		if err := n.sweepBacklogs(ctx); err != nil {
			return err
		}
	}
	_, err = n.store.Replicas.UpdateDocument(ctx, catalog.RevocationSweep, func(d catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		if left, isPending := unsweptShards(d); isPending && !isLast {
			return catalog.ConfigDocument{Text: strconv.FormatUint(left&^swept, 10)}, nil
		}
		return catalog.ConfigDocument{}, nil
	})
	if err == nil && isLast {
		n.log.Info("finished deleting the queued messages of publishers that were revoked before the upgrade")
	}
	return err
}

// unsweptShards decodes catalog.RevocationSweep.
func unsweptShards(d catalog.ConfigDocument) (mask uint64, isPending bool) {
	mask, err := strconv.ParseUint(d.Text, 10, 64)
	return mask, err == nil
}

func (n *Node) hasSweepWork() bool {
	left, isPending := unsweptShards(n.store.Replicas.Document(catalog.RevocationSweep))
	return isPending && n.broker.Allows(feature.Keep) && (left&n.broker.Shards.LoadedShards() != 0 || left == 0 && n.sweepsBacklogs())
}

// sweepsBacklogs selects the owner of the first shard, so that only one node reads the backlogs.
func (n *Node) sweepsBacklogs() bool { return n.broker.Shards.ServesShard(0) }

// sweepBacklogs deletes the messages of revoked publishers from all backlogs.
func (n *Node) sweepBacklogs(ctx context.Context) error {
	if err := n.store.Queues.AwaitCatalog(ctx); err != nil {
		return err
	}
	var m message.Message
	for _, q := range n.store.Queues.Backlogs() {
		group, filter, _, _ := topic.ParseShared(q.Name)
		dropped := drop.Event{Reason: drop.NotAuthorized, To: drop.SharedGroup(group), Topic: filter}
		err := q.RemoveIf(ctx, func(stored *partition.Message) bool {
			queues.ReadBacklogMessage(&m, stored)
			isRevoked := n.broker.Access.IsRevoked(&m) && n.store.Replicas.Table().AwaitsRevocationSweep()
			if isRevoked {
				dropped.Count++
			}
			return isRevoked
		})
		if dropped.Count > 0 {
			n.broker.Drops().Report(dropped)
		}
		if err != nil && !q.IsDeleted() {
			return fmt.Errorf("backlog of %s: %w", q.Name, err)
		}
	}
	return nil
}
