package storage

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/wal"
)

// A cluster has as many shards of sessions as a store.
var _ [catalog.SessionShards - sessionstore.Shards]struct{} = [0]struct{}{}

// Sessions are the durable sessions and the retained messages of a node.
type Sessions struct {
	Tables *sessionstore.Store
	Set    *sessionstore.ShardSet // once every shard leads
	// Local has the retained messages of a node in a cluster, or that was in one; else it is nil.
	Local  *sessionstore.ShardSet
	Owners *ownership.Owners // nil: the node is in no cluster, and has all sessions

	shards [sessionstore.Machines]*ownership.ShardMachine // those that are on this node alone
}

// open joins the shards to their groups in the log, which begin with the next Begin of the host. A
// nil k has none. Those of sessions are opened with the queues where Owners has them.
func (k *Sessions) open(host *replog.Host, node uint64) error {
	if k == nil {
		return nil
	}
	first, end := 0, sessionstore.Logs
	if k.Owners != nil {
		k.Owners.Use(host)
		first, end = sessionstore.Shards, sessionstore.Machines
	} else if slices.Contains(host.Kept(), catalog.FirstShard+sessionstore.LocalMachine) {
		end = sessionstore.Machines // it was in a cluster, and has its retained messages there
	}
	for i := first; i < end; i++ {
		k.shards[i] = ownership.NewShardMachine(k.Tables, i)
		if err := k.shards[i].OpenAlone(host, node); err != nil {
			return fmt.Errorf("shard %d of sessions: %w", i, err)
		}
	}
	return nil
}

// lead returns when every shard leads, and can be used.
func (k *Sessions) lead(ctx context.Context, log *slog.Logger, w *wal.Log) error {
	if k == nil {
		return nil
	}
	for _, s := range k.shards {
		if s == nil {
			continue
		}
		select {
		case <-s.Leads():
		case <-k.Tables.Failed():
			return k.Tables.Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if err := k.Tables.Sync(); err != nil {
		return err
	}
	local := func() *sessionstore.ShardSet {
		return sessionstore.NewLocal(k.Tables, log, func(i int) sessionstore.ShardLog { return k.shards[sessionstore.LocalMachine+i] })
	}
	if k.Owners != nil {
		k.Local, k.Set = local(), k.Owners.NewSet(k.Tables)
	} else {
		k.Set = sessionstore.NewShardSet(k.Tables, log, func(i int) sessionstore.ShardLog { return k.shards[i] })
		if k.shards[sessionstore.LocalMachine] != nil {
			k.Local = local()
		}
	}
	k.Set.LimitGrowth(w.Scarce, w.MaxEntry()/4)
	for _, s := range []*sessionstore.ShardSet{k.Set, k.Local} {
		if s != nil {
			s.LimitProposals(w.MaxEntry())
		}
	}
	return nil
}

// close ends the store, after the host of the log.
func (k *Sessions) close() error {
	if k == nil {
		return nil
	}
	return k.Tables.Close()
}
