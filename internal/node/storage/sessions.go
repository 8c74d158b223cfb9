package storage

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Compile-time check that the catalog and the session store have the same number of shards.
var _ [catalog.SessionShards - sessionstore.Shards]struct{} = [0]struct{}{}

// Sessions holds the stores for a node's durable sessions and retained messages.
type Sessions struct {
	Tables *sessionstore.Store
	Set    *sessionstore.ShardSet // set by awaitLeaders
	// Local stores the retained messages of a node that is or was in a cluster. It is nil
	// otherwise.
	Local  *sessionstore.ShardSet
	Owners *ownership.Owners // nil on a standalone node, which owns all sessions
	// StatusesOnly is set on a node with presence but without durable sessions. Set and Owners are
	// then nil. Local has the statuses of clients, with which the node corrects its queues after a
	// crash.
	StatusesOnly bool

	// shards holds the state machines of the unreplicated session shards, by shard number. The
	// elements for replicated shards are nil.
	shards [sessionstore.Machines]*ownership.ShardMachine
}

// open opens the Raft groups of the unreplicated session shards. The groups do not start until the
// next call to host.Begin, which starts them together. In a cluster, the replicated shards are
// opened later, with the queues. The method does nothing on a nil receiver.
func (ses *Sessions) open(host *replog.Host, node uint64) error {
	if ses == nil {
		return nil
	}
	first, end := 0, sessionstore.Logs
	if ses.StatusesOnly {
		first, end = sessionstore.LocalMachine, sessionstore.Machines
	} else if ses.Owners != nil {
		ses.Owners.Use(host)
		first, end = sessionstore.Shards, sessionstore.Machines
	} else if slices.Contains(host.StoredGroups(), catalog.FirstShard+sessionstore.LocalMachine) {
		// The node was once in a cluster, and its retained messages are still in the local shards.
		// Open those shards too.
		end = sessionstore.Machines
	}
	for i := first; i < end; i++ {
		ses.shards[i] = ownership.NewShardMachine(ses.Tables, i)
		if err := ses.shards[i].OpenAlone(host, node); err != nil {
			return fmt.Errorf("session shard %d: %w", i, err)
		}
	}
	return nil
}

// awaitLeaders blocks until this node leads every unreplicated shard, then initializes Set and
// Local.
func (ses *Sessions) awaitLeaders(ctx context.Context, log *slog.Logger, w *wal.Log) error {
	if ses == nil {
		return nil
	}
	for _, s := range ses.shards {
		if s == nil {
			continue
		}
		select {
		case <-s.Leads():
		case <-ses.Tables.Failed():
			return ses.Tables.Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if err := ses.Tables.Sync(); err != nil {
		return err
	}
	local := func() *sessionstore.ShardSet {
		return sessionstore.NewLocal(ses.Tables, log, func(i int) sessionstore.ShardLog { return ses.shards[sessionstore.LocalMachine+i] })
	}
	if ses.StatusesOnly {
		ses.Local = local()
	} else if ses.Owners != nil {
		ses.Local, ses.Set = local(), ses.Owners.NewSet(ses.Tables)
	} else {
		ses.Set = sessionstore.NewShardSet(ses.Tables, log, func(i int) sessionstore.ShardLog { return ses.shards[i] })
		ses.Set.CoalesceRetained()
		if ses.shards[sessionstore.LocalMachine] != nil {
			ses.Local = local()
		}
	}
	for _, s := range []*sessionstore.ShardSet{ses.Set, ses.Local} {
		if s != nil {
			s.WatchDisk(w.Full)
			s.LimitGrowth(w.SpaceCritical, w.MaxEntry()/4)
			s.LimitProposals(w.MaxEntry())
		}
	}
	return nil
}

// close closes the session store. The replog.Host must be closed first.
func (ses *Sessions) close() error {
	if ses == nil {
		return nil
	}
	return ses.Tables.Close()
}
